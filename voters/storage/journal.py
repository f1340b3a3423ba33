"""The journal of a running voter, and the threads that write it. Its format: ``segments``.

The journal makes promises, accepts and fixed slots survive a crash.

What was read may be on no disk
===============================
When a sync fails, Linux marks the pages as written and keeps their content in memory. A restarted
voter then reads records that are on no disk, and a later sync writes nothing (Rebello et al.,
USENIX ATC 2020). So ``open`` writes all that it read of the last segment once more and syncs it,
before any vote depends on it. A crash in the middle of that loses nothing: the bytes are the same,
and a disk writes a sector whole or not at all. Only the last segment needs this. Each earlier one
was synced to its end before the next was used; a prepared one is made again by ``start``, which
also syncs the directory; and :mod:`voters.storage.snapshots` does the same for the snapshot it
reads.

Threads
=======
One loop calls ``append`` and ``submit``. The sync thread writes batches; while it is idle and the
disk is quick, the loop of a follower writes them itself. The keeper thread prepares the next
segment and deletes old ones. The loop is woken through an eventfd. A failed or
short write or sync is never tried again: the journal has failed for good and the voter must end,
because after a failed sync nobody knows what is on the disk.
"""

from __future__ import annotations

import errno
import os
import queue
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import lru_cache
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_start
from trex_paxos.core.monitoring.vitals import Histogram
from trex_paxos.core.paxos.state import (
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
from trex_paxos.voters.storage.disk import Disk, naming, write_all
from trex_paxos.voters.storage.segments import (
    KEEP,
    SECTOR_BYTES,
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
"""Default of what is kept of segments that snapshots have made superfluous, in bytes."""
FILL_BYTES: Final = 1 << 18
"""The next segment is filled this many bytes at a time, each synced, so that a batch never waits
for more than one such piece."""
SYNC_SAMPLES: Final = 1024
"""The 99th percentile is taken over this many of the newest syncs."""
SYNC_MEDIAN_SAMPLES: Final = 20
"""The median over this many, so that a disk that has become slow is noticed within seconds."""
SYNC_SAMPLES_MIN: Final = 100
"""With fewer syncs than this the 99th percentile is not known: it would be their maximum."""
QUICK_US: Final = 10_000
"""A disk is quick while each sync takes less than this, in microseconds."""
QUICK_SYNCS: Final = 20
"""After a slower sync, and at first, the thread makes so many."""
SYNC_AGE_S: Final = 600.0
"""Older syncs do not count."""
_FORMAT_NAME: Final = "format.tmp"
_LOCK_NAME: Final = "lock"


class JournalFailedError(Exception):
    """A write or sync failed while running. Final: the voter must end."""


def _lock(disk: Disk, directory: Path, *, file: bool = False) -> int:
    """Lock the directory, or the lock file in it. A running voter holds both: on a network file
    system the lock of a directory holds on one machine only, and that of a file that is open for
    writing holds on all; and older versions of TRex lock and look at the directory alone."""
    try:
        if file:
            return disk.lock(directory / _LOCK_NAME, os.O_RDWR | os.O_CREAT)
        return disk.lock(directory, os.O_RDONLY | os.O_DIRECTORY)
    except BlockingIOError as error:
        raise JournalError(
            directory,
            "another process uses this journal. Stop that voter first. If this folder is on a "
            "network file system, that voter may run on another machine",
        ) from error
    except (FileNotFoundError, NotADirectoryError) as error:
        raise JournalError(
            directory,
            "there is no journal here. Check the voter's directory in the cluster file, and that "
            "its disk is mounted. A new voter must be formatted first (`trex-voter format`)",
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
) -> int:
    """Make the first journal of a new voter and return its incarnation (drawn at random unless
    given). Refuses with :class:`JournalError` if anything is there. Source: DESIGN §4, amnesia.

    ``after`` is the slot and chain of the snapshot that the voter begins with, if it does;
    ``prepare`` is called once it is certain that the voter is new, to write that snapshot."""
    if len(cluster_id) != CLUSTER_ID_BYTES:
        raise ValueError(f"a cluster id has {CLUSTER_ID_BYTES} bytes, not {len(cluster_id)}")
    disk = disk or Disk()
    directory.mkdir(parents=True, exist_ok=True)
    lock = _lock(disk, directory)
    try:
        names = [name for name in disk.names(directory) if name != "lost+found"]
        if _FORMAT_NAME in names:
            disk.unlink(directory / _FORMAT_NAME)
            names.remove(_FORMAT_NAME)
        if names:
            raise JournalError(
                directory,
                f"not empty ({min(names)} is there). A journal is formatted once in its life. If "
                "this voter ran before, start it; if it is new, choose another directory",
            )
        prepare()
        incarnation = incarnation or secrets.randbits(63) or 1
        identity = Identity(cluster_id, voter, incarnation, 0)
        slot, chain = after or (0, chain_start(cluster_id))
        nothing = State(NO_BALLOT, slot, chain, (), None)
        # Longer than what is in it, as all segments are until there is a next one.
        write, tail = open_segment(identity, 1, nothing, slot, 0, SECTOR_BYTES)
        stop = encode_entry(identity, 1, tail.offset, Stop(0))
        data = (write.data + stop).ljust(SECTOR_BYTES, b"\0")
        fd = disk.create(directory / _FORMAT_NAME)
        try:
            write_all(disk, fd, data, 0)
            disk.fsync(fd)
        finally:
            disk.close(fd)
        disk.rename(directory / _FORMAT_NAME, directory / segment_name(1))
        disk.sync_directory(directory)
        disk.sync_directory(directory.parent)
    finally:
        disk.close(lock)
    return incarnation


# --- the journal ----------------------------------------------------------------------------


class _Kept(msgspec.Struct, frozen=True):
    """A segment on the disk; ``last_slot_before`` is its header's ``last_slot``."""

    number: int
    size_bytes: int
    last_slot_before: int


class _SyncJob(msgspec.Struct, frozen=True):
    """A batch, encoded. ``last_slot_before`` is the highest slot named before it."""

    batch: int
    write: Write
    last_slot_before: int


class Journal:
    """The journal of one running voter. Order of use::

        journal = Journal.open(directory, cluster_id, voter)     # locks, reads, judges
        for state, runs in journal.replay(state): ...            # state: first_state or a snapshot
        identity = journal.start(state)                          # cuts, new segment, boot + 1
        loop.add_reader(journal.wakeup_fd, on_wakeup)
        journal.append(effects.records); batch = journal.submit(state)
        def on_wakeup(): done = journal.completed()              # all batches <= done are synced
        journal.close()                                          # orderly stop

    All methods belong to one thread, the loop's.
    """

    def __init__(self, directory: Path, disk: Disk, locks: ExitStack, found: Survey) -> None:
        """Use :meth:`open`."""
        self.directory = directory
        self.survey = found
        self.wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._disk = disk
        self._locks = locks
        self._segment_bytes = SEGMENT_BYTES
        self._retain_bytes = RETAIN_BYTES
        self._identity = found.identity
        self._tail: Tail | None = None
        self._fd = -1
        self._closed = False
        self._stop_in_order = True
        # between loop and sync thread
        self._collected: list[Record] = []
        self._waiting: tuple[tuple[Record, ...], State] | None = None
        """The records of the next batch, and the state after them."""
        self._handed = 0
        self._done = 0
        self._failure: JournalFailedError | None = None
        self._jobs: queue.SimpleQueue[_SyncJob | None] = queue.SimpleQueue()
        self._sync_us: deque[tuple[float, int]] = deque(maxlen=SYNC_SAMPLES)
        """When each of the newest syncs ended, and how long it took."""
        self._trial = QUICK_SYNCS
        """So many more syncs must be quick until the disk counts as quick."""
        self.sync_times: Final = Histogram()
        """How long they took."""
        self._before: State | None = None
        # between all and the keeper thread
        self._changed = threading.Condition()
        self._kept: tuple[_Kept, ...] = ()
        self._next_fd = -1
        self._next_error: OSError | None = None
        self._chores: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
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
        disk: Disk | None = None,
    ) -> Journal:
        """Lock and read the journal, and make what was read durable; no byte of it is changed yet.
        ``survey`` says what was found. Raises :class:`JournalError` when the journal is missing, in
        use, foreign or damaged, and ``OSError``, which names a file."""
        disk = disk or Disk()
        with ExitStack() as locks:
            locks.callback(disk.close, _lock(disk, directory))
            if segment_numbers(disk.names(directory)):  # nothing is made where a disk is missing
                locks.callback(disk.close, _lock(disk, directory, file=True))
            numbers = segment_numbers(disk.names(directory))
            read = lru_cache(maxsize=2)(_reader(disk, directory))
            found = survey(numbers, read, cluster_id, voter, directory)
            last = directory / segment_name(found.last.number)
            with naming(last):
                # These are the bytes that were judged: survey() reads this segment last, or last
                # but one. See "What was read may be on no disk" above.
                disk.overwrite(last, read(found.last.number), 0)
            journal = cls(directory, disk, locks.pop_all(), found)
        journal._segment_bytes = segment_bytes
        journal._retain_bytes = retain_bytes
        return journal

    def replay(self, state: State) -> Iterator[tuple[State, tuple[FixedRun, ...]]]:
        """Fold the journal onto ``state`` (``first_state``, or the slot, chain and genesis of a
        snapshot): each step gives the state so far and the slots newly fixed, to be applied.
        Raises :class:`JournalError` when the records contradict each other or the snapshot."""
        read = _reader(self._disk, self.directory)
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
        """Cut what is torn, open a new segment under the next boot number, and start the threads.
        ``state`` is the recovered one. When this returns, the boot number is durable.
        Returns the identity to send to peers. Raises ``OSError``, which names a file or folder."""
        assert self._tail is None, "start once"
        with naming(self.directory):
            tail = self._open_next(state)
        found = self.survey
        self._before, self._tail = state, tail
        sizes = [(s.number, s.size_bytes, s.header.last_slot) for s in found.segments[:-1]]
        sizes.append((found.last.number, found.last.end, found.last.header.last_slot))
        sizes.append((tail.number, self._segment_bytes, found.last.last_slot))
        self._kept = tuple(_Kept(*size) for size in sizes)
        self._spawn("journal-sync", self._sync_thread)
        self._spawn("journal-keeper", self._keeper_thread)
        self._chores.put(self._prepare_next)
        return self._identity

    def _open_next(self, state: State) -> Tail:
        found, disk = self.survey, self._disk
        last = self.directory / segment_name(found.last.number)
        if found.unused:
            disk.unlink(self.directory / segment_name(found.unused))
        if found.cut is not None:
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
        """Hand everything appended to the sync thread, now or as soon as the batch under way is
        done. ``after`` is the state after all that was appended. Returns the number of the batch
        which, once ``synced`` reaches it, means all appended so far is durable.

        If the caller ``may_wait`` and the disk is quick, it is written and synced here: to wake two
        threads takes longer than such a disk does. Raises :class:`JournalFailedError`."""
        if self._failure is not None:
            raise self._failure
        if self._collected:
            records = tuple(self._collected)
            self._collected.clear()
            if self._waiting is not None:
                records = self._waiting[0] + records
            self._waiting = records, after
        self._hand(here=may_wait and not self._trial and self._next_fd >= 0)
        return self._handed + (self._waiting is not None)

    def _hand(self, *, here: bool = False) -> None:
        if self._waiting is not None and self._done == self._handed:
            try:
                if here:
                    self._do(self._next_job())
                else:
                    self._jobs.put(self._next_job())
            except Exception as error:
                self._fail(error)
                assert self._failure is not None
                raise self._failure from error

    def _next_job(self) -> _SyncJob:
        """Encode the batch that waits. The loop does it: a thread that has just woken is slower."""
        assert self._waiting is not None
        assert self._tail is not None
        assert self._before is not None
        (records, after), tail = self._waiting, self._tail
        self._waiting = None
        self._handed += 1
        write, self._tail = place(self._identity, tail, records, self._before, self._segment_bytes)
        self._before = after
        return _SyncJob(self._handed, write, tail.last_slot)

    def completed(self) -> int:
        """Take the wakeup and return the newest durable batch; hands the next one to the sync
        thread. Call it whenever ``wakeup_fd`` is readable. Raises :class:`JournalFailedError`,
        now and at every later call, when a write or sync failed: the voter must end."""
        try:
            os.eventfd_read(self.wakeup_fd)
        except BlockingIOError:
            pass
        if self._failure is not None:
            raise self._failure
        done = self._done
        self._hand()
        return done

    @property
    def synced(self) -> int:
        """The newest batch that is durable."""
        return self._done

    @property
    def identity(self) -> Identity:
        """Cluster, voter, incarnation and boot number."""
        return self._identity

    @property
    def size_bytes(self) -> int:
        """Bytes of all segments on the disk, without the prepared one."""
        return sum(kept.size_bytes for kept in self._kept)

    @property
    def segments(self) -> int:
        """How many segments there are."""
        return len(self._kept)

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
        young = sorted((each for each in self._sync_us.copy() if each[0] >= since_s), reverse=True)
        if not young:
            return 0, 0
        newest = sorted(took_us for _, took_us in young[:SYNC_MEDIAN_SAMPLES])
        ranked = sorted(took_us for _, took_us in young)
        p99 = ranked[len(ranked) * 99 // 100] if len(ranked) >= SYNC_SAMPLES_MIN else 0
        return newest[len(newest) // 2], p99

    def free_bytes(self) -> int:
        """Bytes free on the journal's disk, not counting the prepared next segment, which is kept
        for promises. 0 when that segment could not be prepared; it is tried again from here."""
        free = self._disk.free_bytes(self.directory)
        with self._changed:
            if self._next_error is None:
                return free
            if free >= self._segment_bytes:
                self._next_error = None
                self._chores.put(self._prepare_next)
        return 0

    def delete_below(self, slot: int) -> None:
        """Delete, in the background, the oldest segments while more than ``retain_bytes`` are kept
        and all slots in them are at or below ``slot``, that of the oldest kept snapshot."""
        self._chores.put(lambda: self._delete_below(slot))

    def close(self) -> None:
        """End in order: wait for what was submitted, write the stop record, unlock; what was only
        appended is dropped, as no vote was sent for it. Blocks for at most three syncs.
        Raises :class:`JournalFailedError` when that did not work."""
        if self._closed:
            return
        self._closed = True
        if self._tail is not None:
            if self._waiting is not None:
                try:
                    self._jobs.put(self._next_job())
                except ValueError as error:
                    self._fail(error)
            self._jobs.put(None)
            self._chores.put(None)
            for thread in self._threads:
                thread.join()
        for fd in (self._fd, self._next_fd):
            if fd >= 0:
                self._disk.close(fd)
        os.close(self.wakeup_fd)
        self._locks.close()
        if self._failure is not None:
            raise self._failure

    def abandon(self) -> None:
        """End as a crash would, for tests and for a voter that must stop at once: what was handed
        to the sync thread is written, nothing else, and no stop record."""
        self._waiting = None
        self._stop_in_order = False
        try:
            self.close()
        except JournalFailedError:
            pass

    # --- the sync thread

    def _sync_thread(self) -> None:
        try:
            while (job := self._jobs.get()) is not None:
                self._do(job)
                os.eventfd_write(self.wakeup_fd, 1)
            if not self._stop_in_order or self._done < self._handed:
                return
            tail = self._tail
            assert tail is not None
            stop = encode_entry(self._identity, tail.number, tail.offset, Stop(tail.offset))
            write_all(self._disk, self._fd, stop, tail.offset)
            self._disk.fdatasync(self._fd)
        except BaseException as error:  # noqa: BLE001 - the loop raises it; no thread dies in silence
            self._fail(error)

    def _do(self, job: _SyncJob) -> None:
        """Write a batch, and sync it. In one thread at a time."""
        started_s, write = time.monotonic(), job.write
        opened, end = write.offset == 0, write.offset + len(write.data)
        if opened:
            following = self._take_next(write.number)
            self._disk.close(self._fd)
            self._fd = following
        write_all(self._disk, self._fd, write.data, write.offset)
        self._disk.fdatasync(self._fd)
        if opened or end > self._segment_bytes:
            with self._changed:
                kept = self._kept[:-1] if not opened else self._kept
                before = job.last_slot_before if opened else self._kept[-1].last_slot_before
                self._kept = (*kept, _Kept(write.number, max(end, self._segment_bytes), before))
            if opened:
                self._chores.put(self._prepare_next)
        now_s = time.monotonic()
        took_us = int((now_s - started_s) * 1e6)
        self._sync_us.append((now_s, took_us))
        self.sync_times.add(took_us)
        if took_us >= QUICK_US:
            self._trial = QUICK_SYNCS
        elif self._trial:
            self._trial -= 1
        self._done = job.batch

    def _take_next(self, number: int) -> int:
        with self._changed:
            while self._next_fd < 0 and self._next_error is None:
                self._changed.wait()
            fd, self._next_fd = self._next_fd, -1
            self._next_error = None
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
        os.eventfd_write(self.wakeup_fd, 1)

    # --- the keeper thread

    def _keeper_thread(self) -> None:
        try:
            while (chore := self._chores.get()) is not None:
                chore()
        except BaseException as error:  # noqa: BLE001 - as above
            self._fail(error)

    def _prepare_next(self) -> None:
        assert self._tail is not None
        try:
            fd, error = self._allocate(self._kept[-1].number + 1, paced=True), None
        except OSError as caught:
            if caught.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            fd, error = -1, caught
        with self._changed:
            self._next_fd, self._next_error = fd, error
            self._changed.notify_all()

    def _allocate(self, number: int, *, paced: bool) -> int:
        """Create segment ``number`` full of zeros, with its name durable. ``paced``: piece by
        piece, so that batches need not wait for all of it."""
        disk, path = self._disk, self.directory / segment_name(number)
        fd = disk.create(path)
        try:
            disk.reserve(fd, self._segment_bytes)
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
            disk.unlink(path)
            raise
        return fd

    def _delete_below(self, slot: int) -> None:
        while True:
            with self._changed:
                kept = self._kept
                if (
                    len(kept) < 2
                    or self.size_bytes <= self._retain_bytes
                    or kept[1].last_slot_before > slot
                ):
                    return
                self._kept = kept[1:]
            # One at a time, oldest first: a crash in between leaves no hole.
            self._disk.unlink(self.directory / segment_name(kept[0].number))
            self._disk.sync_directory(self.directory)


def _reader(disk: Disk, directory: Path) -> Callable[[int], bytes]:
    def read(number: int) -> bytes:
        path = directory / segment_name(number)
        try:
            return disk.read(path)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise JournalError(path, f"cannot be read ({error.strerror}). {KEEP}") from error

    return read


def verify(directory: Path, cluster_id: bytes, voter: int) -> Survey:
    """Read and judge a journal without locking or changing it (``trex-voter verify``).
    Raises :class:`JournalError`."""
    disk = Disk()
    numbers = segment_numbers(disk.names(directory)) if directory.is_dir() else []
    return survey(numbers, _reader(disk, directory), cluster_id, voter, directory)
