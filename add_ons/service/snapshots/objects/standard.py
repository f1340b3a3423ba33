"""Python's own classes in a state, and their subclasses.

Their private attributes differ between versions of Python. So a row has what their public
constructors take, and each version of Python derives the private attributes from those arguments.
"""

from __future__ import annotations

import copyreg
import itertools
import logging
import random
import sys
import threading
import types
import weakref
from collections.abc import Iterator
from functools import lru_cache
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from msgspec.structs import replace

from trex_paxos.service.definition.class_info import LEAVES, class_info_of
from trex_paxos.service.definition.listed_names import USUAL, is_pythons, usual_name
from trex_paxos.service.snapshots.objects.table import OBJECT, VALUE, ObjectTable, Shape

ATTRIBUTES, STATE = "$attributes", "$state"
"""Keys in the state of a UUID or a ``Random``, whose ``__setstate__`` takes no attributes."""

_LOCKS: Final = {type(make()): make for make in (threading.Lock, threading.RLock)}
_OF_QUEUE: Final = (
    "maxsize queue unfinished_tasks is_shutdown mutex not_empty not_full all_tasks_done"
)
_CONSTRUCTED: Final = {
    "asyncio:Lock": ("", "_locked"),
    "graphlib:TopologicalSorter": ("", "_node2info _ready_nodes _npassedout _nfinished"),
    "logging:LoggerAdapter": ("", "logger extra merge_extra"),
    "queue:LifoQueue": ("", _OF_QUEUE),
    "queue:PriorityQueue": ("", _OF_QUEUE),
    "queue:Queue": ("", _OF_QUEUE),
    "threading:BoundedSemaphore": ("_initial_value", "_value"),
    "threading:Condition": ("_lock", ""),
    "threading:Event": ("", "_flag"),
    "threading:Semaphore": ("_value", ""),
}
"""The classes without copy hooks.

Each has the attribute with the constructor's argument, and the attributes that are set afterwards.
These names are part of the format, whatever Python calls them.
"""


def is_constructed(cls: type) -> bool:
    """True if ``cls`` is a class of Python's that has private attributes, but no copy hooks."""
    return usual_name(cls) in _CONSTRUCTED


def reduced(value: Any, *, keeps_all: bool) -> tuple[Any, ...]:  # noqa: ANN401
    """As ``__reduce_ex__``, but the same in each Python, and with the attributes of a subclass.

    The attributes of a ``Random`` are included only with ``keeps_all``, because the stored format
    of feature level 7 lacks them.
    """
    cls: Any = type(value)
    if cls in _LOCKS:
        return _LOCKS[cls], ()
    if cls is weakref.ref:
        return cls, (value(),)
    if is_constructed(cls):
        return _constructed(value)
    if reducer := copyreg.dispatch_table.get(cls):
        return _as_tuple(reducer(value))
    if not _has_pythons_reduce(cls):
        return _as_tuple(value.__reduce_ex__(4))
    given: tuple[Any, ...] = (*_by_python(value), None, None, None)
    make, arguments, state, *rest = given[:5]
    if make is cls and len(arguments) == 1 and (base := _base_to_build(cls)):
        make, arguments = copyreg._reconstructor, (cls, base, *arguments)  # type: ignore[attr-defined]  # noqa: SLF001
    return make, arguments, _with_attributes(value, state, keeps_all=keeps_all), *rest


def _as_tuple(given: tuple[Any, ...] | str) -> tuple[Any, ...]:
    if isinstance(given, str):
        raise TypeError("it can only be copied by its name")
    return given


def _constructed(value: object) -> tuple[Any, ...]:
    argument, later = _CONSTRUCTED[usual_name(type(value))]
    found = vars(value)
    state = {name: found[name] for name in later.split() if name in found}
    arguments = (found[argument],) if argument else _empty_arguments(type(value))
    return type(value), arguments, state | _added_attributes(value) or None


def _empty_arguments(cls: type) -> tuple[object, ...]:
    return (None,) if cls is logging.LoggerAdapter else ()


@lru_cache(maxsize=4096)
def _has_pythons_reduce(cls: type[Any]) -> bool:
    """True if the copy hooks of ``cls`` come from one of Python's own classes."""
    owners = [owner_of(cls, name) for name in ("__reduce_ex__", "__reduce__")]
    is_special = issubclass(cls, UUID | itertools.count) or owners != [object, object]
    return is_special and all(map(is_pythons, owners)) and not issubclass(cls, logging.Logger)


def owner_of(cls: type, name: str) -> type | None:
    """The class from which ``cls`` has the method ``name``, or None if it has no such method."""
    return next((base for base in cls.__mro__ if name in vars(base)), None)


def _by_python(value: Any) -> tuple[Any, ...]:  # noqa: ANN401
    cls: Any = type(value)
    if isinstance(value, itertools.count):  # count has no copy hooks
        numbers = itertools.count.__repr__(value).partition("(")[2].removesuffix(")").split(",")
        return cls, tuple(int(it) if it.strip(" -").isdigit() else float(it) for it in numbers)
    if cls is getattr(sys.modules.get("zoneinfo"), "ZoneInfo", None) and value.key:
        return cls, (value.key,)
    if isinstance(value, PurePath) and (is_pythons(cls) or _base_to_build(cls)):
        return cls, (PurePath.__str__(value),)  # __reduce__ shows how a path was joined
    return _as_tuple(value.__reduce_ex__(4))


