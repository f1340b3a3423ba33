"""Coroutines that run without an event loop, one step at a time, in an order that a seed picks."""

from __future__ import annotations

import random
import types
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass

SPEEDS = (1.0, 1.0, 1.0, 0.2, 0.02)
"""The chances of tasks to be picked. Races need some that are much slower than the others."""


@types.coroutine
def until(is_ready: Callable[[], object] = lambda: True) -> Generator[object, None, None]:
    """Let other tasks run, at least until ``is_ready``."""
    yield is_ready


@dataclass(eq=False)
class Task:
    """A coroutine. Its ``owner`` is its process, or else a name by which a test can pause it."""

    coroutine: Coroutine
    owner: object
    speed: float
    is_ready: Callable[[], object] = lambda: True


class Tasks:
    """All running tasks. Those whose owner is in ``paused`` stand still."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._all: list[Task] = []
        self.paused: set[object] = set()

    def start(self, coroutine: Coroutine, owner: object = None) -> Task:
        task = Task(coroutine, owner, self._chance.choice(SPEEDS))
        self._all.append(task)
        return task

    def cancel(self, task: Task) -> None:
        if task in self._all:
            self._all.remove(task)
            task.coroutine.close()

    def cancel_all(self, owner: object = ...) -> None:
        """Cancel the tasks of ``owner``, or by default all."""
        for task in list(self._all):
            if owner in (..., task.owner):
                self.cancel(task)

    def change_a_speed(self) -> None:
        if self._all:
            self._chance.choice(self._all).speed = self._chance.choice(SPEEDS)

    def level_speeds(self) -> None:
        for task in self._all:
            task.speed = 1.0

    def step(self, *, may_idle: bool = False) -> bool:
        """Run one task up to its next wait. Returns False if none is ready. With ``may_idle``, a
        slow task stays slow although no other is ready."""
        ready = [each for each in self._all if each.owner not in self.paused and each.is_ready()]
        if not ready:
            return False
        speeds = [each.speed for each in ready]
        if may_idle and self._chance.random() > sum(speeds):
            return True
        (task,) = self._chance.choices(ready, speeds)
        self._run(task)
        return True

    def step_each(self, owner: object) -> None:
        """Run each ready task of ``owner`` up to its next wait."""
        for task in list(self._all):
            if task.owner is owner and task.is_ready():
                self._run(task)

    def _run(self, task: Task) -> None:
        try:
            task.is_ready = task.coroutine.send(None)
        except StopIteration:
            self._all.remove(task)
