"""The iterators through which programs read a watch, for asyncio and for threads.

A background task reads from the listener's port, and buffers a few items ahead. So a cancelled read
loses nothing, and a slow reader applies backpressure to the port instead of filling memory.
"""

from __future__ import annotations

import asyncio
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, Self, TypeVar

import anyio

from trex_paxos.client.deliveries import Delivery
from trex_paxos.client.driver.driver import Driver, credentials_of, until_closed
from trex_paxos.client.watch.addresses import Via, addresses_of
from trex_paxos.client.watch.follower import OUTAGE_S, PortFollower, WatchQuestion
from trex_paxos.core.request_errors import Unavailable, permanent
from trex_paxos.runtime.aio.loop_thread import (
    Closable,
    LoopEndedError,
    LoopThread,
    next_while_main_runs,
)
from trex_paxos.runtime.aio.wrong_with import AsyncOnly
from trex_paxos.runtime.interpreter.failures import freed_if_cancelled

AHEAD_MAX: Final = 64
"""Maximum number of deliveries that wait for the reader."""

_T = TypeVar("_T")
_running: Final[set[asyncio.Task[None]]] = set()
"""The running tasks of all watches. An event loop keeps only weak references to tasks."""


class _Handover:
    """The deliveries on their way from a watch's task to the reader."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[int, Delivery | None]] = deque()
        self.has_begun = self.has_ended = False
        self.failure: Exception | None = None
        self._moved = asyncio.Event()

    def wake(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    async def until(self, holds: Callable[[], object]) -> None:
        while not holds():
            await self._moved.wait()

    def began(self) -> None:
        self.has_begun = True
        self.wake()

    async def deliver(self, slot: int, delivery: Delivery | None) -> None:
        await self.until(lambda: len(self.waiting) < AHEAD_MAX)
        self.waiting.append((slot, delivery))
        self.wake()

    async def fill(self, follower: PortFollower, closed: Callable[[], Awaitable[None]]) -> None:
        async def follow() -> None:
            try:
                await freed_if_cancelled(follower.run, self.began, self.deliver)
            except Exception as error:  # noqa: BLE001 - the reader raises it
                self.failure = error
                tasks.cancel_scope.cancel()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(follow)
            await closed()
            self.waiting.clear()
            tasks.cancel_scope.cancel()

    def end(self, task: asyncio.Task[None]) -> None:
        _running.discard(task)
        self.has_ended = True
        self.wake()


def _cancel(task: asyncio.Task[None]) -> None:
    """Cancel ``task``, from any thread."""
    with suppress(RuntimeError):  # the task's loop has ended
        task.get_loop().call_soon_threadsafe(task.cancel)


class PrefixWatch(AsyncOnly):
    """An async iterator over the changes under a prefix. Get one from :meth:`Client.watch`.

    ``async with`` waits until the watch has started, and closes it afterwards. A watch is also
    closed when its client is closed, and when it is garbage-collected. ``slot`` advances as you
    read. Pass it as ``since`` to resume in a new watch.

    **Addresses.** An address is ``https://HOST:PORT``, ``http://127.0.0.1:PORT`` or ``unix:PATH``.
    A bare ``HOST:PORT`` means TLS, except on loopback. The watch abandons a port that has sent
    nothing for 35 seconds, or 20 seconds for an etcd port. If a listener is cut off from the
    voters, the watch moves within about 25 seconds to an address with newer data, and stays if
    there is none. It sends no bearer token, so it cannot use a port that was started with
    ``--http-token``. A loopback port without TLS needs ``--http-insecure``.

    **Missed changes.** If ``since`` is None or 0, the watch keeps a copy of the watched data, and
    reports a gap as one :class:`Reset` with the exact difference. If it starts from another slot,
    it has no copy at first, and reports a gap as :class:`Lagged`. Read the prefix again in that
    case. If ``since`` is beyond the port's newest slot, the watch logs ``client.watch.ahead`` and
    waits.

    **etcd ports.** An etcd port shows only keys, omits the cluster's own keys (``ring/`` and
    ``trex/``), and identifies leases by their etcd ids. A watch that started at an HTTP port fails
    over to an etcd port only if it has ``kind="config"`` and its prefix covers none of the
    cluster's own keys.

    **Server certificates.** The watch does not contact the voters, so it cannot know whether the
    server's certificate has been revoked. It never accepts a reader's certificate. It does accept:

    - At any address: a certificate of this cluster that may receive the stream of changes. That is
      a listener's, a voter's, an admin's, or that of a writer with ``--follow``.
    - Only for the hosts that the certificate lists: any other writer's certificate, or a
      certificate from your own CA if this machine trusts that CA (which you can set with
      ``SSL_CERT_FILE``).
    """

    _opener = "watch"

    def __init__(
        self, follower: PortFollower, closed: Callable[[], Awaitable[None]] = anyio.sleep_forever
    ) -> None:
        self.slot = follower.position.slot
        self._follower = follower
        self._handover = _Handover()
        self._task = asyncio.create_task(self._handover.fill(follower, closed))
        self._task.add_done_callback(self._handover.end)
        _running.add(self._task)
        weakref.finalize(self, _cancel, self._task).atexit = False

    @property
    def via(self) -> str:
        """The address that the watch is using or used last, or "" if no port has served it yet."""
        return self._follower.via

    @property
    def keys_only(self) -> bool:
        """True if the watch began at an etcd port, which shows no members, leases or locks."""
        return bool(self._follower.keys_only)

    async def __aenter__(self) -> Self:
        handover = self._handover
        try:
            await handover.until(lambda: handover.has_begun or handover.has_ended)
        except BaseException:
            self._task.cancel()
            raise
        if not handover.has_begun:
            raise handover.failure or permanent(
                Unavailable("This watch is closed. Open a new one.")
            )
        while handover.waiting and handover.waiting[0][1] is None:
            self._take()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connection, and end the iteration."""
        self._task.cancel()
        with anyio.CancelScope(shield=True):
            await self._handover.until(lambda: self._handover.has_ended)
        self._handover.waiting.clear()
        self._handover.failure = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Delivery:
        handover = self._handover
        while True:
            await handover.until(lambda: handover.waiting or handover.has_ended)
            if not handover.waiting:
                raise handover.failure or StopAsyncIteration
            if (delivery := self._take()) is not None:
                return delivery

    def _take(self) -> Delivery | None:
        self.slot, delivery = self._handover.waiting.popleft()
        self._handover.wake()
        return delivery


