"""The environment of a command, equal at every replica: ``current``, and the recursion limit."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cached_property
from random import Random
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from ctypes import c_int

STACK_ROOM: Final = 1000
"""The number of nested calls after which a command gets ``RecursionError``."""

_T = TypeVar("_T")


class CommandMoment:
    """The slot, the service's level and the leader's time for one command in the log."""

    def __init__(self, slot: int, level: int, time_ms: int) -> None:
        self.slot = slot
        self.level = level
        self.time_ms = time_ms

    @cached_property
    def random(self) -> Random:
        """The random number generator for this slot."""
        return Random(f"{self.slot} {self.time_ms}")  # noqa: S311 - no source of secrets


MOMENT: Final[ContextVar[CommandMoment]] = ContextVar("trex_moment")


class Current:
    """The running command's view of the log. Outside a command, each attribute raises
    ``RuntimeError``."""

    __slots__ = ()

    @property
    def slot(self) -> int:
        """The slot of this command.

        Slots ascend, so the slot serves as a unique id, except in a sharded class: each group
        counts its own slots, and a bucket may move to another group.
        """
        return _moment("slot").slot

    @property
    def level(self) -> int:
        """The service's level, which decides whether a ``@command(level=N)`` may run."""
        return _moment("level").level

    @property
    def time(self) -> float:
        """Seconds since 1970, by the clock of the leader that proposed this command.

        The time never goes back.
        """
        return _moment("time").time_ms / 1000

    @property
    def random(self) -> Random:
        """Random numbers that are seeded for this slot. They can be predicted: make secrets in the
        caller."""
        return _moment("random").random


current: Final = Current()
"""The running command's view of the log, equal at every replica. Only commands have it."""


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


_thread: Final = threading.local()
_HEAD_INTS: Final = 24
"""How many C ints of a thread's state are searched.

The state is larger than this in every version of CPython.
"""


def with_room(work: Callable[..., _T], *args: object) -> _T:
    """Call ``work(*args)`` with room for STACK_ROOM nested calls, however deep the caller is and
    whatever limit the program has set. Otherwise one replica could get ``RecursionError`` where
    another does not. Recursion inside C code, such as ``json.loads``, is not counted: only the size
    of the stack limits it.

    ``sys.setrecursionlimit`` would change all threads. So this function sets the count of calls
    that this thread has left, as greenlet does at a switch.
    """
    try:
        left = _thread.calls_left
    except AttributeError:
        left = _thread.calls_left = _calls_left()
    taken = left.value - STACK_ROOM
    try:
        left.value = STACK_ROOM
        return work(*args)
    finally:
        left.value += taken  # the program may have set another limit meanwhile


def calls_left() -> c_int:
    """The current thread's counter of remaining nested calls, which :func:`with_room` sets."""
    left: c_int = with_room(getattr, _thread, "calls_left")
    return left


def _calls_left() -> c_int:
    """CPython's count of the nested calls that this thread may still make.

    The counter's address differs by version, so the counter is found by behaviour: it precedes the
    recursion limit in memory, and each nested call decrements it. Raises ``RuntimeError`` if no
    such counter is found.
    """
    import ctypes

    state = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("PyThreadState_Get", ctypes.pythonapi))()
    head = (ctypes.c_int * _HEAD_INTS).from_address(state)

    def seen(depth: int) -> list[int]:
        return seen(depth - 1) if depth else head[:]

    near, far = seen(0), seen(3)
    for at in range(_HEAD_INTS - 1):
        if near[at] - far[at] == 3 and near[at + 1] == far[at + 1] == sys.getrecursionlimit():
            return ctypes.c_int.from_buffer(head, at * ctypes.sizeof(ctypes.c_int))
    raise RuntimeError(
        f"TRex cannot limit the nested calls of a command in Python {sys.version}, so replicas "
        "could differ. Run this replica with CPython 3.15, or upgrade TRex"
    )
