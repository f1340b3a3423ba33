"""Wraps the system calls for the journal and snapshots, so that tests can inject faults."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from trex_paxos.runtime.aio.forks import keep_from_children
from trex_paxos.runtime.system.durable import sync_path
from trex_paxos.runtime.system.portable import IS_LINUX, reserve, sync_data, sync_file


class Disk:
    """The file operations of the journal and the snapshots.

    Tests inject faults with a subclass. All methods raise ``OSError``.
    """

    def lock(self, path: Path, flags: int) -> int:
        """Open a file or directory with the ``os.open`` ``flags``, and return the descriptor. The
        path is locked for this process until the descriptor is closed. Does not wait: raises
        ``BlockingIOError`` if the lock is taken.
        """
        fd = os.open(path, flags, 0o600)
        try:
            keep_from_children(fd)  # else a forked child would hold the lock after this process
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException:
            os.close(fd)
            raise
        return fd

    def names(self, directory: Path) -> list[str]:
        """Names of the files in a directory."""
        return [path.name for path in directory.iterdir()]

    def read(self, path: Path) -> bytes:
        """Read a whole file."""
        return path.read_bytes()

    def read_start(self, path: Path, size_bytes: int) -> bytes:
        """Read the first bytes of a file."""
        with path.open("rb", buffering=0) as file:
            return file.read(size_bytes)

    def create(self, path: Path) -> int:
        """Create a file that must not exist yet, for reading and writing by the owner only. Returns
        the open descriptor. Raises ``FileExistsError`` if the file exists.
        """
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)

    def reserve(self, fd: int, size_bytes: int) -> None:
        """Reserve disk blocks for the file. Raises ``OSError`` (ENOSPC) if there are not enough."""
        reserve(fd, size_bytes)

    def cache_in_pages(self, fd: int, offset: int, size_bytes: int) -> None:
        """Make the kernel cache this part of a file in single pages. For a large write the kernel
        would otherwise use one large unit (a folio), and scan all the unit's blocks at every later
        write and sync.
        """
        if IS_LINUX:
            with suppress(OSError):  # only advice
                os.posix_fadvise(fd, offset, size_bytes, os.POSIX_FADV_WILLNEED)

    def pwrite(self, fd: int, data: bytes, offset: int) -> int:
        """Write; returns how many bytes were written."""
        return os.pwrite(fd, data, offset)

    def fdatasync(self, fd: int) -> None:
        """Wait until the data (and the size) of the file is on the disk."""
        sync_data(fd)

    def fsync(self, fd: int) -> None:
        """Wait until the file is on the disk with all metadata."""
        sync_file(fd)

    def sync_directory(self, directory: Path) -> None:
        """Wait until the names in the directory are on the disk."""
        sync_path(directory)

    def truncate(self, path: Path, size_bytes: int) -> None:
        """Truncate a file and wait until that is on the disk."""
        fd = os.open(path, os.O_RDWR)
        try:
            os.ftruncate(fd, size_bytes)
            sync_file(fd)
        finally:
            os.close(fd)

    def overwrite(self, path: Path, data: bytes, offset: int) -> None:
        """Write into an existing file, and wait until the whole file is on the disk."""
        fd = os.open(path, os.O_RDWR)
        try:
            write_all(self, fd, data, offset)
            self.fsync(fd)
        finally:
            os.close(fd)

    def rename(self, old: Path, new: Path) -> None:
        """Rename, replacing what was there."""
        old.rename(new)

    def unlink(self, path: Path) -> None:
        """Delete a file."""
        path.unlink()

    def close(self, fd: int) -> None:
        """Close a descriptor."""
        os.close(fd)

    def free_bytes(self, directory: Path) -> int:
        """Bytes that this user may still write on the file system."""
        found = os.statvfs(directory)
        return found.f_bavail * found.f_frsize


def write_all(disk: Disk, fd: int, data: bytes, offset: int) -> None:
    """Write all of ``data``; a short write is an ``OSError`` like any other failure."""
    written = disk.pwrite(fd, data, offset)
    if written != len(data):
        raise OSError(errno.EIO, f"short write: {written} of {len(data)} bytes")


@contextmanager
def naming(path: Path) -> Iterator[None]:
    """Add ``path`` to any ``OSError`` that has no file name, such as the errors of reads, writes
    and syncs.
    """
    try:
        yield
    except OSError as error:
        if error.filename is not None:
            raise
        raise OSError(error.errno, error.strerror, str(path)) from error
