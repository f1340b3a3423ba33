"""Locks and loggers within a state. They hold no data, so a restore makes them again."""

from __future__ import annotations

import gc
import logging
import threading
from collections.abc import Callable
from typing import Any, Final

from trex_paxos.service.values.kinds import Column, TextKind, Unfaithful, Walk

_MAKERS: Final[dict[str, Callable[[], object]]] = {"Lock": threading.Lock, "RLock": threading.RLock}
_NAMES: Final = {type(make()): name for name, make in _MAKERS.items()}
"""The name of each class of locks. In ``threading``, these names may be factory functions."""


class LocalKind(TextKind):
    """Values that mean something only in their process, so that no call can carry them."""


class LockKind(LocalKind):
    """A ``threading.Lock`` or ``RLock``. A restore creates a new, unlocked lock."""

    def __init__(self) -> None:
        super().__init__(object, lambda lock: _NAMES[type(lock)])
        self.name = "Lock"
        self.classes = tuple(_NAMES)
        self.is_mutable = True  # one lock in two places would come back as two

    def unpack(self, column: Column) -> Column:
        """Create a new lock for each stored name."""
        if not _MAKERS.keys() >= set(column):
            raise ValueError('a lock is "Lock" or "RLock"')
        return [_MAKERS[name]() for name in column]


class LoggerKind(LocalKind):
    """A ``logging.Logger``, which is stored by name."""

    def __init__(self) -> None:
        super().__init__(logging.Logger)
        self.classes = logging.Logger, logging.RootLogger

    def pack(self, column: Column, walk: Walk) -> Column:  # noqa: ARG002
        """Pack each logger as its name.

        Raises :class:`Unfaithful` unless ``logging.getLogger`` would return that logger.
        """
        for at, each in enumerate(column):
            if not isinstance(each, logging.Logger):
                raise self.misfit(at, each)
            registered = logging.root.manager.loggerDict.get(each.name)
            if each not in (logging.root, registered):
                fault = "is a logger that its name would not bring back. Use logging.getLogger"
                raise Unfaithful(at, fault)
        return [each.name for each in column]

    def unpack(self, column: Column) -> Column:
        """Look up this process's logger for each stored name."""
        return list(map(logging.getLogger, column))


def local_kind(annotation: object) -> LocalKind | None:
    """A new kind for the class of a lock or logger. None for any other annotation."""
    if any(annotation is each for each in (*_NAMES, *_MAKERS.values())):
        return LockKind()
    if isinstance(annotation, type) and logging.Logger in annotation.__mro__:
        return LoggerKind()
    return None


def locks_in(value: object) -> dict[int, Any]:
    """The locks within ``value``, by id.

    As the memo of ``deepcopy``, the result makes the copy share the locks.
    """
    found = {id(value): value}
    todo = [value]
    while todo:
        for each in gc.get_referents(todo.pop()):
            # Through a class, a function or a logger, the walk would reach the whole program.
            leads_outside = callable(each) or isinstance(each, logging.Logger)
            if id(each) not in found and not leads_outside:
                found[id(each)] = each
                todo.append(each)
    return {key: each for key, each in found.items() if type(each) in _NAMES}
