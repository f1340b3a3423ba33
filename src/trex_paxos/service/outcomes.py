"""The way of a method's exception to its caller.

The caller rebuilds it from fixed tables: the built-in exceptions, those that the service lists in
``raises``, and the plain types of arguments. Nothing is imported or found by a name from outside.
"""

from __future__ import annotations

import builtins
import datetime as dt
import decimal
import uuid
from typing import Any, Final

import msgspec

from trex_paxos.core.machine import RESULT_BYTES_MAX, message_of
from trex_paxos.core.metadata.calls import Raised
from trex_paxos.service.codec import Codec, decode_untyped, encode_unsorted
from trex_paxos.service.definition import Service

ARGUMENTS_BYTES_MAX: Final = RESULT_BYTES_MAX // 2
"""An exception with larger arguments arrives with its message as the only argument."""

_BUILT_IN: Final = {
    each.__name__: each
    for each in vars(builtins).values()
    if isinstance(each, type)
    and issubclass(each, Exception)
    # These two would end the caller's own loop or coroutine, and a group holds other exceptions.
    and not issubclass(each, StopIteration | StopAsyncIteration | ExceptionGroup)
}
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


def raised_of(error: BaseException, service: Service) -> Raised:
    """The result that carries ``error``."""
    name, message = type(error).__name__, message_of(error)
    if _class_named(name, service) is not type(error):
        return Raised(name, message)
    try:
        args = error.__reduce__()[1] if isinstance(error, OSError) else error.args  # the file too
        arguments = encode_unsorted(_packed((args, vars(error))))
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - whatever the user's objects raise
        arguments = b""
    if not 0 < len(arguments) <= ARGUMENTS_BYTES_MAX:
        arguments = encode_unsorted(_packed(((message,), {})))
    return Raised(name, message, arguments)


def error_of(raised: Raised, service: Service) -> Exception | None:
    """The exception for the caller; None if it is neither built in nor listed by the service."""
    kind = _class_named(raised.name, service)
    if kind is None or not raised.arguments:
        return None
    try:
        args, attributes = _unpacked(decode_untyped(raised.arguments))
        if kind.__module__ == "builtins":
            error = kind(*args)
        else:  # its __init__ may take other arguments than it passes on
            error = kind.__new__(kind)
            error.args = args
        vars(error).update(attributes)
    except (ValueError, TypeError, LookupError, RecursionError):
        return None
    return error


def _class_named(name: str, service: Service) -> type[Exception] | None:
    return service.raises.get(name) or _BUILT_IN.get(name)


def _packed(value: object) -> tuple[str, object]:
    """A value with the name of its type. An enum becomes its value, and a dataclass a dict."""
    name = type(value).__name__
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
