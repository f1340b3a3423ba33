"""Adds the slots that a listener has skipped to its SQL tables ``commits`` and ``history``. This is
called *backfill*.

A listener that is new or far behind starts from the newest snapshot, so that it is ready within
seconds. That leaves the earlier slots out of its history. The backfill fetches them in order from
the voters' archives, applies them to a separate copy of the state, and passes them to the store's
writer.

All of this happens in the background. The writer gives priority to newer slots, and the archives
serve the backfill with the lowest priority. The backfill's thread pauses so that it uses only part
of one core, or a larger part while a query is waiting for the missing slots.

The backfill periodically saves its copy of the state in HISTORY_FILE. After a restart it continues
from there, or from the beginning of the log if that file is lost. If the voters' log no longer goes
back far enough, the history resumes at their oldest snapshot. The slots before that snapshot cannot
be replayed, because the state that they changed is not available.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import anyio

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.metadata.encoding import state_chunks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, SnapshotError, decode_snapshot, encode_snapshot
from trex_paxos.core.wire.messages import (
    HISTORY_BUSY,
    SNAPSHOT_SLOTS,
    CatchupEntries,
    SnapshotOffer,
)
from trex_paxos.listeners.changes import difference
from trex_paxos.listeners.machines import metadata_in
from trex_paxos.listeners.source.catchup import CatchupClient, CatchupError
from trex_paxos.listeners.store.history import Bridge
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.listeners.store.writer import StoreWriter
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.durable import write_whole

HISTORY_FILE: Final = "history.state"
"""The snapshot of the backfill's state. The file lies beside the store while history is being
filled.
"""
REST_RATIO: Final = 2.0
"""Length of a pause, as a multiple of the preceding work. The backfill uses a third of a core."""
REST_RATIO_WAITED: Final = 0.1
"""Replaces REST_RATIO while a query waits for history."""
SLICE_SLOTS: Final = 32
"""Slots applied between two pauses. They take about a millisecond, in which the listener cannot
run."""
FILL_SLOTS: Final = 1024
"""Approximate number of slots in one transaction. Newer slots wait for that transaction."""
STRIDE_WAITED: Final = 4
"""Factor on SLICE_SLOTS and FILL_SLOTS while a query waits for history."""
FILL_BYTES: Final = 4 << 20
"""Approximate limit on the bytes of values in one transaction."""
SAVE_S: Final = 10.0
"""Minimum time between two saves of the state, in seconds."""
SAVE_RATIO: Final = 30.0
"""Minimum time between two saves of the state, as a multiple of the time that the last save
took.
"""
PAUSE_S: Final = 0.1
PAUSE_S_MAX: Final = 5.0
"""First and longest pause when no archive could help, in seconds. The pause doubles each time."""
RECENT_SLOTS: Final = SNAPSHOT_SLOTS
"""A backfill of only the recent past wants a snapshot at least this many slots behind the tip."""
YOUNG_SLOTS: Final = 3 * RECENT_SLOTS
"""Such a backfill still replays a log of up to this many slots from the beginning."""
RECENT_PAUSE_S: Final = 1.0
"""The pause of such a backfill when no archive could offer a snapshot, in seconds."""

_RESTING: Final = threading.Lock()
"""The backfills of a process pause one after the other, so together they use about half a core."""
_log = logging.getLogger("trex.listener")
_R = TypeVar("_R")


class _Pace:
    """A throttle that limits a thread to a share of the processor."""

    def __init__(self, writer: StoreWriter) -> None:
        self._writer: Final = writer
        self.stopped = False
        self._worked_s = 0.0

    def begin(self) -> None:
        """Start measuring the thread's work."""
        self._worked_s = time.thread_time()

    def rest(self) -> None:
        """Pause in proportion to the work since the last pause."""
        ratio = REST_RATIO_WAITED if self._writer.hurried else REST_RATIO
        worked_s = time.thread_time() - self._worked_s
        if not self.stopped:
            with _RESTING:
                time.sleep(ratio * worked_s)
        self.begin()


