"""Decoders for single journal batches and single metadata rows, which only tests need."""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata.commands import _UNDECODABLE, CommandError, Row, decode_rows
from trex_paxos.core.paxos.state import Record
from trex_paxos.core.wire.frames import decoded

_records: msgspec.msgpack.Decoder[tuple[Record, ...]] = msgspec.msgpack.Decoder(tuple[Record, ...])


def decode_records(body: bytes) -> tuple[Record, ...]:
    """Decode the records of one journal batch. Raises :class:`FrameError` ("body")."""
    return decoded(_records, body)


def decode_row(data: bytes) -> Row:
    """Decode one row as the product does: in an array. Raises :class:`CommandError`."""
    try:
        (row,) = decode_rows(b"\x91" + data)
    except _UNDECODABLE as error:
        raise CommandError(str(error)) from error
    return row
