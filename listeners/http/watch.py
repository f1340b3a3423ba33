"""Waiting for what is asked for: one task looks at all changes, and wakes whom they concern.

Hundreds of clients may wait for something that hardly ever changes, in a cluster where something
always does. If each looked for itself, they would take a whole processor.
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
from trex_paxos.listeners.listener import DeadlineError, Listener, ListenerStoppedError
from trex_paxos.runtime.http.errors import RefusedError, slot_headers

READY_S: Final = 10.0
"""So long a request waits for a listener that has just started, in seconds."""
OURS_S: Final = 5.0
"""So long the voters are asked whether a slot that has not come here is theirs, in seconds."""
LOOKED_MAX: Final = 256
"""After looking at so many slots, other requests have their turn. If a slot changed more than this,
everybody who waits is woken."""

Touches: TypeAlias = Callable[[Change], bool]
"""Whether a change is one of what was asked for."""


class Watch:
    """Waits for ``listener``, on its event loop."""

    def __init__(self, listener: Listener) -> None:
        self.listener: Final = listener
        self._waiting: dict[asyncio.Event, Touches] = {}
        self._looking: asyncio.Task[None] | None = None

    async def ready(self, wait_s: float = READY_S) -> None:
        """Wait for a listener that has just started. Raises :class:`RefusedError`."""
        try:
            await self.listener.wait_ready(min(wait_s, READY_S))
        except DeadlineError as error:
            raise RefusedError(503, "not_ready", str(error)) from error

    async def is_ready(self) -> bool:
        """Whether it is within READY_S."""
        try:
            await self.ready()
        except RefusedError:
            return False
        return True

    async def reach(self, level: Level, until_s: float) -> None:
        """Wait until the state is as new as ``level`` says, on the loop's clock until ``until_s``
        at most. Raises :class:`RefusedError`."""
        await self.ready(level.wait_s)
        slot = level.at_least
        try:
            if level.read == "linearizable":
                slot = max(slot, await self.listener.barrier(_left_s(until_s)))
            await self.listener.wait_applied(slot, _left_s(until_s))
        except DeadlineError as error:
            raise self.behind(str(error)) from error

    def behind(self, why: str) -> RefusedError:
        """It is not as new as it should be."""
        return RefusedError(503, "behind", why, slot_headers(self.listener.applied))

    async def is_ours(self, slot: int, wait_s: float = OURS_S) -> bool:
        """Whether somebody can have heard of ``slot`` from this cluster; the voters are asked that
        for ``wait_s`` seconds at most. One of another cluster, or of this one before it was set up
        anew, may not come for years."""
        if slot <= self.listener.applied:
            return True
        try:
            return slot <= await self.listener.barrier(min(wait_s, OURS_S))
        except DeadlineError:
            return True

    async def touched(self, since: int, touches: Touches, until_s: float = 0.0) -> bool:
        """Whether something that ``touches`` says changed after slot ``since``; waits for it, on
        the loop's clock until ``until_s``. True also if that is not known: the changes since then
        are no longer kept, or the slot is not of this cluster."""
        if since == 0 or not await self.is_ours(since, _left_s(until_s)):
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
            if not await self.stirred(touches, _left_s(until_s)):
                return False

    async def stirred(self, touches: Touches, wait_s: float) -> bool:
        """Wait for the next slot that changes something of ``touches``, or may do so; whether it
        came within ``wait_s`` seconds. Call it when a subscription has no more, without an await
        between. Raises what stopped the listener."""
        if wait_s <= 0:
            return False
        if self._looking is None:
            self._looking = asyncio.create_task(self._look(self.listener.changes()))
            self._looking.add_done_callback(lambda task: task.cancelled() or task.exception())
        event = asyncio.Event()
        self._waiting[event] = touches
        try:
            with anyio.move_on_after(wait_s):
                await event.wait()
        finally:
            del self._waiting[event]
        if self._looking.done():
            self._looking.result()
            raise ListenerStoppedError(f"listener {self.listener.name} was closed")
        return event.is_set()

    async def _look(self, changes: Subscription) -> None:
        """Wake who waits, until the listener is closed."""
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
