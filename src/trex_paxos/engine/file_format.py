"""Encodes and decodes the file of ``FileStorage``, and distinguishes an interrupted write from
corruption. This module does no I/O.

A file consists of a header (``head``), entries, and zero padding. Numbers are big endian::

    header   6 bytes      "TxRecs"
             2 bytes      version (1)
             8 bytes      the storage's random id
             8 bytes      the number of writes to the storage so far
             8 bytes      the size of the entries that were written together with the header
             4 bytes      CRC-32 of the fields above
             4 bytes      zero
    entry    8 bytes      the storage's id
             8 bytes      length of the body
             4 bytes      CRC-32 of the body
             4 bytes      CRC-32 of the 20 bytes above
             body         a list of records, in MessagePack
             8-15 bytes   0xff

Each append writes one entry over zeros that are already on the disk. A crash can therefore leave
only the last entry partly written (*torn*), and one of that entry's sectors is then still zero. An
entry that is invalid in any other way is corrupt.

Each entry is aligned to 8 bytes, and begins and ends with 8 non-zero bytes. Otherwise, an entry
might have just one non-zero byte in some sector, and corruption of that byte could make the entry
look torn.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.runtime.system.durable import has_zero_sector

MAGIC: Final = b"TxRecs"
VERSION: Final = 1
_HEAD: Final = struct.Struct(">6sHqQQ")
HEAD_BYTES: Final = _HEAD.size + 8
_ENTRY: Final = struct.Struct(">qQI")
ENTRY_HEAD_BYTES: Final = _ENTRY.size + 4

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[bytes]).decode


class Content(NamedTuple):
    """The readable records of a file. ``damage`` says why there may have been more, or is ""."""

    storage_id: int
    writes: int
    records: list[bytes]
    damage: str = ""


def entry(storage_id: int, records: Sequence[bytes]) -> bytes:
    """The bytes of one write."""
    body = _encode(list(records))
    head = _ENTRY.pack(storage_id, len(body), crc32(body))
    return b"".join((head, crc32(head).to_bytes(4), body, _trailer(len(body))))


def new_file(storage_id: int, writes: int, records: Sequence[bytes]) -> Iterator[bytes]:
    """The pieces of a file with ``records``, without the zeros."""
    entries = [entry(storage_id, [record]) for record in records]
    head = _HEAD.pack(MAGIC, VERSION, storage_id, writes, sum(map(len, entries)))
    yield head + crc32(head).to_bytes(4) + bytes(4)
    yield from entries


def read(data: bytes) -> Content:
    """The content of a whole file. Raises ``ValueError`` if it has no valid head."""
    head = data[: _HEAD.size]
    if not data.startswith(MAGIC) or data[_HEAD.size : HEAD_BYTES - 4] != crc32(head).to_bytes(4):
        raise ValueError(f"The path is wrong, or the file is damaged. {REPLACE_IT}")
    _, version, storage_id, writes, size = _HEAD.unpack(head)
    if version != VERSION:
        raise ValueError(
            f"Its format version is {version}. Install the newer version of TRex that wrote it"
        )
    records: list[bytes] = []
    at, appends_at = HEAD_BYTES, HEAD_BYTES + size
    while True:
        body, end = _entry_at(data, at)
        if body is None:
            break
        records += _decode(body)
        writes += at >= appends_at
        at = end
    is_end = at >= appends_at and _is_end(data, at, end, storage_id)
    return Content(storage_id, writes, records, "" if is_end else f"is damaged at byte {at:,}")


def _trailer(length: int) -> bytes:
    return b"\xff" * (8 + -length % 8)


def _entry_at(data: bytes, at: int) -> tuple[bytes | None, int]:
    """The body of the entry at ``at``, or None if it is unreadable, and the entry's known end."""
    head, start = data[at : at + _ENTRY.size], at + ENTRY_HEAD_BYTES
    if start > len(data) or data[start - 4 : start] != crc32(head).to_bytes(4):
        return None, start
    _, length, checksum = _ENTRY.unpack(head)
    body, trailer = data[start : start + length], _trailer(length)
    is_whole = crc32(body) == checksum and data.startswith(trailer, start + length)
    return body if is_whole else None, start + length + len(trailer)


def _is_end(data: bytes, at: int, end: int, storage_id: int) -> bool:
    """True if the unreadable bytes from ``at`` to ``end`` are zeros or a torn write. A file is
    never cut short, and a later entry proves that this one was synced."""
    has_later = data.find(storage_id.to_bytes(8, signed=True), at + 1) >= 0
    return end <= len(data) and not has_later and has_zero_sector(data, at, end)
