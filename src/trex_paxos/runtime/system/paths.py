"""Looks for files, and tells a missing file from one that cannot be examined.

``Path.exists``, ``is_dir``, ``is_file`` and ``glob`` hide every error, such as a disk error or a
lack of permission. Stored data would then look missing, and might be replaced. These functions
raise ``OSError`` instead. Where the difference does not matter, use ``os.path``.
"""

from __future__ import annotations

import stat
from pathlib import Path


def _mode(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return None


def exists(path: Path) -> bool:
    """True if ``path`` exists. A symbolic link exists if its target does."""
    return _mode(path) is not None


def is_dir(path: Path) -> bool:
    """True if ``path`` leads to a directory."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    """True if ``path`` leads to a regular file."""
    return stat.S_ISREG(_mode(path) or 0)


def matching(directory: Path, pattern: str) -> list[Path]:
    """The entries of ``directory`` whose names match. The directory need not exist."""
    found = directory.iterdir() if is_dir(directory) else ()
    return [path for path in found if path.match(pattern)]
