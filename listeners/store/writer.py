"""The store's writer: it stores applied slots in batches, while the listener continues."""

from __future__ import annotations

import logging
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import anyio
from msgspec.structs import replace

from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.file import StoreDiskError, StoreError, StoreMovedError
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.logs import log_event

BATCH_SLOTS_MAX: Final = 2048
"""Maximum number of slots in one transaction."""
BATCH_BYTES_MAX: Final = 8 << 20
"""A batch is closed when its values reach this many bytes (one larger value may stand alone)."""
PENDING_SLOTS_MAX: Final = 16 * BATCH_SLOTS_MAX
"""Backlog of unstored slots at which :meth:`StoreWriter.wait_for_capacity` waits. It is also the
number of slots that can pass while the disk is full and still be in ``history`` afterwards."""
PENDING_BYTES_MAX: Final = 4 * BATCH_BYTES_MAX
"""As PENDING_SLOTS_MAX, in bytes of values."""
RETRY_S: Final = 1.0
"""Seconds between two attempts to write to a disk that refused a write."""
SPARE_BYTES: Final = 1 << 20
"""Free space that a disk must have after a refused write, in addition to the size of the
transaction, before the transaction is retried."""
STALLED_S: Final = 30.0
"""Seconds without any progress of the store after which its backlog is dropped."""
NOTE_S: Final = 1.0
"""A tip that came without slots is written after this many seconds."""
REST_RATIO: Final = 5.0
"""Pause after a small transaction, as a multiple of its duration. There is no pause while a caller
waits for a slot. So even a slow stream of slots costs at most a sixth of a core."""
REST_S_MAX: Final = 0.1
"""The longest such pause, in seconds. It bounds how late a slot appears in SQL if no caller waits
for it."""
REST_SLOTS_MAX: Final = 256
"""A backlog of this many slots ends the pause: a large transaction is cheap per slot."""


_log = logging.getLogger("trex.listener")
_R = TypeVar("_R")


class _Older(NamedTuple):
    """Slots to be added to ``commits`` and ``history`` by ``store()``."""

    store: Callable[[], bool]
    slots: Sequence[AppliedSlot]


