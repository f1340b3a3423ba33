"""Values that never change and hold no other objects. A portrait keeps them as they are."""

from __future__ import annotations

import datetime as dt
import enum
import logging
import reprlib
import types
from collections import defaultdict
from decimal import Decimal
from functools import partial
from pathlib import PosixPath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, Final
from uuid import UUID


class Absent(enum.Enum):
    """Stands for an attribute that an object does not have."""

    ABSENT = 0


class Factory:
    """The factory of a defaultdict, which is bound to no object of the state. Two are equal if they
    make equal values, as ``int`` and ``lambda: 0`` do."""

    __slots__ = ("make",)
    __hash__ = None  # type: ignore[assignment]

    def __init__(self, make: Any) -> None:  # noqa: ANN401
        self.make = make

    def __eq__(self, other: object) -> bool:
        assert isinstance(other, Factory)
        if self.make is other.make:
            return True
        if self.make is None or other.make is None:
            return False
        if _recipe(self.make) == _recipe(other.make):
            return True
        mine, its = self.make(), other.make()
        if type(mine) is type(its) is defaultdict:
            return mine == its and Factory(mine.default_factory) == Factory(its.default_factory)
        return type(mine) is type(its) and bool(mine == its)


def is_unbound(make: object) -> bool:
    """Whether a factory holds nothing but classes and other such factories."""
    if make is None or isinstance(make, type):
        return True
    return isinstance(make, types.FunctionType | partial) and all(
        map(is_unbound, _recipe(make)[1:])
    )


def _recipe(make: object) -> tuple[object, ...]:
    """The code of a factory, and the values that it holds."""
    if isinstance(make, partial):
        return tuple(make.keywords), make.func, *make.args, *make.keywords.values()
    if not isinstance(make, types.FunctionType):
        return (make,)
    if "<" not in make.__qualname__:  # it is defined once, and may hold itself
        return (make,)
    held = [cell.cell_contents for cell in make.__closure__ or ()]
    held = [each for each in held if each is not make]
    return make.__code__, *held, *(make.__defaults__ or ())


ABSENT: Final = Absent.ABSENT
EXACTLY_EQUAL: Final = frozenset((type(None), bool, int, str, bytes, UUID, dt.date, dt.timedelta))
"""Nothing distinguishes two equal values of one of these classes."""

_BY_REPR: Final = frozenset(
    (float, complex, Decimal, range, PosixPath, PurePosixPath, PureWindowsPath, WindowsPath)
)
_TIMES: Final = frozenset((dt.datetime, dt.time))
_WHOLE: Final = (
    *(enum.Enum, type, logging.Logger, types.ModuleType, types.CodeType, types.EllipsisType),
    *(types.MethodDescriptorType, types.WrapperDescriptorType, Factory),
)


def is_atom(cls: type) -> bool:
    """Whether the values of ``cls`` are such."""
    return cls in EXACTLY_EQUAL or cls in _BY_REPR or cls in _TIMES or issubclass(cls, _WHOLE)


def is_same(live: Any, back: Any) -> bool:  # noqa: ANN401
    """Whether no method could tell two atoms apart."""
    cls = type(live)
    if cls is not type(back):
        return False
    if cls in _BY_REPR:  # 1.0 and 1.00 are equal decimals, and NaN is equal to nothing
        return repr(live) == repr(back)
    if cls in _TIMES:
        return _time_facts(live) == _time_facts(back)
    return live is back or bool(live == back)


def is_converted(live: Any, back: Any) -> bool:  # noqa: ANN401
    """Whether ``back`` is what a snapshot below feature level 7 makes of ``live``: a float for an
    int, or the same instant in another zone."""
    if type(live) is int and type(back) is float:
        return live == back
    if type(live) is not type(back) or type(live) not in _TIMES:
        return False
    if live.tzinfo is None or back.tzinfo is None:
        return False
    # Python calls a time in a repeated hour unequal to every time of another zone.
    return bool(not live - back if type(live) is dt.datetime else live == back)


def _time_facts(value: dt.datetime | dt.time) -> tuple[object, ...]:
    zone = value.tzinfo
    if zone is None:
        return value, value.fold
    local = value.replace(tzinfo=None)
    zone_facts = type(zone), getattr(zone, "key", None), value.utcoffset(), value.tzname()
    return local, value.fold, *zone_facts


def order_of(atom: Any) -> tuple[str, Any]:  # noqa: ANN401
    """A key that sorts any atoms. It is equal for those that :func:`is_converted` takes."""
    cls = type(atom)
    if cls in (int, float) and atom == atom:
        return "a number", atom
    if cls is dt.datetime and atom.tzinfo is not None:
        return "an instant", atom - dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
    if cls in _TIMES:
        return cls.__name__, atom.isoformat()
    return cls.__name__, atom if cls in (str, bytes) else repr(atom)


def described(value: object) -> str:
    """A value for a message. Only its class is named, because messages go to logs and to every
    reader of the cluster's status."""
    if value is None:
        return "None"
    return "missing" if value is ABSENT else class_in_words(type(value))


def class_in_words(cls: type) -> str:
    """The name of a class with its article."""
    return f"{'an' if cls.__name__[0] in 'AEIOaeio' else 'a'} {cls.__name__}"


def key_in_words(key: object) -> str:
    """A key, short enough for a path."""
    try:
        return reprlib.repr(key)
    except ValueError:  # an int with too many digits
        return "..."
