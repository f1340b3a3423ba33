"""Stores a checksum of each slot's result, so that a voter can check the results when it replays
the log.

The ``results`` directory has one file for every FILE_SLOTS slots, named after the first of them.
Each slot has a 16-byte entry at a fixed offset, with these big-endian fields:

- 8 bytes: the first bytes of the chain (the log's hash) at that slot.
- 4 bytes: the checksum of the result.
- 4 bytes: a CRC-32 of the previous 12 bytes, seeded with the journal's incarnation.

The files are never synced. They survive a crash of the process, but a power failure may lose or
tear any part of them. An entry counts as unknown if it is missing, corrupt, or from another log or
journal. So a failed read or write is only logged, and the voter does not wait for a write that
hangs.

Three small files, called *notes*, describe the user's code that produced the results. ``meaning``
describes the class that was used in the last run, ``versions`` lists that run's Python and library
versions, and ``code`` identifies the code that ran each slot. See ``service.calls``.
"""

from __future__ import annotations

import logging
import os
import struct
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

from trex_paxos.runtime.aio.disk_calls import DiskPoll, StalledError, ask_disk
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.paths import is_dir
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.disk import Disk, write_all

RESULTS_FOLDER: Final = "results"
MEANING_FILE: Final = "meaning"
CODE_FILE: Final = "code"
VERSIONS_FILE: Final = "versions"
_NOTES: Final = (MEANING_FILE, CODE_FILE, VERSIONS_FILE)
FILE_SLOTS: Final = 1 << 14
ENTRY_BYTES: Final = 16
FLUSHES_MAX: Final = 4096
"""Maximum number of flushes that wait for a stalled disk. The oldest are dropped."""
_BODY: Final = struct.Struct(">8sI")


