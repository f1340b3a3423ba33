"""Snapshot files that followers are downloading from an archive.

The voter deletes old snapshots regardless of downloads. With many downloads at once, a snapshot may
be deleted before any download has finished, and again for each newer snapshot. So the archive keeps
the files open: an open file stays readable.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final

OPEN_MAX: Final = 2
"""Maximum number of files kept open. A deleted file uses disk space until it is closed."""
OPEN_S: Final = 10.0
"""Seconds without a read after which a file is closed."""


class Downloads:
    """Reads parts of files, and keeps recently read files open."""

    def __init__(self) -> None:
        self._open: dict[Path, tuple[int, asyncio.TimerHandle]] = {}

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
            fd = os.dup(self._open[path][0])
        self._close(path)
        self._open[path] = fd, asyncio.get_running_loop().call_later(OPEN_S, self._close, path)
        try:
            return os.pread(fd, size_bytes, offset)
        finally:
            if len(self._open) > OPEN_MAX:
                self._close(path)

    def close(self) -> None:
        """Close all files."""
        for path in list(self._open):
            self._close(path)

    def _close(self, path: Path) -> None:
        if path in self._open:
            fd, timer = self._open.pop(path)
            timer.cancel()
            os.close(fd)