@lru_cache(maxsize=4096)
def _base_to_build(cls: type) -> type | None:
    """The standard base class that builds the objects of ``cls``, or None.

    Only needed for a subclass with its own constructor, which may take other arguments.
    """
    base = next(filter(is_pythons, cls.__mro__))
    is_whole = class_info_of(base).is_opaque or issubclass(base, PurePath)
    is_fit = is_whole and usual_name(base) in USUAL and not issubclass(base, BaseException)
    return base if is_fit and has_own_constructor(cls) else None


def has_own_constructor(cls: type) -> bool:
    """True if the ``__new__`` or ``__init__`` of ``cls`` is not from Python's library."""
    return not all(is_pythons(owner_of(cls, name)) for name in ("__new__", "__init__"))


def _with_attributes(value: Any, state: Any, *, keeps_all: bool) -> object:  # noqa: ANN401
    cls = type(value)
    if not is_pythons(owner_of(cls, "__getstate__")):
        return value.__getstate__() if state is None else state
    setter = owner_of(cls, "__setstate__")
    if isinstance(value, BaseException):  # an exception's state lacks the slots
        slots = class_info_of(cls).slots
        in_slots = {name: getattr(value, name) for name in slots if hasattr(value, name)}
        return (state or {}) | in_slots or None  # must not show whether vars() has made a dict
    is_complete = state is not None and setter not in (None, UUID, random.Random)
    if is_complete or not (added := _added_attributes(value)):
        return state
    if setter is UUID:
        return state | {ATTRIBUTES: added}
    if setter is random.Random:
        return {STATE: state, ATTRIBUTES: added} if keeps_all else state
    return added


def without_attributes(new: object, state: Any) -> tuple[Any, Any]:  # noqa: ANN401
    """Split ``state`` into the part for Python's ``__setstate__``, and the added attributes.

    The attributes are None if there are none. Only a ``UUID`` or a ``Random`` as ``new`` can have
    them.
    """
    if type(state) is not dict or not isinstance(new, UUID | random.Random):
        return state, None
    rest = {key: each for key, each in state.items() if key != ATTRIBUTES}
    return rest.get(STATE, rest), state.get(ATTRIBUTES)


def _added_attributes(value: object) -> dict[str, Any]:
    info: Any = class_info_of(type(value))
    found, pythons = info.attributes(value), pythons_attributes(info.cls)
    return {
        name: found[name] for name in info.kept(found, keeps_caches=True) if name not in pythons
    }


@lru_cache(maxsize=4096)
def pythons_attributes(cls: type) -> frozenset[str]:
    """The attributes that Python's own classes give the objects of ``cls``."""
    infos = [class_info_of(base) for base in cls.__mro__ if is_pythons(base)]
    return frozenset(name for it in infos for name in (*it.declared, *it.slots, *it.caches))


def set_attributes(new: Any, attributes: dict[str, Any]) -> None:  # noqa: ANN401
    """Set the ``attributes`` from a row on an object that a constructor has just created."""
    attributes = dict(dict.items(attributes))
    if type(new) is threading.Event and attributes.pop("_flag", False) is True:
        new.set()
    if type(new) is threading.BoundedSemaphore:
        for _ in range(vars(new)["_initial_value"] - attributes.pop("_value")):
            new.acquire(blocking=False)
    class_info_of(type(new)).store(new, attributes)


def translate(table: ObjectTable, number: int, cls: type) -> None:
    """Add to stored objects the attributes that this Python's constructor sets and they lack.

    The objects are those of the shape ``number`` in ``table``, which were copied from memory.
    Subclasses of Python's classes are stored that way, and 0.3.0 stored Python's classes so too.
    """
    base = next(filter(is_constructed, cls.__mro__), None)
    if base is None:
        return
    shape, today = table.shapes[number], class_info_of(base).declared
    if not (added := [name for name in today if name not in (*shape.declared, *shape.attributes)]):
        return
    sample = vars(base(*_empty_arguments(base)))
    added = [name for name in added if name in sample and _can_be_added(sample[name], shape)]
    table.shapes.append(Shape("method", "inline"))
    end = 1 + len(shape.attributes)
    for row in _rows_of(table, number):
        stored = dict(zip(shape.attributes, row[1:], strict=False))
        row[end:end] = [
            sample[name]
            if type(sample[name]) in LEAVES
            else [len(table.shapes) - 1, stored["_lock"], name]
            for name in added
        ]
    table.shapes[number] = replace(
        shape, attributes=(*shape.attributes, *added), declared=(*shape.declared, *added)
    )


def _can_be_added(default: object, shape: Shape) -> bool:
    """True if stored objects can be given a missing attribute whose value is ``default``.

    That value must be a scalar, or a method of a condition's lock.
    """
    is_of_lock = type(default) is types.BuiltinMethodType and "_lock" in shape.attributes
    return is_of_lock or type(default) in LEAVES


def _rows_of(table: ObjectTable, number: int) -> Iterator[list[Any]]:
    return (row for kind in (OBJECT, VALUE) for row in table.rows[kind] if row[0] == number)
