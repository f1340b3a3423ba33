"""Lets many HTTP requests wait for changes to the state at little cost.

Hundreds of clients may be waiting for something that rarely changes, in a cluster that is always
busy. If each request examined every change itself, the requests would use a whole CPU core. So a
single task reads all changes, and wakes the requests that they affect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeAlias

import anyio
import anyio.lowlevel

from trex_paxos.core.metadata.commands import Change
from trex_paxos.listeners.changes import CompactedError, SlotChanges, Subscription
from trex_paxos.listeners.http.parameters import Level
from trex_paxos.listeners.listener import DeadlineError, Listener, ListenerStoppedError, replica_of
from trex_paxos.listeners.reads import NotReadyError, check_not_diverged
from trex_paxos.runtime.http.errors import RefusedError, slot_headers

READY_S: Final = 10.0
"""How long a request waits for a listener that has just started, in seconds."""
OURS_S: Final = 5.0
"""How long to wait for the voters when checking that an unknown slot belongs to this cluster, in
seconds."""
LOOKED_MAX: Final = 256
"""Number of slots to scan before yielding to other requests. Also, a slot with more changes than
this wakes all waiting requests."""

Touches: TypeAlias = Callable[[Change], bool]
"""A filter that returns True if a change affects a request."""


class Watch:
    """Lets HTTP requests wait for ``listener``. Use only on the listener's event loop."""

    def __init__(self, listener: Listener) -> None:
        self.listener: Final = listener
        self._waiting: dict[asyncio.Event, Touches] = {}
        self._looking: asyncio.Task[None] | None = None

    def check_running(self) -> None:
        """Raise :class:`RefusedError` (503) if the listener has failed or was closed."""
        if replica_of(self.listener).has_ended:
            failure = self.listener.status.failure
            why = f"has stopped: {failure}" if failure else "was closed"
            raise RefusedError(503, "stopped", f"listener {self.listener.name} {why}")

    def check_not_diverged(self) -> None:
        """Raise :class:`RefusedError` (503) if the listener has diverged from the voters."""
        try:
            check_not_diverged(self.listener.name, replica_of(self.listener))
        except NotReadyError as error:
            raise RefusedError(503, "not_ready", str(error)) from error

    async def _has_state(self, wait_s: float) -> None:
        """As :meth:`ready`, but a state that no voter has confirmed is enough."""
        slot = max(1, replica_of(self.listener).readiness.least_slot)
        try:
            await self.listener.wait_applied(slot, min(wait_s, READY_S))
        except DeadlineError:
            await self.ready(0)

    async def ready(self, wait_s: float = READY_S) -> None:
        """Wait until a listener that has just started has caught up. Raises :class:`RefusedError`
        (503) after ``wait_s`` seconds, or after READY_S if that is less."""
        try:
            await self.listener.wait_ready(min(wait_s, READY_S))
        except DeadlineError as error:
            raise RefusedError(503, "not_ready", str(error)) from error

    async def knows_more(self) -> None:
        """Wait for the next step of a start: the listener has its stored rules, or is ready. Raises
        as :meth:`ready` does."""
        has_rules = replica_of(self.listener).access.has_rules
        if has_rules.is_set():
            await self.ready()
            return
        with anyio.move_on_after(READY_S):
            await has_rules.wait()
        if not has_rules.is_set():
            await self.ready(0)

    async def _readable(self, read: str, wait_s: float) -> None:
        if read == "stale" and not self.listener.ready:
            await self._has_state(wait_s)
        else:
            await self.ready(wait_s)

    async def is_ready(self, read: str = "local") -> bool:
        """True if the listener becomes ready for the level ``read`` within READY_S."""
        try:
            await self._readable(read, READY_S)
        except RefusedError:
            return False
        return True

    async def reach(self, level: Level, until_s: float) -> None:
        """Wait until the state is as fresh as ``level`` requires. ``until_s`` is the deadline on
        the loop's clock. Raises :class:`RefusedError` (503) if the state is not that fresh in time.
        """
        self.check_not_diverged()
        await self._readable(level.read, level.wait_s)
        slot = level.at_least
        try:
            if level.read == "linearizable":
                slot = max(slot, await self.listener.barrier(_left_s(until_s)))
            await self.listener.wait_applied(slot, _left_s(until_s))
        except DeadlineError as error:
            raise self.behind(str(error)) from error
        self.check_not_diverged()

    def behind(self, why: str) -> RefusedError:
        """The error for a listener that is not as fresh as the request requires."""
        return RefusedError(503, "behind", why, slot_headers(self.listener.applied))

    async def is_ours(self, slot: int, wait_s: float = OURS_S) -> bool | None:
        """True if a client can have received ``slot`` from this cluster; None if the voters do not
        answer within ``wait_s`` seconds. A slot of another cluster, or of an earlier cluster that
        this one replaced, might not be reached for years."""
        if slot <= self.listener.applied:
            return True
        try:
            return slot <= await self.listener.barrier(min(wait_s, OURS_S))
        except DeadlineError:
            return None

    async def touched(self, since: int, touches: Touches, until_s: float = 0.0) -> bool:
        """True if a change that matches ``touches`` happened after slot ``since``. Waits for such a
        change until ``until_s`` on the loop's clock. Also True if the answer is unknown, because
        the changes are no longer kept, or the slot is not of this cluster."""
        if since == 0 or await self.is_ours(since, _left_s(until_s)) is False:
            return True
        try:
            changes = self.listener.changes(since)
        except CompactedError:
            return True
        looked = 0
        while True:
            while (delivery := changes.take()) is not None:
                if not isinstance(delivery, SlotChanges) or any(map(touches, delivery.changes)):
                    return True
                looked += 1
                if looked % LOOKED_MAX == 0:
                    await anyio.lowlevel.checkpoint()
            if not await self.wait_for_change(touches, _left_s(until_s)):
                return False

    async def wait_for_change(self, touches: Touches, wait_s: float) -> bool:
        """Wait for the next slot that may have a change matching ``touches``. Returns True if such
        a slot came within ``wait_s`` seconds. Call this when a subscription is drained, with no
        await in between. Raises the error that stopped the listener, or ``NotReadyError`` if the
        listener has diverged."""
        if wait_s <= 0:
            return False
        if self._looking is None or self._looking.done():  # a divergence ends it, and can pass
            self._looking = asyncio.create_task(self._look(self.listener.changes()))
            self._looking.add_done_callback(lambda task: task.cancelled() or task.exception())
        looking, event = self._looking, asyncio.Event()
        self._waiting[event] = touches
        try:
            with anyio.move_on_after(wait_s):
                await event.wait()
        finally:
            del self._waiting[event]
        if looking.done():
            looking.result()
            raise ListenerStoppedError(f"listener {self.listener.name} was closed")
        return event.is_set()

    async def _look(self, changes: Subscription) -> None:
        """Wake the affected requests at each change, until the listener is closed."""
        try:
            async for delivery in changes:
                changed = delivery.changes if isinstance(delivery, SlotChanges) else ()
                for event, touches in self._waiting.items():
                    if not 0 < len(changed) <= LOOKED_MAX or any(map(touches, changed)):
                        event.set()
        finally:
            for event in self._waiting:
                event.set()


def _left_s(until_s: float) -> float:
    return max(0.0, until_s - anyio.current_time())
