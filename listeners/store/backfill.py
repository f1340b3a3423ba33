"""History behind a listener: slots that it skipped are added to ``commits`` and ``history``.

A listener that begins, or is far behind, takes the newest snapshot for its state, so that it is
ready within seconds. What it skipped is filled in behind it: fetched from the voters' archives in
order, applied to a state of its own, and given to the writer, which stores newer slots first. It
has a thread, which rests so that it takes a share of one core at most, a larger one while a query
waits for what is missing. Archives, too, answer it after everybody else.

The state that has been reached is written to a file (HISTORY_FILE) now and then. A restart goes on
from there, or from the beginning of the log if the file is lost. If the log no longer reaches back,
history begins at the oldest snapshot of the voters.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio
import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.metadata.state import EMPTY, state_chunks, state_from
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, SnapshotError, decode_snapshot, encode_snapshot
from trex_paxos.core.wire.messages import CatchupEntries, SnapshotOffer
from trex_paxos.listeners.source.catchup import CatchupError
from trex_paxos.listeners.source.network import Archives, Newest
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.listeners.store.writer import StoreWriter
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.logs import log_event

HISTORY_FILE: Final = "history.state"
"""Beside the store, while its history is being filled: a snapshot of the state reached."""
REST_RATIO: Final = 2.0
"""It rests so many times as long as it worked: it takes a third of a core."""
REST_RATIO_WAITED: Final = 0.1
"""The same while a query waits for history."""
SLICE_SLOTS: Final = 32
"""Slots applied between two rests: about a millisecond in which the listener cannot go on."""
FILL_SLOTS: Final = 1024
"""About so many slots are stored in one transaction: newer ones wait for it."""
STRIDE_WAITED: Final = 4
"""While a query waits for history, slices and transactions have so many times as many slots."""
FILL_BYTES: Final = 4 << 20
"""About so many bytes of values are in one transaction at most."""
SAVE_S: Final = 10.0
"""Seconds between two times that the state is written to its file, at least."""
SAVE_RATIO: Final = 30.0
"""As SAVE_S, in multiples of the time that it took."""
PAUSE_S: Final = 0.1
PAUSE_S_MAX: Final = 5.0
"""First and longest pause after archives that could not help, in seconds; it doubles."""

_RESTING: Final = threading.Lock()
"""The listeners of a process rest one after the other, so all together take about half a core."""
_log = logging.getLogger("trex.listener")


class _Pace:
    """Keeps a thread at its share of the processor."""

    def __init__(self, writer: StoreWriter) -> None:
        self._writer: Final = writer
        self.stopped = False
        self._worked_s = 0.0

    def begin(self) -> None:
        """The thread begins to work."""
        self._worked_s = time.thread_time()

    def rest(self) -> None:
        """Rest for what was done since the last time."""
        ratio = REST_RATIO_WAITED if self._writer.hurried else REST_RATIO
        worked_s = time.thread_time() - self._worked_s
        if not self.stopped:
            with _RESTING:
                time.sleep(ratio * worked_s)
        self.begin()


class Backfill:
    """Fills what ``writer`` lacks of history from ``archives``. ``voters`` says who can be asked;
    ``directory`` is that of the store."""

    def __init__(
        self,
        cluster_id: bytes,
        writer: StoreWriter,
        archives: Archives,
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
        """When the state is written again, by the monotonic clock."""

    async def run(self) -> None:
        """Fill whenever something is missing, until cancelled. Raises ``StoreError`` if the store
        failed, ``ContradictionError`` if voters contradict each other."""
        try:
            while True:
                if self._writer.filled is None:
                    await self._thread.run(self._forget)
                    await self._writer.wait_missing()
                held: dict[str, object] = {"filled": self._writer.filled}
                held["stored"] = self._writer.stored
                log_event(_log, logging.INFO, "listener.history.filling", held)
                await self._fill(await self._thread.run(self._begin))
                if self._writer.filled is None:
                    log_event(_log, logging.INFO, "listener.history.filled", {})
        finally:
            self._pace.stopped = True
            self._thread.close()
            with anyio.CancelScope(shield=True):
                await self._archives.aclose()

    async def _fill(self, past: Stored) -> None:
        """Add all that follows ``past``. Returns early if that does not fit the store."""
        past = await self._nearer(past)
        begin = past.slot + 1
        since, slots, size_bytes = past, list[AppliedSlot](), 0
        while self._writer.filled is not None:
            answer = await self._ask(past.slot + 1)
            if isinstance(answer, Stored):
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
            await self._writer.fill(begin, since, slots)
            # While a query waits, the next slots are fetched and applied as these are stored,
            # unless these may be the last that are missing.
            if not self._writer.hurried or past.slot >= self._writer.jumped_to:
                if not await self._writer.fitted():
                    break
                since = past
            if time.monotonic() >= self._save_s and self._writer.filled is not None:
                await self._thread.run(self._save, since)  # which is stored
            since, slots, size_bytes = past, [], 0
        else:
            return
        await self._writer.fitted()
        await self._thread.run(self._forget)  # the file was of another store
        await anyio.sleep(PAUSE_S)

    @property
    def _stride(self) -> int:
        return STRIDE_WAITED if self._writer.hurried else 1

    async def _nearer(self, past: Stored) -> Stored:
        """``past``, or the state in a later snapshot if no slot up to that one is wanted."""
        if self._writer.wanted_from > past.slot + 1 and isinstance(self._archives, Newest):
            voters = self._voters()
            voter = voters[self._turn % len(voters)]
            with suppress(CatchupError, SnapshotError):  # else it takes longer
                offer = await self._archives.newest(voter, past.slot + 1)
                if isinstance(offer, SnapshotOffer) and offer.slot < self._writer.wanted_from:
                    return await self._downloaded(offer)
        return past

    async def _downloaded(self, offer: SnapshotOffer) -> Stored:
        data = await self._archives.snapshot(offer, self._voters())
        return await self._thread.run(_stored_in, data)

    async def _ask(self, first: int) -> CatchupEntries | Stored:
        """Entries from slot ``first`` on; none if all that is stored is older. If no voter's log
        reaches back so far, the state in the oldest snapshot."""
        pause_s = PAUSE_S
        oldest: SnapshotOffer | None = None
        asked = 0
        while True:
            voters = self._voters()
            voter = voters[self._turn % len(voters)]
            asked += 1
            try:
                answer = await self._archives.entries(voter, first)
                if isinstance(answer, CatchupEntries):
                    if answer.values or first > self._writer.stored:
                        return answer
                elif isinstance(answer, SnapshotOffer):
                    oldest = min(answer, oldest or answer, key=lambda offer: offer.slot)
                if oldest is not None and asked >= len(voters):
                    offer, oldest = oldest, None
                    return await self._downloaded(offer)
            except (CatchupError, SnapshotError) as error:
                reason = {"voter": voter, "first": first, "reason": str(error)}
                log_event(_log, logging.INFO, "listener.history.failed", reason)
            self._turn += 1
            if asked >= len(voters):
                await anyio.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - spreads load
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    # --- in the thread

    def _begin(self) -> Stored:
        """The newest state from which what is missing can be made."""
        past = self._writer.left()
        if past is not None:
            self._save(past)
            return past
        try:
            past = _stored_in(self._file.read_bytes())
        except (OSError, SnapshotError):
            return self._first
        return past if past.slot <= (self._writer.filled or 0) else self._first

    def _replayed(
        self, past: Stored, values: tuple[bytes, ...]
    ) -> tuple[Stored, list[AppliedSlot]]:
        """The state once ``values`` are applied after ``past``, and what each of them changed."""
        replica = past.replica()
        machine = replica.machine
        self._pace.begin()
        first = past.slot + 1
        run = FixedRun(first, past.chain, values, chain_run(past.chain, first, values))
        slots, slice_slots = [], SLICE_SLOTS * self._stride
        for slot, data, _ in replica.apply(run):
            changes, machine.changes = machine.changes, ()  # not every slot reaches the machine
            slots.append(AppliedSlot(slot, replica.value, len(data), replica.chain, changes))
            if slot % slice_slots == 0:
                self._pace.rest()
        return Stored.of(replica), slots

    def _save(self, past: Stored) -> None:
        """Write ``past`` to the file. If the disk refuses, a restart begins further back."""
        began_s = time.monotonic()
        self._pace.begin()
        machine = state_chunks(past.metadata)
        draft = self._file.with_name(f".{HISTORY_FILE}")
        try:
            with draft.open("wb") as file:
                for piece in encode_snapshot(
                    past.slot, past.chain, past.genesis, past.sessions, machine, past.eras
                ):
                    file.write(piece)
                    self._pace.rest()
            draft.replace(self._file)  # not synced: what a crash leaves in part is not read
        except OSError:
            draft.unlink(missing_ok=True)
        now_s = time.monotonic()
        self._save_s = now_s + max(SAVE_S, SAVE_RATIO * (now_s - began_s))

    def _forget(self) -> None:
        with suppress(OSError):  # then it is found to be of no use at the next start
            self._file.unlink(missing_ok=True)


def _stored_in(data: bytes) -> Stored:
    """The state in a snapshot. Raises :class:`SnapshotError`."""
    snapshot = decode_snapshot(data)
    try:
        state = state_from(snapshot.machine)
    except (ValueError, msgspec.MsgspecError) as error:
        raise SnapshotError(f"the metadata in it cannot be decoded: {error}") from error
    return Stored(
        snapshot.slot, snapshot.chain, snapshot.genesis, snapshot.sessions, state, snapshot.eras
    )
