"""Keeps snapshot files readable while they are being downloaded from an archive.

The voter deletes old snapshots whether or not they are being downloaded. With many concurrent
downloads, a snapshot could be deleted before any of them finishes, and the same could happen to
each newer snapshot. So the archive keeps the files open, because an open file remains readable
after it is deleted.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final, NamedTuple

OPEN_MAX: Final = 2
"""Maximum number of files kept open. A deleted file uses disk space until it is closed."""
OPEN_S: Final = 90.0
"""Seconds without a read after which a file is closed. The slowest download that still counts as
making progress needs 80 s for one part."""
YIELD_S: Final = 10.0
"""Seconds without a read after which a file gives its place to another file."""


class _OpenFile(NamedTuple):
    fd: int
    read_s: float
    timer: asyncio.TimerHandle


class Downloads:
    """Reads parts of files, and keeps recently read files open."""

    def __init__(self) -> None:
        self._open: dict[Path, _OpenFile] = {}
        """The open files, ordered by their last read, oldest first."""

    def read(self, path: Path, offset: int, size_bytes: int) -> bytes:
        """Return up to ``size_bytes`` bytes of a file, from ``offset``. The file stays open for
        OPEN_S seconds, unless too many are open, so that a download can go on after the file is
        deleted. Raises ``FileNotFoundError`` for a deleted file if ``offset`` is 0 or the file is
        no longer open, and ``OSError`` if the read fails.
        """
        try:
            fd = os.open(path, os.O_RDONLY)
        except FileNotFoundError:
            if not offset or path not in self._open:  # no new download of a deleted file
                raise
            fd = os.dup(self._open[path].fd)
        self._close(path)
        loop = asyncio.get_running_loop()
        self._open[path] = _OpenFile(fd, loop.time(), loop.call_later(OPEN_S, self._close, path))
        try:
            return os.pread(fd, size_bytes, offset)
        finally:
            if len(self._open) > OPEN_MAX:
                oldest = next(iter(self._open))
                is_idle = loop.time() - self._open[oldest].read_s >= YIELD_S
                self._close(oldest if is_idle else path)

    def close(self) -> None:
        """Close all files."""
        for path in list(self._open):
            self._close(path)

    def _close(self, path: Path) -> None:
        if path in self._open:
            fd, _, timer = self._open.pop(path)
            timer.cancel()
            os.close(fd)
