"""Reads committed slots from a voter's journal and snapshot files, even while the voter is running.

The reader does not find a slot by keeping values in memory. Instead, it replays the journal
(``state.replay``) from an earlier starting point, called a *base*. A base consists of a committed
slot, the chain at that slot, and a position in the journal (a segment and an offset). The values of
all later slots are stored at or after that position.

Segment headers and snapshots provide bases, and the reader records more as it reads, BASE_SLOTS
slots apart. A :class:`Cursor` does the replaying, which also verifies the hash chain of everything
that it reads.

The reader may see data that is not synced yet, or only half written. Both are harmless. A committed
slot stays committed even if this disk loses it, and a partial entry fails its checksum and is
treated as not written yet.
"""

from __future__ import annotations

import errno
import os
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    FixedRecord,
    InstallRecord,
    Record,
    State,
    above,
    replay,
)
from trex_paxos.core.snapshot import HEADER_BYTES, SnapshotError
from trex_paxos.core.snapshot import read_header as read_snapshot_header
from trex_paxos.core.wire.frames import FrameError, Identity
from trex_paxos.core.wire.messages import NO_BALLOT, RUN_SLOTS_MAX
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.storage.segments import (
    HEAD_BYTES,
    Batch,
    Entry,
    SegmentHeader,
    UnreadableError,
    read_entry,
    read_header,
    segment_name,
    segment_numbers,
)
from trex_paxos.voters.storage.snapshots import snapshot_name, snapshot_slots

BASE_SLOTS: Final = 256
BASE_BYTES: Final = 1 << 20
"""While reading, a position at which replay can start is recorded after this many slots or bytes.
This bounds how much a seek reads before reaching the wanted slot.
"""
READ_BYTES: Final = 1 << 17
"""Minimum number of bytes read from a segment at a time."""
_NUMBER: Final = attrgetter("number")


class DamagedError(BaseTrexError):
    """A part of the journal that must be readable cannot be read. ``trex-voter verify`` reports
    the damage too. ``segment`` is the number of the corrupt or missing segment, or 0 if unknown.
    """

    def __init__(self, why: str, segment: int = 0) -> None:
        super().__init__(why)
        self.segment = segment


class Head(msgspec.Struct, frozen=True):
    """The start of a segment: the writer's identity, the header, and the offset of the first
    batch.
    """

    number: int
    identity: Identity
    header: SegmentHeader
    end: int


class Base(msgspec.Struct, frozen=True):
    """A position at which replay can start: ``offset`` of segment ``number``. All values above slot
    ``fixed``, whose chain value is ``chain``, are at or after this position.
    """

    fixed: int
    chain: bytes
    number: int
    offset: int


