"""Checks a caller's arguments before they are sent to a voter.

A voter closes the connection when it cannot decode a request. The driver would then send the same
request on the next connection, so one wrong argument would stall all other calls of the client.
"""

from __future__ import annotations

from typing import Any, Final, get_type_hints

import msgspec

from trex_paxos.core.request_errors import TooLarge
from trex_paxos.core.wire.frames import (
    REQUEST_BODY_BYTES_MAX,
    FrameError,
    decode_request,
    encode_body,
)
from trex_paxos.core.wire.messages import Await, ClientRequest

_TABLES: Final = ("config", "member", "lease", "claim")
_PLAIN: Final = (str, bytes, int, float)
_ARGUMENTS: Final = {"id": "member", "version": "slot"}
"""What the client's methods call these fields of a message."""


def as_sent(value: object, kind: Any = Any) -> Any:  # noqa: ANN401 - a value of ``kind``
    """``value`` as a voter receives it. For example, a UUID or an enum may arrive as text."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=kind)


def check_argument(name: str, value: object, kind: object) -> None:
    """Raise ``TypeError`` unless a voter can decode ``value`` as ``kind``, or ``OverflowError``
    if it has a number that is too large."""
    try:
        as_sent(value, kind)
    except OverflowError:
        raise OverflowError(f"{name} is out of range: a number must fit in 64 bits") from None
    except TypeError, msgspec.ValidationError:
        wanted = kind.__name__ if isinstance(kind, type) else kind
        advice = ". Pass the lease's id, such as held.id or lock.lease" if name == "lease" else ""
        given = f"{value!r:.100}"
        if isinstance(value, _PLAIN) and type(value) not in (*_PLAIN, bool):
            given += f" (of type {type(value).__name__})"  # it may print like a valid value
        raise TypeError(f"{name} must be {wanted}, not {given}{advice}") from None


def check_fields(message: object) -> None:
    """Call :func:`check_argument` for each field of ``message``."""
    for name, kind in get_type_hints(type(message)).items():
        check_argument(_ARGUMENTS.get(name, name), getattr(message, name), kind)


def check_request(request: ClientRequest) -> None:
    """Raise ``TypeError``, ``ValueError`` or :class:`TooLarge` if a voter would close the
    connection on ``request``, or if the request watches an unknown table."""
    try:
        body = encode_body(request)
        sent = decode_request(body)
    except OverflowError:
        raise ValueError(f"a number has more than 64 bits: {request!r:.200}") from None
    except TypeError, FrameError:
        check_fields(request)
        raise
    if len(body) > REQUEST_BODY_BYTES_MAX:
        raise TooLarge(
            f"the request has {len(body)} bytes, and the limit is {REQUEST_BODY_BYTES_MAX}"
        )
    # A voter would report each row of an unknown table as absent.
    if type(sent) is Await and sent.table not in _TABLES:
        raise ValueError(f"table must be one of {', '.join(_TABLES)}, not {sent.table!r:.100}")
