"""An engine's storage in a SQLite file."""

from __future__ import annotations

import errno
import fcntl
import os
import sqlite3
import struct
import weakref
import zlib
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Self

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.engine.storage import ShortenedError
from trex_paxos.runtime.aio.forks import keep_from_children, why_not_here

_SET_UP: Final = """
    -- Not locking_mode = EXCLUSIVE: the exit of a forked child would then delete the WAL.
    PRAGMA journal_mode = WAL;  -- one sync for each commit
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;  -- on macOS, a plain sync does not reach the disk
    PRAGMA secure_delete = OFF;  -- else each replacement writes the old records once more
    PRAGMA journal_size_limit = 8388608;
    CREATE TABLE IF NOT EXISTS trex_records (position INTEGER PRIMARY KEY, data BLOB NOT NULL);
    CREATE TABLE IF NOT EXISTS trex_writes (id INTEGER NOT NULL, count INTEGER NOT NULL);
    INSERT INTO trex_writes SELECT random(), 0 WHERE NOT EXISTS (SELECT * FROM trex_writes);
"""
_WRITES: Final = struct.Struct(">qQ")
"""The row of ``trex_writes``. After each sync it is copied to the lock file, with a checksum.
SQLite silently drops all that follows a damaged page of its WAL, and only the copy shows that."""
_FULL: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE", "SQLITE_IOERR_WRITE")
_INSERT: Final = "INSERT INTO trex_records (data) VALUES (?)"


class SqliteStorage:
    """An :class:`EngineStorage` in the SQLite file ``path``, which is created if it is missing.

    The file is locked until :meth:`close`, or the end of a ``with`` block. Raises
    :class:`EngineStorageError` if the file is in use or cannot be opened. After a crash, the
    newest records are in ``PATH-wal``, which is a part of the storage. Open the storage in the
    process that uses it: it refuses to work after a fork.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        if os.fspath(path) in ("", ":memory:"):
            raise ValueError(
                "SqliteStorage needs the path of a file, because votes must be durable"
            )
        self._path = Path(path).resolve()
        self._wal = Path(f"{self._path}-wal")
        self._process = os.getpid()
        try:
            with ExitStack() as stack:
                self._lock = stack.enter_context(_locked(f"{self._path}-lock"))
                self._db = sqlite3.connect(self._path, timeout=0, check_same_thread=False)
                stack.callback(self._db.close)
                self._db.executescript(_SET_UP)
                self._empty_wal()
                self._id, self._count = self._db.execute("SELECT * FROM trex_writes").fetchone()
                self._lost_writes = max(0, self._copied_count() - self._count)
                self._wal_inode = self._wal.stat().st_ino
                self._close = weakref.finalize(self, stack.pop_all().close)
        except (sqlite3.Error, OSError) as error:
            raise self._refusal(error) from error
        self._close.atexit = False  # an engine in another thread may still write

    def load(self) -> list[bytes]:
        """Return all records, in order. Raises :class:`EngineStorageError` if the newest writes
        were lost."""
        self._check_process()
        try:
            rows = self._db.execute("SELECT data FROM trex_records ORDER BY position").fetchall()
        except sqlite3.Error as error:
            raise self._refusal(error) from error
        records = [data for (data,) in rows]
        if self._lost_writes:
            shortened = ShortenedError(
                f"{self._path} lacks its last {self._lost_writes:,} writes. Its -wal file was "
                f"damaged or deleted, or the file was restored from a backup. {REPLACE_IT}"
            )
            shortened.records = records
            raise shortened
        return records

    def append(self, records: Sequence[bytes]) -> None:
        """Add ``records`` at the end, and sync."""
        with self._write():
            self._db.executemany(_INSERT, zip(records))

    def replace(self, records: Sequence[bytes]) -> None:
        """Replace all records in one transaction, and sync."""
        with self._write():
            self._db.execute("DELETE FROM trex_records")
            self._db.executemany(_INSERT, zip(records))

    def close(self) -> None:
        """Close and unlock the file."""
        self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @contextmanager
    def _write(self) -> Iterator[None]:
        self._check_process()
        if self._lost_writes:
            self.load()  # raises, since a write would hide the loss
        with self._db:
            yield
            self._db.execute("UPDATE trex_writes SET count = count + 1")
        self._check_wal()
        self._count += 1
        row = _WRITES.pack(self._id, self._count)
        with suppress(OSError):  # an old copy is only a weaker check
            os.pwrite(self._lock, row + zlib.crc32(row).to_bytes(4), 0)

    def _copied_count(self) -> int:
        """The writes that this database is known to have had; 0 without an intact copy."""
        data = os.pread(self._lock, _WRITES.size + 4, 0)
        row, checksum = data[: _WRITES.size], data[_WRITES.size :]
        if checksum != zlib.crc32(row).to_bytes(4):
            return 0
        database, count = _WRITES.unpack(row)
        return count if database == self._id else 0

    def _check_process(self) -> None:
        if why := why_not_here("storage", self._process):
            raise EngineStorageError(f"{why} A storage serves one engine at a time")

    def _empty_wal(self) -> None:
        """After a failed sync, the end of the WAL may be readable but not durable. A power failure
        would then lose all that was appended to it."""
        is_blocked, _, _ = self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if is_blocked:
            raise BlockingIOError("another program reads it")

    def _check_wal(self) -> None:
        """SQLite goes on writing to a deleted file, which no later start would find."""
        with suppress(FileNotFoundError):
            if self._wal.stat().st_ino == self._wal_inode:
                return
        raise EngineStorageError(f"{self._wal} was deleted or moved while in use. {REPLACE_IT}")

    def _refusal(self, error: sqlite3.Error | OSError) -> EngineStorageError:
        name = getattr(error, "sqlite_errorname", "")
        if isinstance(error, BlockingIOError) or name.startswith("SQLITE_BUSY"):
            advice = (
                "A storage serves one engine at a time. Stop the other one, or close its storage"
            )
        elif name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            advice = f"The path is wrong, or the file is damaged. {REPLACE_IT}"
        elif name in _FULL or getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT):
            advice = "The disk is probably full. Free some space, and start again"
        else:
            advice = "The storage must be open, and its folder must exist and be writable"
        return EngineStorageError(f"Cannot use {self._path}: {error}. {advice}")


@contextmanager
def _locked(path: str) -> Iterator[int]:
    """Lock the file ``path``. SQLite's own lock is not enough: it ends as soon as any other code of
    this process opens and closes the database."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        keep_from_children(descriptor)
        yield descriptor
    finally:
        os.close(descriptor)
