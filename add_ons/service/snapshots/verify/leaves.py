"""Leaves: values that never change and hold no other objects.

A record goes to another process, so each leaf is stored in a *portable* form: a number, text or
bytes unchanged, and any other leaf as a tuple of texts. Classes and enum members are stored by
name.
"""

from __future__ import annotations

import datetime as dt
import enum
import logging
import reprlib
import types
from collections import defaultdict
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial
from pathlib import PosixPath, PurePosixPath, PureWindowsPath, WindowsPath
from typing import Any, Final
from uuid import UUID


class Absent(enum.Enum):
    """Stands for an attribute that an object does not have."""

    ABSENT = 0


class Factory:
    """The factory of a defaultdict, which is bound to no object of the state.

    Two factories are the same if they make equal values, as ``int`` and ``lambda: 0`` do.
    """

    __slots__ = ("make",)

    def __init__(self, make: object) -> None:
        self.make = make


ABSENT: Final = Absent.ABSENT
PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes))
"""The classes whose values are portable as they are."""

_BY_REPR: Final = frozenset(  # 1.0 and 1.00 are equal decimals, and NaN is equal to nothing
    (
        *(complex, Decimal, range, UUID, dt.date, dt.timedelta, types.EllipsisType),
        *(PosixPath, PurePosixPath, PureWindowsPath, WindowsPath),
        *(types.MethodDescriptorType, types.WrapperDescriptorType),
    )
)
_TIMES: Final = frozenset((dt.datetime, dt.time))
_NAMED: Final = (enum.Enum, type, logging.Logger, types.ModuleType, types.CodeType, Factory)
_FACTORY_DEPTH: Final = 5
_EPOCH: Final = dt.datetime(2000, 1, 1)  # noqa: DTZ001 - offsets are taken off by hand


def is_leaf(cls: type) -> bool:
    """True if the values of ``cls`` are leaves: they never change, and hold no other objects."""
    return cls in PLAIN or cls in _BY_REPR or cls in _TIMES or issubclass(cls, _NAMED)


