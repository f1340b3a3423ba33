"""An engine's storage in a SQLite file."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.core.engine.values import EngineStorageError

_SET_UP: Final = """
    PRAGMA locking_mode = EXCLUSIVE;  -- the first access locks the file until it is closed
    PRAGMA journal_mode = WAL;  -- one sync for each commit
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;  -- on macOS, a plain sync does not reach the disk
    PRAGMA secure_delete = OFF;  -- else each replacement writes the old records once more
    PRAGMA journal_size_limit = 8388608;
    CREATE TABLE IF NOT EXISTS trex_records (position INTEGER PRIMARY KEY, data BLOB NOT NULL);
    -- After a failed sync, the end of the WAL may be readable but not durable. A power failure
    -- would then lose all that was appended to it.
    PRAGMA wal_checkpoint(TRUNCATE);
"""
_INSERT: Final = "INSERT INTO trex_records (data) VALUES (?)"


class SqliteStorage:
    """An :class:`EngineStorage` in the SQLite file ``path``, which is created if it is missing.

    The file is locked until :meth:`close`, or the end of a ``with`` block. Raises
    :class:`EngineStorageError` if the file is in use or cannot be opened. After a crash, the
    newest records are in ``PATH-wal``, which is a part of the storage.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        if os.fspath(path) in ("", ":memory:"):
            raise ValueError(
                "SqliteStorage needs the path of a file, because votes must be durable"
            )
        self._path = Path(path).absolute()
        try:
            self._db = sqlite3.connect(self._path, timeout=0, check_same_thread=False)
        except sqlite3.Error as error:
            raise self._refusal(error) from error
        try:
            self._db.executescript(_SET_UP)
        except sqlite3.Error as error:
            self._db.close()
            raise self._refusal(error) from error

    def load(self) -> list[bytes]:
        """Return all records, in order."""
        try:
            rows = self._db.execute("SELECT data FROM trex_records ORDER BY position").fetchall()
        except sqlite3.Error as error:
            raise self._refusal(error) from error
        return [data for (data,) in rows]

    def append(self, records: Sequence[bytes]) -> None:
        """Add ``records`` at the end, and sync."""
        with self._db:
            self._db.executemany(_INSERT, zip(records))

    def replace(self, records: Sequence[bytes]) -> None:
        """Replace all records in one transaction, and sync."""
        with self._db:
            self._db.execute("DELETE FROM trex_records")
            self._db.executemany(_INSERT, zip(records))

    def close(self) -> None:
        """Close and unlock the file."""
        self._db.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _refusal(self, error: sqlite3.Error) -> EngineStorageError:
        name = getattr(error, "sqlite_errorname", "")
        if name.startswith("SQLITE_BUSY"):
            advice = (
                "A storage serves one engine at a time. Stop the other one, or close its storage"
            )
        elif name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            advice = f"The path is wrong, or the file is damaged. {REPLACE_IT}"
        else:
            advice = "The storage must be open, and its folder must exist and be writable"
        return EngineStorageError(f"Cannot use {self._path}: {error}. {advice}")
