"""What a restore may call: the code of listed packages, and the constructors of value types.

A state may hold more, such as ``max`` or ``names.append``. Python calls methods of any argument,
and an attribute can pose as a method. So Python's code gets only data that can be taken apart
without calling anything. Each check raises ``UnlistedError`` or :class:`MisplacedError`.
"""

from __future__ import annotations

import array
import collections
import copyreg
import datetime as dt
import enum
import functools
import inspect
import logging
import operator
import re
import threading
import types
import weakref
from collections.abc import Collection
from decimal import Decimal
from typing import Any, Final

from trex_paxos.service.definition.class_info import BASES, LEAVES
from trex_paxos.service.definition.listed_names import Names, UnlistedError, is_pythons
from trex_paxos.service.snapshots.objects import standard

_FACTORIES: Final = (
    *(vars(array)["_array_reconstructor"], vars(re)["_compile"]),
    *(logging.getLogger, threading.Lock, threading.RLock),
)
"""The functions of Python that are the constructors of value types."""
_NEW, _NEW_EX, _RECONSTRUCT = (
    vars(copyreg)[name] for name in ("__newobj__", "__newobj_ex__", "_reconstructor")
)
_HOLDERS: Final = (
    *(functools.partial, operator.itemgetter, slice, threading.Condition),
    *(collections.ChainMap, BaseException),
)
"""Classes whose constructors only store their arguments."""
_MAPPINGS: Final = (dict, collections.UserDict, types.SimpleNamespace)
_COLLECTIONS: Final = (*BASES.values(), collections.UserList, BaseExceptionGroup, SyntaxError)
"""Classes whose constructors iterate over their arguments, and store the items."""
_SCALARS: Final = LEAVES | {bytearray, complex, range, Decimal, dt.timedelta}
_PLAIN_DEPTH: Final = 4


class MisplacedError(Exception):
    """A row has an object in place of plain data.

    The migration hook is not called, since the hook would use that object.
    """


def check_call(make: Any, arguments: list[Any], names: Names) -> None:  # noqa: ANN401
    """Raise unless a restore may call ``make(*arguments)`` to rebuild a stored object."""
    if make is _NEW:
        _check_new(arguments[0], arguments[1:])
    elif make is _NEW_EX:
        cls, positional, named = arguments
        check_types((positional, tuple), (named, dict))
        _check_new(cls, [*positional, *named.values()])
    elif make is _RECONSTRUCT:
        _, base, state = arguments
        _check_class(base, [] if base is object else [state])
    elif isinstance(make, type):
        _check_class(make, arguments)
    elif any(make is each for each in _FACTORIES) or _is_other_constructor(make):
        check_plain(*arguments)
    elif not names.defines(make):
        title = getattr(make, "__qualname__", None) if inspect.isroutine(make) else None
        raise UnlistedError(
            f"{title or f'an object of the class {type(make).__name__}'} may not be called, "
            "because no listed package defines it"
        )


def _is_other_constructor(make: object) -> bool:
    """True if ``make`` is a class method from Python's library, such as ``date.fromisoformat``."""
    if not isinstance(make, types.MethodType | types.BuiltinMethodType):
        return False
    cls: Any = make.__self__
    if not isinstance(cls, type) or not inspect.isroutine(getattr(make, "__func__", make)):
        return False
    owner = standard.owner_of(cls, make.__name__)
    return is_pythons(owner) and getattr(cls, make.__name__) == make


def _check_new(cls: Any, arguments: list[Any]) -> None:  # noqa: ANN401
    check_types((cls, type))
    owner = standard.owner_of(cls, "__new__")
    if is_pythons(owner) and owner is not object:
        _check_arguments(cls, arguments)


def _check_class(cls: Any, arguments: list[Any]) -> None:  # noqa: ANN401
    check_types((cls, type))
    if not standard.has_own_constructor(cls):
        _check_arguments(cls, arguments)