def watch_of(
    driver: Driver,
    prefix: str,
    via: Via,
    since: int | None,
    kind: str | None,
    progress: bool,
    deadline_s: float | None,
) -> PrefixWatch:
    """A watch with the credentials of ``driver``. The watch ends when the driver is closed. The
    other arguments are those of :meth:`Client.watch`."""
    waits = (driver.deadline_s, OUTAGE_S) if deadline_s is None else (deadline_s, deadline_s)
    question = WatchQuestion(addresses_of(via), prefix, since, kind, progress, *waits)
    return PrefixWatch(PortFollower(question, credentials_of(driver)), lambda: until_closed(driver))


class BlockingWatch(Closable):
    """An iterator over the changes under a prefix. Get one from :meth:`BlockingClient.watch`.

    It works like a :class:`PrefixWatch`, but has already started when you get it. The iteration
    also stops when the main thread has finished.
    """

    def __init__(self, owner: object, thread: LoopThread[Any], watch: PrefixWatch) -> None:
        self._owner = owner  # else the client might be closed by garbage collection
        self._thread = thread
        self._watch = watch

    @property
    def slot(self) -> int:
        """As :attr:`PrefixWatch.slot`."""
        return self._watch.slot

    @property
    def via(self) -> str:
        """As :attr:`PrefixWatch.via`."""
        return self._watch.via

    @property
    def keys_only(self) -> bool:
        """As :attr:`PrefixWatch.keys_only`."""
        return self._watch.keys_only

    def close(self) -> None:
        """Close the connection, and end the iteration. Any thread may call this method."""
        if not self._thread.inherited:
            self._run(self._watch.aclose)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Delivery:
        if (delivery := self._run(lambda: next_while_main_runs(self._watch))) is None:
            raise StopIteration
        return delivery

    def _run(self, work: Callable[[], Coroutine[Any, Any, _T]]) -> _T | None:
        """The result of ``work``; None if the client is closed."""
        try:
            return self._thread.run(work)
        except LoopEndedError:
            if self._thread.inherited:
                raise
            return None
