"""Carrying a method's exception to the caller.

The caller rebuilds the exception from the classes that the caller's program has loaded: the
built-in exceptions, the exceptions that the service lists in ``raises`` with their subclasses, and
the plain types of arguments. Nothing is imported by a name from outside.

``Raised.arguments`` holds (arguments, attributes). For a subclass of a listed class, the subclass's
lineage comes third. An older caller cannot read such a triple, and so does not mistake the
exception for another class of the same name.
"""

from __future__ import annotations

import builtins
import datetime as dt
import decimal
import uuid
from collections.abc import Iterator
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.levels import SERVICES_LEVEL
from trex_paxos.core.machine import RESULT_BYTES_MAX, message_of
from trex_paxos.core.metadata.calls import Raised
from trex_paxos.moved import stored_name
from trex_paxos.service.definition.service import Service
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.packing import decode_untyped, encode_unsorted

ARGUMENTS_BYTES_MAX: Final = RESULT_BYTES_MAX // 2
"""An exception with larger arguments arrives with the message as the only argument."""

_Place: TypeAlias = tuple[str, str, str]
"""Where a caller finds a class: the name of a listed base, the module, and the qualified name.

The module is "" if it is the base's module, which may be ``__main__`` in one program.
"""

_NEVER: Final = (StopIteration, StopAsyncIteration, ExceptionGroup)
"""The exceptions that are never rebuilt.

The first two would end the caller's own loop or coroutine, and a group holds other exceptions.
"""
_BUILT_IN: Final = {
    each.__name__: each
    for each in vars(builtins).values()
    if isinstance(each, type) and issubclass(each, Exception) and not issubclass(each, _NEVER)
}
_UNFIT: Final = (ValueError, TypeError, LookupError, AttributeError, OverflowError, RecursionError)
"""What rebuilding an exception from the wrong data may raise."""
_SCALARS: Final = {
    kind.__name__: Codec(kind)
    for kind in (
        *(type(None), bool, int, float, str, bytes, uuid.UUID, decimal.Decimal),
        *(dt.datetime, dt.date, dt.time, dt.timedelta),
    )
}
_CONTAINERS: Final[dict[str, Any]] = {
    kind.__name__: kind for kind in (tuple, list, set, frozenset, dict)
}
_LOGGED_MODULES: Final = {
    "trex_paxos.core.request_errors": "trex_paxos.voters.driver.errors",
    "trex_paxos.node.core.labels": "trex_paxos.core.node.labels",
    "trex_paxos.node.core.stamps": "trex_paxos.core.node.stamps",
}
"""The names that results give to modules with TRex's own errors. Logged results keep them."""


def is_listed(error: BaseException, service: Service) -> bool:
    """True if the service's ``raises`` covers ``error``."""
    return isinstance(error, tuple(service.raises.values()))


def raised_of(error: BaseException, service: Service, *, level: int) -> Raised:
    """The result that carries ``error`` at the feature level ``level``."""
    kind, message = type(error), message_of(error)
    is_old = level < SERVICES_LEVEL
    if _class_named(kind.__name__, service) is kind:
        lineage = []
    elif is_old or not is_listed(error, service) or isinstance(error, _NEVER):
        return Raised(kind.__name__, message)
    else:
        lineage = [tuple(_lineage(kind, service))]
    try:
        args: Any = error.args
        if isinstance(error, OSError) and (is_old or _is_built_in(kind)):
            args = error.__reduce__()[1]  # includes the file name
        attributes = vars(error) if is_old else vars(error) | _slot_values(error)
        arguments = encode_unsorted(_packed((args, attributes, *lineage)))
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - whatever the user's objects raise
        arguments = b""
    if not 0 < len(arguments) <= ARGUMENTS_BYTES_MAX:
        arguments = encode_unsorted(_packed(((message,), {}, *lineage)))
    return Raised(kind.__name__, message, arguments)


def error_of(raised: Raised, service: Service) -> Exception | None:
    """The exception for the caller, or None if the class is neither built in nor listed.

    For a subclass that this program has not loaded, the nearest loaded base class is used.
    """
    with suppress(*_UNFIT):
        args, attributes, *lineage = _unpacked(decode_untyped(raised.arguments))
        kinds = [_class_named(raised.name, service)]
        if lineage:
            kinds = [_loaded(place, service) for place in lineage[0]]
        for kind in filter(None, kinds):
            with suppress(*_UNFIT):
                error = _rebuilt(kind, args, attributes)
                if kind is not kinds[0]:
                    note = f"The service raised {raised.name}, a subclass that is not loaded here"
                    vars(error).setdefault("__notes__", []).append(note)
                return error
    return None