def _qualified(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


name_of: Final[Callable[[type], str]] = lru_cache(maxsize=4096)(_qualified)
"""The qualified name of a class."""


def portable(leaf: Any) -> Any:  # noqa: ANN401
    """The immutable value ``leaf`` in a form that another process can compare.

    That is a plain value, or three texts: the class, all that a method could see, and the meaning.
    Only a time with a zone and a defaultdict's factory have a meaning, which other values of their
    class can share.
    """
    cls = type(leaf)
    if cls in PLAIN:
        return leaf
    if cls in _TIMES:
        return name_of(cls), *_time_texts(leaf)
    if cls is Factory:
        return name_of(cls), _recipe_text(leaf.make), _product_text(leaf.make)
    return name_of(cls), repr(leaf) if cls in _BY_REPR else _name_text(leaf), ""


def _name_text(leaf: Any) -> str:  # noqa: ANN401
    if isinstance(leaf, enum.Enum):
        return str(leaf._value_ if isinstance(leaf, enum.Flag) else leaf._name_)
    if isinstance(leaf, type):
        return name_of(leaf)
    if isinstance(leaf, types.CodeType):  # both sides are forks of one process, so hashes agree
        return f"{leaf.co_qualname} {hash(leaf)} {leaf.co_code.hex()}"
    return str(leaf.name if isinstance(leaf, logging.Logger) else leaf.__name__)


def _time_texts(value: dt.datetime | dt.time) -> tuple[str, str]:
    zone = value.tzinfo
    if zone is None:
        return repr(value), ""
    local, offset = value.replace(tzinfo=None), value.utcoffset()
    facts = local, name_of(type(zone)), getattr(zone, "key", None), offset, value.tzname()
    moment = local if isinstance(local, dt.datetime) else dt.datetime.combine(_EPOCH, local)
    return repr(facts), repr(moment - _EPOCH - (offset or dt.timedelta()))


def is_unbound(make: object) -> bool:
    """True if a factory holds nothing but classes and other such factories."""
    if make is None or isinstance(make, type):
        return True
    return isinstance(make, types.FunctionType | partial) and all(map(is_unbound, _held_by(make)))


def _held_by(make: object) -> list[object]:
    if isinstance(make, partial):
        return [make.func, *make.args, *make.keywords.values()]
    if not isinstance(make, types.FunctionType) or "<" not in make.__qualname__:
        return []  # a top-level function is defined once, and may hold itself
    held = [cell.cell_contents for cell in make.__closure__ or ()]
    return [*(each for each in held if each is not make), *(make.__defaults__ or ())]


def _recipe_text(make: object) -> str:
    """A text for the code of a factory, and for the values that the factory holds."""
    if isinstance(make, types.FunctionType):
        own = f"{make.__module__}:{_name_text(make.__code__)}"
    elif isinstance(make, partial):
        own = repr(list(make.keywords))
    else:
        own = name_of(make) if isinstance(make, type) else repr(make)
    return f"{own}({','.join(map(_recipe_text, _held_by(make)))})"


def _product_text(make: Any, depth: int = _FACTORY_DEPTH) -> str:  # noqa: ANN401
    """A text for the value that a factory creates, or "" if that value cannot be compared."""
    try:
        made = make()
        if type(made) is defaultdict:
            inner = _product_text(made.default_factory, depth - 1) if depth else ""
            return f"{dict(made)!r} and {inner or _recipe_text(made.default_factory)}"
        has_equality = made is None or any("__eq__" in vars(it) for it in type(made).__mro__[:-1])
        return f"{name_of(type(made))} {made!r}" if has_equality else ""
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - whatever the user's factory raises
        return ""


def class_of(leaf: Any) -> str:  # noqa: ANN401
    """The qualified name of the class of the value that :func:`portable` turned into ``leaf``."""
    return str(leaf[0]) if type(leaf) is tuple else name_of(type(leaf))


def is_same(live: Any, back: Any) -> bool:  # noqa: ANN401
    """True if no method could tell a live value from the restored one, ``back``.

    Both are results of :func:`portable`.
    """
    if class_of(live) != class_of(back):
        return False
    if type(live) is float:
        return repr(live) == repr(back)
    if class_of(live) == name_of(Factory):
        return live[1] == back[1] or _mean_the_same(live, back)
    return bool(live == back)


def is_converted(live: Any, back: Any) -> bool:  # noqa: ANN401
    """True if ``back`` is what a snapshot below feature level 7 makes of ``live``.

    That is a float for an int, or the same instant in another zone. Both arguments are portable
    leaves.
    """
    if type(live) is int and type(back) is float:
        return live == back
    return type(live) is tuple and class_of(live) == class_of(back) and _mean_the_same(live, back)


def _mean_the_same(live: tuple[str, ...], back: tuple[str, ...]) -> bool:
    return live[2] == back[2] != ""


def order_of(leaf: Any) -> tuple[str, Any]:  # noqa: ANN401
    """A sort key for any leaf. The key is equal for leaves that :func:`is_converted` accepts."""
    cls = type(leaf)
    if cls in (int, float) and leaf == leaf:
        return "a number", leaf
    if cls in PLAIN:
        return cls.__name__, leaf if cls in (str, bytes) else repr(leaf)
    name, text, meaning = portable(leaf)
    return name, meaning or text


def described(name: str) -> str:
    """Describe a value for a message, by the qualified ``name`` of the class alone.

    The content is left out, because messages go to logs and to every reader of the cluster's
    status.
    """
    if name == name_of(type(None)):
        return "None"
    if name == name_of(Absent):
        return "missing"
    short = name.partition(":")[2].rpartition(".")[2]
    return f"{'an' if short[0] in 'AEIOaeio' else 'a'} {short}"


def key_in_words(key: object) -> str:
    """A key, short enough for a path."""
    try:
        return reprlib.repr(key)
    except ValueError:  # an int with too many digits
        return "..."
