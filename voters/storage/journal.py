"""Writes a voter's journal, so that its promises, accepted values and committed slots survive a
crash.

The journal is a series of files, called *segments*. ``segments`` describes their format.

Readable data may not be on the disk
====================================
When a sync fails, Linux marks the pages as written but keeps their content in memory. A restarted
voter then reads records that are not on the disk, and a later sync does not write them (Rebello et
al., USENIX ATC 2020). So ``open`` rewrites everything that it has read from the last segment, and
syncs it, before any vote depends on that data. A crash during the rewrite loses nothing, because
the bytes are the same and a disk writes each sector atomically.

The other segments do not need this. Each earlier one was fully synced before the next was used. The
empty segment that is prepared in advance is recreated by ``start``, which also syncs the directory.
:mod:`voters.storage.snapshots` rewrites the snapshot that it has read in the same way.

Threads
=======
One event loop calls ``append`` and ``submit``. Between ``start`` and ``close``, only two threads
touch the disk, so a disk that hangs never stops that loop:

- The *sync* thread writes the batches of records, and then wakes the loop. While the disk is fast,
  a follower's loop waits briefly for the sync instead.
- The *keeper* thread prepares the next segment, deletes old segments and measures the free space.

A failed or short write, or a failed sync, is never retried, because the content of the disk is then
unknown. The journal has failed permanently, and the voter must stop.
"""

from __future__ import annotations

import errno
import os
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import lru_cache, partial
from pathlib import Path
from queue import Empty
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_start
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.monitoring.vitals import Histogram
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    LearnedRecord,
    Record,
    ReplayError,
    State,
    replay,
)
from trex_paxos.core.wire.frames import (
    CLUSTER_ID_BYTES,
    Identity,
)
from trex_paxos.core.wire.messages import NO_BALLOT
from trex_paxos.runtime.aio.green_threads import SimpleQueue
from trex_paxos.runtime.system.durable import SECTOR_BYTES
from trex_paxos.runtime.system.paths import is_dir
from trex_paxos.runtime.system.portable import Wakeup
from trex_paxos.voters.storage.disk import Disk, naming, write_all
from trex_paxos.voters.storage.segments import (
    HEAD_BYTES,
    KEEP,
    REPLACE,
    JournalError,
    Stop,
    Survey,
    Tail,
    Write,
    encode_entry,
    open_segment,
    place,
    records_of,
    segment_name,
    segment_numbers,
    survey,
)

SEGMENT_BYTES: Final = 16 << 20
"""Default size of a segment, in bytes."""
RETAIN_BYTES: Final = 1 << 30
"""Default for how many bytes of segments are kept although snapshots have made them unnecessary."""
FILL_BYTES: Final = 1 << 18
"""The next segment is filled and synced in pieces of this size, so that a batch never waits for
more than one piece."""
BATCH_BYTES: Final = 2 << 20
"""A waiting batch stops growing at about this size. Encoding all that a stall has left behind at
once would stop the loop, and need several times the memory."""
SYNC_SAMPLES: Final = 1024
"""The 99th percentile is taken over this many of the newest syncs."""
SYNC_MEDIAN_SAMPLES: Final = 20
"""The median is taken over this many of the newest syncs, so that a disk that becomes slow is
noticed within seconds.
"""
SYNC_SAMPLES_MIN: Final = 100
"""With fewer syncs than this the 99th percentile is not reported: the figure would be their
maximum.
"""
QUICK_US: Final = 10_000
"""A disk counts as fast while each sync takes less than this, in microseconds. The loop never
waits longer for a sync."""
QUICK_SYNCS: Final = 20
"""At the start, and after a slow sync, this many consecutive syncs must be fast before the loop may
wait for one."""
SYNC_AGE_S: Final = 600.0
"""Syncs older than this many seconds are left out of the percentiles."""
JOINS_FILE: Final = "JOINS"
"""The mark of a journal whose voter may not start a new cluster (``server.founding``). It is in the
journal's directory, so that it moves with the journal, and no later journal inherits it."""
_FORMAT_NAME: Final = "format.tmp"
_LOCK_NAME: Final = "lock"


class JournalFailedError(BaseTrexError):
    """A write or sync failed while the voter was running. This is fatal: the voter must stop."""


