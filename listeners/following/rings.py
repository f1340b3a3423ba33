"""The rings that nodes and gateways use, kept up to date without blocking the event loop.

A large ring takes seconds to build. Meanwhile the replica applies no further slot, and publishes
and reports none. So the replica's nodes answer from the previous view, like the nodes of any
listener that is behind, and their leases are still renewed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from anyio.lowlevel import checkpoint

from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.runtime.aio.daemon_threads import call_aside

STEPS_MAX: Final = 3
"""Steps of work on a ring between two turns of the event loop. A small change takes two."""


class UsedRings:
    """The rings of a replica that are in use. ``machine`` returns the replica's state machine, and
    ``view_of`` makes the view of a ring.
    """

    def __init__(
        self, machine: Callable[[], MetadataMachine], view_of: Callable[[str], NodeRing]
    ) -> None:
        self._machine = machine
        self._view_of = view_of
        self._users: Counter[str] = Counter()
        self._futures: dict[str, object] = {}
        """By ring: the last outcome of a plan whose ring has been computed."""

    @contextmanager
    def using(self, name: str) -> Iterator[None]:
        """A block during which the ring ``name`` is brought up to date before each new slot is
        shown to the replica's users."""
        self._users[name] += 1
        try:
            yield
        finally:
            self._users -= Counter((name,))
            if name not in self._users:
                self._futures.pop(name, None)

    def are_ready(self) -> bool:
        """Do a little of the work of updating the rings in use. Returns True if no slow computation
        is left for any of them."""
        return all(self._step(name) and self._lacking_future(name) is None for name in self._users)

    async def make_ready(self) -> None:
        """Work on the rings in use until :meth:`are_ready` returns True."""
        while not self.are_ready():
            for name in tuple(self._users):
                await self.build(name)

    async def build(self, name: str) -> None:
        """Bring the ring ``name`` up to date, and compute the ring that will result from a change
        under way. Other tasks run meanwhile."""
        while True:
            if not self._step(name):
                await checkpoint()
            elif (view := self._lacking_future(name)) is not None:
                await self._compute_future(view)
            else:
                return

    def _step(self, name: str) -> bool:
        """Do up to STEPS_MAX steps of work on the ring ``name``. Returns True if the ring is up to
        date, or was deleted.
        """
        machine = self._machine()
        kept = machine.kept_rings.named(machine.state, name)
        if kept is None:
            return True
        for _ in range(STEPS_MAX):
            if not kept.is_current:
                kept.step(machine.state)
        return kept.is_current

    def _lacking_future(self, name: str) -> NodeRing | None:
        """The view of the up-to-date ring ``name``, if a plan (a change of the ring in steps) has
        started and the resulting ring is not computed yet; otherwise None. The first write through
        the view would have to compute that ring."""
        if name and name not in self._machine().state.rings:
            return None
        view = self._view_of(name)
        if view.started is None:
            self._futures.pop(name, None)
            return None
        return None if self._futures.get(name) is view.layout.outcome(view.started) else view

    async def _compute_future(self, view: NodeRing) -> None:
        assert view.started is not None
        outcome = view.layout.outcome(view.started)
        with suppress(Exception):  # the view's user gets the error. The listener must go on
            await call_aside(lambda: outcome.ring)
        self._futures[view.name] = outcome