class StoreWriter:
    """The task that stores a listener's applied slots. It runs one transaction at a time in one
    thread. Each takes all slots that arrived during the previous one, so batches grow with the
    backlog.

    :meth:`add` never waits. The listener awaits :meth:`wait_for_capacity` before it applies more.
    While the disk refuses writes, the backlog grows to its limit, and then the listener replaces it
    with its whole state. If :meth:`run` ends with an error, every wait raises that error.
    """

    def __init__(self, store: Store) -> None:
        self._store: Final = store
        self._thread: Final = Workers("trex-store")
        self._pending: deque[StoreBatch] = deque()
        self._pending_slots = 0
        self._pending_bytes = 0
        self._whole: Stored | None = None
        """A state that replaces the store's, to be stored before the pending batches."""
        self._lacks_whole = False
        """Whether the pending batches do not continue the store, so that a whole state is
        needed."""
        self._older: _Older | None = None
        """Slots of the backfill, to be stored after the newer slots that are waiting."""
        self._fits = True
        self._note: StoreBatch | None = None
        self._tip = store.slot
        self._waiters = 0
        self._resting = False
        self._wake = anyio.Event()
        self._moved = anyio.Event()
        self._failure: StoreError | None = None
        self.refusal: StoreDiskError | None = None
        """The reason why nothing is being stored; None if storing works."""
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
    def coming(self) -> int:
        """The slot of a whole state that is about to be stored; 0: there is none, or the disk
        refuses."""
        return 0 if self._whole is None or self.refusal is not None else self._whole.slot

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

    @property
    def backlog_slots(self) -> int:
        """Slots added and not yet in a finished transaction."""
        return self._pending_slots

    def add(self, batch: StoreBatch) -> None:
        """Queue an applied batch. A batch without slots only carries a new tip, which is written
        with the next slots, or within NOTE_S."""
        if batch.slots:
            self._pending.append(batch)
            self._pending_slots += len(batch.slots)
            self._pending_bytes += _value_bytes(batch)
        elif batch.tip <= self._tip:
            return
        self._tip = max(self._tip, batch.tip)
        self._note = batch
        if not self._resting or self._pending_slots >= REST_SLOTS_MAX:
            self._wake.set()

    async def run(self) -> None:
        """Store until cancelled; a transaction under way is finished first. Raises
        :class:`StoreError` when one fails for another reason than the disk."""
        try:
            while True:
                is_new = await self._work()
                began = time.monotonic()
                try:
                    if is_new:
                        await self._store_next()
                    if self._older is not None:
                        await self._store_older(self._older)
                except StoreDiskError as error:
                    self._refused(error)
                    await anyio.sleep(max(RETRY_S, REST_RATIO * (time.monotonic() - began)))
                    continue
                except StoreMovedError:
                    continue  # the next batch is chosen by the file's new slot
                await self._rest(time.monotonic() - began)
        except StoreError as error:
            self._failure = error
            raise
        finally:
            if self._failure is None:
                self._failure = StoreError(f"{self._store.path}: the listener has stopped")
            self._thread.close()
            self._notify()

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
        if self._store.slot >= slot:
            return
        self._waiters += 1
        self._wake.set()
        try:
            while self._store.slot < slot:
                await self._change()
        finally:
            self._waiters -= 1

    def left(self) -> Stored | None:
        """The stored state before the jump that left a gap in history. Only the first call after a
        jump returns it."""
        past, self._store.past = self._store.past, None
        return past

    def is_filled(self, *, begin: bool = False) -> bool:
        """Whether ``commits`` and ``history`` are complete or, with ``begin``, whether at least
        their first slot is known."""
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

    async def fill(self, begin: int, past: Stored, slots: Sequence[AppliedSlot]) -> None:
        """Queue :meth:`Store.fill` as a separate transaction, after the slots that are waiting. It
        stays queued while the disk refuses writes. Call :meth:`fitted` before the next fill."""
        await self.wait_stored(past.slot)
        assert self._older is None, "one fill at a time"
        self._older = _Older(partial(self._store.fill, begin, past, slots), slots)
        self._wake.set()

    async def fitted(self) -> bool:
        """Wait for the queued :meth:`fill`, if there is one. Returns False, once, if its slots did
        not continue the store."""
        while self._older is not None:
            await self._change()
        fits, self._fits = self._fits, True
        return fits

    def reset(self, whole: Stored, tip: int = 0) -> None:
        """Replace the stored state with ``whole``; batches added later follow it. Pending batches
        are dropped, because ``whole`` includes them."""
        self._pending.clear()
        self._pending_slots = self._pending_bytes = 0
        self._note = None
        self._tip = max(self._tip, tip, whole.slot)
        self._whole, self._lacks_whole = whole, False
        self._wake.set()

    async def _work(self) -> bool:
        """Wait for slots, or for NOTE_S if only a tip is pending. Returns False if only the
        backfill has work."""
        while self._whole is None and (self._lacks_whole or not self._pending):
            if self._older is not None:
                return False
            noted = self._note is None or self._lacks_whole
            with anyio.move_on_after(math.inf if noted else NOTE_S) as timeout:
                self._wake = anyio.Event()
                await self._wake.wait()
            if timeout.cancelled_caught and self._note is not None:
                return True
        return True

    async def _store_next(self) -> None:
        """One transaction: the whole state if there is one, else the next batch."""
        whole, note = self._whole, self._note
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
            size_bytes = 3 * _value_bytes(batch)  # a row, and in history the old and the new one
        await self._thread.run(self._in_thread, transaction, SPARE_BYTES + size_bytes)
        self.transactions += 1
        if self._whole is whole:
            self._whole = None
        if self._note is note:
            self._note = None
        self._drop_stored()
        self._succeeded()

    async def _store_older(self, older: _Older) -> None:
        size_bytes = 3 * sum(slot.size_bytes for slot in older.slots)
        self._fits = await self._thread.run(self._in_thread, older.store, SPARE_BYTES + size_bytes)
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

    def _in_thread(self, transaction: Callable[[], _R], size_bytes: int) -> _R:
        if self.refusal is not None:
            self._store.try_disk(size_bytes)
        return transaction()

    async def _rest(self, took_s: float) -> None:
        """Pause so that small batches combine into a larger one, unless a caller waits."""
        self._resting = True
        with anyio.move_on_after(min(REST_RATIO * took_s, REST_S_MAX)):
            while (
                not self._waiters and self._older is None and self._pending_slots < REST_SLOTS_MAX
            ):
                self._wake = anyio.Event()
                await self._wake.wait()
        self._resting = False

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
