"""Catch-up over a network that loses, repeats and delays messages (P4).

The algorithm chooses whom to ask, and assumes a reliable connection. This module repeats requests,
and reports a silent voter early. A reply is used if it brings progress, however late it is. Other
replies cause no request, so repeats do not multiply.
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.engine.log import EncodedSnapshot
from trex_paxos.core.engine.messages import RETRY_TICKS, AskLog, Entries, Outbox, SnapshotPart
from trex_paxos.core.paxos.state import CatchupFailed, Learn, State

PATIENCE_TICKS: Final = 3 * RETRY_TICKS
"""After this time without progress, the next voter is asked."""
DOWNLOAD_PATIENCE_TICKS: Final = 400
"""The same during a download, which would have to begin again at another voter."""
DOWNLOAD_RETRY_TICKS: Final = 3 * RETRY_TICKS
"""Parts are large, so a slow network gets more time before a repeat."""


class _Download(msgspec.Struct):
    """The parts so far of the snapshot that ``voter`` has at ``slot``."""

    voter: int
    slot: int
    digest: bytes
    parts: list[bytes]


class CatchingUp:
    """The requests of one engine for slots that it lacks."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._download: _Download | None = None
        self._waited_ticks = 0
        self._unknown_ticks: dict[int, int] = {}

    def ask(self, voter: int, first: int) -> None:
        """Carry out the algorithm's ``Catchup``, unless a download is under way."""
        if self._download is None:
            self._waited_ticks = 0
            self._outbox.send(voter, AskLog(first))

    def ask_unknown(self, state: State, voter: int) -> None:
        """Ask a voter that the algorithm does not know, unless it was asked just now."""
        if self._download is None and state.tick >= self._unknown_ticks.get(voter, 0):
            self._unknown_ticks[voter] = state.tick + PATIENCE_TICKS
            self._outbox.send(voter, AskLog(state.fixed + 1))

    def tick(self, state: State) -> CatchupFailed | None:
        """Repeat the open request, or return the event that ends it."""
        self._waited_ticks += 1
        waited, download = self._waited_ticks, self._download
        if download and download.slot > state.fixed and waited < DOWNLOAD_PATIENCE_TICKS:
            if waited % DOWNLOAD_RETRY_TICKS == 0:
                self._ask_for_part(state, download)
            return None
        self._download = None
        if state.chase is None or not state.chase.asked:
            return None
        if waited >= PATIENCE_TICKS:
            return CatchupFailed(state.chase.asked)
        if waited % RETRY_TICKS == 0:
            self._outbox.send(state.chase.asked, AskLog(state.fixed + 1))
        return None

    def on_entries(self, state: State, sender: int, entries: Entries) -> Learn | None:
        """The event for a reply with the next slot, or that says that the sender lacks it (R8)."""
        if not entries.first <= state.fixed + 1 < entries.first + max(1, len(entries.values)):
            return None
        return Learn(sender, entries.first, entries.chain_before, entries.values, entries.tip_slot)

    def on_part(self, state: State, sender: int, part: SnapshotPart) -> EncodedSnapshot | None:
        """Take a part of a snapshot. Returns the snapshot once it is complete."""
        if part.slot <= state.fixed:
            return None
        download = self._download
        may_begin = download is None or (sender == download.voter and part.slot > download.slot)
        if may_begin and part.index == 0:
            download = self._download = _Download(sender, part.slot, part.digest, [])
        if download is None or (part.digest, part.index) != (download.digest, len(download.parts)):
            return None
        download.parts.append(part.data)
        self._waited_ticks = 0
        if len(download.parts) < part.count:
            self._ask_for_part(state, download)
            return None
        self._download = None
        return EncodedSnapshot(download.slot, tuple(download.parts))

    def _ask_for_part(self, state: State, download: _Download) -> None:
        asked = AskLog(state.fixed + 1, download.digest, len(download.parts))
        self._outbox.send(download.voter, asked)
