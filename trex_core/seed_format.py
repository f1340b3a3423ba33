"""The file format of a seed, from which a cluster is restored. It holds a snapshot and the log
values after it (the *tail*). Sizes are in bytes, and numbers are big endian::

    snapshot   see :mod:`trex_core.snapshot`
    tail       MessagePack of ``seed.SeedTail``
    end        8 length of the tail, 6 magic "TxSeed", 2 format version,
               32 BLAKE2b-256 of all bytes before these 32

The format version is 2 if the tail has committed values, which older programs would ignore.
Otherwise it is 1.

A seed that is produced for ``etcdctl snapshot save`` has two more parts, which etcd's clients
require::

    padding    the byte 1, then zeros up to a multiple of 512 bytes
    checksum   32 SHA-256 of all bytes before these 32
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from trex_paxos.core.snapshot import DIGEST_BYTES, END_BYTES, SnapshotError, end_block

MAGIC: Final = b"TxSeed"
FORMAT_VERSIONS: Final = (1, 2)
SECTOR_BYTES: Final = 512
SHA256_BYTES: Final = 32
_END: Final = struct.Struct(">Q6sH32s")


def framed(snapshot: Iterable[bytes], tail: bytes, version: int) -> Iterator[bytes]:
    """The bytes of a seed (a file to restore a cluster from), in pieces: ``snapshot``, ``tail``,
    and an end with the format ``version`` and a digest.
    """
    digest = hashlib.blake2b(digest_size=DIGEST_BYTES)
    for piece in snapshot:
        digest.update(piece)
        yield piece
    yield _after_snapshot(digest, tail, version)


def _after_snapshot(digest: hashlib.blake2b, tail: bytes, version: int) -> bytes:
    data = tail + _END.pack(len(tail), MAGIC, version, b"")[:-DIGEST_BYTES]
    digest.update(data)
    return data + digest.digest()


def unframed(data: bytes) -> tuple[bytes, bytes | None]:
    """Split a seed, a file to restore a cluster from, into the snapshot (unverified) and the
    encoded tail after it (verified; None for a snapshot alone). Raises :class:`SnapshotError` if
    the version is unknown or the digest does not match.
    """
    data = _without_checksum(data)
    if len(data) < _END.size:
        return data, None
    length, magic, version, digest = _END.unpack_from(data, len(data) - _END.size)
    if magic != MAGIC:
        return data, None
    if version not in FORMAT_VERSIONS:
        raise SnapshotError(f"version: seed format {version} is not supported, only 1 and 2 are")
    whole = memoryview(data)[:-DIGEST_BYTES]
    if hashlib.blake2b(whole, digest_size=DIGEST_BYTES).digest() != digest:
        raise SnapshotError("digest: the data does not match its checksum")
    at = max(0, len(data) - _END.size - length)
    return data[:at], data[at : -_END.size]


class EtcdSeed:
    """Encodes a backup for etcd's clients while the snapshot arrives.

    The file is the concatenation of all that :meth:`add` and :meth:`end` return.
    """

    def __init__(self) -> None:
        self._digest = hashlib.blake2b(digest_size=DIGEST_BYTES)
        self._checksum = hashlib.sha256()
        self._size = 0
        self._held = b""

    def add(self, piece: bytes) -> bytes:
        """Take the next ``piece`` of the snapshot, and return the next bytes of the file.

        Bytes that may be the snapshot's last block are held back.
        """
        data = self._held + piece
        data, self._held = data[:-END_BYTES], data[-END_BYTES:]
        self._digest.update(data)
        self._checksum.update(data)
        self._size += len(data)
        return data

    def end(self, cluster_id: bytes, cluster: str, machine: str) -> bytes:
        """The last bytes of the backup file, which record only the cluster's id and name and the
        state machine's name, and no values after the snapshot. Raises :class:`SnapshotError` if the
        snapshot is not intact.
        """
        if self._held != end_block(self._digest.digest()):
            raise SnapshotError("digest: the snapshot was truncated or modified")
        self._digest.update(self._held)
        tail = msgspec.msgpack.encode((cluster_id, cluster, 0, 0, 0, (), (), machine, ()))
        data = self._held + _after_snapshot(self._digest, tail, 1) + b"\1"
        data += bytes(-(self._size + len(data)) % SECTOR_BYTES)
        self._checksum.update(data)
        return data + self._checksum.digest()


def _without_checksum(data: bytes) -> bytes:
    """``data`` without the padding and checksum that :class:`EtcdSeed` adds for etcd's clients.

    Other bytes stay as they are.
    """
    if len(data) % SECTOR_BYTES != SHA256_BYTES:
        return data
    if hashlib.sha256(memoryview(data)[:-SHA256_BYTES]).digest() != data[-SHA256_BYTES:]:
        return data
    return data[: data.rfind(b"\1", 0, -SHA256_BYTES)]