class Files:
    """A read-only view of the journal and snapshot directories, updated only by :meth:`refresh`.
    All methods raise ``FileNotFoundError`` if a file has been deleted since."""

    def __init__(self, paths: VoterPaths, cluster_id: bytes) -> None:
        self.paths = paths
        self.cluster_id = cluster_id
        self.heads: list[Head] = []
        self.snapshots: list[tuple[int, bytes]] = []
        """(slot, chain) of the snapshots, ascending."""
        self.on_bad_sector: Callable[[str], None] = lambda _why: None
        """Called for each read of a segment that the disk fails."""
        self._noted: list[Base] = []

    def refresh(self) -> list[int]:
        """Rescan the directories for new and deleted segments and snapshots. Returns the numbers of
        the new segments whose header is corrupt. They are left out of ``heads``."""
        numbers = segment_numbers(_names(self.paths.journal))
        present = set(numbers)
        self.heads = [head for head in self.heads if head.number in present]
        newest = self.heads[-1].number if self.heads else 0
        added: list[Head] = []
        corrupt = []
        # Newest first: a header may still be unwritten, but not once a later one has been read.
        for number in reversed(numbers[bisect_right(numbers, newest) :]):
            try:
                head = self._head(number)
            except FileNotFoundError:
                continue
            except DamagedError:
                if not added:
                    raise  # the tip may be in this segment
                head = None
            if head is not None:
                added.append(head)
            elif added:
                corrupt.append(number)
        self.heads += reversed(added)
        if self.heads and self._noted and self._noted[0].number < self.heads[0].number:
            oldest = self.heads[0].number
            self._noted = [base for base in self._noted if base.number >= oldest]
        try:
            slots = snapshot_slots(_names(self.paths.snapshots))
        except FileNotFoundError:
            slots = []
        known = dict(self.snapshots)
        self.snapshots = [
            (slot, chain)
            for slot in slots
            if (chain := known.get(slot) or self._snapshot_chain(slot)) is not None
        ]
        return corrupt

    def _head(self, number: int) -> Head | None:
        try:
            data = self.read(number, 0, HEAD_BYTES)
            identity, header, end = read_header(data, number)
        except UnreadableError, FrameError:
            return None
        return Head(number, identity, header, end) if self._is_ours(identity) else None

    def _is_ours(self, identity: Identity) -> bool:
        return identity.cluster_id == self.cluster_id

    def _snapshot_chain(self, slot: int) -> bytes | None:
        with suppress(FileNotFoundError, SnapshotError):
            found, chain = read_snapshot_header(self.read_snapshot(slot, 0, HEADER_BYTES))
            if found == slot:
                return chain
        return None

    def read(self, number: int, offset: int, size_bytes: int) -> bytes:
        """Read from segment ``number`` of the journal. Returns fewer bytes at the end of the
        file. Raises :class:`DamagedError` for a bad sector.
        """
        try:
            return _read(f"{self.paths.journal}/{segment_name(number)}", offset, size_bytes)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            why = f"{segment_name(number)}: {error.strerror}"
            self.on_bad_sector(why)
            raise DamagedError(why, number) from error

    def read_snapshot(self, slot: int, offset: int, size_bytes: int) -> bytes:
        """Read from a snapshot. Returns fewer bytes at the end of the file."""
        return _read(self.paths.snapshots / snapshot_name(slot), offset, size_bytes)

    def head(self, number: int) -> Head | None:
        """The start of a segment; None when the segment is not (or no longer) there."""
        index = bisect_left(self.heads, number, key=_NUMBER)
        if index == len(self.heads) or self.heads[index].number != number:
            return None
        return self.heads[index]

    def note(self, base: Base) -> None:
        """Record ``base``, a position in the journal at which replay can start, unless a nearby one
        is already recorded."""
        index = bisect_right(self._noted, base.fixed, key=lambda held: held.fixed)
        if index:
            before = self._noted[index - 1]
            near_slots = base.fixed - before.fixed < BASE_SLOTS
            if near_slots and before.number == base.number:
                if base.offset - before.offset < BASE_BYTES:
                    return
            elif base.fixed == before.fixed:
                return
        self._noted.insert(index, base)

    def base_below(self, first: int) -> Base | None:
        """The nearest position in the journal from which a replay reaches slot ``first``; None if
        there is none."""
        found: Base | None = None
        index = bisect_right(self._noted, first - 1, key=lambda held: held.fixed)
        if index:
            found = self._noted[index - 1]
        marks = [(head.header.fixed, head.header.chain) for head in self.heads]
        for fixed, chain in (*reversed(marks), *reversed(self.snapshots)):
            if fixed < first and (found is None or found.fixed <= fixed):
                start = self._first_with_all_above(fixed)
                # At the same slot the later segment wins: the end of the earlier may be corrupt.
                if start and (found is None or (found.fixed, found.number) < (fixed, start.number)):
                    found = Base(fixed, chain, start.number, start.end)
        return found

    def _first_with_all_above(self, fixed: int) -> Head | None:
        for head in reversed(self.heads):
            # A cursor must read a header that jumps beyond `fixed`, as after a recovery.
            if max(head.header.last_slot, head.header.fixed) <= fixed:
                return head
        return None


