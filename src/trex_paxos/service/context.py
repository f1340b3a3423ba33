"""What a command finds around it, equally at every replica: ``current``, and room on the stack."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, cached_property
from random import Random
from typing import Final, TypeVar

STACK_ROOM: Final = 1000
"""The number of nested calls after which a command gets ``RecursionError``."""

_T = TypeVar("_T")


class CommandMoment:
    """The place of one command in the log."""

    def __init__(self, slot: int, level: int, time_ms: int) -> None:
        self.slot = slot
        self.level = level
        self.time_ms = time_ms

    @cached_property
    def random(self) -> Random:
        """The random numbers of this slot."""
        return Random(f"{self.slot} {self.time_ms}")  # noqa: S311 - no source of secrets


MOMENT: Final[ContextVar[CommandMoment]] = ContextVar("trex_moment")


class Current:
    """The running command's view of the log. Outside a command, each attribute raises
    ``RuntimeError``."""

    __slots__ = ()

    @property
    def slot(self) -> int:
        """The slot of this command. Slots ascend, so it serves as a unique id. In a sharded
        class it does not: each group counts its own slots, and a bucket may move to another."""
        return _moment("slot").slot

    @property
    def level(self) -> int:
        """The level that the service has been raised to."""
        return _moment("level").level

    @property
    def time(self) -> float:
        """Seconds since 1970, by the clock of the leader that proposed this command. It never goes
        back."""
        return _moment("time").time_ms / 1000

    @property
    def random(self) -> Random:
        """Random numbers that are seeded for this slot. They can be predicted: make secrets in the
        caller."""
        return _moment("random").random


current: Final = Current()


def _moment(name: str) -> CommandMoment:
    try:
        return MOMENT.get()
    except LookupError:
        raise RuntimeError(
            f"current.{name} exists only while a replica runs a command. Pass the value to a query "
            "as an argument. In a unit test, set it with trex_paxos.testing"
        ) from None


@contextmanager
def running(slot: int, level: int, time_ms: int) -> Iterator[None]:
    """Give :data:`current` these values inside the block."""
    token = MOMENT.set(CommandMoment(slot, level, time_ms))
    try:
        yield
    finally:
        MOMENT.reset(token)


_limit_locks: Final = [threading.RLock()]
"""Python has one recursion limit for all threads. A forked process replaces the lock."""
os.register_at_fork(after_in_child=lambda: _limit_locks.__setitem__(0, threading.RLock()))


@cache
def _depth_in(message: str) -> int:
    return int(message.partition("depth ")[2].partition(":")[0])


def with_room(work: Callable[..., _T], *args: object) -> _T:
    """Call ``work(*args)`` with STACK_ROOM, however deep the caller is and whatever limit the
    program has set. Otherwise one replica could get ``RecursionError`` where another does not."""
    with _limit_locks[0]:
        limit, depth = sys.getrecursionlimit(), 0
        try:
            sys.setrecursionlimit(1)  # always refused, and the only way to learn the exact depth
        except RecursionError as error:
            depth = _depth_in(error.args[0])
        try:
            sys.setrecursionlimit(depth + STACK_ROOM)
            return work(*args)
        finally:
            sys.setrecursionlimit(limit)
