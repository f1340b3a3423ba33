"""Looking for files without taking a disk error for a missing file.

The methods of ``Path`` for this hide every ``OSError`` on newer Pythons. A recovery would then
report an unreadable journal as lost, or skip files that it must set aside. These functions raise.
"""

from __future__ import annotations

import stat
from pathlib import Path


def exists(path: Path) -> bool:
    """True if ``path`` exists."""
    try:
        path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def is_dir(path: Path) -> bool:
    """True if ``path`` leads to a directory."""
    return exists(path) and stat.S_ISDIR(path.stat().st_mode)


def matching(directory: Path, pattern: str) -> list[Path]:
    """The sorted entries of ``directory`` whose names match. The directory need not exist."""
    found = directory.iterdir() if is_dir(directory) else ()
    return sorted(path for path in found if path.match(pattern))
