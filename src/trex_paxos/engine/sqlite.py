"""An engine's storage in a SQLite file."""

from __future__ import annotations

import os
import sqlite3
import weakref
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Self

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.engine.lock_file import FULL, IN_USE, LockFile, advice_for, shortened_error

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
_FULL: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE", "SQLITE_IOERR_WRITE")
_INSERT: Final = "INSERT INTO trex_records (data) VALUES (?)"


class SqliteStorage:
    """An :class:`EngineStorage` in the SQLite file ``path``, which is created if it is missing.
    Only its owner can read a new file.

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
        try:
            with ExitStack() as stack:
                # SQLite's own lock ends when any other code of this process closes the database.
                self._lock = LockFile(self._path)
                stack.callback(self._lock.close)
                with suppress(FileExistsError):  # SQLite gives its other files the same mode
                    self._path.touch(0o600, exist_ok=False)
                self._db = sqlite3.connect(self._path, timeout=0, check_same_thread=False)
                stack.callback(self._db.close)
                self._db.executescript(_SET_UP)
                self._empty_wal()
                self._id, self._count = self._db.execute("SELECT * FROM trex_writes").fetchone()
                # SQLite silently drops all that follows a damaged page of its WAL.
                self._lost_writes = self._lock.lost_writes(self._id, self._count)
                self._wal_inode = self._wal.stat().st_ino
                self._close = weakref.finalize(self, stack.pop_all().close)
        except (sqlite3.Error, OSError) as error:
            raise self._refusal(error) from error
        self._close.atexit = False  # an engine in another thread may still write

    def load(self) -> list[bytes]:
        """Return all records, in order. Raises :class:`EngineStorageError` if the newest writes
        were lost."""
        self._lock.check_process()
        try:
            rows = self._db.execute("SELECT data FROM trex_records ORDER BY position").fetchall()
        except sqlite3.Error as error:
            raise self._refusal(error) from error
        records = [data for (data,) in rows]
        if self._lost_writes:
            reason = (
                f"{self._path} is missing its last {self._lost_writes:,} writes. Its -wal file was "
                "damaged or deleted, or the file was restored from a backup"
            )
            raise shortened_error(reason, records)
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
        self._lock.check_process()
        if self._lost_writes:
            self.load()  # raises, since a write would hide the loss
        with self._db:
            yield
            self._db.execute("UPDATE trex_writes SET count = count + 1")
        self._check_wal()
        self._count += 1
        self._lock.note(self._id, self._count)

    def _empty_wal(self) -> None:
        """After a failed sync, the end of the WAL may be readable but not durable. A power failure
        would then lose all that was appended to it."""
        is_blocked, _, _ = self._db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if is_blocked:
            raise BlockingIOError("another program is reading it")

    def _check_wal(self) -> None:
        """SQLite goes on writing to a deleted file, which no later start would find."""
        with suppress(FileNotFoundError):
            if self._wal.stat().st_ino == self._wal_inode:
                return
        raise EngineStorageError(f"{self._wal} was deleted or moved while in use. {REPLACE_IT}")

    def _refusal(self, error: sqlite3.Error | OSError) -> EngineStorageError:
        name = getattr(error, "sqlite_errorname", "")
        advice = advice_for(error)
        if name.startswith("SQLITE_BUSY"):
            advice = IN_USE
        elif name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            advice = f"The path is wrong, or the file is damaged. {REPLACE_IT}"
        elif name in _FULL:
            advice = FULL
        return EngineStorageError(f"Cannot use {self._path}: {error}. {advice}")
