"""A process's listener: its views, made as ``listeners.replica`` makes them, and who waits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.add_ons.node.simulation.tasks import Signal, Tasks
from tests.add_ons.node.simulation.voters import PATIENCE_MS, Voters
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing


class Listener:
    """The listener of ``name``, from a snapshot of ``slot`` on. It gets no stream while the point
    ``("stream", name)`` is paused."""

    def __init__(self, tasks: Tasks, voters: Voters, name: str, slot: int) -> None:
        self._tasks = tasks
        self._voters = voters
        self._name = name
        self._views = KeptViews()
        self._watchers: dict[Signal, bool] = {}
        """Each with whether it waits for a slot."""
        self.of_parts: set[Signal] = set()
        self.wakes_parts: Callable[[NodeRing, NodeRing], bool] = lambda *_: True
        self._views.jump(voters.slots[slot].state)
        self.view = self._view_of(slot)

    def _view_of(self, number: int) -> NodeRing:
        slot = self._voters.slots[number]
        return self._views.of(slot.state, "", slot.ring, slot.plans)

    async def follow(self, report: Callable[[], object]) -> None:
        """Apply the slots, and call ``report`` after each new view."""
        tasks, voters, news = self._tasks, self._voters, Signal(self._tasks)
        wake = news.set
        voters.watchers.append(wake)
        try:
            while True:
                while self.view.slot == voters.view.slot:
                    await news.wait()
                await tasks.lag("stream", self._name)
                some = tasks.chance.randint(self.view.slot + 1, voters.view.slot)
                self._move_to(tasks.chance.choice((some, voters.view.slot)))
                report()
        finally:
            voters.watchers.remove(wake)

    def _move_to(self, last: int) -> None:
        numbers = range(self.view.slot + 1, last + 1)
        slots = [self._voters.slots[each] for each in numbers]
        has_changed = any(slot.concerns_nodes for slot in slots)
        if self._tasks.has_mishap():
            self._tasks.note("jumped to a snapshot", self._name, last)
            self._views.jump(slots[-1].state)
            has_changed = True
        else:
            for slot in slots:
                self._views.follow(slot.state, slot.changes)
        before, self.view = self.view, self._view_of(last)
        wakes_parts = has_changed and self.wakes_parts(before, self.view)
        for signal, waits_for_slot in self._watchers.items():
            if waits_for_slot or (wakes_parts if signal in self.of_parts else has_changed):
                signal.set()

    async def barrier(self) -> None:
        """Wait until the view has all that was committed before. Raises ``ConnectionError``."""
        slot = await self._voters.ask(self._name, "barrier", lambda: self._voters.view.slot)
        ends_ms = self._tasks.now_ms + PATIENCE_MS
        with self.watching() as woken:
            while self.view.slot < slot:
                if self._tasks.now_ms >= ends_ms:
                    raise ConnectionError("the listener is behind")
                await self.sleep(woken, ends_ms - self._tasks.now_ms, slot)

    # --- as RingPosition --------------------------------------------------------------------

    @contextmanager
    def watching(self) -> Iterator[Signal]:
        woken = Signal(self._tasks)
        self._watchers[woken] = False
        try:
            yield woken
        finally:
            del self._watchers[woken]

    def wake(self) -> None:
        for signal in self._watchers:
            signal.set()

    async def sleep(self, woken: Signal, ms: int | None, slot: int = 0) -> None:
        self._watchers[woken] = slot > 0
        if 0 < slot <= self.view.slot:
            woken.set()
        await woken.wait(ms)
