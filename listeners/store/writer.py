"""Writes the slots that a listener has applied to its DuckDB file, in batches and in a background
thread, so that the listener can keep applying new slots.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import anyio
from msgspec.structs import replace

from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.file import StoreDiskError, StoreError, StoreMovedError
from trex_paxos.listeners.store.history import Bridge
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.listeners.store.stalls import StallWatch
from trex_paxos.runtime.aio.disk_calls import why_stalled
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.output.logs import log_event

BATCH_SLOTS_MAX: Final = 2048
"""Maximum number of slots in one transaction."""
BATCH_BYTES_MAX: Final = 8 << 20
"""A batch is closed when its values reach this many bytes (one larger value may stand alone)."""
PENDING_SLOTS_MAX: Final = 16 * BATCH_SLOTS_MAX
"""Backlog of unstored slots at which :meth:`StoreWriter.wait_for_capacity` waits. This is also the
number of slots that can pass while the disk is full and still be in ``history`` afterwards."""
PENDING_BYTES_MAX: Final = 4 * BATCH_BYTES_MAX
"""As PENDING_SLOTS_MAX, in bytes of values."""
RETRY_S: Final = 1.0
"""Seconds between two attempts to write to a disk that refused a write."""
SPARE_BYTES: Final = 1 << 20
"""Free space that a disk must have after a refused write, in addition to the size of the
transaction, before the transaction is retried."""
STALLED_S: Final = 30.0
"""Seconds without any progress of the store after which the backlog is dropped."""
COMMIT_S: Final = 5.0
"""Seconds for which an applied slot may wait for a transaction. Even the smallest transaction takes
some tens of milliseconds. No reader waits for this time: see :meth:`StoreWriter.flush`."""
COMMIT_SLOTS: Final = 1024
"""A backlog of this many slots is stored at once: a large transaction is cheap per slot."""
COMMIT_BYTES: Final = 1 << 20
"""As COMMIT_SLOTS, in bytes of values."""
NOTE_S: Final = 1.0
"""A new tip (the newest committed slot) that came without slots is written after this many
seconds."""
PAUSE_S_MAX: Final = 120.0
"""Seconds for which the writer may pause while the store's files are copied. The copy fails
after that, or once 16,384 slots or 16 MiB of changes are waiting."""
REST_RATIO: Final = 5.0
"""Pause after a refused transaction, as a multiple of that transaction's duration."""


_log = logging.getLogger("trex.listener")
_R = TypeVar("_R")


class _Older(NamedTuple):
    """Slots to be added to ``commits`` and ``history`` by ``store()``."""

    store: Callable[[], bool]
    slots: Sequence[AppliedSlot]


