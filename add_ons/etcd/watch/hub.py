"""The hub, which brings each watcher the events of the watched range, each event once and in order.

A watcher is *live* or *behind*. One task serves all live watchers: the task looks up the watchers
of each new event, and never waits for a client. A watcher that cannot be written to falls behind.
Such a watcher has no queue, only a place in the history. The task of the watcher's receiver serves
the watcher from there, together with the receiver's other watchers that are behind, until the
watcher is live again or the history has dropped that place.
"""

from __future__ import annotations

import abc
import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import anyio

from trex_paxos.core.metadata.commands import KEY_BYTES_MAX
from trex_paxos.etcd.store.events import KeyEvent, Revision
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.watch.batches import EventBatch, WatchView, batch_of, first_slice
from trex_paxos.etcd.watch.index import Bounds, RangeIndex
from trex_paxos.etcd.watch.pace import TurnBudget
from trex_paxos.runtime.http.shares import Shares

UNSENT_BYTES_MAX: Final = 64 << 20
"""Maximum size of the revisions that wait for the hub. Beyond this size, all watchers fall
behind."""

_SEND_STEPS: Final = 8
_SLICE_STEPS: Final = 128


class RangeWatcher:
    """A watcher of ``bounds`` from the revision ``start`` on."""

    __slots__ = ("bounds", "id", "index", "is_quiet", "next", "receiver", "start", "suffix", "view")

    def __init__(self, receiver: Receiver, bounds: Bounds, start: int, view: WatchView) -> None:
        self.receiver: Final = receiver
        # No key is longer, so the rest of a bound decides nothing.
        self.bounds: Final = bounds[0][: KEY_BYTES_MAX + 1], bounds[1][: KEY_BYTES_MAX + 1]
        self.start: Final = start
        self.view: Final = view
        self.next = start
        """The watcher needs no event before this revision. The hub does not advance this revision
        for a live watcher."""
        self.index: RangeIndex[RangeWatcher] | None = None
        """The index that holds the watcher: the hub's index of live watchers, or the receiver's
        index of watchers that are behind. None if the watcher has ended."""
        self.id = 0
        self.suffix = b""
        """The watcher's id, encoded as a field of a response."""
        self.is_quiet = True
        """True if the watcher has had no event since the last round of progress notifications."""

    def move(self, index: RangeIndex[RangeWatcher] | None) -> None:
        """Move the watcher from the present index to ``index`` (None: to no index)."""
        if self.index is not None:
            self.index.remove(self.bounds, self)
        self.index = index
        if index is not None:
            index.add(self.bounds, self)