def _lock(disk: Disk, directory: Path, *, file: bool = False) -> int:
    """Lock the directory or, with ``file``, the lock file in the directory, and return the
    descriptor that holds the lock. Raises :class:`JournalError` at once if the lock is taken, the
    directory is missing, or the file system has no locks. A running voter holds both locks. On a
    network file system a directory lock covers only one machine, while the lock of a file that is
    open for writing covers all. Older versions of TRex take and check only the directory lock.
    """
    try:
        if file:
            return disk.lock(directory / _LOCK_NAME, os.O_RDWR | os.O_CREAT)
        return disk.lock(directory, os.O_RDONLY | os.O_DIRECTORY)
    except BlockingIOError as error:
        raise JournalError(
            directory,
            "another process uses this journal, and a voter runs in only one process. Stop that "
            "voter first. On a network file system it may run on another machine. If each worker "
            "of a web server opens the voter, see docs/keys.md",
        ) from error
    except (FileNotFoundError, NotADirectoryError) as error:
        raise JournalError(
            directory,
            "there is no journal here. Check the voter's directory in the cluster file, and that "
            "its disk is mounted. A new voter must be formatted first (`trex-voter format`). If "
            "it replaces a lost disk, then run `trex voters replace` to let it vote again",
        ) from error
    except OSError as error:
        if error.errno not in (errno.ENOLCK, errno.EOPNOTSUPP):
            raise
        raise JournalError(
            directory,
            f"this file system cannot lock files ({error.strerror}), so nothing would keep the "
            "same voter from running twice. Put the journal on a local disk",
        ) from error


def format_journal(
    directory: Path,
    cluster_id: bytes,
    voter: int,
    incarnation: int = 0,
    disk: Disk | None = None,
    *,
    after: tuple[int, bytes] | None = None,
    prepare: Callable[[], None] = lambda: None,
    only_joins: bool = False,
) -> int:
    """Create the journal of a new voter and return the journal's incarnation, which is random
    unless given. Raises :class:`JournalError` if the directory is not empty: a voter that
    forgets its promises is unsafe.

    ``after`` is the slot and chain of the voter's initial snapshot, if there is one. ``prepare``
    writes that snapshot, and is called only once the voter is known to be new. With ``only_joins``,
    the journal gets the mark JOINS_FILE.
    """
    if len(cluster_id) != CLUSTER_ID_BYTES:
        raise ValueError(f"a cluster id has {CLUSTER_ID_BYTES} bytes, not {len(cluster_id)}")
    disk = disk or Disk()
    directory.mkdir(parents=True, exist_ok=True)
    lock = _lock(disk, directory)
    try:
        # A journal with a disk of its own may be at the root of that file system.
        names = [name for name in disk.names(directory) if name != "lost+found"]
        # Left by a format that has crashed before its rename, so no voter has run on it.
        if _FORMAT_NAME in names:
            disk.unlink(directory / _FORMAT_NAME)
            names.remove(_FORMAT_NAME)
        if names == [JOINS_FILE]:
            disk.unlink(directory / names.pop())
        if names:
            raise JournalError(
                directory,
                f"not empty ({min(names)} is there). A journal can be formatted only once. If "
                "this voter ran before, start it; if it is new, choose another directory. To "
                f"replace a voter whose journal is corrupt while a majority runs, {REPLACE}",
            )
        # First the snapshot: after a crash, a journal without it could neither start nor be
        # formatted again.
        prepare()
        if only_joins:  # first too, so that no crash leaves the journal without its mark
            disk.close(disk.create(directory / JOINS_FILE))
            disk.sync_directory(directory)
        incarnation = incarnation or secrets.randbits(63) or 1
        identity = Identity(cluster_id, voter, incarnation, 0)
        slot, chain = after or (0, chain_start(cluster_id))
        nothing = State(NO_BALLOT, slot, chain, (), None)
        # The file is longer than the content, like every segment until the next segment exists.
        write, tail = open_segment(identity, 1, nothing, slot, 0, SECTOR_BYTES)
        stop = encode_entry(identity, 1, tail.offset, Stop(0))
        data = (write.data + stop).ljust(SECTOR_BYTES, b"\0")
        fd = disk.create(directory / _FORMAT_NAME)
        try:
            write_all(disk, fd, data, 0)
            disk.fsync(fd)
        finally:
            disk.close(fd)
        # The rename makes the journal appear whole or not at all. The parent is synced too, because
        # the directory itself may be new.
        disk.rename(directory / _FORMAT_NAME, directory / segment_name(1))
        disk.sync_directory(directory)
        disk.sync_directory(directory.parent)
    finally:
        disk.close(lock)
    return incarnation


