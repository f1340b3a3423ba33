"""The list of revoked certificates of a voter that runs a ``Machine`` of the user's.

The log of such a cluster belongs to that machine, so each voter keeps the list in a file. A list
only grows, so voters need not agree on an order: each adds what an admin sends, and what the other
voters have. A serial is in force only after being written to disk.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final, Protocol

from trex_paxos.core.access import revoked_serials, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.durable import write_whole
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.segments import JournalError

REVOKED_FILE: Final = "revoked.json"
"""The file in a voter's directory: a JSON array of serials."""
REVOKED_MAX: Final = 10_000
"""An admin cannot make a list longer than this."""

_SERIAL: Final = re.compile(r"[0-9a-f]{1,40}")


class SharesRevocations(Protocol):
    """The links to the other voters, which carry the lists."""

    @property
    def revoked_by_peers(self) -> AbstractSet[str]:
        """The serials that other voters have passed on."""

    def share_revoked(self, serials: frozenset[str]) -> None:
        """Pass the list to the other voters, now and on each new link."""


class RevocationFile:
    """The list in ``directory``. Raises :class:`JournalError` if the file cannot be read.

    Writing blocks the voter's loop for two syncs. That happens once for each revocation."""

    def __init__(self, voter: int, directory: Path, peers: SharesRevocations) -> None:
        self._voter = voter
        self._path = directory / REVOKED_FILE
        self._peers = peers
        self._logged = ""
        self.serials = _read(self._path)
        """The revoked serials that are on disk."""
        if self.serials:
            peers.share_revoked(self.serials)

    def add(self, serials: AbstractSet[str]) -> str:
        """Add the serials that an admin sent. Returns why they were not added; "" on success."""
        if len(self.serials | serials) > max(REVOKED_MAX, len(self.serials)):
            return (
                f"at most {REVOKED_MAX:,} certificates can be revoked. Restore a backup: the new "
                "cluster has a new authority"
            )
        if not all(map(_SERIAL.fullmatch, serials)):
            return "a serial number has 1 to 40 hexadecimal digits, in lower case"
        return self._store(serials)

    def follow_peers(self) -> None:
        """Add the serials that the other voters have. After a failure, the next call tries
        again.
        """
        self._store(self._peers.revoked_by_peers)

    def _store(self, serials: AbstractSet[str]) -> str:
        if serials <= self.serials:
            return ""
        joined = self.serials | serials
        try:
            write_whole(self._path, [revoked_text(joined).encode()])
        except OSError as error:
            why = f"{self._path} cannot be written: {error.strerror}"
            if why != self._logged:
                self._logged = why
                log(logging.ERROR, "voter.revocation.unwritable", voter=self._voter, why=why)
            return why
        self.serials, self._logged = joined, ""
        self._peers.share_revoked(joined)
        return ""


def _read(path: Path) -> frozenset[str]:
    try:
        return revoked_serials(path.read_text(encoding="utf-8", errors="replace"))
    except FileNotFoundError:
        return frozenset()
    except (OSError, ConfigError) as error:
        why = error.strerror if isinstance(error, OSError) else "it is damaged"
        raise JournalError(
            path,
            f"the list of revoked certificates cannot be read: {why}. Without it this voter would "
            f"accept them. Copy the {REVOKED_FILE} of another voter, or of the folder `authority`, "
            "in its place",
        ) from error
