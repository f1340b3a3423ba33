"""Detects changes in the files that a running server reloads: users, tokens and certificates."""

from __future__ import annotations

import errno
import os
from functools import partial
from pathlib import Path

from trex_paxos.runtime.aio.disk_calls import StalledError, ask_disk
from trex_paxos.runtime.system.files import read_regular


def stamp_of(file: Path) -> tuple[int, ...]:
    """:func:`read_stamp` for an event loop. Also empty while the file's disk does not answer."""
    try:
        return ask_disk(file, partial(read_stamp, file))
    except StalledError:
        return ()


def read_stamp(file: Path) -> tuple[int, ...]:
    """Numbers that change when ``file`` is written or replaced, even if its date is preserved.
    Empty if the file is missing or cannot be reached."""
    try:
        status = file.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_nlink, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def read_current(file: Path) -> tuple[bytes, os.stat_result]:
    """Like :func:`read_regular`, but also raises ``OSError`` for content that is out of date.

    A mount of a single file goes on showing the old file after another was renamed into the same
    place. The old file then has no name in any folder.
    """
    data, status = read_regular(file)
    # The second look distinguishes such a mount from a rename while the file was being read.
    if status.st_nlink == 0 and os.path.samestat(status, file.stat()):
        raise OSError(
            errno.ESTALE,
            "it is mounted as a single file, and was replaced or deleted outside the container, "
            "so this process sees only its old content. Restart the container, and mount the "
            "file's directory instead",
        )
    return data, status
