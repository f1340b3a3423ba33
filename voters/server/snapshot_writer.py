"""Decides when a voter takes a snapshot, and writes it in a background thread so that commits can
continue.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from traceback import format_exception_only
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec.structs import replace

from trex_paxos.core.machine import CaptureAgain, StateUnwritable
from trex_paxos.core.monitoring.alarms import SNAPSHOT_ADVICE, one_line
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.monitoring.vitals import SKIPPED_MAX
from trex_paxos.runtime.aio.forks import capture_until_s
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.journal import Journal

if TYPE_CHECKING:  # the archive process does not need these imports
    from trex_paxos.core.cluster import JournalConfig
    from trex_paxos.core.replica import Capture
    from trex_paxos.voters.server.replica import Replica
    from trex_paxos.voters.server.status import StatusReporter
from trex_paxos.voters.storage.snapshots import Snapshots

CAPTURES_MAX: Final = 4
"""Maximum number of captured states waiting to be written. The oldest are skipped."""
SMALL_S: Final = 0.005
"""A snapshot that needs less CPU time than this, in seconds, causes no pause and no rest."""
SMALL_TRIAL_S: Final = 0.25
"""Up to this many seconds of a snapshot's verification in other processes cause no rest: a busy
machine may need that long for any state.
"""
SLICE_S: Final = 0.001
PAUSE_RATIO: Final = 10.0
"""After each SLICE_S of work the writer pauses for this multiple of SLICE_S, unless a client or
another snapshot is waiting. All voters write at the same slot, so without pauses every majority
would be slow at the same time.
"""
REST_RATIO: Final = 100.0
"""After a snapshot the writer rests for this multiple of the working time. Of the states captured
meanwhile, only the newest is written. Otherwise a large state under full load would be written
continuously.
"""
LONG_REST_S: Final = 2.0
"""If more seconds of the writer's rest between snapshots than this are left, a service's state is
not even captured: the capture's fork would hold memory for a snapshot that is likely to be skipped.
"""
STEP_BYTES_MIN: Final = 4 << 20
"""Minimum of the mean bytes of values between two snapshots, however little is retained."""
WHY_BYTES_MAX: Final = 2000
"""Maximum length of the reason why a snapshot failed, in bytes."""
LATE: Final = "it took too long"
"""The reason why a stopping voter has given up the last snapshot."""
_GOLDEN: Final = 0x9E3779B97F4A7C15
"""The fractional part of the golden ratio, times 2 ** 64."""

Waiting: TypeAlias = list[Callable[[bool, str], None]]
"""Callbacks of snapshot requests. Each gets True and the slot, or False and the reason."""


def why_unwritable(error: BaseException) -> str:
    """The reason for a failed snapshot, as text that any message can carry."""
    if isinstance(error, OSError | StateUnwritable) and str(error):
        why = str(error)
    else:
        why = f"`snapshot` raised {format_exception_only(error)[-1].strip()}"
    return one_line(why, WHY_BYTES_MAX)


class Due(Enum):
    """How urgently a snapshot is due."""

    SKIPPABLE = auto()
    FIRM = auto()


class SnapshotSchedule:
    """The slots after which a voter writes a snapshot: every ``snapshot_slots``, and more often
    while values are large, so that the journal stays near ``retain_bytes``.

    The decision depends only on the slot and the size of the slot's value. A count of bytes would
    not survive a restart or an installed snapshot, and the voters would then disagree. Instead a
    value of 1/n of ``step_bytes`` triggers a snapshot in one of n slots: the slots whose multiple
    of the golden ratio has a fractional part below 1/n. These slots are evenly spread, and unlike
    every n-th slot they are not avoided by a regular pattern of large and small values.
    """

    def __init__(self, journal: JournalConfig) -> None:
        self.every: Final = journal.snapshot_slots
        spans = 2 * (SKIPPED_MAX + 1) * journal.snapshots_kept
        self.step_bytes: Final = max(STEP_BYTES_MIN, journal.retain_bytes // spans)
        """The mean bytes of large values between two snapshots."""
        self.small_bytes: Final = self.step_bytes // self.every
        """Values up to this size need no more snapshots than their slots trigger."""

    def due(self, slot: int, size_bytes: int) -> Due | None:
        """How urgently a snapshot is due after ``slot``, whose value has ``size_bytes``; None if no
        snapshot is due.
        """
        firm = SKIPPED_MAX + 1
        spot = (slot * _GOLDEN % (1 << 64)) * self.step_bytes >> 64
        large = size_bytes if size_bytes > self.small_bytes else 0
        if slot % (firm * self.every) == 0 or firm * spot < large:
            return Due.FIRM
        return Due.SKIPPABLE if slot % self.every == 0 or spot < large else None


class OneReader:
    """Lets one thread at a time read a captured state. The verification of a service's snapshot
    makes a copy of the state, and memory is planned for only one copy.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.is_wanted = False
        """True if another thread waits, so that the reader should not pause."""

    def __enter__(self) -> None:
        if not self._lock.acquire(blocking=False):
            self.is_wanted = True
            self._lock.acquire()
            self.is_wanted = False

    def __exit__(self, *_: object) -> None:
        self._lock.release()


