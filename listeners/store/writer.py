"""Storing behind a listener: what it has applied goes to the store in batches, while it goes on."""

from __future__ import annotations

import logging
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import anyio

from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.file import StoreDiskError, StoreError, StoreMovedError
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.logs import log_event

BATCH_SLOTS_MAX: Final = 2048
"""Most slots in one transaction."""
BATCH_BYTES_MAX: Final = 8 << 20
"""A batch is closed when its values reach this many bytes (one larger value may stand alone)."""
PENDING_SLOTS_MAX: Final = 16 * BATCH_SLOTS_MAX
"""Above this many slots not yet stored, :meth:`StoreWriter.wait_for_capacity` waits. They are also what may
happen while the disk is full and still be in ``history`` afterwards."""
PENDING_BYTES_MAX: Final = 4 * BATCH_BYTES_MAX
"""As PENDING_SLOTS_MAX, in bytes of values."""
RETRY_S: Final = 1.0
"""Seconds between two tries to write to a disk that refused."""
ROOM_BYTES: Final = 1 << 20
"""A disk that refused must take so many bytes, and what is to be written, before it is tried."""
STALLED_S: Final = 30.0
"""After so many seconds without any progress of the store its backlog is dropped."""
NOTE_S: Final = 1.0
"""A tip that came without slots is written after this many seconds."""
REST_RATIO: Final = 5.0
"""After a small transaction the writer rests this many times as long as it took, unless somebody
waits for a slot: even a slow stream of slots then costs a listener a sixth of a core at most."""
REST_S_MAX: Final = 0.1
"""Longest such rest, in seconds: how late a slot may be in SQL that nobody waits for."""
REST_SLOTS_MAX: Final = 256
"""A backlog of this many slots ends the rest: a large transaction costs little for each slot."""


_log = logging.getLogger("trex.listener")
_R = TypeVar("_R")


class _Older(NamedTuple):
    """Slots to be added to ``commits`` and ``history`` by ``store()``."""

    store: Callable[[], bool]
    slots: Sequence[AppliedSlot]


