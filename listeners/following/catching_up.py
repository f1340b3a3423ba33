"""A listener's requests for the slots that the stream did not bring."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from typing import Final

from trex_paxos.core.stream.freshness import OLD_MS, Confirmation, ListenerFreshness
from trex_paxos.core.stream.learner import CatchupFrom
from trex_paxos.core.wire.messages import SnapshotOffer
from trex_paxos.listeners.following.logs import log
from trex_paxos.listeners.source.detours import Answered, Detours
from trex_paxos.listeners.source.network import Archives
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.portable import clock_ms

NO_MAJORITY: Final = (
    "The listener reaches no voter that is in touch with a majority. Run `trex doctor` on this "
    "machine"
)
BEHIND: Final = (
    "The listener is catching up. If that does not end, check the load and the disk of this machine"
)


class CatchingUp:
    """Takes requests from the main loop to the catch-up task, and knows why they fail.

    ``voters`` returns the known voters.
    """

    def __init__(
        self, archives: Archives, voters: Callable[[], Voters], freshness: ListenerFreshness
    ) -> None:
        self.archives: Final = archives
        self.detours: Final = Detours(archives, voters)
        self._voters = voters
        self._freshness = freshness
        self._wanted: CatchupFrom | None = None
        self._wanted_event = asyncio.Event()
        self._logged_trouble: tuple[Confirmation | None, bool, bool] | None = None

    def want(self, wanted: CatchupFrom) -> None:
        """Ask for a catch-up. The request replaces an earlier one that has not begun, which is out
        of date.
        """
        self._wanted = wanted
        self._wanted_event.set()

    async def next_wanted(self) -> CatchupFrom:
        """Wait for a request made by :meth:`want`, and take that request."""
        await self._wanted_event.wait()
        self._wanted_event.clear()
        wanted, self._wanted = self._wanted, None
        assert wanted is not None
        return wanted

    async def ask(self, helper: int, first: int, *, skip: bool) -> Answered:
        """Ask ``helper`` (a voter or another listener) for the slots from ``first``. With ``skip``,
        ask for a newer snapshot instead. Without ``skip``, a snapshot is taken only if no other
        voter's log has the slots, because a snapshot loses the individual changes. Returns the
        answer and its sender, which may be another node. Raises :class:`CatchupError` if no answer
        comes."""
        found = await self.detours.ask(helper, first, skip=skip)
        if isinstance(found.answer, SnapshotOffer) and not skip:
            found = await self.detours.from_a_log(found, first)
        return found

    async def download(self, archives: Archives, sender: int, offer: SnapshotOffer) -> bytes:
        """Download the snapshot that ``sender`` has offered through the client ``archives``, and
        return its bytes. Raises :class:`CatchupError` if the download fails."""
        log(
            logging.INFO,
            "listener.snapshot.offered",
            helper=sender,
            slot=offer.slot,
            size_bytes=offer.size_bytes,
        )
        # A snapshot has the same bytes at every voter, so the others can continue a download.
        ids = self._voters().ids
        at = ids.index(sender) if sender in ids else 0
        order = (*ids[at:], *ids[:at]) if archives is self.archives else (sender,)
        return await archives.snapshot(offer, order)

    def heard_ms(self) -> int:
        """Milliseconds since a voter was last heard from; -1 if none ever was."""
        heard_s = self.detours.heard_s
        return -1 if heard_s == -math.inf else int(1000 * (time.monotonic() - heard_s))

    @property
    def is_lost(self) -> bool:
        """True if the cause of :attr:`trouble` is that no voter can be followed."""
        return bool(self.trouble and self.detours.trouble)

    @property
    def trouble(self) -> str:
        """Why the listener's copy is not confirmed, and what to do; "" if all is well."""
        now_ms = clock_ms()
        if self._freshness.is_recent(now_ms):
            return ""
        if lost := self.detours.trouble:
            return lost
        if self._freshness.unconfirmed_ms(now_ms) <= OLD_MS:
            return ""
        return BEHIND if self._freshness.has_source(now_ms) else NO_MAJORITY

    @property
    def lacks_keys(self) -> bool:
        """True if the cause of :attr:`trouble` is a voter's key that keys.toml lacks."""
        return bool(self.trouble) and self.detours.lacks_keys

    def log_trouble(self, applied: int) -> None:
        """Log :attr:`trouble` once the copy is old, or at once if keys are missing."""
        now_ms = clock_ms()
        if self._freshness.has_source(now_ms) and not self.lacks_keys:
            return
        case = (self._freshness.confirmed, self.is_lost, self.lacks_keys)
        is_due = self.lacks_keys or self._freshness.unconfirmed_ms(now_ms) > OLD_MS
        if is_due and case != self._logged_trouble and (why := self.trouble):
            self._logged_trouble = case
            log(logging.WARNING, "listener.voters.lost", applied=applied, why=why)