def _class_named(name: str, service: Service) -> type[Exception] | None:
    return service.raises.get(name) or _BUILT_IN.get(name)


def _is_built_in(kind: type) -> bool:
    return kind.__module__ == "builtins"


def _lineage(kind: type, service: Service) -> Iterator[_Place]:
    """How a caller finds ``kind`` and each base class that the service's ``raises`` covers, the
    nearest class first.
    """
    for each in kind.__mro__:
        if each is BaseTrexError and each not in service.raises.values():
            continue  # version 0.2.0 has no such class, and every voter must log the same result
        if base := next((b for b in each.__mro__ if service.raises.get(b.__name__) is b), None):
            yield _place(each, base)


def _place(kind: type, base: type) -> _Place:
    module = "" if kind.__module__ == base.__module__ else kind.__module__
    module = _LOGGED_MODULES.get(module) or stored_name(module)
    return base.__name__, module, "" if kind is base else kind.__qualname__


def _loaded(place: _Place, service: Service) -> type[Exception] | None:
    """The already imported exception class that ``place`` names, or None.

    The newest of several wins: ``slots=True`` defines a class twice.
    """
    if (base := service.raises.get(place[0])) is None:
        return None
    family = [base]
    for kind in family:  # the list grows meanwhile
        family += [each for each in kind.__subclasses__() if not issubclass(each, _NEVER)]
    return next((kind for kind in reversed(family) if _place(kind, base) == place), None)


def _slots(kind: type) -> dict[str, MemberDescriptorType]:
    """The fields that are not in ``vars``: ``__slots__``, and native fields such as ``errno``.

    The ``obj`` of an AttributeError is left out, because that object may be the whole state.
    """
    return {
        name: slot
        for base in reversed(kind.__mro__)
        for name, slot in vars(base).items()
        if isinstance(slot, MemberDescriptorType)
        and base is not BaseException
        and slot is not AttributeError.obj
    }


def _slot_values(error: BaseException) -> dict[str, object]:
    values = {}
    for name, slot in _slots(type(error)).items():
        with suppress(AttributeError):  # the slot is not set. An unset built-in slot reads as None
            if (value := slot.__get__(error)) is not None or not _is_built_in(slot.__objclass__):
                values[name] = value
    return values


def _rebuilt(kind: type[Exception], args: tuple[Any, ...], attributes: dict[str, Any]) -> Exception:
    """Create an exception without running the user's code.

    The user's class may take other arguments, or be frozen.
    """
    if _is_built_in(kind):
        error = kind(*args)
    else:
        base: Any = kind
        while not _is_built_in(base):
            base = base.__base__
        error = base.__new__(kind)
        BaseException.__setattr__(error, "args", args)
    slots = _slots(kind)
    for name, value in attributes.items():
        if name in slots:
            slots[name].__set__(error, value)
        else:
            vars(error)[name] = value
    return error


def _packed(value: object) -> tuple[str, object]:
    """A value with the name of its type.

    An enum member becomes its value, and a dataclass a dict.
    """
    name = type(value).__name__
    if isinstance(value, dt.datetime | dt.time) and value.fold and value.utcoffset() is None:
        value = value.replace(fold=0)  # an older caller cannot decode a fold
    if name in _SCALARS and _SCALARS[name].annotation is type(value):
        return name, _SCALARS[name].encode(value)
    for name, kind in _CONTAINERS.items():
        if isinstance(value, kind):
            items = [_packed(each) for each in (value.items() if kind is dict else value)]
            return name, sorted(items, key=encode_unsorted) if kind in (set, frozenset) else items
    return _packed(msgspec.to_builtins(value, enc_hook=lambda each: f"<{type(each).__name__}>"))


def _unpacked(packed: Any) -> Any:  # noqa: ANN401 - as it came over the network
    name, data = packed
    if name in _SCALARS:
        return _SCALARS[name].decode(data)
    return _CONTAINERS[name](map(_unpacked, data))
