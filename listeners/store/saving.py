"""Saves a copy of a store as a single file that plain DuckDB can open.

This code runs in ``trex sql``, not in a listener. Copying the database file is not enough: the
newest rows are only in the write-ahead log, and a checkpoint can rewrite the file at any time. So
the file and the log are both copied while nothing is writing to them. A running listener pauses its
writer, and a lock keeps a stopped listener from opening them. The log is then replayed into the
copy, which receives its final name only at the end.
"""

from __future__ import annotations

import fcntl
import math
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final, TypeAlias

from trex_paxos.core.cluster import JournalConfig
from trex_paxos.listeners.sql.unix_socket import NotListeningError, PauseRequest, paused_store
from trex_paxos.listeners.store.file import StoreError, finish_copy, lock_of
from trex_paxos.listeners.store.space import reserve_beside
from trex_paxos.runtime.system.durable import DRAFT_SUFFIX, move_whole, sync_path, write_whole
from trex_paxos.runtime.system.paths import exists, is_dir

LOGS: Final = (".wal", ".wal.checkpoint", ".wal.recovery")
"""The suffixes of DuckDB's logs. A crash within a checkpoint leaves the last two."""
PIECE_BYTES: Final = 4 << 20

Progress: TypeAlias = Callable[[int], AbstractContextManager[Callable[[int], None]]]
"""Takes the bytes to copy, and yields a function that takes the bytes copied so far."""


def save_store(
    store: Path,
    socket: Path,
    target: Path,
    request: PauseRequest,
    journal: JournalConfig,
    progress: Progress,
) -> int:
    """Copy ``store``, whose listener may answer at ``socket``, to the new file ``target``. Returns
    the slot of the copy. ``journal`` has the settings of a voter that may share the target's disk.
    Raises :class:`StoreError`, ``SqlError`` or ``OSError``, and then there is no such file."""
    for taken in (Path(f"{target}{suffix}") for suffix in ("", *LOGS)):
        if os.path.lexists(taken):  # DuckDB would replay another database's log into the copy
            raise _taken(taken)
    if not is_dir(target.parent):
        raise StoreError(
            f"the directory {target.parent} does not exist. Create it, or choose another path"
        )
    prefix = f"{target.name[:50]}.".replace("?", "_")  # DuckDB takes that for a URL's query
    with tempfile.TemporaryDirectory(DRAFT_SUFFIX, prefix, target.parent) as folder:
        draft = Path(folder).absolute() / store.name
        with ExitStack() as unchanged:
            file: BinaryIO
            try:
                paused_at = unchanged.enter_context(paused_store(socket, request))
                file = unchanged.enter_context(store.open("rb"))
            except NotListeningError:
                paused_at = None
                file = unchanged.enter_context(_locked(store, request))
            logs = (Path(f"{store}{suffix}") for suffix in LOGS)
            files = [
                file,
                *(unchanged.enter_context(log.open("rb")) for log in logs if exists(log)),
            ]
            _copy(files, draft.parent, journal, progress)
        slot = finish_copy(draft, store)
        if paused_at is not None and slot != paused_at:
            raise StoreError(
                f"{store} is at slot {slot}, but the listener at {socket} has stored slot "
                f"{paused_at}. Its file was replaced or is damaged. See the listener's log"
            )
        if slot < (request.at_least_slot or 0):
            raise StoreError(
                f"{store} ends at slot {slot}, before {request.at_least_slot}. Start its listener"
            )
        _name(draft, target)
    return slot


@contextmanager
def _locked(store: Path, request: PauseRequest) -> Iterator[BinaryIO]:
    """The file of a stopped store, which no listener and no DuckDB can write during the block."""
    if not exists(store):
        raise StoreError(
            f"there is no store at {store}. Select a listener with --listener or --dir"
        )
    if request.read == "linearizable":
        raise StoreError(f"--read linearizable needs the listener of {store}. Start it first")
    with ExitStack() as stack:
        file = stack.enter_context(store.open("rb"))
        try:
            with suppress(FileNotFoundError):  # as in a folder that was restored from a backup
                lock = stack.enter_context(lock_of(store).open("rb"))
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)  # DuckDB's own kind of lock
        except BlockingIOError, PermissionError:
            raise StoreError(
                f"{store} is in use by a process that has no SQL socket there. If that is a "
                "listener that is still starting, try again. Otherwise stop it, or have it call "
                "serve_sql()"
            ) from None
        yield file


def _copy(files: list[BinaryIO], folder: Path, journal: JournalConfig, progress: Progress) -> None:
    """Copy ``files``, a database and its logs, into ``folder``."""
    sizes = [os.fstat(file.fileno()).st_size for file in files]
    needed_bytes = sum(sizes) + sum(sizes[1:])  # the checkpoint writes the rows of the logs again
    reserve_bytes = reserve_beside(needed_bytes, journal, shutil.disk_usage(folder).total)
    copied_bytes = 0

    def pieces(file: BinaryIO) -> Iterator[bytes]:
        nonlocal copied_bytes
        while piece := file.read(PIECE_BYTES):
            _check_space(folder.parent, needed_bytes - copied_bytes, reserve_bytes)
            yield piece
            copied_bytes += len(piece)
            report(copied_bytes)

    with progress(sum(sizes)) as report:
        for file in files:
            write_whole(folder / Path(file.name).name, pieces(file))


def _check_space(folder: Path, needed_bytes: int, reserve_bytes: int) -> None:
    usage = shutil.disk_usage(folder)
    if usage.total and usage.free < needed_bytes + reserve_bytes:  # some disks report no size
        raise StoreError(
            f"the disk of {folder} has {usage.free >> 20} MiB free. The copy needs "
            f"{math.ceil(needed_bytes / (1 << 20))} MiB, and must leave {reserve_bytes >> 20} MiB, "
            "which a voter there may need. Free some space, or save to another disk"
        )


def _name(draft: Path, target: Path) -> None:
    """Give the complete ``draft`` the name ``target``, unless that was taken meanwhile."""
    sync_path(draft)
    try:
        os.link(draft, target)
    except OSError:
        if os.path.lexists(target):
            raise _taken(target) from None
        move_whole(draft, target)  # this file system has no hard links
    sync_path(target.parent)


def _taken(path: Path) -> StoreError:
    return StoreError(f"{path} already exists, and will not be overwritten. Choose another name")
