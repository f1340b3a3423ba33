"""Waiting for events within the endpoint, for locks and elections."""

from __future__ import annotations

import asyncio

from trex_paxos.etcd.store.errors import compacted
from trex_paxos.etcd.store.events import KeyEvent
from trex_paxos.etcd.watch.batches import EventBatch, WatchView
from trex_paxos.etcd.watch.hub import RangeWatcher, Receiver, WatchHub


async def next_events(
    hub: WatchHub, key: bytes, end: bytes, start: int, *, puts: bool = True
) -> list[KeyEvent]:
    """The first events of a key or range from the revision ``start`` on; without ``puts``, only
    deletions. They are whole revisions, so go on after that of the last. Raises "compacted" if the
    history lacks them: then read the state again. The compaction mark does not count."""
    waiter = _EventWaiter(hub)
    watcher = RangeWatcher(waiter, (key, end), start, WatchView(puts=puts))
    hub.add(watcher)
    task = asyncio.create_task(waiter.catch_up())
    try:
        return await waiter.events
    finally:
        task.cancel()
        watcher.move(None)


class _EventWaiter(Receiver):
    def __init__(self, hub: WatchHub) -> None:
        super().__init__(hub)
        self.events: asyncio.Future[list[KeyEvent]] = asyncio.get_running_loop().create_future()

    @property
    def blocked(self) -> bool:
        return False

    async def unblocked(self) -> None:
        pass

    def deliver(self, watcher: RangeWatcher, batch: EventBatch, responses: list[bytes]) -> None:  # noqa: ARG002
        watcher.move(None)
        if not self.events.done():
            self.events.set_result(batch.events)

    def lose(self, watcher: RangeWatcher) -> None:
        watcher.move(None)
        if not self.events.done():
            self.events.set_exception(compacted())

    def caught_up(self) -> None:
        pass