class Backfill:
    """The task that fetches missing history from ``archives`` for ``writer``. ``voters`` returns
    the voters that can be asked. ``directory`` is the store's directory."""

    def __init__(
        self,
        cluster_id: bytes,
        writer: StoreWriter,
        archives: CatchupClient,
        voters: Callable[[], Sequence[int]],
        directory: Path,
    ) -> None:
        self._first: Final = Stored(0, chain_start(cluster_id), NOT_FORMED, NO_SESSIONS, EMPTY)
        self._writer: Final = writer
        self._archives: Final = archives
        self._voters: Final = voters
        self._file: Final = directory / HISTORY_FILE
        self._thread: Final = Workers("trex-history")
        self._pace: Final = _Pace(writer)
        self._turn = random.randrange(1 << 16)  # noqa: S311 - spreads listeners over voters
        self._save_s = 0.0
        """When the state is saved next, on the monotonic clock."""
        self.only_recent = False
        """If True, the history of a new store begins at a recent snapshot."""

    async def run(self) -> None:
        """Fill history whenever slots are missing, until cancelled. Raises ``StoreError`` if the
        store failed, and ``ContradictionError`` if voters contradict each other."""
        try:
            while True:
                if self._writer.filled is None:
                    if self._writer.refusal is None:  # else the store may not have been read
                        await self._on_disk(self._forget)
                    await self._writer.wait_missing()
                held: dict[str, object] = {"filled": self._writer.filled}
                held["stored"] = self._writer.stored
                log_event(_log, logging.INFO, "listener.history.filling", held)
                await self._fill(await self._on_disk(self._begin))
                if self._writer.filled is None:
                    log_event(_log, logging.INFO, "listener.history.filled", {})
        finally:
            self._pace.stopped = True
            self._thread.close()
            with anyio.CancelScope(shield=True):
                await self._archives.aclose()

    async def _fill(self, past: Stored) -> None:
        """Fetch the slots after the state ``past``, and add them to the tables ``commits`` and
        ``history``. Returns early if they do not follow on from what is stored."""
        past = await self._nearer(past)
        begin = past.slot + 1
        since, slots, size_bytes = past, list[AppliedSlot](), 0
        last_filled, bridge = past, None
        while self._writer.filled is not None:
            answer = await self._ask(past.slot + 1)
            if isinstance(answer, Stored):
                bridge = await self._thread.run(_bridge, last_filled, answer)
                past = since = answer
                begin, slots, size_bytes = past.slot + 1, [], 0
                if begin > (self._writer.filled or 0) + 1:
                    log_event(_log, logging.INFO, "listener.history.begins", {"slot": begin})
                continue
            if answer.values and answer.chain_before != past.chain:
                break
            past, more = await self._thread.run(self._replayed, past, answer.values)
            slots.extend(more)
            size_bytes += sum(map(len, answer.values))
            is_small = len(slots) < FILL_SLOTS * self._stride and size_bytes < FILL_BYTES
            if is_small and past.slot < answer.tip.slot and self._writer.is_filled(begin=True):
                continue
            if not await self._writer.fitted():
                break
            await self._writer.fill(begin, since, slots, bridge)
            last_filled, bridge = past, None
            # While a query waits, the next slots are fetched and applied while this batch is
            # stored, unless this batch may hold the last missing slots.
            if not self._writer.hurried or past.slot >= self._writer.jumped_to:
                if not await self._writer.fitted():
                    break
                since = past
            if time.monotonic() >= self._save_s and self._writer.filled is not None:
                await self._on_disk(partial(self._save, since))  # slots up to `since` are stored
            since, slots, size_bytes = past, [], 0
        else:
            return
        await self._writer.fitted()
        await self._on_disk(self._forget)  # the file was of another store
        await anyio.sleep(PAUSE_S)

    @property
    def _stride(self) -> int:
        return STRIDE_WAITED if self._writer.hurried else 1

    async def _nearer(self, past: Stored) -> Stored:
        """The state from which to replay the log: that of a later snapshot if no history up to that
        snapshot is wanted, and else ``past``."""
        if self.only_recent and not past.slot:
            return await self._recent() or past
        if self._writer.wanted_from > past.slot + 1:
            voters = self._voters()
            voter = voters[self._turn % len(voters)]
            # on failure, the backfill only takes longer
            with suppress(CatchupError, SnapshotError):
                offer = await self._archives.newest(voter, past.slot + 1)
                if isinstance(offer, SnapshotOffer) and offer.slot < self._writer.wanted_from:
                    return await self._downloaded(offer)
        return past

    async def _recent(self) -> Stored | None:
        """The state in a snapshot that is RECENT_SLOTS old, or else in the oldest one, since
        frequent backups leave only new snapshots. None if the log is short, or has no snapshot."""
        offers: dict[int, SnapshotOffer] = {}
        while True:
            newest = await self._ask(self._writer.stored + 1)
            tip = newest.slot if isinstance(newest, Stored) else newest.tip.slot
            if tip <= YOUNG_SLOTS:
                return None
            before, has_log, must_wait = tip - RECENT_SLOTS, False, False
            for voter in [each for each in self._voters() if each not in offers]:
                with suppress(CatchupError):
                    answer = await self._archives.newest(voter, 1, before=before)
                    if isinstance(answer, SnapshotOffer):
                        offers[voter] = answer
                        if answer.slot < before:
                            must_wait = False
                            break
                    elif isinstance(answer, CatchupEntries):
                        has_log = True
                    elif answer.reason == HISTORY_BUSY:
                        must_wait = True  # this voter may have an older snapshot
            if offers and not must_wait:
                with suppress(CatchupError, SnapshotError):
                    return await self._download_oldest(offers)
            elif has_log and not offers:
                return None
            await anyio.sleep(RECENT_PAUSE_S)

    async def _download_oldest(self, offers: dict[int, SnapshotOffer]) -> Stored:
        """Download the oldest of the voters' ``offers``. Clears them, because they may be outdated
        if the download fails."""
        oldest = min(offers.values(), key=lambda offer: offer.slot)
        offers.clear()
        return await self._downloaded(oldest)

    async def _downloaded(self, offer: SnapshotOffer) -> Stored:
        data = await self._archives.snapshot(offer, self._voters())
        return await self._thread.run(_stored_in, data, self._writer.machine)

    async def _ask(self, first: int) -> CatchupEntries | Stored:
        """Entries from slot ``first`` on. The answer has no entries only if ``first`` is beyond the
        stored slot. If no voter's log reaches back to ``first``, the result is the state in the
        oldest snapshot. A busy voter may still have the slots, so it is asked again first."""
        pause = Doubling(PAUSE_S, PAUSE_S_MAX)
        offers: dict[int, SnapshotOffer] = {}
        busy: set[int] = set()
        asked = 0
        while True:
            voters = self._voters()
            voter = voters[self._turn % len(voters)]
            busy.intersection_update(voters)
            if offers and asked >= len(voters) and busy and voter not in busy:
                self._turn += 1  # only the busy voters' answers are still missing
                continue
            asked += 1
            busy.discard(voter)
            try:
                answer = await self._archives.entries(voter, first)
                if isinstance(answer, CatchupEntries):
                    if answer.values or first > self._writer.stored:
                        return answer
                elif isinstance(answer, SnapshotOffer):
                    offers[voter] = answer
                elif answer.reason == HISTORY_BUSY and voter not in offers:
                    busy.add(voter)
                if offers and asked >= len(voters) and not busy:
                    return await self._download_oldest(offers)
            except (CatchupError, SnapshotError) as error:
                reason = {"voter": voter, "first": first, "reason": str(error)}
                log_event(_log, logging.INFO, "listener.history.failed", reason)
            self._turn += 1
            if asked >= len(voters):
                await anyio.sleep(pause.take() * random.uniform(0.5, 1))  # noqa: S311 - jitter

    async def _on_disk(self, work: Callable[[], _R]) -> _R:
        return await self._writer.stalls.run(self._thread, work)

    # --- in the thread

    def _begin(self) -> Stored:
        """The newest known state from which the missing slots can be replayed."""
        past = self._writer.left()
        if past is not None:
            self._save(past)
            return past
        try:
            past = _stored_in(self._file.read_bytes(), self._writer.machine)
        except OSError, SnapshotError:
            return self._first
        return past if past.slot <= (self._writer.filled or 0) else self._first

    def _replayed(
        self, past: Stored, values: tuple[bytes, ...]
    ) -> tuple[Stored, list[AppliedSlot]]:
        """The state once ``values`` are applied after ``past``, and what each of them changed."""
        replica = past._replace(machine=self._writer.machine).replica()
        machine = replica.machine
        self._pace.begin()
        first = past.slot + 1
        run = FixedRun(first, past.chain, values, chain_run(past.chain, first, values))
        slots, slice_slots = [], SLICE_SLOTS * self._stride
        for slot, data, _ in replica.apply(run):
            changes, machine.changes = machine.changes, ()  # not every slot reaches the machine
            slots.append(AppliedSlot.of(replica, data, changes))
            if slot % slice_slots == 0:
                self._pace.rest()
        return Stored.of(replica), slots

    def _save(self, past: Stored) -> None:
        """Write ``past`` to the file. If the disk refuses, a restart begins further back."""
        began_s = time.monotonic()
        self._pace.begin()
        machine = state_chunks(past.metadata)
        pieces = encode_snapshot(
            past.slot, past.chain, past.genesis, past.sessions, machine, past.eras
        )
        with suppress(OSError):
            write_whole(self._file, self._paced(pieces), only_writer=True)
        now_s = time.monotonic()
        self._save_s = now_s + max(SAVE_S, SAVE_RATIO * (now_s - began_s))

    def _paced(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        for piece in pieces:
            yield piece
            self._pace.rest()

    def _forget(self) -> None:
        with suppress(OSError):  # then the next start finds the file unusable
            self._file.unlink(missing_ok=True)


def _bridge(before: Stored, after: Stored) -> Bridge | None:
    """The changes across the gap between two states; None if history has nothing before the gap."""
    if not before.slot:
        return None
    return Bridge(before.slot, difference(before.metadata, after.metadata))


def _stored_in(data: bytes, machine: str) -> Stored:
    """The state in a snapshot of the cluster's ``machine``. Raises :class:`SnapshotError` if
    ``data`` cannot be decoded."""
    snapshot = decode_snapshot(data)
    state, _ = metadata_in(snapshot.machine, machine)
    return Stored(
        snapshot.slot, snapshot.chain, snapshot.genesis, snapshot.sessions, state, snapshot.eras
    )