class WatchHub:
    """The watchers of one endpoint."""

    def __init__(self, keyspace: Keyspace) -> None:
        self.keyspace: Final = keyspace
        self.live: Final = RangeIndex[RangeWatcher]()
        self.taken = self._seen = keyspace.history.revision
        """The revision up to which live watchers have their events, or are getting them."""
        self.is_sending = False
        """True if some live watchers may still lack events up to :attr:`taken`."""
        self.after_sending: Final[set[Callable[[], None]]] = set()
        """Called whenever all live watchers have their events up to :attr:`taken`."""
        self.catch_up_pace: Final = TurnBudget()
        self.shares = Shares()
        """The watchers on streams, by the names of their callers."""
        self.refused = 0
        """The number of watchers that a limit has refused."""
        self.lost = 0
        """The number of watchers that have ended because their events were not kept."""
        self._pace = TurnBudget()
        self._unsent: deque[Revision] = deque()
        """The revisions that the hub has yet to send. The history may drop a revision at once, so
        the hub keeps references here."""
        self._unsent_bytes = 0
        self._has_gap = False
        self._changed = asyncio.Event()

    @property
    def watchers(self) -> int:
        """The number of watchers on streams."""
        return self.shares.total

    def add(self, watcher: RangeWatcher) -> None:
        """Serve ``watcher`` from the watcher's ``next`` revision on: with the new events if the hub
        has not sent that revision yet, and else first from the history."""
        if watcher.next > self.taken:
            watcher.move(self.live)
        else:
            watcher.receiver.fall_behind(watcher)

    def note_changes(self) -> None:
        """Queue the history's new revisions for the watchers, and wake the task that sends them. If
        revisions are missing, or the queue exceeds UNSENT_BYTES_MAX, nothing is queued, and the
        watchers catch up from the history."""
        history = self.keyspace.history
        self._has_gap |= history.first > self._seen + 1 or self._unsent_bytes > UNSENT_BYTES_MAX
        if not self._has_gap:
            for each in history.since(self._seen + 1):
                self._unsent.append(each)
                self._unsent_bytes += each.size_bytes
        self._seen = history.revision
        self._changed.set()

    async def run(self) -> None:
        """Send each new event to the watchers that are up to date, for ever."""
        while True:
            await self._changed.wait()
            if self._has_gap:
                self._skip()
            revisions, self.taken = first_slice(self._unsent, self._seen)
            for _ in revisions:
                self._unsent_bytes -= self._unsent.popleft().size_bytes
            if not self._unsent:
                self._changed.clear()
            self.is_sending = True
            await self._send(await _events_by_range(self.live, revisions, self._pace))
            self.is_sending = False
            for callback in tuple(self.after_sending):
                callback()

    def _skip(self) -> None:
        """Drop the queue of unsent revisions. The watchers that were up to date then catch up from
        the history, and find out there which events are lost."""
        first, self.taken = self.taken + 1, self._seen
        self._unsent.clear()
        self._unsent_bytes, self._has_gap = 0, False
        for watcher in [each for some in self.live.items.values() for each in some]:
            watcher.next = max(watcher.next, first)
            self.add(watcher)

    async def _send(self, found: dict[Bounds, list[KeyEvent]]) -> None:
        live, pace = self.live, self._pace
        for bounds, events in found.items():
            shared = _SharedBatches(self, events, self.taken, pace)
            for watcher in tuple(live.items.get(bounds, ())):
                if not pace.allows(_SEND_STEPS):
                    await pace.take(_SEND_STEPS)
                batch, responses = shared.known(watcher) or await shared.made(watcher)
                if watcher.index is not live or not batch.events:
                    continue
                if watcher.receiver.blocked:
                    watcher.next = batch.events[0].revision
                    watcher.receiver.fall_behind(watcher)
                else:
                    watcher.receiver.deliver(watcher, responses)