class ResultFiles:
    """The recorded results of the voter in ``directory``. Files are deleted once all their slots
    are below ``oldest_snapshot()``. The constructor changes no file. A ``copy`` from :meth:`copy`,
    if given, is read instead of the files.
    """

    def __init__(
        self,
        directory: Path,
        incarnation: int,
        oldest_snapshot: Callable[[], int] = int,
        copy: Mapping[str, bytes] | None = None,
    ) -> None:
        self._folder = directory / RESULTS_FOLDER
        self._seed = crc32(incarnation.to_bytes(8))
        self._oldest_snapshot = oldest_snapshot
        self._disk = Disk()
        self._has_failed = False
        self._fd, self._fd_first = -1, -1
        self._pending = bytearray()
        self._pending_first = 0
        self._flushed: deque[tuple[int, bytes]] = deque(maxlen=FLUSHES_MAX)
        self._poll: DiskPoll[None] = DiskPoll(self._folder)
        found = self.copy() if copy is None else copy
        self._earlier = {int(name): data for name, data in found.items() if name.isdecimal()}
        """The files as earlier runs left them, by first slot."""
        self.notes: Final = {name: found.get(name, b"") for name in _NOTES}
        """The notes as the last run left them; empty if they are unknown."""
        self._unwritten: dict[str, bytes] = {}
        ends = (first + len(data) // ENTRY_BYTES for first, data in self._earlier.items())
        self.earlier_end: Final = max(ends, default=0)
        """Earlier runs recorded nothing for this slot or a later slot."""

    def copy(self) -> dict[str, bytes]:
        """The contents of the files of recorded results and notes, by name. After a read error,
        which is not raised, only the files read so far.
        """
        found = {}
        try:
            for name in self._names():
                if name.isdecimal() or name in _NOTES:
                    found[name] = (self._folder / name).read_bytes()
        except OSError as error:
            self._failed(error)
        return found

    def earlier(self, slot: int, chain: bytes) -> int | None:
        """The checksum of the result that an earlier run recorded for ``slot``; None if none was
        recorded with ``chain``, the log's running hash at that slot.
        """
        index = slot % FILE_SLOTS
        data = self._earlier.get(slot - index, b"")
        entry = data[index * ENTRY_BYTES : (index + 1) * ENTRY_BYTES]
        if len(entry) == ENTRY_BYTES:
            checksum: int = _BODY.unpack_from(entry)[1]
            if entry == self._entry(chain, checksum):
                return checksum
        return None

    def add(self, slot: int, chain: bytes, checksum: int) -> None:
        """Collect the ``checksum`` of the result of ``slot``, with ``chain``, the log's running
        hash at that slot. The slots between two calls of :meth:`flush` must be consecutive.
        """
        if not self._pending:
            self._pending_first = slot
        self._pending += self._entry(chain, checksum)

    def flush(self) -> None:
        """Write the collected entries, without a sync. Write errors are not raised, and only the
        first is logged. While the disk hangs, the entries wait for a later call.
        """
        if self._pending:
            self._flushed.append((self._pending_first, bytes(self._pending)))
            self._pending.clear()
        if self._flushed:
            self._poll(self._write_flushed, None)

    def _write_flushed(self) -> None:
        while self._flushed:
            self._write(*self._flushed.popleft())

    def _write(self, slot: int, data: bytes) -> None:
        if self._unwritten and slot + len(data) // ENTRY_BYTES > self.earlier_end:
            self._write_notes()
            self._delete_outdated_notes()
        try:
            while data:
                index = slot % FILE_SLOTS
                if slot - index != self._fd_first:
                    self._open(slot - index)
                size = (FILE_SLOTS - index) * ENTRY_BYTES
                write_all(self._disk, self._fd, data[:size], index * ENTRY_BYTES)
                slot, data = slot - index + FILE_SLOTS, data[size:]
        except OSError as error:
            self._failed(error)

    def keep_notes(self, notes: Mapping[str, bytes]) -> None:
        """Write ``notes``, the files that describe the code of this run, durably. If that fails, as
        on a full disk, the old notes stay right until this run applies a new slot. So each
        :meth:`flush` of a new slot tries again.
        """
        self._unwritten = {name: data for name, data in notes.items() if data != self.notes[name]}
        self._write_notes()

    def forget(self) -> None:
        """Delete what earlier runs recorded, durably. Raises ``OSError`` if that fails."""
        if files := self._files():
            for _, path in files:
                self._disk.unlink(path)
            self._disk.sync_directory(self._folder)
        self._earlier = {}

    def close(self) -> None:
        """Close the open file. Entries that were not flushed are lost."""
        with suppress(StalledError):  # the file stays open, since a write may still use it
            ask_disk(self._folder, self._finish)

    def _finish(self) -> None:
        self._write_flushed()
        self._close_file()

    def _close_file(self) -> None:
        fd, self._fd, self._fd_first = self._fd, -1, -1
        if fd >= 0:
            try:
                self._disk.close(fd)
            except OSError as error:
                self._failed(error)

    def _entry(self, chain: bytes, checksum: int) -> bytes:
        body = _BODY.pack(chain, checksum)
        return body + crc32(body, self._seed).to_bytes(4)

    def _files(self) -> list[tuple[int, Path]]:
        return [(int(name), self._folder / name) for name in self._names() if name.isdecimal()]

    def _names(self) -> list[str]:
        return self._disk.names(self._folder) if is_dir(self._folder) else []

    def _write_notes(self) -> None:
        try:
            for name, data in list(self._unwritten.items()):
                self._folder.mkdir(exist_ok=True)
                write_whole(self._folder / name, [data])
                del self._unwritten[name]
        except OSError as error:
            self._failed(error)

    def _delete_outdated_notes(self) -> None:
        for name in self._unwritten:
            with suppress(OSError):
                self._disk.unlink(self._folder / name)

    def _open(self, first: int) -> None:
        self._close_file()
        self._folder.mkdir(exist_ok=True)
        self._fd = os.open(self._folder / f"{first:016d}", os.O_WRONLY | os.O_CREAT, 0o600)
        self._fd_first = first
        self._earlier = {start: data for start, data in self._earlier.items() if start >= first}
        needed = min(first, self._oldest_snapshot())
        for start, path in self._files():
            if start + FILE_SLOTS <= needed:
                self._disk.unlink(path)

    def _failed(self, error: OSError) -> None:
        if not self._has_failed:
            self._has_failed = True
            advice = (
                "The voter continues, but after a crash it may not detect that a replayed command "
                "gives a different result"
            )
            log(logging.WARNING, "voter.results.unrecorded", why=str(error), advice=advice)
