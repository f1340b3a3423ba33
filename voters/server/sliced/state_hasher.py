"""Hashes a voter's state, so that voters can detect that their states differ without waiting for
the next snapshot.

Two hashes can be compared only if they are for the same slot. So a voter computes its hash at
moments that the other voters are likely to choose too:

- At the end of each *span*, which is a range of slots whose results the voters compare together.
- While the cluster is idle.

Unlike a snapshot, a hash writes no file.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.snapshot_writer import (
    PAUSE_RATIO,
    SLICE_S,
    SMALL_TRIAL_S,
    OneReader,
    why_unwritable,
)
from trex_paxos.voters.server.status import StatusReporter

QUIET_S: Final = 2.0
"""A voter that has applied nothing for this many seconds hashes the state."""
AGAIN_S: Final = 60.0
"""A quiet voter hashes the state again after this many seconds, because a query or damage can
change the state.
"""
HASH_REST_RATIO: Final = 1000.0
"""After a hash, the voter rests from hashing for this multiple of the hash's CPU time."""
REST_S_MIN: Final = 1.0
LONG_QUIET_RATIO: Final = 20.0
"""The rest ends once the cluster has been quiet for this multiple of the last hash's CPU
time. Otherwise the last writes to a large state would stay uncompared for many minutes.
"""


class StateHasher:
    """Hashes the state of ``replica``, and passes each slot and hash to ``on_hashed``."""

    def __init__(
        self,
        replica: Replica,
        report: StatusReporter,
        on_hashed: Callable[[int, StateHash], None],
        reader: OneReader,
    ) -> None:
        self._reader = reader
        self._replica = replica
        self._report = report
        self._on_hashed = on_hashed
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False
        self._rest_until_s = 0.0
        self._seen = -1
        """The applied slot at the last call of :meth:`each_second`."""
        self._due_s = 0.0
        self._worked_s = 0.0
        self._long_quiet_s = math.inf
        """When the rest ends if the cluster stays quiet; never once that state has been hashed."""

    def close(self) -> None:
        """Abandon the hash that is being computed."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()

    def each_second(self) -> None:
        """Hash the state if the cluster is quiet."""
        now_s = time.monotonic()
        if self._seen != self._replica.applied:
            self._seen, self._due_s = self._replica.applied, now_s + QUIET_S
            self._long_quiet_s = self._due_s + LONG_QUIET_RATIO * self._worked_s
        elif now_s >= self._due_s and self._replica.genesis is not None:
            if now_s >= self._long_quiet_s:
                self._rest_until_s = 0.0
            if self.start():
                self._due_s, self._long_quiet_s = now_s + AGAIN_S, math.inf

    def start(self) -> bool:
        """Begin to hash the current state, unless the hasher is busy, closed or resting. Returns
        False in those cases, and otherwise True, even if the state cannot be captured.
        """
        if self._task is not None or self._is_closed or time.monotonic() < self._rest_until_s:
            return False
        began_s = time.thread_time()
        try:
            capture = self._replica.capture()
        except Exception as error:  # noqa: BLE001 - whatever a user's code raises
            self._ended(time.thread_time() - began_s, why_unwritable(error))
            return True
        hashed = StateHash(capture.sessions, capture.machine)
        work = self._hash(capture.slot, hashed, time.thread_time() - began_s)
        self._task = asyncio.get_running_loop().create_task(work)
        return True

    async def _hash(self, slot: int, hashed: StateHash, captured_s: float) -> None:
        worked_s, why = await asyncio.to_thread(self._read, hashed)
        self._task = None
        self._ended(captured_s + worked_s, why)
        if not why:
            self._report.state_size = hashed.size_bytes, slot
            self._on_hashed(slot, hashed)

    def _read(self, hashed: StateHash) -> tuple[float, str]:
        """Read the chunks in a thread, with pauses that leave the GIL to the voter's loop. Returns
        the CPU seconds of the work, and why the chunks could not be read ("" on success).
        """
        began_s = paused_s = time.thread_time()
        why = ""
        try:
            with self._reader:
                for _ in hashed.chunks():
                    if self._is_closed:
                        break
                    if time.thread_time() > paused_s + SLICE_S and not self._reader.is_wanted:
                        time.sleep(PAUSE_RATIO * SLICE_S)
                        paused_s = time.thread_time()
        except BaseException as error:  # noqa: BLE001 - whatever a user's code raises
            why = why_unwritable(error)
        others_s = max(0.0, hashed.others_s - SMALL_TRIAL_S)
        return time.thread_time() - began_s + others_s, why

    def _ended(self, worked_s: float, why: str) -> None:
        self._worked_s = worked_s
        self._rest_until_s = time.monotonic() + max(REST_S_MIN, HASH_REST_RATIO * worked_s)
        self._report.state_read(why)
