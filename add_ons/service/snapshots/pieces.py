"""What both encodings of a state have in common: the pieces, and the SQLite databases.

The bytes of a state are pieces (``metadata.encoding``), each a MessagePack array of a name, some
data, and the names of the fields within that data's type. The name is an attribute's name, or one
of the constants here. Each piece is quick to encode and decode, so a thread that works on pieces
leaves the interpreter to the voter's loop in between.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.service.definition.databases import settings_of, size_of, why_lost
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.comparing.rows import database_chunks
from trex_paxos.service.snapshots.sqlite_pages import scrubbing
from trex_paxos.service.values.packing import encode_unsorted

LAYOUT: Final = ""
"""The name of the first piece of a moving bucket. That piece holds the bucket's layout."""
NEEDS_LEVEL_7: Final = "\x7f7"
"""The name of an empty piece that keeps groups below feature level 7 from taking a bucket."""
OBJECTS: Final = "\x7fobjects"
"""The name of the pieces of the object form."""

NamedPiece: TypeAlias = tuple[str, memoryview, frozenset[str]]

_piece: Final = msgspec.msgpack.Decoder(NamedPiece)


def piece(name: str, data: bytes, fields: Iterable[str] = ()) -> bytes:
    """Encode one piece of a stored state: a name (usually an attribute's), and ``data``.

    ``fields`` are the names of the fields within the data's type.
    """
    return piece_of(encode_unsorted((name, data, fields)))


def named_pieces(data: bytes) -> Iterator[NamedPiece]:
    """Split a stored state into its pieces, each as (name, data, names of fields).

    Raises ``StateError`` or ``ValueError`` if ``data`` is damaged.
    """
    return map(_piece.decode, pieces_in(data))


def unwritable(service: Service, name: str, fault: str, error: BaseException) -> StateUnwritable:
    """The error to raise for an ``error`` in the service's attribute or method ``name``.

    ``fault`` follows the name in the message, as in "cannot be written".
    """
    path = f"{service.cls.__name__}.{name}".rstrip(".")
    return StateUnwritable(f"{path} {fault}: {type(error).__name__}: {error}")


def image_of(service: Service, name: str, database: Any) -> bytes:  # noqa: ANN401 - of sqlite3
    """The bytes of a SQLite database, or b"" for an empty database, which cannot be serialised.

    Call this in the thread of the connection. Raises ``StateUnwritable`` if the database cannot be
    read, or if a restore would lose a setting of the connection. ``name`` is the attribute that
    holds the connection.
    """
    path = f"{service.cls.__name__}.{name}"
    try:
        why = why_lost(path, settings_of(database), service.initial.settings[name])
        image = bytearray(database.serialize() if size_of(database) else b"")
    except Exception as error:
        raise unwritable(service, name, "cannot be written", error) from error
    if why:
        raise StateUnwritable(why)
    if image:
        image[24:28], image[92:100] = bytes(4), bytes(8)  # change counters, and SQLite's version
    return bytes(image)


def database_pieces(service: Service, name: str, image: bytes) -> Iterator[bytes]:
    """The chunks that store an ``image`` from :func:`image_of`.

    ``name`` is the database's attribute. Raises ``StateUnwritable`` if the image is damaged.
    """
    try:
        for scrubbed in scrubbing(image):
            if scrubbed is not None:
                yield from database_chunks(image, piece(name, scrubbed))
    except Exception as error:
        raise unwritable(service, name, "is damaged", error) from error
