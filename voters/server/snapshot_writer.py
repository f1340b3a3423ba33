"""Writing snapshots in the background, in slices, so that commits go on meanwhile."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, TypeAlias

from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.journal import Journal

if TYPE_CHECKING:  # the archive process does without them
    from trex_paxos.voters.server.replica import Capture, Replica
    from trex_paxos.voters.server.status import StatusReporter
from trex_paxos.voters.storage.snapshots import Snapshots

CAPTURES_MAX: Final = 4
"""Most captured states waiting to be written as snapshots; the oldest are skipped."""
SMALL_S: Final = 0.005
"""A snapshot that takes less processor time, in seconds, is written without pause or rest."""
SLICE_S: Final = 0.001
PAUSE_RATIO: Final = 10.0
"""After each SLICE_S of work the writer pauses so many times as long, unless somebody or another
snapshot waits. All voters write at the same slot, so no majority would be quick meanwhile."""
REST_RATIO: Final = 100.0
"""After a snapshot it rests so many times as long as it worked. Of the states captured meanwhile
only the newest is written: else a large state under full load would be written all the time."""
SKIPPED_MAX: Final = 3
"""Most snapshots that are skipped in a row for a rest."""

Waiting: TypeAlias = list[Callable[[bool, str], None]]
"""Who asked for a snapshot. Each is called with True and its slot, or False and the reason."""


class SnapshotWriter:
    """Writes the snapshots of a running voter: captured states, one at a time, in a thread. Then
    older snapshots are deleted but for the newest ``kept``, and what ``journal`` needs no more.
    ``on_done`` is called after each. All methods belong to the event loop."""

    def __init__(
        self,
        snapshots: Snapshots,
        kept: int,
        journal: Journal,
        report: StatusReporter,
        voter: int,
        on_done: Callable[[], None],
    ) -> None:
        self._snapshots = snapshots
        self._kept = kept
        self._journal = journal
        self._report = report
        self._voter = voter
        self._on_done = on_done
        self._captures: deque[tuple[Capture, Waiting]] = deque()
        self._writing = False
        self._may_pause = False
        self._rest_until_s = 0.0
        self._put_off: Capture | None = None

    def add(self, capture: Capture, every: int) -> None:
        """Have the state at a multiple of ``every`` slots written, unless newer ones come too soon.
        Which ones wait for no rest follows from the slot, so all voters have those."""
        if self._put_off is not None:
            self._put_off = None
            self._report.count("snapshot.skipped")
        if time.monotonic() < self._rest_until_s and capture.slot // every % (SKIPPED_MAX + 1):
            self._put_off = capture
            return
        self._captures.append((capture, []))

    def add_now(self, replica: Replica, waiting: Waiting) -> None:
        """Have what is applied now written, unless it is already, and tell those ``waiting``."""
        if replica.genesis is None:
            for reply in waiting:
                reply(False, "there is nothing to write yet")
        elif replica.applied == self._report.snapshot_slot:
            for reply in waiting:
                reply(True, str(replica.applied))
        elif self._captures and self._captures[-1][0].slot == replica.applied:
            self._captures[-1][1].extend(waiting)
        else:
            self._put_off = None
            self._captures.append((replica.capture(), waiting))

    def start(self) -> asyncio.Task[None] | None:
        """Begin to write if something waits for it; the task that does, or None."""
        if self._put_off is not None and time.monotonic() >= self._rest_until_s:
            if self._put_off.slot > self._report.snapshot_slot:  # else a newer one was installed
                self._captures.append((self._put_off, []))
            self._put_off = None
        while len(self._captures) > CAPTURES_MAX and not self._captures[0][1]:
            self._captures.popleft()
            self._report.count("snapshot.skipped")
        if not self._captures or self._writing:
            return None
        self._writing = True
        return asyncio.get_running_loop().create_task(self._write())

    async def _write(self) -> None:
        try:
            while self._captures:
                capture, waiting = self._captures.popleft()
                started_s, self._may_pause = time.monotonic(), not waiting
                try:
                    oldest = await asyncio.to_thread(self._save, capture)
                except OSError as error:  # nothing is left of it; the log goes on until the next
                    self._report.count("snapshot.failed")
                    log(
                        logging.ERROR,
                        "voter.snapshot.failed",
                        voter=self._voter,
                        slot=capture.slot,
                        why=str(error),
                    )
                    for reply in waiting:
                        reply(False, f"the snapshot could not be written: {error}")
                    self._on_done()
                    continue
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
            self._writing = self._may_pause = False  # a voter that stops waits for the thread

    def _save(self, capture: Capture) -> int:
        """Make a snapshot durable; the slot of the oldest one kept. Runs in a thread."""
        self._snapshots.save(capture.slot, self._paced(capture.encode()))
        return self._snapshots.keep(self._kept)

    def _paced(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """``pieces``, with pauses in which the voting loop has the interpreter for itself."""
        began_s, paused_for_s = time.thread_time(), SMALL_S
        for piece in pieces:
            yield piece
            worked_s = time.thread_time() - began_s
            if worked_s > paused_for_s + SLICE_S:
                self._rest_until_s = time.monotonic() + REST_RATIO * worked_s
                if self._may_pause and not self._captures:
                    time.sleep(PAUSE_RATIO * SLICE_S)
                paused_for_s = worked_s
