"""Adds this program's version to the message that opens a connection."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from trex_paxos.version import VERSION

_Message = TypeVar("_Message", bound=msgspec.Struct)


def with_version(message: _Message) -> _Message:
    """``message`` with this program's version as its ``sender_version``, if it has that field. The
    field is empty in a message from 0.13.0."""
    if not hasattr(message, "sender_version"):
        return message
    return msgspec.structs.replace(message, sender_version=VERSION)