class StoreWriter:
    """The task that stores a listener's applied slots. The task runs one transaction at a time in
    one thread: every COMMIT_S, or sooner if the backlog is large or a caller waits. Each
    transaction takes all slots that arrived since the previous one, so batches grow with the
    backlog.

    :meth:`add` never waits. The listener awaits :meth:`wait_for_capacity` before applying more.
    While the disk refuses writes, the backlog grows to the limit, and then the listener replaces
    the backlog with the whole state. If :meth:`run` ends with an error, every wait raises that
    error.
    """

    def __init__(self, store: Store) -> None:
        self._store: Final = store
        self._thread: Final = Workers("trex-store")
        self._pending: deque[StoreBatch] = deque()
        self._pending_slots = 0
        self._pending_bytes = 0
        self._whole: Stored | None = None
        """A state that replaces the stored state, to be stored before the pending batches."""
        self._lacks_whole = False
        """True if the pending batches do not continue the store, so that a whole state is
        needed."""
        self._older: _Older | None = None
        """Slots of the backfill, to be stored after the newer slots that are waiting."""
        self._fits = True
        self._note: StoreBatch | None = None
        self._tip = store.slot
        self._waiters = 0
        self._since_s = 0.0
        """When the oldest of the pending slots arrived or, without any, the pending tip."""
        self._wake = Waker()
        self._files: Final = asyncio.Lock()
        """Held while the store's files may be written, and during a pause."""
        self._pause: anyio.CancelScope | None = None
        self._moved = anyio.Event()
        self._failure: StoreError | None = None
        self.refusal: StoreDiskError | None = None
        """The reason why nothing is being stored; None if storing works."""
        self._stall: Final = StoreDiskError(why_stalled(store.path))
        self.hurried = 0
        """Number of callers that wait for ``commits`` and ``history`` to be filled."""
        self.transactions = 0
        """Transactions so far."""
        if store.refusal is not None:
            self._refused(store.refusal)

    @property
    def stored(self) -> int:
        """The stored slot."""
        return self._store.slot

    @property
    def stalls(self) -> StallWatch:
        """The watch for stalls of the store's disk."""
        return self._store.stalls

    @property
    def wanted_from(self) -> int:
        """As :attr:`Store.wanted_from`."""
        return self._store.wanted_from

    @property
    def machine(self) -> str:
        """As :attr:`Store.machine`."""
        return self._store.machine

    @property
    def jumped_to(self) -> int:
        """As :attr:`Store.jumped_to`."""
        return self._store.jumped_to

    @property
    def filled(self) -> int | None:
        """As :attr:`Store.filled`."""
        return self._store.filled

    def add(self, batch: StoreBatch) -> None:
        """Queue an applied batch. A batch without slots only carries a new tip (the newest
        committed slot), which is written with the next slots, or within NOTE_S."""
        if not batch.slots and batch.tip <= self._tip:
            return
        is_first = not self._pending if batch.slots else self._note is None
        if batch.slots:
            self._pending.append(batch)
            self._pending_slots += len(batch.slots)
            self._pending_bytes += _value_bytes(batch)
        self._tip = max(self._tip, batch.tip)
        self._note = batch
        self._limit_pause()
        if is_first:
            self._since_s = anyio.current_time()
        if is_first or self._is_urgent:
            self._wake.wake()

    async def run(self) -> None:
        """Store until cancelled; a transaction under way is finished first, unless the disk has
        stalled. Raises :class:`StoreError` when a transaction fails for another reason than the
        disk, unless the store is optional."""
        try:
            while True:
                await self._wait_for_work()
                try:
                    async with self._files:
                        began = time.monotonic()
                        await self._do_next()
                except StoreDiskError as error:
                    # The time of a stall was no work, and must not delay the recovery.
                    took_s = 0 if self.refusal is self._stall else time.monotonic() - began
                    self._refused(error)
                    await anyio.sleep(max(RETRY_S, REST_RATIO * took_s))
                except StoreMovedError:
                    continue  # the next batch is chosen by the file's new slot
        except StoreError as error:
            if self._store.is_optional:
                self._refused(StoreDiskError(f"{error} `trex agent reload` tries again"))
                await anyio.sleep_forever()
            self._failure = error
            raise
        finally:
            if self._failure is None:
                self._failure = StoreError(f"{self._store.path}: the listener has stopped")
            self._thread.close()
            self._notify()

    async def _do_next(self) -> None:
        if self._is_due():
            await self._store_next()
        elif self._is_stopped_at_rest:
            await self._transact(self._store.resume, SPARE_BYTES)
            self._succeeded()
        elif self._store.is_untidy:
            await self._work(self._store.tidy)
        if self._older is not None:
            await self._store_older(self._older)

    @property
    def is_paused(self) -> bool:
        """True during :meth:`pause`."""
        return self._pause is not None

    async def pause(self, during: Callable[[], Awaitable[None]]) -> bool:
        """Await ``during`` between two transactions. Returns False if it was cancelled, after
        PAUSE_S_MAX or because the backlog grew too much, or if the writer has stopped meanwhile."""
        with anyio.move_on_after(PAUSE_S_MAX) as scope:  # also if a stalled disk holds the files
            async with self._files:
                self._pause = scope
                try:
                    self._limit_pause()
                    await during()
                finally:
                    self._pause = None
        return not scope.cancelled_caught and self._failure is None

    def _limit_pause(self) -> None:
        """End a pause well before the backlog would make the listener wait."""
        share = max(
            self._pending_slots / PENDING_SLOTS_MAX, self._pending_bytes / PENDING_BYTES_MAX
        )
        if self._pause is not None and share >= 0.5:
            self._pause.cancel()

    async def wait_for_capacity(self) -> bool:
        """Wait until the backlog is below PENDING_SLOTS_MAX and PENDING_BYTES_MAX. Returns False if
        the store can only continue from the whole state: then call :meth:`reset`. Raises
        :class:`StoreError` if the store failed."""
        while not self._lacks_whole and (
            self._pending_slots >= PENDING_SLOTS_MAX or self._pending_bytes >= PENDING_BYTES_MAX
        ):
            with anyio.move_on_after(0 if self.refusal is not None else STALLED_S) as timeout:
                await self._change()
            self._lacks_whole = timeout.cancelled_caught
        return not self._lacks_whole

    async def wait_stored(self, slot: int) -> None:
        """Wait until ``slot`` is stored. Raises :class:`StoreError` if the store failed."""
        await self._hurry_while(lambda: self._store.slot < slot)

    async def flush(self, slot: int) -> None:
        """Have ``slot``, which is applied, stored now, and wait for that unless the disk refuses.
        Raises :class:`StoreError` if the store failed."""
        await self._hurry_while(lambda: self._store.slot < slot and self.refusal is None)

    async def _hurry_while(self, is_waiting: Callable[[], bool]) -> None:
        if not is_waiting():
            return
        self._waiters += 1
        self._wake.wake()
        try:
            while is_waiting():
                await self._change()
        finally:
            self._waiters -= 1

    def left(self) -> Stored | None:
        """The state that was stored before a snapshot skipped slots, from which those slots can be
        replayed; None if unknown. Only the first call after such a snapshot returns that state."""
        past, self._store.past = self._store.past, None
        return past

    def is_filled(self, *, begin: bool = False) -> bool:
        """True if ``commits`` and ``history`` are complete or, with ``begin``, if at least their
        first slot is known."""
        return self._store.filled is None or (begin and self._store.begun)

    async def wait_filled(self, *, begin: bool = False) -> None:
        """Wait for :meth:`is_filled`. Raises :class:`StoreError` if the store failed."""
        self.hurried += 1
        try:
            while not self.is_filled(begin=begin):
                await self._change()
        finally:
            self.hurried -= 1

    async def wait_missing(self) -> None:
        """Wait until ``commits`` and ``history`` lack slots. Raises :class:`StoreError` if the
        store failed."""
        while self._store.filled is None:
            await self._change()

    async def fill(
        self, begin: int, past: Stored, slots: Sequence[AppliedSlot], bridge: Bridge | None = None
    ) -> None:
        """Queue :meth:`Store.fill` as a separate transaction, after the slots that are waiting. The
        fill stays queued while the disk refuses writes. Call :meth:`fitted` before the next fill.
        """
        await self.wait_stored(past.slot)
        assert self._older is None, "one fill at a time"
        self._older = _Older(partial(self._store.fill, begin, past, slots, bridge), slots)
        self._wake.wake()

    async def fitted(self) -> bool:
        """Wait for the queued :meth:`fill`, if there is one. Returns False, once, if the fill's
        slots did not continue the store."""
        while self._older is not None:
            await self._change()
        fits, self._fits = self._fits, True
        return fits

    def reset(self, whole: Stored, tip: int = 0) -> None:
        """Queue a replacement of the stored state by ``whole``; batches added later follow that
        state. ``tip`` is the newest committed slot. Pending batches are dropped, because ``whole``
        includes them."""
        self._pending.clear()
        self._pending_slots = self._pending_bytes = 0
        self._note = None
        self._tip = max(self._tip, tip, whole.slot)
        self._whole, self._lacks_whole = whole, False
        self._wake.wake()

    @property
    def _is_urgent(self) -> bool:
        """True if the pending slots must not wait for COMMIT_S."""
        return (
            self._waiters > 0
            or self._older is not None
            or self.refusal is not None
            or self._pending_slots >= COMMIT_SLOTS
            or self._pending_bytes >= COMMIT_BYTES
        )

    def _due_s(self) -> float | None:
        """When the next transaction for new slots is due, by the loop's clock; None: never."""
        if self._whole is not None:
            return 0.0
        if self._lacks_whole:
            return None
        if self._pending:
            return 0.0 if self._is_urgent else self._since_s + COMMIT_S
        return None if self._note is None else self._since_s + NOTE_S

    def _is_due(self) -> bool:
        due_s = self._due_s()
        return due_s is not None and anyio.current_time() >= due_s

    @property
    def _is_stopped_at_rest(self) -> bool:
        """True if the store has stopped, and no waiting transaction will try the disk again."""
        has_work = self._due_s() is not None or self._older is not None or self._lacks_whole
        return self.refusal is not None and not has_work

    async def _wait_for_work(self) -> None:
        """Wait until new slots are due, or the backfill or the store has work."""
        while not (
            self._is_due()
            or self._older is not None
            or self._store.is_untidy
            or self._is_stopped_at_rest
        ):
            await self._wake.wait(self._due_s())

    async def _store_next(self) -> None:
        """Write one transaction: the whole state if :meth:`reset` has queued one, else the next
        batch. If that batch begins after a gap, write nothing, and note that the whole state is
        needed."""
        whole, note = self._whole, self._note
        began_s = anyio.current_time()
        newest = self._pending[-1].slots[-1].slot if self._pending else 0
        if whole is not None:
            transaction = partial(self._store.reset, *whole, tip=self._tip)
            size_bytes = whole.metadata.row_bytes
        else:
            batch = self._next_batch()
            if batch is None:
                self._lacks_whole = True
                self._notify()
                return
            transaction = partial(self._store.write, batch)
            size_bytes = 3 * _value_bytes(batch)  # a row, and in history the old and the new row
        await self._transact(transaction, SPARE_BYTES + size_bytes)
        self.transactions += 1
        if self._whole is whole:
            self._whole = None
        if self._note is note:
            self._note = None
        self._drop_stored()
        if whole is None and self._store.slot >= newest:
            self._since_s = began_s  # all that is pending now came during the transaction
        self._succeeded()

    async def _store_older(self, older: _Older) -> None:
        size_bytes = 3 * sum(slot.size_bytes for slot in older.slots)
        self._fits = await self._transact(older.store, SPARE_BYTES + size_bytes)
        self._older = None
        self._succeeded()

    def _succeeded(self) -> None:
        """Record that a transaction succeeded."""
        if self.refusal is not None:
            self.refusal = None
            log_event(_log, logging.INFO, "listener.store.resumed", {"stored": self.stored})
        self._notify()

    def _next_batch(self) -> StoreBatch | None:
        """As many of the pending batches as fit one transaction; None if they begin after a gap."""
        self._drop_stored()
        last = self._note
        slots: list[AppliedSlot] = []
        size_bytes = 0
        for batch in self._pending:
            size_bytes += _value_bytes(batch)
            if slots and (
                len(slots) + len(batch.slots) > BATCH_SLOTS_MAX or size_bytes > BATCH_BYTES_MAX
            ):
                break
            slots.extend(batch.slots)
            last = batch
        assert last is not None, "something is pending"
        if slots:
            stored = self._store.slot - slots[0].slot + 1
            if stored < 0:
                return None
            del slots[:stored]
        return replace(last, slots=tuple(slots), tip=self._tip)

    def _drop_stored(self) -> None:
        while self._pending and self._pending[0].slots[-1].slot <= self._store.slot:
            batch = self._pending.popleft()
            self._pending_slots -= len(batch.slots)
            self._pending_bytes -= _value_bytes(batch)

    async def _transact(self, transaction: Callable[[], _R], size_bytes: int) -> _R:
        return await self._work(partial(self._in_thread, transaction, size_bytes))

    async def _work(self, work: Callable[[], _R]) -> _R:
        """Do ``work`` in the thread. A disk that stalls meanwhile counts as one that refuses."""

        def alone() -> _R:
            with self._store.in_use:
                return work()

        on_stall = partial(self._refused, self._stall)
        return await self._store.stalls.run(self._thread, alone, on_stall)

    def _in_thread(self, transaction: Callable[[], _R], size_bytes: int) -> _R:
        if self.refusal is not None:
            self._store.try_disk(size_bytes)
        return transaction()

    async def _change(self) -> None:
        moved = self._moved
        await anyio.lowlevel.checkpoint()  # else a cancelled caller takes a stop for a failure
        if self._failure is not None:
            raise self._failure
        await moved.wait()

    def _refused(self, error: StoreDiskError) -> None:
        if str(error) != str(self.refusal):
            log_event(_log, logging.WARNING, "listener.store.refused", {"why": str(error)})
        self.refusal = error
        self._notify()

    def _notify(self) -> None:
        moved, self._moved = self._moved, anyio.Event()
        moved.set()


def _value_bytes(batch: StoreBatch) -> int:
    return sum(slot.size_bytes for slot in batch.slots)
