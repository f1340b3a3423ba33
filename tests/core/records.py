"""Decoders for single journal batches and single metadata rows, which only tests need."""

from __future__ import annotations

import msgspec

from trex_paxos.core.paxos.state import Record
from trex_paxos.core.wire.frames import _decoded

_records: msgspec.msgpack.Decoder[tuple[Record, ...]] = msgspec.msgpack.Decoder(tuple[Record, ...])


def decode_records(body: bytes) -> tuple[Record, ...]:
    """Decode the records of one journal batch. Raises :class:`FrameError` ("body")."""
    return _decoded(_records, body)