# --- the journal ----------------------------------------------------------------------------


class _Kept(msgspec.Struct, frozen=True):
    """A file of the journal on the disk. ``last_slot_before`` is the highest slot in any earlier
    file."""

    number: int
    size_bytes: int
    last_slot_before: int


class _Waiting(msgspec.Struct):
    """A batch that the sync thread does not have yet, and the state after its records.
    ``added_bytes`` is the size of the values that joined it while it waited."""

    records: list[Record]
    after: State
    added_bytes: int = 0

    def add(self, records: list[Record], after: State) -> None:
        self.records += records
        self.after = after
        for record in records:
            if type(record) is AcceptRecord or type(record) is LearnedRecord:
                self.added_bytes += sum(map(len, record.values))


class _SyncJob(msgspec.Struct, frozen=True):
    """An encoded batch. ``last_slot_before`` is the highest slot in any earlier record."""

    batch: int
    write: Write
    last_slot_before: int


class Journal:
    """The journal of one running voter. Order of use::

        journal = Journal.open(directory, cluster_id, voter)     # locks, reads, judges
        for state, runs in journal.replay(state): ...            # state: first_state or a snapshot
        identity = journal.start(state)                          # new segment, next boot number
        loop.add_reader(journal.wakeup_fd, on_wakeup)
        journal.append(effects.records); batch = journal.submit(state)
        def on_wakeup(): done = journal.completed()              # all batches <= done are synced
        journal.close()                                          # orderly stop

    Call the methods from the event loop's thread. ``close`` blocks, so another thread may call it
    once the loop has stopped using the journal.

    Invariants:

    - Batches are numbered from 1, and become durable in that order. Only the loop raises
      ``_handed``, and only the sync thread raises ``_done``, so neither needs a lock.
    - Until ``close``, the sync thread has at most one batch. Records that come meanwhile gather in
      ``_waiting`` and share a sync, so a slower disk gets larger batches.
    - No write begins before the previous one is synced. Recovery relies on this to tell a torn
      write from damage.
    - ``_tail`` and ``_before`` are the position and the state after the last batch that was handed
      over. So they can be ahead of the disk.
    - At most one segment is prepared, and only after the header of the one before it is durable.
    - ``_changed`` guards the changes of ``_kept``, ``_next_fd`` and ``_next_error``. No thread
      holds it during a call to the disk, because the loop takes it too.
    - ``_failure`` keeps the first failure, and is never cleared.
    """

    def __init__(self, directory: Path, disk: Disk, locks: ExitStack, found: Survey) -> None:
        """Use :meth:`open`."""
        self.directory = directory
        self.survey = found
        self._wakeup = Wakeup()
        self.wakeup_fd = self._wakeup.fd
        self._disk = disk
        self._locks = locks
        self._segment_bytes = SEGMENT_BYTES
        self._retain_bytes = RETAIN_BYTES
        self._snapshot_slot = 0
        """The slot of the snapshot for which ``survey`` was made."""
        self._identity = found.identity
        self._tail: Tail | None = None
        self._fd = -1
        self._closed = False
        self._stop_in_order = True
        # shared by the loop and the sync thread
        self._collected: list[Record] = []
        self._waiting: deque[_Waiting] = deque()
        self._handed = 0
        self._handed_s = 0.0
        """When the newest batch was handed to the disk."""
        self._done = 0
        self._failure: JournalFailedError | None = None
        self._jobs: SimpleQueue[_SyncJob | None] = SimpleQueue()
        self._is_awaited = False
        """True while the loop waits for ``_ended``, and so needs no wakeup."""
        self._ended: SimpleQueue[None] = SimpleQueue()
        self._sync_us: deque[tuple[float, int]] = deque(maxlen=SYNC_SAMPLES)
        """When each of the newest syncs ended, and how long that sync took."""
        self._quick_syncs_needed = QUICK_SYNCS
        """The number of fast syncs still needed before the disk counts as fast."""
        self.sync_times: Final = Histogram()
        """The durations of all syncs."""
        self._before: State | None = None
        # shared with the keeper thread
        self._changed = threading.Condition()
        self._kept: tuple[_Kept, ...] = ()
        """The segments in use, oldest first. It is replaced as a whole, so a reader needs no
        lock."""
        self._next_fd = -1
        """The prepared segment; -1 while there is none."""
        self._next_error: OSError | None = None
        self._free_bytes = 0
        self._chores: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []

    @classmethod
    def open(
        cls,
        directory: Path,
        cluster_id: bytes,
        voter: int,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        retain_bytes: int = RETAIN_BYTES,
        snapshot_slot: int = 0,
        disk: Disk | None = None,
    ) -> Journal:
        """Lock, read and validate the journal, and make what was read durable. No byte is changed
        yet. ``survey`` holds the findings. Raises :class:`JournalError` if the journal is missing,
        in use, foreign or damaged, and ``OSError``, which names a file.

        The segments that a snapshot at ``snapshot_slot`` replaces are skipped. That snapshot need
        not be intact: :meth:`replay` validates more if it is given an older state.
        """
        disk = disk or Disk()
        with ExitStack() as locks:
            locks.callback(disk.close, _lock(disk, directory))
            if segment_numbers(disk.names(directory)):  # create nothing if the disk is not mounted
                locks.callback(disk.close, _lock(disk, directory, file=True))
            # Listed again: until the second lock, a voter on another machine could add segments.
            read = lru_cache(maxsize=2)(_reader(disk.read, directory))
            found = _survey(disk, directory, read, cluster_id, voter, snapshot_slot)
            last = directory / segment_name(found.last.number)
            with naming(last):
                # These are the validated bytes, still cached: survey() reads this segment last or
                # second to last. See "Readable data may not be on the disk" above.
                disk.overwrite(last, read(found.last.number), 0)
            journal = cls(directory, disk, locks.pop_all(), found)
        journal._segment_bytes = segment_bytes
        journal._retain_bytes = retain_bytes
        journal._snapshot_slot = snapshot_slot
        return journal

    def replay(self, state: State) -> Iterator[tuple[State, tuple[FixedRun, ...]]]:
        """Replay the journal on ``state``, which is ``first_state`` or has the slot, the log's hash
        and the first voters of a snapshot. Each step yields the state so far and the newly
        committed runs, which the caller applies. Raises :class:`JournalError` if the records
        contradict each other or the snapshot, or are damaged.
        """
        read = _reader(self._disk.read, self.directory)
        if self.survey.skipped and state.fixed < self._snapshot_slot:
            who = self._identity
            self.survey = _survey(
                self._disk, self.directory, read, who.cluster_id, who.sender, state.fixed
            )
            self._snapshot_slot = state.fixed
        genesis = self.survey.last.header.genesis
        for number, offset, record in records_of(self.survey, read, state.fixed, self.directory):
            try:
                state, runs = replay(state, record)
            except (ReplayError, ValueError) as error:
                path = self.directory / segment_name(number)
                raise JournalError(path, f"{error}. {KEEP}", offset) from error
            yield state, runs
        if genesis is not None and state.genesis != genesis:
            raise JournalError(
                self.directory,
                "the snapshot and the journal name different first slots: they come from different "
                f"clusters. {KEEP}",
            )

    def start(self, state: State) -> Identity:
        """Discard a torn write, open a new segment with the next boot number, and start the
        threads. ``state`` is the recovered state. When this returns, the boot number is durable.
        Returns the identity to send to peers. If the disk fails, raises ``OSError``, which names a
        file or folder.
        """
        assert self._tail is None, "start once"
        found = self.survey
        sizes = [
            (number, (self.directory / segment_name(number)).stat().st_size, last_slot_before)
            for number, last_slot_before in found.skipped
        ]
        with naming(self.directory):
            tail = self._open_next(state)
            self._free_bytes = self._disk.free_bytes(self.directory)
        self._before, self._tail = state, tail
        sizes += [(s.number, s.size_bytes, s.header.last_slot) for s in found.segments[:-1]]
        sizes.append((found.last.number, found.last.end, found.last.header.last_slot))
        sizes.append((tail.number, self._segment_bytes, found.last.last_slot))
        self._kept = tuple(_Kept(*size) for size in sizes)
        self._spawn("journal-sync", self._sync_thread)
        self._spawn("journal-keeper", self._keeper_thread)
        self._chores.put(self._prepare_next)
        return self._identity

    def _open_next(self, state: State) -> Tail:
        """Begin this boot's segment. All frames of a segment have the same boot number, so the last
        one cannot be continued. A crash between any two steps leaves a journal that opens."""
        found, disk = self.survey, self._disk
        last = self.directory / segment_name(found.last.number)
        # A crash may have left the prepared segment short or not synced, so it is made again.
        if found.unused:
            disk.unlink(self.directory / segment_name(found.unused))
        # The torn write must be gone before the next segment has a header: in any segment but the
        # last, it counts as damage. Zeros keep the file's size, which recovery checks too.
        if found.cut is not None:
            # A torn write lies either at the end of the last segment, or in the header of a newer
            # file. Such a file holds nothing that was synced, and is deleted.
            if found.cut.number == found.last.number:
                disk.overwrite(last, bytes(found.cut.size_bytes), found.cut.offset)
            else:
                disk.unlink(self.directory / segment_name(found.cut.number))
        who = found.identity
        self._identity = Identity(who.cluster_id, who.sender, who.incarnation, who.boot + 1)
        write, tail = open_segment(
            self._identity,
            found.last.number + 1,
            state,
            found.last.last_slot,
            found.last.end,
            self._segment_bytes,
        )
        self._fd = self._allocate(write.number, paced=False)
        write_all(disk, self._fd, write.data, 0)
        disk.fsync(self._fd)
        disk.truncate(last, found.last.end)  # only now: a shorter last segment is refused
        return tail

    def _spawn(self, name: str, run: Callable[[], None]) -> None:
        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        self._threads.append(thread)

    # --- the loop's side

    def append(self, records: Sequence[Record]) -> None:
        """Collect records for the next batch."""
        self._collected.extend(records)

    def submit(self, after: State, *, may_wait: bool = False) -> int:
        """Pass all appended records to the sync thread, now or as soon as the current batch is
        done. ``after`` is the state after those records. Returns a batch number: once ``synced``
        reaches that number, all records appended so far are durable.

        If ``may_wait`` is set and the disk is fast, this call waits up to QUICK_US for the sync,
        which saves a pass of the event loop. Read ``synced`` afterwards: no wakeup may follow.
        Raises :class:`JournalFailedError` once a write or sync has failed.
        """
        if self._failure is not None:
            raise self._failure
        if self._collected:
            records, self._collected = self._collected, []
            if self._waiting and self._waiting[-1].added_bytes < BATCH_BYTES:
                self._waiting[-1].add(records, after)
            else:
                self._waiting.append(_Waiting(records, after))
        self._start_batch(waits=may_wait and not self._quick_syncs_needed)
        # Each waiting batch will get the next number. Without new records, this is the number of
        # the last batch, since a vote may depend on records that an earlier call has submitted.
        return self._handed + len(self._waiting)

    def _start_batch(self, *, waits: bool = False) -> None:
        # While the sync thread is busy, records gather. `completed` comes back here.
        if not self._waiting or self._done < self._handed:
            return
        try:
            job = self._next_job()
        except Exception as error:
            # The batch has left `_waiting`, and will never be written. Later batches must go too,
            # or `close` would write them behind a gap, and the journal could not be replayed.
            self._waiting.clear()
            self._fail(error)
            assert self._failure is not None
            raise self._failure from error
        waits = waits and not self._waiting  # only a wakeup starts the next batch
        # Before the thread has the job, which it may finish at once.
        self._is_awaited = waits
        self._jobs.put(job)
        if not waits:
            return
        try:
            # An item that came too late for an earlier wait only ends this one early.
            self._ended.get(timeout=QUICK_US / 1e6)
        except Empty:
            # The disk is not fast now, so the next batches must not stop the loop again.
            self._quick_syncs_needed = QUICK_SYNCS
        # No finished sync is missed, because the sync thread sets `_done` before it reads this
        # flag. If it reads False, it wakes the loop. If it reads True, `_done` is set already, and
        # the caller of `submit` sees that in `synced`.
        self._is_awaited = False
        if self._failure is not None:
            raise self._failure

    def _next_job(self) -> _SyncJob:
        """Encode the next batch. The loop does this, because a newly woken thread is slower."""
        assert self._tail is not None
        assert self._before is not None
        batch, tail = self._waiting.popleft(), self._tail
        records = tuple(batch.records)
        self._handed += 1
        self._handed_s = time.monotonic()
        write, self._tail = place(self._identity, tail, records, self._before, self._segment_bytes)
        self._before = batch.after
        return _SyncJob(self._handed, write, tail.last_slot)

    def completed(self) -> int:
        """Consume the wakeup, pass the next batch to the sync thread, and return the newest durable
        batch. Call this whenever ``wakeup_fd`` is readable. After a failed write or sync, this and
        every later call raise :class:`JournalFailedError`, and the voter must stop.
        """
        # Before `_done` is read. Otherwise a sync that ends in between would lose its wakeup.
        self._wakeup.clear()
        if self._failure is not None:
            raise self._failure
        done = self._done
        self._start_batch()
        return done

    @property
    def synced(self) -> int:
        """The newest batch that is durable."""
        return self._done

    @property
    def sync_wait_s(self) -> float:
        """For how many seconds the oldest unfinished write and sync has waited; 0 if none has."""
        return time.monotonic() - self._handed_s if self._done < self._handed else 0.0

    @property
    def identity(self) -> Identity:
        """Cluster, voter, incarnation and boot number."""
        return self._identity

    @property
    def size_bytes(self) -> int:
        """Bytes of all segments on the disk, without the prepared segment."""
        return sum(kept.size_bytes for kept in self._kept)

    @property
    def segments(self) -> int:
        """How many segments there are."""
        return len(self._kept)

    def retains(self, segment: int) -> bool:
        """True unless retention has passed the segment with that number."""
        return bool(kept := self._kept) and segment >= kept[0].number

    @property
    def syncs(self) -> int:
        """How many batches were synced since the start."""
        return self._done

    @property
    def last_sync_us(self) -> int:
        """How long the newest write and sync took, in microseconds; 0 before the first."""
        return self._sync_us[-1][1] if self._sync_us else 0

    def sync_percentiles_us(self) -> tuple[int, int]:
        """Median and 99th percentile of the newest syncs, none older than SYNC_AGE_S seconds, in
        microseconds; 0: not known."""
        since_s = time.monotonic() - SYNC_AGE_S
        # A copy, because the sync thread may append meanwhile.
        young = sorted((each for each in self._sync_us.copy() if each[0] >= since_s), reverse=True)
        if not young:
            return 0, 0
        newest = sorted(took_us for _, took_us in young[:SYNC_MEDIAN_SAMPLES])
        ranked = sorted(took_us for _, took_us in young)
        p99 = ranked[len(ranked) * 99 // 100] if len(ranked) >= SYNC_SAMPLES_MIN else 0
        return newest[len(newest) // 2], p99

    def free_bytes(self) -> int:
        """Free bytes on the journal's disk, not counting the prepared next segment, which is
        reserved for promises. Returns 0 if that segment could not be prepared, and retries the
        preparation once there is space.

        The figure is the keeper's newest. Each call asks for another, since even this call to the
        disk can hang.
        """
        free = self._free_bytes
        # Only one request waits, or they would pile up while the disk hangs.
        if self._chores.empty():
            self._chores.put(lambda: None)  # the keeper measures after each chore
        with self._changed:
            if self._next_error is None:
                return free
            if free >= self._segment_bytes:
                # Whoever clears the error makes the next attempt: the keeper, or `_take_next`. So
                # in a working journal, the two never create the same file.
                self._next_error = None
                self._chores.put(self._prepare_next)
        return 0

    def delete_below(self, slot: int) -> None:
        """Delete the oldest segments in the background, as long as more than ``retain_bytes`` are
        kept and they hold no slot above ``slot``, the slot of the oldest kept snapshot."""
        self._chores.put(lambda: self._delete_below(slot))

    def close(self) -> None:
        """Close cleanly: wait for the submitted batches, write the stop record, and unlock. Records
        that were appended but not submitted are dropped, as no vote was sent for them. Blocks until
        the disk has answered. Raises :class:`JournalFailedError` on failure."""
        if self._closed:
            return
        self._closed = True
        # Without `start`, there are no threads and no batches.
        if self._tail is not None:
            try:
                while self._waiting:
                    self._jobs.put(self._next_job())
            except ValueError as error:
                # A record is too large to encode. The failure is raised only at the end, so that
                # the threads end and the locks are released.
                self._fail(error)
            # The keeper ends last, because these batches may need further segments.
            syncing, keeper = self._threads
            self._jobs.put(None)
            syncing.join()
            self._chores.put(None)
            keeper.join()
        for fd in (self._fd, self._next_fd):
            if fd >= 0:
                self._disk.close(fd)
        self._wakeup.close()
        # Last, so that no other process opens the journal while a thread still writes.
        self._locks.close()
        if self._failure is not None:
            raise self._failure

    def abandon(self) -> None:
        """Close like a crash, for tests. Only batches that the sync thread already has are
        written, and there is no stop record."""
        self._waiting.clear()
        self._stop_in_order = False
        try:
            self.close()
        except JournalFailedError:
            pass

    # --- the sync thread

    def _sync_thread(self) -> None:
        try:
            while (job := self._jobs.get()) is not None:
                self._write_batch(job)
                if self._is_awaited:
                    self._ended.put(None)
                else:
                    self._wakeup.set()
            # A batch that could not be encoded was never written, so that is no clean stop.
            if not self._stop_in_order or self._done < self._handed:
                return
            tail = self._tail
            assert tail is not None
            stop = encode_entry(self._identity, tail.number, tail.offset, Stop(tail.offset))
            write_all(self._disk, self._fd, stop, tail.offset)
            self._disk.fdatasync(self._fd)
        except BaseException as error:  # noqa: BLE001 - passed to the loop, which raises it
            self._fail(error)

    def _write_batch(self, job: _SyncJob) -> None:
        """Write and sync a batch."""
        started_s, write = time.monotonic(), job.write
        opened, end = write.offset == 0, write.offset + len(write.data)
        if opened:
            following = self._take_next(write.number)
            self._disk.close(self._fd)
            self._fd = following
        write_all(self._disk, self._fd, write.data, write.offset)
        self._disk.fdatasync(self._fd)
        # The list changes with a new segment, or if a large batch has made this one grow.
        if opened or end > self._segment_bytes:
            with self._changed:
                kept = self._kept[:-1] if not opened else self._kept
                before = job.last_slot_before if opened else self._kept[-1].last_slot_before
                self._kept = (*kept, _Kept(write.number, max(end, self._segment_bytes), before))
            if opened:
                # The prepared segment is used up, so order the next. Only after the sync: to
                # recovery, a prepared segment proves that the one before it has a durable header.
                self._chores.put(self._prepare_next)
        now_s = time.monotonic()
        took_us = int((now_s - started_s) * 1e6)
        self._sync_us.append((now_s, took_us))
        self.sync_times.add(took_us)
        if took_us >= QUICK_US:
            self._quick_syncs_needed = QUICK_SYNCS
        elif self._quick_syncs_needed:
            self._quick_syncs_needed -= 1
        # From here on, the loop may send the votes that depend on this batch.
        self._done = job.batch

    def _take_next(self, number: int) -> int:
        with self._changed:
            # After a failure the keeper may have ended, and `close` would wait for it for ever.
            while self._next_fd < 0 and self._next_error is None and self._failure is None:
                self._changed.wait()
            fd, self._next_fd = self._next_fd, -1
            self._next_error = None
        # If the keeper has found no space, there may be some by now. If not, the journal fails.
        return fd if fd >= 0 else self._allocate(number, paced=False)

    def _fail(self, error: BaseException) -> None:
        why = error.strerror if isinstance(error, OSError) and error.strerror else repr(error)
        failure = JournalFailedError(
            f"the journal in {self.directory} could not be written: {why}. The voter stopped, "
            "because it cannot know now what is on the disk; the next start reads the disk again. "
            "Check the disk and its free space"
        )
        failure.__cause__ = error
        with self._changed:
            if self._failure is None:
                self._failure = failure
            if self._next_error is None:
                self._next_error = OSError(errno.EIO, "the journal failed")
            self._changed.notify_all()
        # The loop may be blocked in `_start_batch`, or be waiting for the wakeup.
        self._ended.put(None)
        self._wakeup.set()

    # --- the keeper thread

    def _keeper_thread(self) -> None:
        try:
            while (chore := self._chores.get()) is not None:
                chore()
                self._free_bytes = self._disk.free_bytes(self.directory)
        except BaseException as error:  # noqa: BLE001 - as above
            self._fail(error)

    def _prepare_next(self) -> None:
        assert self._tail is not None
        try:
            fd, error = self._allocate(self._kept[-1].number + 1, paced=True), None
        except OSError as caught:
            # A full disk is not fatal here: no record is in doubt, and the present segment still
            # takes writes. `free_bytes` reports it, and tries again.
            if caught.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            fd, error = -1, caught
        with self._changed:
            self._next_fd, self._next_error = fd, error
            self._changed.notify_all()

    def _allocate(self, number: int, *, paced: bool) -> int:
        """Create segment ``number``, filled with zeros, and make the file's name durable. With
        ``paced``, sync piece by piece, so that batches need not wait for the whole file. Returns
        the open descriptor. If filling or syncing fails, deletes the file and raises.
        """
        disk, path = self._disk, self.directory / segment_name(number)
        fd = disk.create(path)
        try:
            disk.reserve(fd, self._segment_bytes)
            # Reserving is not enough: the first write to a reserved block changes metadata, which
            # each batch's sync would then have to store too.
            for offset in range(0, self._segment_bytes, FILL_BYTES):
                piece = bytes(min(FILL_BYTES, self._segment_bytes - offset))
                disk.cache_in_pages(fd, offset, len(piece))
                write_all(disk, fd, piece, offset)
                if paced:
                    disk.fdatasync(fd)
            disk.fsync(fd)
            disk.sync_directory(self.directory)
        except BaseException:
            disk.close(fd)
            # The next attempt creates the file, and would fail if it existed.
            disk.unlink(path)
            raise
        return fd

    def _delete_below(self, slot: int) -> None:
        while True:
            with self._changed:
                # The newest segment is being written, and always stays. The highest slot of the
                # oldest is known from its successor, whose header also repeats the promise.
                kept = self._kept
                if (
                    len(kept) < 2
                    or self.size_bytes <= self._retain_bytes
                    or kept[1].last_slot_before > slot
                ):
                    return
                self._kept = kept[1:]
            # One at a time, oldest first: a crash in between leaves no hole.
            with suppress(FileNotFoundError):  # an operator may have moved it away
                self._disk.unlink(self.directory / segment_name(kept[0].number))
            self._disk.sync_directory(self.directory)


def _reader(read_file: Callable[[Path], bytes], directory: Path) -> Callable[[int], bytes]:
    def read(number: int) -> bytes:
        path = directory / segment_name(number)
        try:
            return read_file(path)
        # These are no sign of damage, so the advice to replace the voter would be wrong.
        except FileNotFoundError, PermissionError:
            raise
        except OSError as error:
            raise JournalError(path, f"cannot be read ({error.strerror}). {KEEP}") from error

    return read


def _survey(
    disk: Disk,
    directory: Path,
    read: Callable[[int], bytes],
    cluster_id: bytes,
    voter: int,
    slot: int,
) -> Survey:
    numbers = segment_numbers(disk.names(directory)) if is_dir(directory) else []
    head = _reader(partial(disk.read_start, size_bytes=HEAD_BYTES), directory)
    return survey(numbers, read, cluster_id, voter, directory, snapshot_slot=slot, read_head=head)


def verify(directory: Path, cluster_id: bytes, voter: int, snapshot_slot: int = 0) -> Survey:
    """Read and validate a journal without locks or changes (``trex-voter verify``). Returns the
    findings: the segments, and any torn write. Raises :class:`JournalError` if the journal is
    missing, foreign or damaged. Only with ``snapshot_slot`` are any segments skipped.
    """
    disk = Disk()
    return _survey(disk, directory, _reader(disk.read, directory), cluster_id, voter, snapshot_slot)
