"""Moving data out of the way without deleting it."""

from __future__ import annotations

import itertools
import os
import time
from pathlib import Path

from repair.on_server.host import output, say, sync
from repair.on_server.paths import matching


def dated_name(directory: Path, name: str) -> Path:
    """An unused path in ``directory`` for something that is in the way."""
    stem = f"old-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{name}"
    paths = (directory / (f"{stem}.{count}" if count else stem) for count in itertools.count())
    return next(path for path in paths if not os.path.lexists(path))


def is_mount_point(path: Path) -> bool:
    """Unlike ``os.path.ismount``, this also recognizes a bind mount."""
    return bool(output("findmnt", "--noheadings", "--mountpoint", path))


def contents(directory: Path) -> list[Path]:
    """What is in ``directory``, which need not exist."""
    return [path for path in matching(directory, "*") if path.name != "lost+found"]


def move_into_subdirectory(directory: Path, paths: list[Path], name: str) -> None:
    """Move ``paths`` into a new, dated directory in ``directory``."""
    if paths:
        target = dated_name(directory, name)
        target.mkdir()
        for path in paths:
            path.rename(target / path.name)
        say(f"The old contents of {directory} are now in {target}.")


def empty(directory: Path) -> None:
    """Set the contents of ``directory`` aside on the same disk, and leave the directory itself."""
    directory = directory.resolve()
    current = [path for path in contents(directory) if not path.name.startswith("old-")]
    mounted = [path for path in current if is_mount_point(path)]
    if mounted or is_mount_point(directory):
        movable = [path for path in current if path not in mounted]
        move_into_subdirectory(directory, movable, directory.name)
    elif contents(directory):
        before, target = directory.stat(), dated_name(directory.parent, directory.name)
        directory.rename(target)
        directory.mkdir(before.st_mode & 0o777)
        os.chown(directory, before.st_uid, before.st_gid)
        say(f"{directory} is now {target}.")
    sync(directory)
