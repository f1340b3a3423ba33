"""Stores the list of revoked certificates in a cluster that runs a user's own ``Machine``.

The log of such a cluster belongs to that machine, so each voter keeps the list in a file instead.
The voters need not agree on an order: each adds the serial numbers that an admin sends, and those
that the other voters have. A revocation takes effect only after it has been written to disk.

An admin tells each voter which serial numbers have expired. If one voter misses that message, it
may pass them back to the others, which is harmless.
"""

from __future__ import annotations

import logging
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final, Protocol

from trex_paxos.core.access import revoked_serials, revoked_text
from trex_paxos.core.access.pruning import SERIALS_IN_FILE_MAX
from trex_paxos.core.access.writes import SERIAL
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.segments import JournalError

REVOKED_FILE: Final = "revoked.json"
"""The file in a voter's directory: a JSON array of serials."""


class SharesRevocations(Protocol):
    """The links to the other voters, which carry the lists."""

    @property
    def revoked_by_peers(self) -> AbstractSet[str]:
        """The serials that other voters have passed on."""

    def share_revoked(self, serials: frozenset[str]) -> None:
        """Pass the list to the other voters, now and on each new link."""


class RevocationFile:
    """The list in ``directory``. Raises :class:`JournalError` if the file cannot be read.

    A thread writes the file. Await one change at a time."""

    def __init__(self, voter: int, directory: Path, peers: SharesRevocations) -> None:
        self._voter = voter
        self._path = directory / REVOKED_FILE
        self._peers = peers
        self._logged = ""
        self._expired: set[str] = set()
        """Serials that have left the list. The links still remember them from the other voters."""
        self.serials = read_revoked(self._path)
        """The revoked serials that are on disk."""
        if self.serials:
            peers.share_revoked(self.serials)

    async def change(self, added: AbstractSet[str], expired: AbstractSet[str]) -> str:
        """Add and remove the serials that an admin sent. Returns why the list was not changed; ""
        on success."""
        leaving = (self.serials & expired) - added
        serials = (self.serials - leaving) | added
        if len(serials) > max(SERIALS_IN_FILE_MAX, len(self.serials)):
            return (
                f"at most {SERIALS_IN_FILE_MAX:,} certificates can be revoked. `trex doctor` says "
                "how to shorten the list"
            )
        if not all(map(SERIAL.fullmatch, added)):
            return "a serial number must consist of 1 to 40 lowercase hexadecimal digits"
        self._expired |= leaving
        return await self._store(serials)

    async def follow_peers(self) -> None:
        """Add the serials that the other voters have. After a failure, the next call tries
        again.
        """
        if new := self._peers.revoked_by_peers - self.serials - self._expired:
            await self._store(self.serials | new)

    async def _store(self, serials: frozenset[str]) -> str:
        if serials == self.serials:
            return ""
        try:
            await call_in_thread(lambda: write_whole(self._path, [revoked_text(serials).encode()]))
        except OSError as error:
            why = f"{self._path} cannot be written: {error.strerror}"
            if why != self._logged:
                self._logged = why
                log(logging.ERROR, "voter.revocation.unwritable", voter=self._voter, why=why)
            return why
        self.serials, self._logged = serials, ""
        self._peers.share_revoked(serials)
        return ""


def read_revoked(path: Path) -> frozenset[str]:
    """The serials in the file ``path``, if it exists. Raises :class:`JournalError`."""
    try:
        return revoked_serials(path.read_text(encoding="utf-8", errors="replace"))
    except FileNotFoundError:
        return frozenset()
    except (OSError, ConfigError) as error:
        why = error.strerror if isinstance(error, OSError) else "it is damaged"
        raise JournalError(
            path,
            f"the list of revoked certificates cannot be read: {why}. Without it, this voter "
            f"would accept revoked certificates. Replace it with the {REVOKED_FILE} from another "
            "voter, or from the `authority` directory",
        ) from error
