"""Snapshot files that followers are downloading from an archive.

The voter deletes old snapshots without asking. When many followers download at once, that may come
before any of them is done, and again with each newer snapshot. An open file can still be read.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final

OPEN_MAX: Final = 2
"""Most files that are kept open: a deleted one still takes its space on the disk."""
OPEN_S: Final = 10.0
"""A file is closed when nobody has read it for so many seconds."""


class Downloads:
    """Reads parts of files, and keeps those open that are being read."""

    def __init__(self) -> None:
        self._open: dict[Path, tuple[int, asyncio.TimerHandle]] = {}

    def read(self, path: Path, offset: int, size_bytes: int) -> bytes:
        """A part of the file. Raises ``OSError``; ``FileNotFoundError`` if it is gone."""
        try:
            fd = os.open(path, os.O_RDONLY)
        except FileNotFoundError:
            if not offset or path not in self._open:  # nobody is to begin with a deleted one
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
