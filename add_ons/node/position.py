"""Where a process stands in a ring: the process's view of the ring, and for a node also the lease
and the state machine."""

from __future__ import annotations

# ruff: noqa: N818 - named as the other errors of a client
import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import anyio

from trex_paxos.client.leases import HeldLease
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.core.request_errors import TrexError, permanent
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.node.core.process import Begun, BegunRead, NodeProcess, RefusalError
from trex_paxos.node.core.read_pace import ReadPace
from trex_paxos.node.core.writing import Lags

BARRIER_S: Final = 5.0
"""Deadline of one question to the voters, in seconds."""


class NotCurrent(TrexError):
    """This node may not answer the request now, or no owner has answered a read. Ask another node,
    or ask again later."""

    retry_safe = True


class NotAcknowledged(TrexError, TimeoutError):
    """A write must not be acknowledged. Some owners may have stored the write, so the value may
    still be read."""


class RingPosition:
    """The view that ``listener`` has of the ring ``ring``. With None, the ring is the one that the
    listener's name belongs to. Only the listener's event loop changes the view, but any thread may
    use this object. Implements ``ReplicaCallbacks``, and gets each view before the listener reports
    that view to the voters."""

    def __init__(self, listener: Listener, ring: str | None, *, confirms_reads: bool) -> None:
        self.listener: Final = listener
        self.name: Final = listener.name
        self.confirms_reads: Final = confirms_reads
        self._replica = replica_of(listener)
        self._ring = ring
        self.cluster: Final = self._replica.cluster_id
        self.view = self._newest_view()
        self.lags: Final[Lags] = {}
        self.pace: Final = ReadPace()
        self.me: NodeProcess | None = None
        """None for a gateway."""
        self.lease: HeldLease | None = None
        self._process: int | None = os.getpid()
        """The process in which this object is open; None after a close."""
        self._watchers: dict[Callable[[], object], bool] = {}
        """Maps each watcher to True if the watcher waits for a slot. Other threads change this
        dict, so loop over a copy."""
        self.of_parts: Final[set[Callable[[], object]]] = set()
        """The watchers that need a change of the nodes only if :attr:`wakes_parts` says so."""
        self.wakes_parts: Callable[[NodeRing, NodeRing], bool] = lambda *_: True

    def _newest_view(self) -> NodeRing:
        ring = self._ring
        if ring is None:
            ring = ring_name_of(self._replica.state.rings, self.name)
        return self._replica.nodes.node_ring(ring)

    @contextmanager
    def following(self) -> Iterator[None]:
        """A block during which the view follows the listener."""
        self.view = self._newest_view()
        self._replica.join(self, counts=False)
        try:
            with self._replica.nodes.used_rings.using(self.view.name):
                yield
        finally:
            self._process = None
            self._replica.leave(self)

    def failure(self, error: TrexError) -> TrexError:
        """``error``, which is permanent after a close, and in a forked child."""
        return error if self._process == os.getpid() else permanent(error)

    @property
    def divergence(self) -> str:
        """Why ``view`` may be wrong, if the listener has diverged from the voters; otherwise ""."""
        if why := self._replica.differences.why:
            return (
                f"The listener of {self.name} {why}. Its ring may be wrong, so use another node or "
                "gateway. See docs/troubleshooting.md#replicas-differ"
            )
        return ""

    def sound_view(self) -> NodeRing:
        """``view``, for an answer to the program. Raises :class:`NotCurrent` if the listener has
        diverged."""
        if why := self.divergence:
            raise self.failure(NotCurrent(why))
        return self.view

    def moved(self, *, plans_changed: bool) -> None:
        """Called when the listener has advanced: update ``view``, and wake the watchers that the
        change concerns.

        Without ``plans_changed`` (a change of the nodes or of the ring's plans), only the watchers
        that wait for a slot are woken.
        """
        before = self.view
        if before.slot == self._replica.state.slot and not plans_changed:  # only a heartbeat
            return
        # A gateway's ring was deleted, so the ring's nodes no longer answer.
        with suppress(KeyError):
            self.view = self._newest_view()
        if self.view is before:
            return
        wakes_parts = plans_changed and self.wakes_parts(before, self.view)
        for wake, waits_for_slot in self._watchers.copy().items():
            if waits_for_slot or (wakes_parts if wake in self.of_parts else plans_changed):
                wake()

    def ended(self, failure: Exception | None) -> None:
        """Called when the listener has ended. Does nothing, because that end already cancels the
        ``async with`` block of the listener.
        """

    def hear(self, stamp: int) -> None:
        """Called with the newest ``stamp`` (the slot of a change of the nodes) in the answers to a
        write or a read. A gateway does nothing here.
        """

    @property
    def sure_lease(self) -> int:
        """The lease that this process surely holds now, or 0. Read ``view`` before this
        property."""
        lease = self.lease
        return lease.id if lease is not None and lease.held else 0

    @contextmanager
    def watching(self, wake: Callable[[], object]) -> Iterator[None]:
        """A block during which each change of the nodes, the plans or this process calls ``wake``,
        on the event loop."""
        self._watchers[wake] = False
        try:
            yield
        finally:
            del self._watchers[wake]

    def wake_at(self, wake: Callable[[], object], slot: int) -> None:
        """Also call the watcher ``wake`` when the view reaches ``slot`` (0: no slot)."""
        self._watchers[wake] = slot > 0
        if 0 < slot <= self.view.slot:
            wake()

    def wake(self) -> None:
        """Tell the watchers that this process has changed. Call this method on the event loop."""
        for wake in self._watchers.copy():
            wake()

    async def sleep(self, woken: asyncio.Event, ms: int | None, slot: int = 0) -> None:
        """Wait until ``woken`` is set, the view reaches ``slot``, or ``ms`` have passed. ``ms`` of
        None and ``slot`` of 0 set no limit. ``woken`` is cleared afterwards. ``woken.set`` must be
        registered with :meth:`watching`.
        """
        self.wake_at(woken.set, slot)
        with anyio.move_on_after(None if ms is None else ms / 1000):
            await woken.wait()
        woken.clear()

    async def until(self, is_so: Callable[[], object]) -> None:
        """Wait until ``is_so()`` is true. The condition is checked whenever the watchers are
        woken."""
        woken = asyncio.Event()
        with self.watching(woken.set):
            while not is_so():
                await self.sleep(woken, None)


