"""What a replica learns from a new instance: which attributes are state, and what else holds them.

``__init__`` sets these things up in each instance, so a snapshot need not store them.
"""

from __future__ import annotations

import gc
import logging
import sys
import threading
import types
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import reduce
from itertools import compress
from operator import lt
from typing import Any, Final

from trex_paxos.service.definition.class_info import BASES, class_info_of
from trex_paxos.service.definition.databases import settings_of
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.containers import defaultdicts_in

_LOCAL: Final = (
    *(type(threading.Lock()), type(threading.RLock()), threading.Condition),
    *(logging.Logger, logging.LoggerAdapter),
)
_CONTAINERS: Final = (dict, list, set, deque, bytearray)
_ENDS: Final = (type, types.ModuleType, types.CodeType, logging.Logger)
"""A search for the objects that a value holds stops at instances of these classes."""
REACHED_MAX: Final = 100_000
_PATH_DEPTH_MAX: Final = 4


def is_local(cls: object) -> bool:
    """True if ``cls`` is the class of a lock or a logger. Such objects are not state."""
    if cls is threading.Lock or cls is threading.RLock:  # they may be functions
        return True
    of_asyncio = getattr(sys.modules.get("asyncio"), "Lock", _LOCAL)
    return isinstance(cls, type) and issubclass(cls, (_LOCAL, of_asyncio))


def is_database(cls: object) -> bool:
    """True if ``cls`` is the class of a SQLite connection."""
    connection = getattr(sys.modules.get("sqlite3"), "Connection", ())
    return isinstance(cls, type) and issubclass(cls, connection)


def state_in(instance: object, not_state: Collection[str]) -> dict[str, Any]:
    """The attributes of a new instance, without locks, loggers and those named ``not_state``."""
    info = class_info_of(type(instance))
    found = info.attributes(instance)
    return {
        name: found[name]
        for name in info.kept(found, keeps_caches=False)
        if name not in not_state and not is_local(type(found[name]))
    }


class InitialState:
    """What a new instance of ``cls`` reveals about the state.

    ``annotated`` has the codec of each annotated attribute, or None for a database. The codecs'
    kinds learn from the instance which of their dicts are subclasses, such as defaultdicts.
    """

    def __init__(
        self, cls: type, annotated: Mapping[str, Codec | None], not_state: Collection[str]
    ) -> None:
        instance = self.instance = cls()
        """The new instance. One of the ``factories`` may be bound to this instance."""
        info = class_info_of(cls)
        values = state_in(instance, not_state)
        values |= {name: getattr(instance, name, None) for name in annotated}
        self.databases: Final = sorted(
            name
            for name, value in values.items()
            if is_database(type(value)) or annotated.get(name, True) is None
        )
        self.settings: Final = {
            name: settings_of(values[name])
            for name in self.databases
            if is_database(type(values[name]))
        }
        others = info.attributes(instance).keys() - values.keys() - info.caches
        self.ignored: Final = frozenset((*not_state, *others, *self.databases))
        """The attributes whose values are not written: the databases, and whatever is not state."""
        self.declared: Final = tuple(sorted(values.keys() - self.ignored))
        """The attributes that are written: all that are not ``ignored``."""
        state = {name: values[name] for name in self.declared}
        self._given = {
            name: type(value)
            for name, value in sorted(info.attributes(instance).items())
            if name in self.ignored and _may_be_given(value, state.values())
        }
        kinds = {name: codec.kind for name, codec in annotated.items() if codec}
        for name, kind in kinds.items():
            kind.adopt(values[name])
        self.factories: Final = {
            name: values[name].default_factory
            for name in kinds
            if type(values[name]) is defaultdict
        }
        self._with_defaultdicts = {name: it for name, it in kinds.items() if it.has_defaultdicts}
        self._defaultdict_paths = [
            path for name in state.keys() - kinds for path in _paths_in(state[name], (name,))
        ]
        self.has_defaultdicts: Final = bool(self._with_defaultdicts or self._defaultdict_paths)
        self.held: set[str] = set()
        """The attributes whose values are also held by something that is no state, such as a
        function of a database. A restore must fill these very objects."""
        self.held_within: set[str] = set()
        """The attributes of which a part is held from outside the state, where a restore cannot
        fill that part in place.
        """
        if self.databases or not_state:
            self._find_holders(cls(), not_state)

    def given_in(self, instance: object) -> dict[str, object]:
        """The attributes of ``instance`` that are not state, but that the state may refer to.

        Returns their values by ``.name``, with the leading dot.
        """
        found = ((name, cls, getattr(instance, name, None)) for name, cls in self._given.items())
        return {f".{name}": value for name, cls, value in found if type(value) is cls}

    def defaultdicts_of(self, instance: object) -> list[defaultdict[Any, Any]]:
        """The defaultdicts of ``instance`` that are annotated, or that a new instance has too."""
        found = []
        for name, kind in self._with_defaultdicts.items():
            found += defaultdicts_in(kind, getattr(instance, name, None))
        for path in self._defaultdict_paths:
            level: list[Any] = [reduce(lambda it, name: getattr(it, name, None), path, instance)]
            for _ in range(_PATH_DEPTH_MAX):
                level = [each for each in level if isinstance(each, defaultdict)]
                found += level
                level = [each for outer in level if _is_nested(outer) for each in outer.values()]
        return found

    def _find_holders(self, second: object, not_state: Collection[str]) -> None:
        tops = {name: getattr(second, name, None) for name in self.declared}
        stops = [second, *self.given_in(second).values()]
        common = reached(getattr(self.instance, name, None) for name in self.declared)
        parts = {
            name: [it for key, it in reached([top], stops).items() if key not in common]
            for name, top in tops.items()
        }
        outside = [getattr(second, name, None) for name in not_state]
        held = set(reached(outside, [second], tops.values()))
        # A connection does not show its functions, but releases them when closed.
        watched = [part for each in parts.values() for part in each]
        before = list(map(sys.getrefcount, watched))
        for name in self.settings:
            if getattr(second, name) is not getattr(self.instance, name):
                getattr(second, name).close()
        has_lost_one = list(map(lt, map(sys.getrefcount, watched), before, strict=False))
        held.update(map(id, compress(watched, has_lost_one)))
        top_ids = set(map(id, tops.values()))
        for name, top in tops.items():
            for part in filter(can_change, parts[name]):
                if part is top and id(part) in held and not class_info_of(type(top)).is_opaque:
                    self.held.add(name)
                elif id(part) in held and (part is top or id(part) not in top_ids):
                    self.held_within.add(name)


