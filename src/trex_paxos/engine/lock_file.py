"""Keeps two engines from using the same built-in storage, by means of a lock file. This module also
has the errors that the built-in storages share.

The lock file also helps to detect lost writes. After each sync, the storage's id and write count
are copied into it. If the storage later has the same id but fewer writes, it has been truncated or
restored from a backup. The lock file itself is not synced, so its count may be too low after a
power failure, which only weakens the check.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from trex_paxos.core.engine.records import REPLACE_IT
from trex_paxos.core.engine.values import EngineStorageError
from trex_paxos.engine.storage import ShortenedError
from trex_paxos.runtime.aio.forks import keep_from_children, why_not_here
from trex_paxos.runtime.system.paths import exists

IN_USE: Final = (
    "Only one engine can use a storage at a time. Stop the other engine, or close its storage"
)
FULL: Final = "The disk is probably full. Free some space, and start again"
_COPY: Final = struct.Struct(">qQ")


class LockFile:
    """Locks the storage at ``path`` for this process. Raises ``OSError``."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._process = os.getpid()
        _create_for_owner(path)
        self._descriptor = os.open(f"{path}-lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self.close()
            raise
        keep_from_children(self._descriptor)

    def close(self) -> None:
        """Unlock the storage."""
        os.close(self._descriptor)

    def check_process(self) -> None:
        """Raise :class:`EngineStorageError` in a forked process, where two engines would write."""
        if reason := why_not_here("storage", self._process):
            raise EngineStorageError(f"{reason} Only one engine can use a storage at a time")

    def note(self, storage_id: int, writes: int) -> None:
        """Record the number of writes that the storage has synced."""
        copy = _COPY.pack(storage_id, writes)
        with suppress(OSError):  # an old copy is only a weaker check
            os.pwrite(self._descriptor, copy + zlib.crc32(copy).to_bytes(4), 0)

    def lost_writes(self, storage_id: int, writes: int) -> int:
        """The number of writes that the storage has lost, if it now has ``writes``."""
        data = os.pread(self._descriptor, _COPY.size + 4, 0)
        copy, checksum = data[: _COPY.size], data[_COPY.size :]
        if checksum != zlib.crc32(copy).to_bytes(4):
            return 0
        noted_id, noted_writes = _COPY.unpack(copy)
        return max(0, noted_writes - writes) if noted_id == storage_id else 0


def other_owner(path: Path) -> os.stat_result | None:
    """If root runs another user's storage, the file's status. New files must be that user's too,
    who could otherwise not start again."""
    found = path.stat() if os.geteuid() == 0 and exists(path) else None
    return found if found and found.st_uid else None


def _create_for_owner(path: Path) -> None:
    if owner := other_owner(path):
        # Only a new file is given away: an existing name may be a link to any file of root's.
        with suppress(FileExistsError), Path(f"{path}-lock").open("xb") as file:
            os.fchmod(file.fileno(), 0o600)
            os.fchown(file.fileno(), owner.st_uid, owner.st_gid)


def shortened_error(reason: str, records: list[bytes]) -> ShortenedError:
    """The error for a storage of which only ``records`` are left."""
    error = ShortenedError(f"{reason}. {REPLACE_IT}")
    error.records = records
    return error


def advice_for(error: Exception) -> str:
    """What to do about an error of the operating system."""
    if isinstance(error, BlockingIOError):
        return IN_USE
    if getattr(error, "errno", None) in (errno.ENOSPC, errno.EDQUOT):
        return FULL
    if getattr(error, "errno", None) == errno.EIO:
        return "The disk has failed. Check it, and start again"
    if isinstance(error, PermissionError):
        return (
            "This user must own the storage and its -lock file, and their folder must be writable"
        )
    return "The storage must be open, and its folder must exist and be writable"
