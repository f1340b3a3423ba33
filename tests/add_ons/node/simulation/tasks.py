"""Coroutines that run in simulated time, with delays that a seed picks."""

from __future__ import annotations

import heapq
import random
import types
from collections import Counter
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from itertools import count

STEPS_AT_ONCE_MAX = 20_000


@dataclass(eq=False)
class Task:
    """A coroutine, which stands still and ends with its ``owner``."""

    coroutine: Coroutine
    owner: object
    point: object = None
    """Where it waits."""
    turn: int = 0
    """Counts its waits. So of two reasons to wake it, only the first does."""


@types.coroutine
def sleep(ms: int | None, point: object = None) -> Generator[object]:
    """Wait for ``ms`` (None: until woken), and then for as long as ``point`` is paused."""
    yield ms, point


class Signal:
    """Wakes one task. If that is not waiting, its next wait ends at once."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._waiter: Task | None = None
        self._is_set = False

    def set(self) -> None:
        if self._waiter is not None and not self._is_set:
            self._tasks.wake(self._waiter)
        self._is_set = True

    async def wait(self, ms: int | None = None) -> None:
        if not self._is_set:
            self._waiter = self._tasks.current
            await sleep(ms)
        self._waiter, self._is_set = None, False


class Tasks:
    """All running tasks, their time, and the story of what they have done."""

    def __init__(self, seed: int) -> None:
        self.chance = random.Random(seed)
        self.now_ms = 0
        self.current: Task | None = None
        self.mishaps = 0.0
        """The chance that a step is very slow, or that a message is lost or repeated."""
        self.paused: set[object] = set()
        """The owners and the points at which tasks stand still."""
        self.seen: Counter[str] = Counter()
        """How often each case has occurred."""
        self.story: list[tuple[object, ...]] = []
        self._all: dict[Task, None] = {}
        self._due: list[tuple[int, int, Task, int]] = []
        self._held: list[tuple[Task, int]] = []
        self._order = count()

    def note(self, case: str, *details: object) -> None:
        self.seen[case] += 1
        self.story.append((self.now_ms, case, *details))

    def has_mishap(self) -> bool:
        return self.chance.random() < self.mishaps

    def lag(self, point: str, name: str) -> Generator[object]:
        """The time that the step ``point`` of the process ``name`` takes."""
        most_ms = self.chance.choice((30, 300, 3000)) if self.has_mishap() else 4
        return sleep(1 + int(most_ms * self.chance.random()), (point, name))

    def start(self, coroutine: Coroutine, owner: object = None) -> Task:
        task = Task(coroutine, owner)
        self._all[task] = None
        self.wake(task)
        return task

    def later(self, ms: int, call: Callable[[], object]) -> None:
        async def wait() -> None:
            await sleep(ms)
            call()

        self.start(wait())

    def wake(self, task: Task, after_ms: int = 0) -> None:
        heapq.heappush(self._due, (self.now_ms + after_ms, next(self._order), task, task.turn))

    def cancel(self, task: Task) -> None:
        if task in self._all:
            del self._all[task]
            if task is not self.current:
                task.coroutine.close()

    def cancel_all(self, owner: object = ...) -> None:
        """Cancel the tasks of ``owner``, or by default all."""
        for task in list(self._all):
            if owner in (..., task.owner):
                self.cancel(task)

    def resume(self, *paused: object) -> None:
        self.paused.difference_update(paused)
        held, self._held = self._held, []
        self.chance.shuffle(held)
        for task, turn in held:
            if task.turn == turn:
                self.wake(task)

    def run(self, ms: int, is_done: Callable[[], object] = lambda: False) -> bool:
        """Run for ``ms``, or until ``is_done``. Returns whether it is."""
        ends_ms, steps = self.now_ms + ms, 0
        while not is_done():
            if not self._due or self._due[0][0] > ends_ms:
                self.now_ms = ends_ms
                return False
            at_ms, _, task, turn = heapq.heappop(self._due)
            steps = steps + 1 if at_ms == self.now_ms else 0
            assert steps < STEPS_AT_ONCE_MAX, "the tasks never come to rest"
            self.now_ms = at_ms
            if task.turn == turn and task in self._all:
                self._step(task)
        return True

    def _step(self, task: Task) -> None:
        if task.owner in self.paused or task.point in self.paused:
            self._held.append((task, task.turn))
            return
        self.current = task
        task.turn += 1
        try:
            ms, task.point = task.coroutine.send(None)
        except StopIteration:
            self._all.pop(task, None)
            return
        finally:
            self.current = None
        if task not in self._all:  # it has cancelled itself
            task.coroutine.close()
        elif ms is not None:
            self.wake(task, ms)
