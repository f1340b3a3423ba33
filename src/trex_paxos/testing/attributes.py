"""Compares the attributes of two state machines, to find state that a snapshot loses.

Only data is compared: numbers, text, addresses, containers, buffers, counters, random generators,
and objects of classes from outside the standard library. Anything else, such as a lock, a logger or
a connection, is skipped. Nothing is changed.
"""

from __future__ import annotations

import reprlib
import sys
from array import array
from collections import ChainMap, OrderedDict, UserDict, UserList, deque
from collections.abc import Iterator
from dataclasses import is_dataclass
from datetime import date, time, timedelta
from enum import Enum
from functools import cached_property
from io import BytesIO, StringIO
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from itertools import count
from logging import Logger, LoggerAdapter
from numbers import Number
from pathlib import PurePath
from queue import Queue
from random import Random, SystemRandom
from types import MemberDescriptorType, NoneType, SimpleNamespace
from typing import Any, Final, TypeAlias
from uuid import UUID

_Pair: TypeAlias = tuple[str, Any, Any]
"""The path to a value, the value in one machine, and the value in the other."""

_VALUES: Final = (
    *(NoneType, Number, str, bytes, bytearray, range, Enum, date, time, timedelta, UUID),
    *(PurePath, IPv4Address, IPv6Address, IPv4Network, IPv6Network),
)
_SEQUENCES: Final = (list, tuple, deque, array, UserList)
"""These count as one type, because JSON turns a tuple into a list."""
_MAPPINGS: Final = (dict, UserDict, ChainMap)
_SETS: Final = (set, frozenset)


class _Missing:
    def __repr__(self) -> str:
        return "missing"


_MISSING: Final = _Missing()


def not_state_of(machine: object) -> list[str]:
    """The attributes that ``machine`` has declared not to be state. Those of other objects are
    written as "Class.attribute"."""
    names = getattr(machine, "not_state", ())
    return [names] if isinstance(names, str) else list(names)


def differing_attributes(one: object, other: object) -> dict[str, str]:
    """By attribute of the machine ``one``: where it first differs in ``other``, and how."""
    found, exempt = {}, not_state_of(one)
    for name, value in _state_of(one, exempt).items():
        pair = name, value, getattr(other, name, _MISSING)
        if name not in exempt and (text := _first_difference(pair, one, exempt)):
            found[name] = text
    return found


def _state_of(value: object, exempt: list[str]) -> dict[str, Any]:
    """The attributes of ``value``, except those that ``exempt`` lists for its class or a base."""
    classes = {cls.__name__ for cls in type(value).__mro__}
    titles = (title.rpartition(".") for title in exempt)
    skipped = {name for owner, _, name in titles if owner in classes}
    return {name: each for name, each in _attributes(value).items() if name not in skipped}


def _attributes(value: object) -> dict[str, Any]:
    members = {name: it for cls in type(value).__mro__[::-1] for name, it in vars(cls).items()}
    found = {
        name: getattr(value, name, _MISSING)
        for name, member in members.items()
        if isinstance(member, MemberDescriptorType) and not name.startswith("__")
    }
    return found | {
        name: each
        for name, each in getattr(value, "__dict__", {}).items()
        if not isinstance(members.get(name), cached_property)  # a copy computes it again
    }


def _first_difference(first: _Pair, machine: object, exempt: list[str]) -> str:
    pairs, seen = deque([first]), dict[tuple[int, int], object]()
    while pairs:  # not recursive, since a state may hold a long linked list
        path, one, other = pairs.popleft()
        if one is machine or one is other or (id(one), id(other)) in seen:
            continue
        if not _is_alike(one, other):
            return f"{path} is {reprlib.repr(one)}, but {reprlib.repr(other)}"
        if not isinstance(one, _VALUES):
            seen[id(one), id(other)] = one, other  # this keeps the ids in use
            pairs.extend(_parts(path, one, other, exempt))
    return ""


def _is_alike(one: Any, other: Any) -> bool:  # noqa: ANN401
    """False if the values differ in themselves, regardless of their parts."""
    if isinstance(one, _VALUES):
        # NaN is not equal to itself.
        return isinstance(other, _VALUES) and (one == other or repr(one) == repr(other))
    if isinstance(one, count | Random):
        return type(one) is type(other) and _position(one) == _position(other)
    if isinstance(one, BytesIO | StringIO) and not one.closed:
        return type(one) is type(other) and not other.closed and one.getvalue() == other.getvalue()
    if isinstance(one, _SEQUENCES):
        return isinstance(other, _SEQUENCES) and len(one) == len(other)
    is_ordered = isinstance(one, OrderedDict) and isinstance(other, dict)
    if is_ordered and all(map(_is_value, one)) and list(one) != list(other):
        return False
    for kind in (_MAPPINGS, _SETS):
        if isinstance(one, kind):
            is_same_size = isinstance(other, kind) and len(one) == len(other)
            return is_same_size and all(key in other for key in one if _is_value(key))
    return not _is_data_object(one) or type(one).__qualname__ == type(other).__qualname__


def _position(source: count[Any] | Random) -> object:
    """What determines the next values of ``source``, without drawing one."""
    if isinstance(source, count):
        return repr(source)
    return None if isinstance(source, SystemRandom) else source.getstate()


def _parts(path: str, one: Any, other: Any, exempt: list[str]) -> Iterator[_Pair]:  # noqa: ANN401
    if isinstance(one, _SEQUENCES):
        for index, pair in enumerate(zip(one, other, strict=True)):
            yield f"{path}[{index}]", *pair
    elif isinstance(one, _MAPPINGS):
        for key, value in one.items():
            if key in other:
                yield f"{path}[{reprlib.repr(key)}]", value, other[key]
    elif isinstance(one, Queue):
        yield f"{path}.queue", list(one.queue), list(getattr(other, "queue", ()))
    elif _is_data_object(one):
        for name, value in _state_of(one, exempt).items():
            yield f"{path}.{name}", value, getattr(other, name, _MISSING)


def _is_value(key: object) -> bool:
    """True if a restored copy of ``key`` equals it, unlike a copy of most objects or of NaN."""
    if isinstance(key, tuple | frozenset):
        return all(map(_is_value, key))
    if is_dataclass(key) and type(key).__eq__ is not object.__eq__:
        return all(map(_is_value, _attributes(key).values()))
    return isinstance(key, _VALUES) and key == key


def _is_data_object(value: object) -> bool:
    if callable(value) or isinstance(value, Logger | LoggerAdapter):
        return False
    package = type(value).__module__.partition(".")[0]
    return isinstance(value, SimpleNamespace) or package not in sys.stdlib_module_names
