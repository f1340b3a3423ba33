"""Copies a store, to save it as a single file that plain DuckDB can open, or to read its state.

This code runs in ``trex``, not in a listener. Copying the database file is not enough: the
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
from contextlib import (
    AbstractContextManager,
    ExitStack,
    closing,
    contextmanager,
    nullcontext,
    suppress,
)
from pathlib import Path
from typing import BinaryIO, Final, TypeAlias

from trex_paxos.core.cluster import ClusterConfig, JournalConfig
from trex_paxos.listeners.sql.unix_socket import NotListeningError, PauseRequest, paused_store
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.file import MOVE_AWAY, StoreError, finish_copy, lock_of
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.space import reserve_beside
from trex_paxos.runtime.system.durable import DRAFT_SUFFIX, move_whole, sync_path, write_whole
from trex_paxos.runtime.system.paths import exists, is_dir, matching

LOGS: Final = (".wal", ".wal.checkpoint", ".wal.recovery")
"""The suffixes of DuckDB's logs. A crash within a checkpoint leaves the last two."""
PIECE_BYTES: Final = 4 << 20
SCRATCH_PREFIX: Final = "trex-store-copy."

Progress: TypeAlias = Callable[[int], AbstractContextManager[Callable[[int], None]]]
"""Takes the bytes to copy, and yields a function that takes the bytes copied so far."""


class _NoSpaceError(StoreError):
    """The copy does not fit on a disk. ``why`` says so without advice."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}. Free some space, or save to another disk")
        self.why: Final = why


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
        with _unchanged(store, socket, request) as (files, paused_at):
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


def read_copy(
    store: Path, socket: Path, cluster: ClusterConfig, name: str, deadline_s: float
) -> tuple[Stored | None, int]:
    """The state in the ``store`` of listener ``name``, which may be running at ``socket``, and
    :meth:`Store.time_ms`. The store may be the last copy of the data, so only a temporary copy is
    opened. That lies beside the store if it fits there, and otherwise in the system's temporary
    directory. Raises :class:`StoreError`, ``SqlError`` or ``OSError``."""
    request = PauseRequest(int(deadline_s * 1000), read="stale", needs_history=False)
    reasons = []
    for place in _places_for(store):
        with ExitStack() as stack:
            try:
                folder = stack.enter_context(_scratch(place))
            except OSError as error:
                reasons.append(f"{place} cannot be written: {error.strerror}")
                continue
            try:
                with _unchanged(store, socket, request) as (files, _):
                    _copy(files, folder, cluster.journal, lambda _: nullcontext(lambda _: None))
            except _NoSpaceError as error:
                reasons.append(error.why)
                continue
            return _state_in(folder / store.name, store, cluster, name)
    raise StoreError(
        f"there is no room for a temporary copy of {store}: {'; '.join(reasons)}. Free some "
        "space, or set TMPDIR to a directory on another disk"
    )


def _places_for(store: Path) -> Iterator[Path]:
    yield store.parent
    with suppress(FileNotFoundError):  # no temporary directory can be written
        yield Path(tempfile.gettempdir())


@contextmanager
def _scratch(place: Path) -> Iterator[Path]:
    """A temporary directory in ``place``, which is locked during the block. Those without a lock
    are from commands that were killed. They are deleted, or repeated attempts would fill the disk.
    """
    for left in matching(place, f"{SCRATCH_PREFIX}*{DRAFT_SUFFIX}"):
        with suppress(OSError), _holding(left):
            shutil.rmtree(left)
    with (
        tempfile.TemporaryDirectory(
            DRAFT_SUFFIX, SCRATCH_PREFIX, place, ignore_cleanup_errors=True
        ) as folder,
        _holding(Path(folder)),
    ):
        yield Path(folder).absolute()


@contextmanager
def _holding(folder: Path) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)


def _state_in(
    copy: Path, original: Path, cluster: ClusterConfig, name: str
) -> tuple[Stored | None, int]:
    try:
        with closing(Store.open(copy, cluster.cluster_id_bytes, name)) as opened:
            return opened.load(), opened.time_ms()
    except StoreError as error:
        # That advice is for a listener whose cluster still has the data.
        why = str(error).removesuffix(f" {MOVE_AWAY}")
        raise StoreError(why.replace(str(copy), f"the copy of {original}")) from error


@contextmanager
def _unchanged(
    store: Path, socket: Path, request: PauseRequest
) -> Iterator[tuple[list[BinaryIO], int | None]]:
    """The files of ``store``, which nothing writes during the block, and the slot at which its
    listener has paused (None if the listener is stopped)."""
    with ExitStack() as stack:
        file: BinaryIO
        try:
            paused_at = stack.enter_context(paused_store(socket, request))
            file = stack.enter_context(store.open("rb"))
        except NotListeningError:
            paused_at = None
            file = stack.enter_context(_locked(store, request))
        logs = (Path(f"{store}{suffix}") for suffix in LOGS)
        opened = (stack.enter_context(log.open("rb")) for log in logs if exists(log))
        yield [file, *opened], paused_at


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
        raise _NoSpaceError(
            f"the disk of {folder} has {usage.free >> 20} MiB free. The copy needs "
            f"{math.ceil(needed_bytes / (1 << 20))} MiB, and must leave {reserve_bytes >> 20} MiB, "
            "which a voter there may need"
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