def _check_arguments(cls: type, arguments: list[Any]) -> None:
    """Raise unless a restore may pass ``arguments`` to Python's class ``cls``."""
    if issubclass(cls, collections.defaultdict | weakref.ref):
        arguments = arguments[1:]  # the first argument is only stored
    if issubclass(cls, (*_MAPPINGS, *_COLLECTIONS)):
        for each in arguments:
            _check_collection(each, has_pairs=issubclass(cls, _MAPPINGS))
    elif not issubclass(cls, _HOLDERS):
        check_plain(*arguments)
    if cls is operator.attrgetter and any("__" in each for each in arguments):
        raise UnlistedError("an attrgetter may not read Python's special attributes")


def _check_collection(given: Any, *, has_pairs: bool) -> None:  # noqa: ANN401
    has_posing_method = any(map(callable, getattr(given, "__dict__", {}).values()))
    if has_posing_method or not issubclass(type(given), tuple(BASES.values())):
        check_plain(given)
    elif has_pairs and not isinstance(given, dict):
        for pair in given:
            _check_collection(pair, has_pairs=False)


def check_plain(*values: Any, depth: int = _PLAIN_DEPTH) -> None:  # noqa: ANN401
    """Raise unless the ``values`` are numbers, texts and the like, or plain containers of such.

    Containers may be nested ``depth`` deep.
    """
    for value in values:
        cls = type(value)
        if cls in _SCALARS or issubclass(cls, dt.tzinfo | enum.Enum):
            continue
        if issubclass(cls, type) and issubclass(value, array.array):
            continue
        if cls not in (tuple, list, dict) or not depth:
            raise _misplaced(value)
        check_plain(*value, *(value.values() if cls is dict else ()), depth=depth - 1)


def check_types(*pairs: tuple[object, type]) -> None:
    """Raise unless each value has exactly the paired class. For ``type``, any class will do."""
    for value, cls in pairs:
        if not (issubclass(type(value), type) if cls is type else type(value) is cls):
            raise _misplaced(value)


def check_dict(attributes: object) -> None:
    """Raise unless ``attributes`` is a dict, or of a subclass of dict."""
    if not issubclass(type(attributes), dict):
        raise _misplaced(attributes)


def _misplaced(value: object) -> MisplacedError:
    return MisplacedError(
        f"an object of the class {type(value).__name__} stands where Python needs plain data. Its "
        "methods may not be called"
    )


def check_changeable(new: object) -> None:
    """Raise if ``new`` is shared by the whole program, so that a restore may not change it."""
    shared = type | types.ModuleType | types.FunctionType | enum.Enum | logging.Logger
    if isinstance(new, shared):
        raise UnlistedError("a state may not change a class, module, function, enum or logger")


def method_of(new: object, name: str) -> Any:  # noqa: ANN401
    """The method ``name`` that adds an item or entry to ``new``.

    The method is taken from the class, so no attribute can stand in for it. Raises
    ``UnlistedError`` for a class of Python's library, unless the method is that of a built-in
    container.
    """
    cls = type(new)
    if is_pythons(cls) and standard.owner_of(cls, name) not in BASES.values():
        raise UnlistedError(f"{cls.__name__}.{name} may not be called")
    return getattr(cls, name)


def check_state(new: Any, state: Any) -> None:  # noqa: ANN401
    """Raise unless a restore may pass ``state`` to the ``__setstate__`` of ``new``.

    That method is part of Python.
    """
    if isinstance(new, BaseException):  # an exception sets each attribute, and iterates over `args`
        check_types((state, dict), (state.get("args", ()), tuple))
    elif type(state) is not tuple or inspect.isfunction(type(new).__setstate__):
        check_plain(state)  # a native __setstate__ only stores the items of a tuple


def check_attributes(cls: type, names: Collection[str]) -> None:
    """Raise unless a restore may set the attributes ``names`` on an object of ``cls``.

    The hash of a path or a fraction calls methods of the object's attributes, so only the
    constructor may set those attributes.
    """
    is_value = any("__reduce__" in vars(base) and is_pythons(base) for base in cls.__mro__[:-1])
    if is_value and (private := standard.pythons_attributes(cls).intersection(names)):
        raise UnlistedError(f"a state may not set {cls.__name__}.{min(private)}")