class StoreWriter:
    """Stores what a listener has applied, behind it: one transaction at a time in one thread, each
    taking all that gathered during the last, so batches grow with the backlog.

    :meth:`add` never waits; the listener awaits :meth:`wait_for_capacity` before it applies more. While the disk
    refuses, the backlog grows up to its limit; then the listener gives its whole state in place of
    it. When :meth:`run` ends with an error, so does every wait.
    """

    def __init__(self, store: Store) -> None:
        self._store: Final = store
        self._thread: Final = Workers("trex-store")
        self._pending: deque[StoreBatch] = deque()
        self._pending_slots = 0
        self._pending_bytes = 0
        self._whole: Stored | None = None
        """To be stored before what is pending, in place of all that is there."""
        self._lacks_whole = False
        """What is pending does not continue the store."""
        self._older: _Older | None = None
        """To be stored when nothing newer waits."""
        self._fits = True
        self._note: StoreBatch | None = None
        self._tip = store.slot
        self._waiters = 0
        self._resting = False
        self._wake = anyio.Event()
        self._moved = anyio.Event()
        self._failure: StoreError | None = None
        self.refusal: StoreDiskError | None = None
        """Why nothing is stored now; None while all is well."""
        self.hurried = 0
        """Who waits for ``commits`` and ``history`` to be filled."""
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
        """``batch`` was applied. One without slots only tells a new tip, which is written with the
        next slots, or within NOTE_S."""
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
                    continue  # what is next is judged by where it is now
                await self._rest(time.monotonic() - began)
        except StoreError as error:
            self._failure = error
            raise
        finally:
            if self._failure is None:
                self._failure = StoreError(f"{self._store.path}: the listener has stopped")
            self._thread.close()
            self._tell()

    async def wait_for_capacity(self) -> bool:
        """Wait until the backlog is below PENDING_SLOTS_MAX and PENDING_BYTES_MAX. False if the
        store can only go on from the whole state: then call :meth:`reset`.
        Raises :class:`StoreError` if the store failed."""
        while not self._lacks_whole and (
            self._pending_slots >= PENDING_SLOTS_MAX or self._pending_bytes >= PENDING_BYTES_MAX
        ):
            with anyio.move_on_after(0 if self.refusal is not None else STALLED_S) as patience:
                await self._change()
            self._lacks_whole = patience.cancelled_caught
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
        """What was stored before the jump by which history came to lack slots. Only the first call
        after a jump answers."""
        past, self._store.past = self._store.past, None
        return past

    def is_filled(self, *, begin: bool = False) -> bool:
        """Whether ``commits`` and ``history`` are complete, or (``begin``) it is known at least
        where they begin."""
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
        """Begin :meth:`Store.fill`, in a transaction of its own, after what waits now; the disk may
        refuse meanwhile. One at a time: call :meth:`fitted` before the next."""
        await self.wait_stored(past.slot)
        assert self._older is None, "one fill at a time"
        self._older = _Older(partial(self._store.fill, begin, past, slots), slots)
        self._wake.set()

    async def fitted(self) -> bool:
        """Wait for the end of the :meth:`fill` under way, if there is one. False, once, if its
        slots did not continue the store."""
        while self._older is not None:
            await self._change()
        fits, self._fits = self._fits, True
        return fits

    def reset(self, whole: Stored, tip: int = 0) -> None:
        """Store ``whole`` in place of all that is there, then what is added after this. What is not
        stored yet is dropped: ``whole`` holds it."""
        self._pending.clear()
        self._pending_slots = self._pending_bytes = 0
        self._note = None
        self._tip = max(self._tip, tip, whole.slot)
        self._whole, self._lacks_whole = whole, False
        self._wake.set()

    async def _work(self) -> bool:
        """Wait for slots, or for NOTE_S with a tip to note. False: there are only older slots."""
        while self._whole is None and (self._lacks_whole or not self._pending):
            if self._older is not None:
                return False
            noted = self._note is None or self._lacks_whole
            with anyio.move_on_after(math.inf if noted else NOTE_S) as patience:
                self._wake = anyio.Event()
                await self._wake.wait()
            if patience.cancelled_caught and self._note is not None:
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
                self._tell()
                return
            transaction = partial(self._store.write, batch)
            size_bytes = 3 * _value_bytes(batch)  # a row, and in history the old and the new one
        await self._thread.run(self._in_thread, transaction, ROOM_BYTES + size_bytes)
        self.transactions += 1
        if self._whole is whole:
            self._whole = None
        if self._note is note:
            self._note = None
        self._drop_stored()
        self._took()

    async def _store_older(self, older: _Older) -> None:
        size_bytes = 3 * sum(slot.size_bytes for slot in older.slots)
        self._fits = await self._thread.run(self._in_thread, older.store, ROOM_BYTES + size_bytes)
        self._older = None
        self._took()

    def _took(self) -> None:
        """The disk took a transaction."""
        if self.refusal is not None:
            self.refusal = None
            log_event(_log, logging.INFO, "listener.store.resumed", {"stored": self.stored})
        self._tell()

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
        return StoreBatch(tuple(slots), last.sessions, last.metadata, last.applied, self._tip)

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
        """Let small transactions gather into a larger one, while nobody waits."""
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
        await anyio.lowlevel.checkpoint()  # else a stop looks like a failure to who was cancelled
        if self._failure is not None:
            raise self._failure
        await moved.wait()

    def _refused(self, error: StoreDiskError) -> None:
        if str(error) != str(self.refusal):
            log_event(_log, logging.WARNING, "listener.store.refused", {"why": str(error)})
        self.refusal = error
        self._tell()

    def _tell(self) -> None:
        moved, self._moved = self._moved, anyio.Event()
        moved.set()


def _value_bytes(batch: StoreBatch) -> int:
    return sum(slot.size_bytes for slot in batch.slots)
