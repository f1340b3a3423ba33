"""Encodes the whole built-in state (keys, members, leases and locks) for snapshots, and decodes it.

The encoding is a series of chunks, each a 4-byte big-endian length and a MessagePack array:

1. The first chunk is (feature level, slot).
2. From feature level 4 on, the second holds the fields of ``MetadataState`` that etcd's API needs:
   (``revision``, ``compacted``, ``deleted``).
3. The remaining chunks hold the rows: leases sorted by id, configuration entries by key, members by
   id, and then claims by id. A *claim* is a place in the queue for a lock or an election.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from itertools import chain
from typing import Final

import msgspec

from trex_paxos.core.levels import ETCD_LEVEL, LEVEL
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import (
    Row,
    decode_rows,
)
from trex_paxos.core.metadata.state import MetadataState, StateError, state_of

CHUNK_BYTES: Final = 64 << 10
"""A chunk of the encoded state ends when its rows reach this many bytes."""
CHUNK_ROWS: Final = 256
"""Maximum number of rows in a chunk."""

_PIECE: Final = struct.Struct(">I")
_ARRAY: Final = struct.Struct(">BI")
_ARRAY_32: Final = 0xDD
_encoder: Final = msgspec.msgpack.Encoder()
_head: Final = msgspec.msgpack.Decoder(tuple[int, int])
_revisions: Final = msgspec.msgpack.Decoder(tuple[int, int, tuple[str, ...] | None])


def state_chunks(state: MetadataState) -> Iterator[bytes]:
    """Encode a state as chunks. Equal states give equal bytes. Each chunk takes under 1 ms to
    produce. A single row may be larger than CHUNK_BYTES."""
    yield piece_of(_encoder.encode((state.level, state.slot)))
    if state.level >= ETCD_LEVEL:
        yield piece_of(_encoder.encode((state.revision, state.compacted, state.deleted)))
    yield from _pieces(state.leases[name] for name in sorted(state.leases))
    yield from _pieces(map(state.config.__getitem__, chain.from_iterable(state.keys.chunks)))
    yield from _pieces(state.members[name] for name in state.ids)
    yield from _pieces(state.claims.rows[id_] for id_ in sorted(state.claims.rows))


def _pieces(rows: Iterator[Row]) -> Iterator[bytes]:
    held: list[bytes] = []
    size = 0
    for body in map(_encoder.encode, rows):
        held.append(body)
        size += len(body)
        if len(held) == CHUNK_ROWS or size >= CHUNK_BYTES:
            yield piece_of(_ARRAY.pack(_ARRAY_32, len(held)), *held)
            held, size = [], 0
    if held:
        yield piece_of(_ARRAY.pack(_ARRAY_32, len(held)), *held)


def piece_of(*parts: bytes) -> bytes:
    """The joined ``parts``, prefixed with their total length."""
    body = b"".join(parts)
    return _PIECE.pack(len(body)) + body


def state_from(data: bytes) -> MetadataState:
    """Decode a state from the concatenated chunks. Raises :class:`StateError` for invalid bytes, or
    :class:`TooOld` if this program does not support the state's feature level."""
    try:
        bodies = pieces_in(data)
        level, slot = _head.decode(next(bodies, b""))
        if level < 1:
            raise StateError(f"no metadata state has feature level {level}")
        if level > LEVEL:
            raise TooOld(f"a state of feature level {level}, known are 1..{LEVEL}")
        revision, compacted, deleted = (
            _revisions.decode(next(bodies, b"")) if level >= ETCD_LEVEL else (0, 0, ())
        )
        state = state_of(slot, (row for body in bodies for row in decode_rows(body)), level)
        return msgspec.structs.replace(
            state, revision=revision, compacted=compacted, deleted=deleted
        )
    except StateError:
        raise
    except (ValueError, RecursionError, OverflowError) as error:
        raise StateError(f"no metadata state: {error}") from error


def pieces_in(data: bytes | memoryview) -> Iterator[memoryview]:
    """Split ``data`` into the pieces that :func:`piece_of` has prefixed with their lengths, and
    yield each without the prefix. Raises :class:`StateError` if ``data`` is cut off."""
    view = memoryview(data)
    at = 0
    while at < len(view):
        if at + _PIECE.size > len(view):
            raise StateError(f"cut off at byte {at}")
        (length,) = _PIECE.unpack_from(view, at)
        at += _PIECE.size
        if at + length > len(view):
            raise StateError(f"cut off at byte {at}")
        yield view[at : at + length]
        at += length
