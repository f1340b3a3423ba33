"""The call ``Watch``: the requests of one stream, its watchers, and their progress."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from trex_paxos.core.metadata.kv.commands import TO_LAST
from trex_paxos.etcd.rpc import Handlers, Proto, RpcCaller, RpcStream
from trex_paxos.etcd.store.readable import is_hidden
from trex_paxos.etcd.watch.batches import WatchView
from trex_paxos.etcd.watch.hub import RangeWatcher, Receiver, WatchHub
from trex_paxos.etcd.watch.index import RangeIndex
from trex_paxos.etcd.wire import messages

WATCHERS_MAX: Final = 200_000
"""Maximum number of watchers of an endpoint. See ``Shares``."""
STREAM_WATCHERS_MAX: Final = 50_000
"""Maximum number of watchers on one stream."""
PROGRESS_NOTIFY_S: Final = 5.0
"""A watcher with ``progress_notify`` gets the revision after this many seconds without events."""
UNREAD_ANSWERS_MAX: Final = 256
"""The number of requests that are served while the client does not read. Further requests wait."""
PROGRESS_REQUESTS_MAX: Final = 64
"""The number of progress requests that wait for an answer each. Older requests share an answer."""
LOST_IDS_KEPT: Final = 1024
"""Maximum number of compacted watchers whose ids stay in use until the client cancels them."""

NO_ID: Final = -1
EMPTY_RANGE: Final = "mvcc: watcher range is empty"
DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
DENIED: Final = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
_NOPUT, _NODELETE = 0, 1


def handlers(hub: WatchHub) -> Handlers:
    """The handler of ``Watch``."""

    async def watch(stream: RpcStream, caller: RpcCaller) -> None:
        await _WatchStream(hub, stream, caller).serve()

    return {"/etcdserverpb.Watch/Watch": watch}


class _WatchStream(Receiver):
    def __init__(self, hub: WatchHub, stream: RpcStream, caller: RpcCaller) -> None:
        super().__init__(hub)
        self._stream = stream
        self._readable = caller.readable
        self._who = caller.name
        self._keyspace = hub.keyspace
        self._watchers: dict[int, RangeWatcher] = {}
        self._early = RangeIndex[RangeWatcher]()
        """The watchers that start at a revision which is still being fetched."""
        self._lost: dict[int, None] = {}
        self._next_id = 0
        self._latest_start: int | None = 0
        """The highest ``start`` of the stream's watchers; None: to be worked out."""
        self._asked: deque[int] = deque(maxlen=PROGRESS_REQUESTS_MAX)
        """For each progress request without an answer, the revision that the answer must reach."""
        self._notified: dict[RangeWatcher, None] = {}
        self._due: list[RangeWatcher] = []
        self._timer: asyncio.TimerHandle | None = None
        self._retry: asyncio.Task[None] | None = None

    async def serve(self) -> None:
        """Serve the stream until cancelled, also after the client has closed its half. Raises
        ``RpcError`` if the listener diverges, so that the client tries another endpoint."""
        jobs = self._read, self.catch_up, self._resume, self._keyspace.fail_on_divergence
        tasks = [asyncio.create_task(job()) for job in jobs]
        try:
            await asyncio.gather(*tasks)
        finally:
            for each in (*tasks, self._timer, self._retry):
                if each is not None:
                    each.cancel()
            self.hub.after_sending.discard(self._tell_progress)
            for watcher in list(self._watchers.values()):
                self._remove(watcher)

    async def _resume(self) -> None:
        await self._keyspace.history.refilled.wait()
        for watcher in [each for some in self._early.items.values() for each in some]:
            self.fall_behind(watcher)

    # --- requests ---------------------------------------------------------------------------

    async def _read(self) -> None:
        unread, is_first = 0, True
        while (request := await self._stream.receive()) is not None:
            if is_first or request.create_request.start_revision:
                # This state includes any compaction that this endpoint has answered.
                await self._keyspace.serializable()
                is_first = False
            unread = unread + 1 if self.blocked else 0
            if unread > UNREAD_ANSWERS_MAX:
                await self.unblocked()
                unread = 0
            match request.WhichOneof("request_union"):
                case "create_request":
                    self._create(request.create_request)
                case "cancel_request":
                    self._cancel(request.cancel_request.watch_id)
                case "progress_request":
                    self._asked.append(self._keyspace.revision)
                    self._tell_progress()
                case _:
                    pass  # etcd ignores an unknown request too

    def _create(self, request: Proto) -> None:
        key, end, number = request.key or b"\0", request.range_end, request.watch_id
        revision = self._keyspace.revision
        if why := self._why_refused(key, end, number):
            self._answer(revision, NO_ID, created=True, canceled=True, cancel_reason=why)
            return
        if not number:
            while self._is_in_use(self._next_id):
                self._next_id += 1
            number, self._next_id = self._next_id, self._next_id + 1
        filters = set(request.filters)
        puts, deletes = _NOPUT not in filters, _NODELETE not in filters
        view = WatchView(puts, deletes, request.prev_kv, request.fragment, self._readable)
        watcher = RangeWatcher(self, (key, end), request.start_revision or revision + 1, view)
        watcher.id = number
        watcher.suffix = messages.WatchResponse(watch_id=number).SerializeToString()
        self._watchers[number] = watcher
        self.hub.shares.add(self._who, 1)
        self._answer(revision, number, created=True)
        if self._keyspace.history.may_come(watcher.start):
            watcher.move(self._early)
        elif self._is_compacted(watcher.start):
            self.lose(watcher)
            return
        else:
            self.hub.add(watcher)
        if self._latest_start is not None:
            self._latest_start = max(self._latest_start, watcher.start)
        if request.progress_notify:
            self._notified[watcher] = None
            self._wind_timer()

    def _is_compacted(self, start: int) -> bool:
        """True if an event from the revision ``start`` on is no longer kept, or is older than the
        revision to which a client has compacted. A ``start`` before that revision is fine if no
        event lies between the two, because the watcher then misses nothing."""
        history = self._keyspace.history
        if start >= history.oldest:
            return False
        if start < history.first:
            return True
        earliest = next(history.since(0), None)
        if not history.first and (earliest is None or start <= earliest.previous):
            return True  # as in etcd, the revision of the empty store is compacted like any other
        following = next(history.since(start), None)
        return following is not None and following.revision < history.oldest

    def _why_refused(self, key: bytes, end: bytes, number: int) -> str:
        if is_hidden(self._readable, key, end):
            return DENIED
        if end not in (b"", TO_LAST) and key >= end:
            return EMPTY_RANGE
        if number and self._is_in_use(number):
            return DUPLICATE_ID
        if len(self._watchers) >= STREAM_WATCHERS_MAX:
            self.hub.refused += 1
            return (
                f"too many watchers: a stream may have {STREAM_WATCHERS_MAX:,} "
                "(STREAM_WATCHERS_MAX). Watch a prefix instead of its keys, or open another stream"
            )
        if not self.hub.shares.has_room(self._who, WATCHERS_MAX):
            self.hub.refused += 1
            return (
                f"too many watchers: an endpoint may have {WATCHERS_MAX:,} (WATCHERS_MAX). "
                "Watch a prefix instead of its keys, or use the endpoint of another listener"
            )
        return ""

    def _is_in_use(self, number: int) -> bool:
        return number in self._watchers or number in self._lost

    def _cancel(self, number: int) -> None:
        if not self._is_in_use(number):
            return
        if number in self._lost:
            del self._lost[number]
        else:
            self._remove(self._watchers[number])
        self._answer(self._keyspace.revision, number, canceled=True)
        self._tell_progress()

    def _remove(self, watcher: RangeWatcher) -> None:
        watcher.move(None)
        del self._watchers[watcher.id]
        self._notified.pop(watcher, None)
        self.hub.shares.add(self._who, -1)
        if watcher.start == self._latest_start and watcher.start > self.hub.taken + 1:
            self._latest_start = None

    def _answer(self, revision: int, number: int, **fields: object) -> None:
        header = self._keyspace.header(revision)
        response = messages.WatchResponse(header=header, watch_id=number, **fields)
        self._stream.send(response.SerializeToString())

    # --- events -----------------------------------------------------------------------------

    @property
    def blocked(self) -> bool:
        return self._stream.blocked

    async def unblocked(self) -> None:
        await self._stream.unblocked()

    def deliver(self, watcher: RangeWatcher, responses: list[bytes]) -> None:
        watcher.is_quiet = False
        for response in responses:  # clients expect nothing between fragments
            self._stream.send(response + watcher.suffix)

    def lose(self, watcher: RangeWatcher) -> None:
        self._remove(watcher)
        self.hub.lost += 1
        self._lost[watcher.id] = None
        if len(self._lost) > LOST_IDS_KEPT:
            del self._lost[next(iter(self._lost))]
        oldest = max(1, self._keyspace.history.oldest)
        self._answer(0, watcher.id, canceled=True, compact_revision=oldest)  # etcd's header has 0

    def caught_up(self) -> None:
        self._tell_progress()

    # --- progress ---------------------------------------------------------------------------

    def _wind_timer(self) -> None:
        if self._timer is None and self._notified:
            self._timer = asyncio.get_running_loop().call_later(PROGRESS_NOTIFY_S, self._notify)

    def _notify(self) -> None:
        self._due = [watcher for watcher in self._notified if watcher.is_quiet]
        for watcher in self._notified:
            watcher.is_quiet = True
        self._timer = None
        self._wind_timer()
        self._tell_progress()

    def _tell_progress(self) -> None:
        """Answer the progress requests and send the notifications that are due, as far as the
        watchers have their events. A client resumes after the revision reported here, so that
        revision is never before the start of a watcher either."""
        hub, asked = self.hub, self._asked
        if not hub.is_sending:
            while self._due and not self.blocked:
                watcher = self._due.pop()
                if watcher.index is hub.live and watcher.start <= hub.taken + 1:
                    self._answer(hub.taken, watcher.id)
            while asked and asked[0] <= hub.taken and not self.blocked and self._has_all_events():
                asked.popleft()
                self._answer(hub.taken, NO_ID)
        if not (asked or self._due):
            hub.after_sending.discard(self._tell_progress)
        elif not self.blocked:
            hub.after_sending.add(self._tell_progress)
        else:
            hub.after_sending.discard(self._tell_progress)
            self._retry = self._retry or asyncio.create_task(self._tell_progress_later())

    async def _tell_progress_later(self) -> None:
        await self.unblocked()
        self._retry = None
        self._tell_progress()

    def _has_all_events(self) -> bool:
        if self._latest_start is None:
            self._latest_start = max((each.start for each in self._watchers.values()), default=0)
        is_behind = self.behind.items or self._early.items
        return not is_behind and self._latest_start <= self.hub.taken + 1