class _SharedBatches:
    """The ``events`` of one range, encoded once for all watchers that have the same view."""

    def __init__(
        self, hub: WatchHub, events: list[KeyEvent], through: int, pace: TurnBudget
    ) -> None:
        self._keyspace, self._pace = hub.keyspace, pace
        self._events, self._through = events, through
        self._first = events[0].revision
        self._made: dict[WatchView, tuple[EventBatch, list[bytes]]] = {}

    def known(self, watcher: RangeWatcher) -> tuple[EventBatch, list[bytes]] | None:
        return self._made.get(watcher.view) if watcher.next <= self._first else None

    async def made(self, watcher: RangeWatcher) -> tuple[EventBatch, list[bytes]]:
        is_whole = watcher.next <= self._first
        await self._pace.take(1 + len(self._events) // 8)
        batch = batch_of(self._events, watcher.next, self._through, watcher.view)
        made = batch, await batch.encoded(self._keyspace, self._pace) if batch.events else []
        if is_whole:
            self._made[watcher.view] = made
        return made

    def forget(self) -> None:
        self._made.clear()


class Receiver(abc.ABC):
    """Where the events of some watchers go. Run :meth:`catch_up` while the receiver has
    watchers."""

    def __init__(self, hub: WatchHub) -> None:
        self.hub: Final = hub
        self.behind: Final = RangeIndex[RangeWatcher]()
        self._fell_behind = asyncio.Event()

    @property
    @abc.abstractmethod
    def blocked(self) -> bool:
        """True if the receiver can take no events now."""

    @abc.abstractmethod
    async def unblocked(self) -> None:
        """Wait until the receiver can take events."""

    @abc.abstractmethod
    def deliver(self, watcher: RangeWatcher, responses: list[bytes]) -> None:
        """Take the next events of ``watcher``, as encoded ``responses`` without the watch id. This
        method must neither wait nor raise."""

    @abc.abstractmethod
    def lose(self, watcher: RangeWatcher) -> None:
        """End ``watcher``, whose next events are not kept."""

    @abc.abstractmethod
    def caught_up(self) -> None:
        """Called when no watcher is behind any more."""

    def fall_behind(self, watcher: RangeWatcher) -> None:
        """Serve ``watcher`` from the history, from the watcher's ``next`` revision on."""
        watcher.move(self.behind)
        self._fell_behind.set()

    async def catch_up(self) -> None:
        """Serve the watchers that are behind, for ever."""
        while True:
            await self._fell_behind.wait()
            while self.behind.items:
                await self.unblocked()
                await self.hub.catch_up_pace.take(_SLICE_STEPS + len(self.behind.items))
                await self._serve_slice()
            self._fell_behind.clear()
            self.caught_up()

    async def _serve_slice(self) -> None:
        hub, behind, pace = self.hub, self.behind, self.hub.catch_up_pace
        history = hub.keyspace.history
        served = {each: None for some in behind.items.values() for each in some}
        start = min((each.next for each in served), default=hub.taken + 1)
        if start < history.first:
            await self._lose_those_before(history.first, list(served))
            return
        revisions, through = first_slice(history.since(start), hub.taken)
        await pace.take(1 + len(served) + len(revisions))
        for bounds, events in (await _events_by_range(behind, revisions, pace)).items():
            shared = _SharedBatches(hub, events, through, pace)
            for watcher in tuple(behind.items.get(bounds, ())):
                if watcher not in served or watcher.next > through:
                    continue
                if self.blocked:
                    shared.forget()
                    await self.unblocked()
                await pace.take(_SEND_STEPS)
                batch, responses = shared.known(watcher) or await shared.made(watcher)
                if watcher.index is behind and batch.events:
                    self.deliver(watcher, responses)
        for watcher in served:
            if watcher.index is behind:
                watcher.next = max(watcher.next, through + 1)
                if watcher.next > hub.taken:
                    watcher.move(hub.live)

    async def _lose_those_before(self, first: int, watchers: list[RangeWatcher]) -> None:
        for watcher in watchers:
            if watcher.next < first:
                await self.unblocked()
                await self.hub.catch_up_pace.take(_SEND_STEPS)
                if watcher.index is self.behind:
                    self.lose(watcher)


async def _events_by_range(
    index: RangeIndex[RangeWatcher], revisions: list[Revision], pace: TurnBudget
) -> dict[Bounds, list[KeyEvent]]:
    """The events of ``revisions``, for each range of ``index`` that has any. ``pace`` spreads the
    work over iterations of the event loop, so the lists are complete only for the ranges that stay
    in the index meanwhile."""
    found: dict[Bounds, list[KeyEvent]] = {}
    for revision in revisions if index.items else ():
        for event in revision.events:
            ranges, steps = index.holding(event.key)
            for bounds in ranges:
                found.setdefault(bounds, []).append(event)
            if not pace.allows(steps):
                await pace.take(steps)
    return found


@asynccontextmanager
async def open_hub(keyspace: Keyspace) -> AsyncIterator[WatchHub]:
    """Run a hub while the block lasts."""
    hub = WatchHub(keyspace)
    keyspace.history.on_change.append(hub.note_changes)
    try:
        async with anyio.create_task_group() as group:
            group.start_soon(hub.run)
            yield hub
            group.cancel_scope.cancel()
    finally:
        keyspace.history.on_change.remove(hub.note_changes)
