"""Comparing the content of SQLite databases, whatever their pages look like.

Two versions of SQLite fill their pages differently. The difference remains when all replicas have
the same version again, because a restore keeps the pages. So replicas compare the schema and the
rows.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from trex_paxos.core.monitoring.fingerprints import BasisChunk, LazyChunks

if TYPE_CHECKING:
    from sqlite3 import Connection

_BATCH_ROWS: Final = 200


def database_chunks(image: bytes, piece: bytes) -> tuple[bytes, ...]:
    """The chunks of a snapshot for ``piece``, which holds the serialised database ``image``.

    The chunks before and after ``piece`` add no bytes. They make replicas compare the schema and
    the rows in place of the pages. The chunks can be pickled, and use SQLite only in the process
    that evaluates them.
    """
    return LazyChunks(partial(_basis, image)), piece, BasisChunk()


def _basis(image: bytes, _earlier_bytes: int) -> Iterator[bytes]:
    """Hash the database ``image``. Each empty chunk before the last lets the reader pause.

    The last chunk holds a hash of the schema and the rows. If SQLite cannot read the rows, that
    chunk holds ``image`` itself, and a difference between replicas then proves nothing.
    """
    import sqlite3

    digest = hashlib.blake2b()
    try:
        for batch in batches_in(image):
            digest.update(msgspec.msgpack.encode(batch))
            yield b""
    except sqlite3.Error, UnicodeError:  # a table may need a function or module of the class's
        yield BasisChunk([f"SQLite {sqlite3.sqlite_version}"], content=image, is_loose=True)
    else:
        yield BasisChunk(content=digest.digest())


def batches_in(image: bytes) -> Iterator[list[Any]]:
    """Yield the schema and the rows of a serialised database: each query, then its rows in batches.

    Raises ``sqlite3.Error`` if SQLite cannot read the database.
    """
    import sqlite3

    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        if image:
            database.deserialize(image)
        for select in _selects(database):
            yield [select]
            rows = database.execute(select)
            while batch := rows.fetchmany(_BATCH_ROWS):
                yield batch


def _selects(database: Connection) -> Iterator[str]:
    """The queries that read a database's schema and rows.

    The statistics and the inner tables of full-text and R-tree indexes are left out, because each
    version of SQLite writes them differently.
    """
    tables = (
        "from pragma_table_list where schema = 'main' and type != 'shadow' "
        "and name != 'sqlite_schema' and name not glob 'sqlite_stat*'"
    )
    yield "select * from pragma_user_version, pragma_application_id"
    yield f"select sql from sqlite_master where tbl_name in (select name {tables}) order by sql"  # noqa: S608
    listed = database.execute(f"select name, wr {tables} and type != 'view' order by name")
    for name, lacks_rowid in listed.fetchall():
        table = '"' + name.replace('"', '""') + '"'
        if lacks_rowid:
            columns = database.execute(f"select * from {table} limit 0").description  # noqa: S608
            order = ", ".join(f"{at + 1} collate binary" for at in range(len(columns)))
            yield f"select * from {table} order by {order}"  # noqa: S608
        else:
            yield f"select _rowid_, * from {table} order by 1"  # noqa: S608