def _may_be_given(value: object, state: Iterable[object]) -> bool:
    """True if the state may refer to ``value``, the value of an ignored attribute.

    Such an attribute may also just point into the state, as a cache does, and then does not count.
    """
    if type(value) in BASES.values() or any(value is each for each in state):
        return False
    return callable(value) or can_change(value) or type(value).__hash__ is object.__hash__


def can_change(value: object) -> bool:
    """True if ``value`` is a container or object that a command could change."""
    if isinstance(value, _CONTAINERS) or type(value).__hash__ is None:
        return not isinstance(value, types.CellType)
    info = class_info_of(type(value))
    has_attributes = info.has_dict or bool(info.slots)
    return has_attributes and not (info.is_frozen or info.is_opaque)


def reached(
    roots: Iterable[object],
    stops: Iterable[object] = (),
    lasts: Iterable[object] = (),
    *,
    limit: int = REACHED_MAX,
) -> dict[int, object]:
    """The ``roots`` and all objects that they hold, by id.

    The search leaves out the ``stops``, and does not enter the ``lasts`` or the globals of a
    function. The search stops without an error once ``limit`` objects are found.
    """
    stop_ids, last_ids = set(map(id, stops)), set(map(id, lasts))
    found: dict[int, object] = {}
    todo = list(roots)
    while todo and len(found) < limit:
        value = todo.pop()
        if id(value) in found or id(value) in stop_ids or issubclass(type(value), _ENDS):
            continue
        found[id(value)] = value
        if isinstance(value, types.FunctionType):
            todo += (*(value.__closure__ or ()), *(value.__defaults__ or ()))
        elif id(value) not in last_ids:
            todo += gc.get_referents(value)
    return found


def _paths_in(value: object, path: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    """The paths to the defaultdicts in ``value`` that lead through attributes alone.

    Each result begins with ``path``, the attribute names that lead to ``value``.
    """
    if isinstance(value, defaultdict):
        yield path
    elif len(path) < _PATH_DEPTH_MAX and can_change(value):
        for name, inner in class_info_of(type(value)).attributes(value).items():
            yield from _paths_in(inner, (*path, name))


def _is_nested(outer: defaultdict[Any, Any]) -> bool:
    return isinstance(next(iter(outer.values()), None), defaultdict)
