"""Stores a voter's snapshots, so that it can recover its state even after a crash or if a file is
corrupt.

Each snapshot is a file named ``<16 digits of the slot>.snapshot``, in the format of
:mod:`trex_core.snapshot`. A file with such a name is always complete. The data is first written
under a temporary name (``.writing`` or ``.download``) and synced. The file is then renamed, and the
directory is synced. At startup, the voter deletes any temporary files that a crash left behind.

A corrupt file is renamed to ``.damaged``, and is never deleted. The voter uses the previous
snapshot instead, and the journal still has every slot after that one. An older version of TRex also
renames an intact file if it does not know the format. So at each startup, the voter checks the
``.damaged`` files again, and restores the names of those that are intact.

The methods here block on the disk. While an event loop is running, call them in a thread.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from trex_paxos.core.snapshot import DIGEST_BYTES, Snapshot, SnapshotError, decode_snapshot
from trex_paxos.core.wire.messages import Genesis, SnapshotOffer
from trex_paxos.runtime.system.durable import DRAFT_SUFFIX, SyncedSteps
from trex_paxos.runtime.system.paths import exists
from trex_paxos.voters.storage.disk import Disk, naming, write_all

SUFFIX: Final = ".snapshot"
_DOWNLOAD: Final = ".download"
_DAMAGED: Final = ".damaged"


def snapshot_name(slot: int) -> str:
    """File name of the snapshot at ``slot``."""
    return f"{slot:016d}{SUFFIX}"


def snapshot_slots(names: Iterable[str]) -> list[int]:
    """Slots of the snapshots among file names, ascending."""
    return sorted(
        int(name[:16])
        for name in names
        if len(name) == 16 + len(SUFFIX) and name.endswith(SUFFIX) and name[:16].isdecimal()
    )


def decode_named(data: bytes, slot: int) -> Snapshot:
    """Decode a snapshot, and check that the snapshot is at ``slot``, the slot in the file name.
    Raises :class:`SnapshotError` if the data is damaged or of another slot.
    """
    snapshot = decode_snapshot(data)
    if snapshot.slot != slot:
        raise SnapshotError(f"holds slot {snapshot.slot}")
    return snapshot


class Snapshots:
    """The snapshot directory of a running voter, which must be the directory's only writer. The
    constructor creates the directory if needed and deletes files that a crash left unfinished.
    Methods raise ``OSError`` if the disk fails.
    """

    def __init__(self, directory: Path, disk: Disk | None = None) -> None:
        self.directory = directory
        self.on_downloaded: Callable[[Snapshot], None] = lambda _snapshot: None
        """Called with each verified download, in the thread that finishes the download."""
        self._disk = disk or Disk()
        directory.mkdir(parents=True, exist_ok=True)
        for name in self._disk.names(directory):
            if name.endswith((DRAFT_SUFFIX, _DOWNLOAD)):
                self._disk.unlink(directory / name)

    @property
    def slots(self) -> tuple[int, ...]:
        """Slots of the snapshots that are kept, ascending."""
        return tuple(snapshot_slots(self._disk.names(self.directory)))

    def newest(self) -> tuple[Snapshot | None, tuple[str, ...]]:
        """Return the newest intact snapshot (None if there is none), after making the file durable.
        Newer damaged snapshots are renamed, and the second result describes the damage of each.
        """
        damaged = []
        self._restore_names()
        for slot in reversed(self.slots):
            path = self.directory / snapshot_name(slot)
            with naming(path):
                data = self._disk.read(path)
            try:
                snapshot = decode_named(data, slot)
            except SnapshotError as error:
                self._disk.rename(path, path.with_suffix(_DAMAGED))
                self._disk.sync_directory(self.directory)
                damaged.append(f"{path}: {error}. Renamed to {path.stem}{_DAMAGED}")
                continue
            # After a crash the file's name may not be on the disk, nor the bytes if the file was
            # copied here. The journal's next header will depend on the snapshot, so rewrite the
            # same bytes, as journal.py does.
            with naming(path):
                self._disk.overwrite(path, data, 0)
                self._disk.sync_directory(self.directory)
            return snapshot, tuple(damaged)
        return None, tuple(damaged)

    def _restore_names(self) -> None:
        """Restore the names of intact files that an older version marked as damaged."""
        for name in self._disk.names(self.directory):
            path = self.directory / name
            named = path.with_suffix(SUFFIX)
            if path.suffix == _DAMAGED and (slots := snapshot_slots([named.name])):
                with naming(path), suppress(SnapshotError):
                    decode_named(self._disk.read(path), slots[0])
                    self._disk.rename(path, named)

    def save(self, slot: int, pieces: Iterable[bytes]) -> int:
        """Write the snapshot at ``slot``, and return the size in bytes once the file is durable. If
        this raises, no partial file is left.
        """
        path = self.directory / f"{slot:016d}{DRAFT_SUFFIX}"
        with naming(path), _Writing(path, self._disk) as writing:
            for piece in pieces:
                writing.add(piece)
            writing.publish(self.directory / snapshot_name(slot))
        return writing.size_bytes

    def keep(self, count: int) -> int:
        """Delete all but the newest ``count`` snapshots (at least one). Returns the oldest slot
        kept, 0 for none: journal segments may be deleted below that slot.
        """
        slots = self.slots
        kept = slots[-max(1, count) :]
        for slot in slots[: -len(kept)] if kept else ():
            self._disk.unlink(self.directory / snapshot_name(slot))
        if len(kept) < len(slots):
            self._disk.sync_directory(self.directory)
        return kept[0] if kept else 0

    def download(self, offer: SnapshotOffer) -> Download:
        """Begin to receive the snapshot that an archive offered. Returns the download, to which the
        caller adds the chunks. An earlier partial download of that slot is deleted.
        """
        path = self.directory / f"{offer.slot:016d}{_DOWNLOAD}"
        if exists(path):
            self._disk.unlink(path)
        return Download(self, path, self._disk, offer)


class Download:
    """A snapshot download in progress. ``add`` chunks in order until ``offset`` reaches the offered
    size, then call ``verify`` and ``finish``; or call ``abort``. The chunks may come from any voter
    that offers the same slot and digest."""

    def __init__(self, snapshots: Snapshots, path: Path, disk: Disk, offer: SnapshotOffer) -> None:
        self.offer = offer
        self._snapshots = snapshots
        self._disk = disk
        self._path = path
        self._writing = _Writing(path, disk)
        self._digest = hashlib.blake2b(digest_size=DIGEST_BYTES)

    @property
    def offset(self) -> int:
        """The number of bytes received, which is the offset of the next chunk to request."""
        return self._writing.size_bytes

    def add(self, data: bytes) -> None:
        """Append the chunk at ``offset``. If the data would exceed the offered size, delete the
        download and raise :class:`SnapshotError`. An ``OSError`` deletes the download too.
        """
        if self.offset + len(data) > self.offer.size_bytes:
            self.abort()
            raise SnapshotError("the download is larger than the snapshot that was offered")
        try:
            self._writing.add(data)
        except OSError:
            self.abort()  # after a failed sync, a later one proves nothing
            raise
        self._digest.update(data)

    def verify(self, genesis: Genesis | None = None) -> Snapshot:
        """Return the downloaded snapshot. If it does not match the offer, or the voter's
        ``genesis``, delete the file and raise :class:`SnapshotError`.
        """
        try:
            if self._digest.digest() != self.offer.digest:
                raise SnapshotError("the bytes received are not those that were offered")
            snapshot = decode_snapshot(self._disk.read(self._path))
            if (snapshot.slot, snapshot.chain) != (self.offer.slot, self.offer.chain):
                raise SnapshotError(
                    "its slot or hash chain differs from the snapshot that was offered"
                )
            snapshot.require_history(genesis)  # now, because a start loads any published file
        except BaseException:
            self.abort()
            raise
        return snapshot

    def finish(self, snapshot: Snapshot) -> None:
        """Make the file durable under its final name. ``snapshot`` is the result of ``verify``."""
        try:
            self._writing.publish(self._snapshots.directory / snapshot_name(snapshot.slot))
        finally:
            self.abort()
        self._snapshots.on_downloaded(snapshot)

    def abort(self) -> None:
        """Delete the partial download. Safe to call at any time, and repeatedly."""
        self._writing.close()


class _Writing:
    """A file that is written under a temporary name and renamed when complete."""

    def __init__(self, path: Path, disk: Disk) -> None:
        self.size_bytes = 0
        self._path = path
        self._disk = disk
        self._fd = disk.create(path)
        self._steps = SyncedSteps(self._append, lambda: disk.fdatasync(self._fd))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def add(self, data: bytes) -> None:
        self._steps.add(data)

    def _append(self, data: bytes) -> None:
        write_all(self._disk, self._fd, data, self.size_bytes)
        self.size_bytes += len(data)

    def publish(self, path: Path) -> None:
        self._disk.fsync(self._fd)
        self._disk.rename(self._path, path)
        self._disk.close(self._fd)
        self._fd = -1
        self._disk.sync_directory(path.parent)

    def close(self) -> None:
        if self._fd >= 0:
            self._disk.close(self._fd)
            self._fd = -1
            with suppress(FileNotFoundError):  # a rename can take effect and still report an error
                self._disk.unlink(self._path)