def _names(directory: Path) -> list[str]:
    with os.scandir(directory) as found:
        return [entry.name for entry in found]


def _read(path: Path | str, offset: int, size_bytes: int) -> bytes:
    fd = os.open(path, os.O_RDONLY)
    try:
        return os.pread(fd, size_bytes, offset)
    finally:
        os.close(fd)


class Cursor:
    """Replays the journal from a starting position (:class:`Base`), entry by entry. ``take``
    returns the committed slots."""

    def __init__(self, files: Files, base: Base) -> None:
        self._files = files
        self._number = base.number
        self._offset = base.offset
        self._state = State(NO_BALLOT, base.fixed, base.chain, (), None)
        self._window: deque[tuple[int, int, int]] = deque()
        """(last slot, segment, offset) of the accepts that may hold slots above the committed
        slot.
        """
        self._data = b""
        self._data_at = 0
        self._entry_at = 0
        self._ready: deque[FixedRun] = deque()
        self.ready_slots = 0
        self.ready_bytes = 0
        """The slots and bytes that ``take`` can return."""
        self.keeps_runs = True
        """True if committed runs are kept for ``take``; the cursor at the tip keeps none."""

    @property
    def tip(self) -> tuple[int, bytes]:
        """The newest committed slot read so far, and the log's running hash there."""
        return self._state.fixed, self._state.chain

    @property
    def last_accepted(self) -> int:
        """The highest slot read so far that is accepted or committed."""
        return self._state.last_accepted

    @property
    def next_slot(self) -> int:
        """The slot that ``take`` returns next."""
        return self._ready[0].first if self._ready else self._state.fixed + 1

    @property
    def segment(self) -> int:
        """The number of the segment that is being read."""
        return self._number

    def is_at_the_end(self) -> bool:
        """True if all entries written so far were certainly read: the two places at which the next
        entry can start are still zero. Needs no :meth:`Files.refresh`.
        """
        read, zeros = self._files.read, bytes(8)
        try:
            return read(self._number, self._offset, 8) == zeros == read(self._number + 1, 0, 8)
        except FileNotFoundError:
            return False

    def skip_below(self, first: int) -> None:
        """Forget the committed slots below ``first``."""
        while self._ready and self._ready[0].first < first:
            run = self._pop()
            if run.last >= first:
                self._push(_from(run, first))

    def advance(self) -> bool:
        """Read one entry and return True; False when there is no further entry yet. Raises
        :class:`DamagedError` if the journal is damaged, and ``FileNotFoundError`` when the segment
        was deleted.
        """
        entry = self._next_entry()
        if entry is None:
            return False
        match entry:
            case SegmentHeader(fixed=fixed, chain=chain) if fixed > entry.last_slot:
                # The voter has started from a snapshot beyond its journal, such as a recovery.
                self._fold(InstallRecord(fixed, chain, entry.genesis))
            case SegmentHeader(fixed=fixed, chain=chain):
                self._fold(FixedRecord(fixed, chain))
            case Batch(records=records):
                for record in records:
                    self._fold(record)
                self._note()
            case _:
                pass
        return True

    def _fold(self, record: Record) -> None:
        state = self._state
        match record:
            case InstallRecord(slot=slot, chain=chain) if slot > state.fixed:
                # The slots in between were never in this journal, which continues above them.
                self._state = State(NO_BALLOT, slot, chain, above(state.accepted, slot), None)
                return
            case AcceptRecord(first=first, values=values):
                last = first + len(values) - 1
                if last > state.fixed:
                    self._window.append((last, self._number, self._entry_at))
            case _:
                pass
        try:
            self._state, runs = replay(state, record)
        except ValueError as error:
            raise DamagedError(f"{segment_name(self._number)}: {error}", self._number) from error
        if self.keeps_runs:
            self._ready.extend(runs)
            for run in runs:
                self.ready_slots += len(run.values)
                self.ready_bytes += sum(map(len, run.values))

    def _note(self) -> None:
        fixed, chain = self.tip
        while self._window and self._window[0][0] <= fixed:
            self._window.popleft()
        number, offset = self._window[0][1:] if self._window else (self._number, self._offset)
        self._files.note(Base(fixed, chain, number, offset))

    def _next_entry(self) -> Entry | None:
        while True:
            self._entry_at = self._offset
            head = self._files.head(self._number)
            if head is None:
                raise FileNotFoundError(segment_name(self._number))
            found = self._read_entry(head.identity)
            if found is not None:
                entry, self._offset = found
                return entry
            following = self._files.head(self._number + 1)
            if following is None:
                if self._number < self._files.heads[-1].number:
                    number = self._number + 1
                    raise DamagedError(f"{segment_name(number)} is missing or corrupt", number)
                return None
            if self._offset < following.header.previous_end:
                # The entry was written before the next segment, so the entry must be readable by
                # now.
                self._data = b""
                found = self._read_entry(head.identity)
                if found is None:
                    where = f"{segment_name(self._number)} at byte {self._offset}"
                    raise DamagedError(where, self._number)
                entry, self._offset = found
                return entry
            self._number, self._offset = following.number, following.end
            self._data = b""
            return following.header

    def _read_entry(self, identity: Identity) -> tuple[Entry, int] | None:
        """The entry at the offset, and the entry's end; None if no entry can be read there
        (yet).
        """
        size_bytes = 0
        while True:
            at = self._offset - self._data_at
            try:
                if not 0 <= at < len(self._data):
                    raise UnreadableError("not read yet")
                entry, end = read_entry(self._data, at, self._number, identity, self._data_at)
            except UnreadableError as error:
                if error.end_at is None:
                    wanted = READ_BYTES
                elif error.end_at > len(self._data):
                    wanted = max(READ_BYTES, error.end_at - at)
                else:
                    wanted = max(READ_BYTES, len(self._data))
                if wanted <= size_bytes:
                    self._data = b""
                    return None
                size_bytes = wanted
                self._data = self._files.read(self._number, self._offset, size_bytes)
                self._data_at = self._offset
            else:
                return entry, self._data_at + end

    def take(self, bytes_max: int) -> tuple[int, bytes, tuple[bytes, ...], bytes] | None:
        """Remove and return a run of committed slots that were read, as (first slot, chain before
        the run, values, chain at the last slot); None if there is none. The run has 1 to
        RUN_SLOTS_MAX values, and exceeds ``bytes_max`` only if the first value does.
        """
        if not self._ready:
            return None
        first, chain_before = self._ready[0].first, self._ready[0].chain_before
        chain = chain_before
        values: list[bytes] = []
        size = 0
        while self._ready and self._ready[0].first == first + len(values):
            run = self._pop()
            for index, value in enumerate(run.values):
                size += len(value)
                if values and (size > bytes_max or len(values) == RUN_SLOTS_MAX):
                    self._push(_from(run, run.first + index))
                    return first, chain_before, tuple(values), chain
                values.append(value)
                chain = run.chains[index]
        return first, chain_before, tuple(values), chain

    def _pop(self) -> FixedRun:
        run = self._ready.popleft()
        self.ready_slots -= len(run.values)
        self.ready_bytes -= sum(map(len, run.values))
        return run

    def _push(self, run: FixedRun) -> None:
        self._ready.appendleft(run)
        self.ready_slots += len(run.values)
        self.ready_bytes += sum(map(len, run.values))


def _from(run: FixedRun, first: int) -> FixedRun:
    """The part of ``run``, a range of committed slots, from slot ``first`` on."""
    skip = first - run.first
    if skip == 0:
        return run
    return FixedRun(first, run.chains[skip - 1], run.values[skip:], run.chains[skip:])