class NodePosition(RingPosition):
    """The view of the ring, the lease and the state ``me`` of a process that is a node. ``me`` is
    changed only under :attr:`lock`.
    """

    me: NodeProcess

    def __init__(self, listener: Listener, me: NodeProcess) -> None:
        super().__init__(listener, None, confirms_reads=me.confirms_reads)
        self.me = me
        self.lock: Final = threading.Lock()
        self._loop = asyncio.get_running_loop()

    def wake_soon(self) -> None:
        """As :meth:`wake`, from any thread."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self.wake)

    @contextmanager
    def changing(self) -> Iterator[NodeProcess]:
        """A block in which any thread may pass an event to the :class:`NodeProcess`, under the
        lock. If the event is refused, the block raises :class:`NotCurrent`.
        """
        me = self.me
        try:
            with self.lock:
                yield me
        except RefusalError as error:
            raise self.failure(NotCurrent(str(error))) from None
        finally:
            if me.fault or me.complaints:
                self.wake_soon()

    def hear(self, stamp: int) -> None:
        """Record the newest ``stamp`` (the slot of a change of the nodes) in the answers to a write
        or a read. So the node can notice that its own view of the ring is stale.
        """
        with self.lock:
            self.me.freshness.hear(stamp, self.view.slot)

    def begin(self, stamp: str) -> Begun:
        """Check a peer's request by its ``stamp``, the text that TRex sends along, before the
        program touches the data.

        Returns the state to pass to :meth:`end`. Raises :class:`NotCurrent` to refuse the request.
        """
        with self.changing() as me:
            view = self.sound_view()
            return me.begin(view, stamp, self.sure_lease)

    def end(self, begun: Begun, label: str) -> str:
        """Finish a peer's request, and return the stamp: the text to send back with the answer.

        ``label`` is the text that identifies the disk, as read after the work. Raises
        :class:`NotCurrent` if the request must be refused after all.
        """
        with self.changing() as me:
            return me.end(self.sound_view(), begun, label)

    def begin_reading(self, key: str | bytes) -> BegunRead:
        """Check that this node may read ``key`` for a request that has no stamp (TRex's text on
        requests between nodes).

        Returns the state to pass to :meth:`end_reading`. Raises :class:`NotCurrent` if this node
        may lack a write of the key.
        """
        with self.changing() as me:
            view = self.sound_view()
            return me.begin_reading(view, key_token(key), self.sure_lease)

    def end_reading(self, begun: BegunRead, label: str) -> None:
        """Raise :class:`NotCurrent` unless the result of the read from :meth:`begin_reading` may be
        returned. ``label`` is the text that identifies the disk, as read afterwards.
        """
        with self.changing() as me:
            self.sound_view()
            me.end_reading(begun, label)
