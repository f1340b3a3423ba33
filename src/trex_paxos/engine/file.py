"""``FileStorage``, which keeps an engine's records in an append-only file. ``file_format`` defines
the layout."""

from __future__ import annotations

import os
import secrets
import threading
import weakref
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import Final, Self

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.engine import file_format
from trex_paxos.engine.lock_file import LockFile, advice_for, other_owner, shortened_error
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.paths import exists
from trex_paxos.runtime.system.portable import sync_data

GROWTH_BYTES: Final = 128 << 10
"""The file grows by this many zeros at a time. A write over them changes no metadata of the file
system, which makes its sync much quicker. All voters grow their files at about the same time, so
a larger step would delay commits."""
_PAGE: Final = bytes(4096)
"""Zeros are written by the page. After a larger write, each sync writes more than it needs to."""
_NO_ZERO_BYTE: Final = 0x0101_0101_0101_0101


class FileStorage:
    """An :class:`EngineStorage` that keeps a voter's records in a file, and syncs each append.

    ``path`` is a file, not a directory. The storage is locked, by means of the file ``PATH-lock``,
    until you call :meth:`close` or leave the ``with`` block. Open it in the process that uses it,
    because it refuses to work after a fork. For example:

        with FileStorage("voter-1") as storage:
            format_storage(storage, uuid.uuid4(), voter=1, voters=[1])  # only at installation

    Raises :class:`EngineStorageError`, on opening or from a later call, if the file is in use,
    corrupt or not writable.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self._path = Path(path).resolve()
        self._id = self._writes = self._end = self._size = 0
        self._descriptor: int | None = None
        """None until this object has rewritten the whole file. The earlier content may be torn, or
        readable but not durable."""
        self._opened = ExitStack()
        self._writing = threading.RLock()
        try:
            self._lock = LockFile(self._path)
        except OSError as error:
            raise self._refusal(error) from error
        stack = ExitStack()
        stack.callback(self._lock.close)
        stack.push(self._opened)
        self._close = weakref.finalize(self, stack.close)
        self._close.atexit = False  # an engine in another thread may still write

    def load(self) -> list[bytes]:
        """Return all records, in order. A write that a crash left incomplete is omitted."""
        self._check_open()
        try:
            data = self._path.read_bytes() if exists(self._path) else b""
            if not data:
                self._id, self._writes = secrets.randbits(63) | _NO_ZERO_BYTE, 0
                return []
            content = file_format.read(data)
            lost = self._lock.lost_writes(content.storage_id, content.writes)
        except OSError as error:
            raise self._refusal(error) from error
        except ValueError as error:
            raise EngineStorageError(f"Cannot use {self._path}. {error}") from None
        if content.damage or lost:
            reason = content.damage or (
                f"is missing its last {lost:,} writes. It was damaged, or restored from a backup"
            )
            raise shortened_error(f"{self._path} {reason}", content.records)
        self._id, self._writes = content.storage_id, content.writes
        return content.records

    def append(self, records: Sequence[bytes]) -> None:
        """Add ``records`` at the end, and sync."""
        self._lock.check_process()  # a forked child would wait for the parent's write for ever
        with self._writing:
            self._append(records)

    def replace(self, records: Sequence[bytes]) -> None:
        """Replace all records by renaming a new file, and sync."""
        self._lock.check_process()
        with self._writing:
            self._replace(records)

    def close(self) -> None:
        """Close and unlock the file, unless a write hangs in another thread. That write could
        otherwise resume with descriptors that other files have reused."""
        if self._writing.acquire(blocking=False):
            try:
                self._close()
            finally:
                self._writing.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _append(self, records: Sequence[bytes]) -> None:
        self._check_open()
        descriptor = self._descriptor
        if descriptor is None:
            self._replace([*self.load(), *records])
            return
        data = file_format.entry(self._id, records)
        try:
            if self._end + len(data) + file_format.ENTRY_HEAD_BYTES > self._size:
                self._grow(descriptor, self._end + len(data) + GROWTH_BYTES)
            _write(descriptor, data, self._end)
            sync_data(descriptor)
            self._check_not_deleted()  # else no later start would find the records
        except OSError as error:
            self.close()  # after a failed sync, a later one proves nothing
            raise self._refusal(error) from error
        self._end += len(data)
        self._count_write()

    def _replace(self, records: Sequence[bytes]) -> None:
        self._check_open()
        if not self._id:
            self.load()  # never write over damage, or over an unrelated file
        pieces = chain(file_format.new_file(self._id, self._writes + 1, records), [_PAGE])
        try:
            self._check_not_deleted()  # else a close could overwrite a storage formatted since
            owner = other_owner(self._path)
            self._size = write_whole(self._path, pieces, like=owner, only_writer=True)
            self._opened.close()
            self._descriptor = os.open(self._path, os.O_WRONLY)
        except OSError as error:
            self.close()
            raise self._refusal(error) from error
        self._opened.callback(os.close, self._descriptor)
        self._end = self._size - len(_PAGE)
        self._count_write()

    def _grow(self, descriptor: int, size: int) -> None:
        while self._size < size:
            page = _PAGE[self._size % len(_PAGE) :]
            _write(descriptor, page, self._size)
            self._size += len(page)
        sync_data(descriptor)

    def _count_write(self) -> None:
        self._writes += 1
        self._lock.note(self._id, self._writes)

    def _check_not_deleted(self) -> None:
        if self._descriptor is not None and not os.fstat(self._descriptor).st_nlink:
            raise EngineStorageError(f"{self._path} was deleted while in use. {REPLACE_IT}")

    def _check_open(self) -> None:
        self._lock.check_process()
        if not self._close.alive:
            raise EngineStorageError(
                f"{self._path} is closed, or a write has failed. Open it again"
            )

    def _refusal(self, error: OSError) -> EngineStorageError:
        return EngineStorageError(f"Cannot use {self._path}: {error}. {advice_for(error)}")


def _write(descriptor: int, data: bytes, at: int) -> None:
    while (written := os.pwrite(descriptor, data, at)) < len(data):
        data, at = data[written:], at + written  # the next call raises the reason
