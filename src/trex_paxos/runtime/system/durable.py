"""Replaces a file atomically, so that a crash or power failure leaves either the old file or the
complete new one.

The new content is written to a temporary file (the *draft*) in the same directory. The draft is
synced and renamed, and then the directory is synced, because otherwise a power failure could bring
the old file back. All functions here block on the disk, and raise ``OSError``.
"""

from __future__ import annotations

import errno
import math
import os
import time
import zlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from trex_paxos.runtime.system.paths import exists, is_file
from trex_paxos.runtime.system.portable import acl_of, set_acl, sync_data, sync_file

SECTOR_BYTES: Final = 512
"""A disk writes this much wholly or not at all."""
DRAFT_SUFFIX: Final = ".writing"
_NAME_CHARACTERS: Final = 50
"""How much of a file's name is used in the temporary file's name, which must fit into 255 bytes
too."""
STEP_BYTES_MIN: Final = 256 << 10
STEP_BYTES_MAX: Final = 4 << 20
"""Bounds of the bytes that are written between two syncs of a large file."""
STEP_S: Final = 0.04
"""Seconds that one of these syncs should take."""


class SyncedSteps:
    """Passes the content of a file to ``write``, and calls ``sync`` between steps of it.

    A disk works in order, so a vote's sync waits for all that another sync has begun. Each step is
    therefore as large as this disk writes in STEP_S. The last step is left for the caller to sync.
    """

    def __init__(self, write: Callable[[bytes], object], sync: Callable[[], object]) -> None:
        self._write = write
        self._sync = sync
        self._step_bytes = self._left_bytes = STEP_BYTES_MIN
        self._quickest_s = math.inf

    def add(self, data: bytes) -> None:
        """Write ``data``. After an error give the file up: a later sync would prove nothing."""
        offset = 0
        while offset < len(data):
            if not self._left_bytes:
                self._end_step()
            part = data[offset : offset + self._left_bytes]
            self._write(part)
            offset += len(part)
            self._left_bytes -= len(part)

    def _end_step(self) -> None:
        began_s = time.monotonic()
        self._sync()
        took_s = time.monotonic() - began_s
        # Where even a small sync takes long, small steps would help no vote, and only cost time.
        self._quickest_s = min(self._quickest_s, took_s)
        aim_s = max(STEP_S, 2 * self._quickest_s)
        factor = 2.0 if 2 * took_s <= aim_s else aim_s / took_s
        self._step_bytes = min(max(STEP_BYTES_MIN, int(factor * self._step_bytes)), STEP_BYTES_MAX)
        self._left_bytes = self._step_bytes


def has_zero_sector(data: bytes, start: int, end: int) -> bool:
    """True if a sector that a write from ``start`` to ``end`` touches is zero from there on. In a
    file that was filled with zeros, that tells a torn write from damage."""
    while start < end:
        sector_end = (start // SECTOR_BYTES + 1) * SECTOR_BYTES
        if not data[start:sector_end].strip(b"\0"):
            return True
        start = sector_end
    return False


def write_whole(
    path: Path,
    pieces: Iterable[bytes],
    *,
    mode: int = 0o600,
    like: os.stat_result | None = None,
    acl: bytes | None = None,
    only_writer: bool = False,
    synced: bool = True,
) -> int:
    """Create or replace a file in one step. Returns the size in bytes once the file is on the disk.

    The file gets ``mode`` less the umask, or the owner, group and mode of ``like``. With ``like``,
    it also gets ``acl``, which defaults to the ACL of the replaced file. Otherwise the group would
    gain the rights of the ACL's mask, which are the mode's group bits.

    With ``only_writer``, the temporary file always has the same name, so crashes do not pile such
    files up. ``synced=False`` does not wait for the disk, and is for a file that is written every
    few seconds and that no start reads. Raises ``FileExistsError`` if ``path`` is something else
    than a regular file.
    """
    if exists(path) and not is_file(path):
        raise FileExistsError(errno.EEXIST, "it exists, but is not a regular file", str(path))
    if like is not None and acl is None and exists(path):
        acl = acl_of(path)
    draft = only_writers_draft(path) if only_writer else _draft(path, f".{os.urandom(4).hex()}")
    try:
        if only_writer:
            draft.unlink(missing_ok=True)
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            try:
                if like is not None:
                    os.fchown(file.fileno(), like.st_uid, like.st_gid)
                    set_acl(file.fileno(), acl or b"")
                    os.fchmod(file.fileno(), like.st_mode & 0o777)
                steps = SyncedSteps(file.write, lambda: sync_data(file.fileno()))
                write = steps.add if synced else file.write
                for piece in pieces:
                    write(piece)
                size_bytes = file.tell()
                file.flush()
                if synced:
                    sync_file(file.fileno())
                draft.replace(path)
            except BaseException:
                draft.unlink(missing_ok=True)
                raise
        if synced:
            sync_path(path.parent)
    except OSError as error:
        if error.filename is None and error.errno is not None:  # as after a write or a sync
            error.filename = str(path)
        raise
    return size_bytes


def only_writers_draft(path: Path) -> Path:
    """The temporary file of :func:`write_whole` with ``only_writer``, which a crash may leave."""
    is_cut = len(path.name) > _NAME_CHARACTERS  # two long names may begin alike
    return _draft(path, f".{zlib.crc32(os.fsencode(path.name)):08x}" if is_cut else "")


def _draft(path: Path, token: str) -> Path:
    return path.with_name(f".{path.name[:_NAME_CHARACTERS]}{token}{DRAFT_SUFFIX}")


def link_whole(path: Path, text: str) -> None:
    """Create or replace a symbolic link in one step. This does not wait for the disk."""
    draft = path.with_name(f".{os.urandom(4).hex()}{DRAFT_SUFFIX}")
    draft.symlink_to(text)
    draft.replace(path)


def move_whole(old: Path, new: Path) -> None:
    """Rename a complete file or folder that was written in another way, replacing ``new``."""
    sync_path(old)
    old.replace(new)
    sync_path(new.parent)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Create a folder and any missing parents, and sync them. A power cut could otherwise take away
    a new folder together with all the synced files inside."""
    missing = [each for each in (path, *path.parents) if not exists(each)]
    path.mkdir(mode, parents=True, exist_ok=True)
    for each in missing:
        sync_path(each.parent)


def sync_path(path: Path) -> None:
    """Wait until a file, or the names in a folder, are on the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)