class SnapshotWriter:
    """Writes a running voter's captured states as snapshots, one at a time, in a thread. After each
    snapshot, the writer deletes all but the newest ``kept`` snapshots and the journal segments that
    are no longer needed. The writer passes the slot and the hash of each state to ``on_hashed``,
    and calls ``on_done`` after each attempt. A failed snapshot leaves no file, and the journal
    stays whole. Call all methods from the event loop.
    """

    def __init__(
        self,
        snapshots: Snapshots,
        kept: int,
        journal: Journal,
        report: StatusReporter,
        voter: int,
        on_done: Callable[[], None],
        on_hashed: Callable[[int, StateHash], None],
    ) -> None:
        self._snapshots = snapshots
        self._kept = kept
        self._journal = journal
        self._report = report
        self._voter = voter
        self._on_done = on_done
        self._on_hashed = on_hashed
        self._captures: deque[tuple[Capture, Waiting]] = deque()
        self._task: asyncio.Task[None] | None = None
        self._is_late = False
        """True if a stopping voter has given up waiting for the thread."""
        self.reader: Final = OneReader()
        self._may_pause = self._is_service = False
        self._rest_until_s = 0.0
        self._deferred: Capture | None = None
        self._replica: Replica | None = None
        self._until_s = math.inf

    def add(self, replica: Replica, due: Due) -> None:
        """Queue the current state, because the schedule asks for a snapshot. While the writer rests
        after a snapshot, a newer state may replace the queued state, unless ``due`` is FIRM. So all
        voters have the firm snapshots.
        """
        rest_s = self._rest_until_s - time.monotonic()
        if replica.is_service and rest_s > LONG_REST_S and due is not Due.FIRM:
            self._report.count("snapshot.skipped")
            return
        if (capture := self._capture(replica, [])) is None:
            return
        if self._deferred is not None:
            self._deferred = None
            self._report.count("snapshot.skipped")
        if time.monotonic() < self._rest_until_s and due is not Due.FIRM:
            self._deferred = capture
            return
        self._captures.append((capture, []))

    def add_now(self, replica: Replica, waiting: Waiting) -> None:
        """Queue a snapshot of the current state, unless that snapshot exists. The callbacks in
        ``waiting`` get True and the slot, or False and the reason.
        """
        if replica.genesis is None:
            for reply in waiting:
                reply(False, "there is nothing to write yet")
        elif replica.applied == self._report.snapshot_slot:
            for reply in waiting:
                reply(True, str(replica.applied))
        elif self._captures and self._captures[-1][0].slot == replica.applied:
            self._captures[-1][1].extend(waiting)
        elif (capture := self._capture(replica, waiting)) is not None:
            self._deferred = None
            self._captures.append((capture, waiting))

    def _capture(self, replica: Replica, waiting: Waiting) -> Capture | None:
        self._replica, self._is_service = replica, replica.is_service
        token = capture_until_s.set(self._until_s)
        try:
            return replica.capture()
        except Exception as error:  # noqa: BLE001 - whatever a user's code raises
            self._failed(replica.applied, why_unwritable(error), waiting)
            return None
        finally:
            capture_until_s.reset(token)

    def _failed(self, slot: int, why: str, waiting: Waiting) -> None:
        self._report.count("snapshot.failed")
        self._report.snapshot_ended(why)
        voter, advice = self._voter, SNAPSHOT_ADVICE.format(self._voter)
        log(logging.ERROR, "voter.snapshot.failed", voter=voter, slot=slot, why=why, advice=advice)
        for reply in waiting:
            reply(False, f"the snapshot could not be written: {why}")

    def start(self) -> asyncio.Task[None] | None:
        """Start writing if a state is queued and no write is running. Returns the new task or
        None."""
        if self._deferred is not None and time.monotonic() >= self._rest_until_s:
            # Drop the deferred state if a newer snapshot was installed meanwhile.
            if self._deferred.slot > self._report.snapshot_slot:
                self._captures.append((self._deferred, []))
            self._deferred = None
        while len(self._captures) > CAPTURES_MAX:
            _, waiting = self._captures.popleft()
            self._captures[0][1].extend(waiting)  # else requests would pile up forks
            self._report.count("snapshot.skipped")
        if not self._captures or self._task is not None:
            return None
        self._task = asyncio.get_running_loop().create_task(self._write())
        return self._task

    async def write_last(self, replica: Replica, until_s: float) -> str:
        """Write the state of a voter that stops, without pauses. At the time ``until_s`` the writer
        gives up, and leaves no file. Returns why there is no snapshot of that state; "" on success.
        """
        self._captures.clear()
        self._deferred, self._may_pause, self._until_s = None, False, until_s
        if await self._ends(until_s):
            self.add_now(replica, [lambda *_: None])  # a request is written without pauses
            self.start()
        if not await self._ends(until_s):
            self._is_late = True
            log(
                logging.WARNING,
                "voter.snapshot.late",
                voter=self._voter,
                why="The final snapshot was not written in time during shutdown. The voter will "
                "replay the journal when it next starts",
                advice="Before you change the code of a command, write a snapshot with `trex "
                "snapshot`",
            )
            return LATE
        is_written = replica.genesis is None or replica.applied == self._report.snapshot_slot
        return "" if is_written else self._report.snapshot_error

    async def _ends(self, until_s: float) -> bool:
        """Wait until nothing is being written. Returns False if a write still runs at
        ``until_s``.
        """
        if self._task is not None:
            await asyncio.wait([self._task], timeout=until_s - time.monotonic())
        return self._task is None

    async def aclose(self) -> None:
        """Stop waiting for the thread, which gives up the snapshot."""
        if self._task is not None:
            self._is_late = True
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _write(self) -> None:
        try:
            while self._captures:
                capture, waiting = self._captures.popleft()
                started_s, self._may_pause = time.monotonic(), not waiting
                hashed = StateHash(capture.sessions, capture.machine)
                capture = replace(capture, machine=hashed.chunks())
                oldest, why, wants_capture = await asyncio.to_thread(self._save, capture)
                if wants_capture and self._replica and not self._is_late:
                    self.add_now(self._replica, waiting)
                    continue
                if hashed.others_s > SMALL_TRIAL_S:
                    rest_s = REST_RATIO * (hashed.others_s - SMALL_TRIAL_S)
                    self._rest_until_s = max(self._rest_until_s, time.monotonic() + rest_s)
                if why is not None:
                    self._failed(capture.slot, why, waiting)
                    self._on_done()
                    continue
                self._report.snapshot_ended("")
                self._report.state_size = hashed.size_bytes, capture.slot
                self._on_hashed(capture.slot, hashed)
                self._report.snapshot_slot = max(self._report.snapshot_slot, capture.slot)
                if oldest:
                    self._journal.delete_below(oldest)
                log(
                    logging.INFO,
                    "voter.snapshot.written",
                    voter=self._voter,
                    slot=capture.slot,
                    took_ms=int((time.monotonic() - started_s) * 1000),
                )
                for reply in waiting:
                    reply(True, str(capture.slot))
                self._on_done()
        finally:
            self._task, self._may_pause = None, False  # a voter that stops waits for the thread

    def _save(self, capture: Capture) -> tuple[int, str | None, bool]:
        """Write and sync a snapshot, in a thread. Returns the slot of the oldest snapshot kept, why
        the write failed (None on success), and whether it needs a new capture. Returning the
        exception itself would keep the snapshot's pieces in a reference cycle.
        """
        try:
            with self.reader:
                pieces = self._paced(capture.encode())
                # A service's verification takes long. A voter that is killed meanwhile leaves no
                # draft.
                self._snapshots.save(capture.slot, list(pieces) if self._is_service else pieces)
            return self._snapshots.keep(self._kept), None, False
        except BaseException as error:  # noqa: BLE001 - the disk, or whatever a user's code raises
            return 0, why_unwritable(error), isinstance(error, CaptureAgain)

    def _paced(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield ``pieces``, with pauses that leave the GIL to the voter's loop. Raises
        ``TimeoutError`` once the writer has given up the snapshot.
        """
        began_s, paused_for_s = time.thread_time(), SMALL_S
        for piece in pieces:
            if self._is_late:
                raise TimeoutError
            yield piece
            worked_s = time.thread_time() - began_s
            if worked_s > paused_for_s + SLICE_S:
                self._rest_until_s = time.monotonic() + REST_RATIO * worked_s
                if self._may_pause and not self._captures:
                    time.sleep(PAUSE_RATIO * SLICE_S)
                paused_for_s = worked_s
