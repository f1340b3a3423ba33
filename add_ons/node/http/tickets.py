"""Tickets: the state of a machine, which a program carries from each answer to the next request.

So the service keeps nothing for that program, and any listener can go on with the program's work. A
ticket needs no signature: the service does nothing for a ticket that the caller could not ask for
directly.
"""

from __future__ import annotations

import base64
from typing import Final, TypeVar

import msgspec

from trex_paxos.runtime.http.errors import RefusedError

_T = TypeVar("_T", bound=msgspec.Struct)
_UNREADABLE: Final = "The ticket cannot be read. Send it as it came"


def ticket_text(ticket: msgspec.Struct) -> str:
    """Encode ``ticket``, the state that a program must send back with its next request, as text.
    Raises :class:`RefusedError` if a number in the ticket is too large to encode."""
    try:
        return base64.b64encode(msgspec.msgpack.encode(ticket)).decode()
    except OverflowError as error:  # a counter in the ticket came with the highest value
        raise bad_ticket() from error


def ticket_in(text: str, kind: type[_T]) -> _T:
    """Decode the ticket ``text``, the state that a program has sent back, as a ``kind``. Raises
    :class:`RefusedError` if the text is no such ticket."""
    try:
        data = base64.b64decode(text, validate=True)
        # This pass allocates nothing, and finds a list that claims more items than are there.
        msgspec.msgpack.decode(data, type=msgspec.Raw)
        return msgspec.msgpack.decode(data, type=kind)
    except (ValueError, RecursionError) as error:
        raise bad_ticket() from error


def bad_ticket(why: str = _UNREADABLE) -> RefusedError:
    """The error for a ticket that this service has not given for this request."""
    return RefusedError(400, "invalid", why)
