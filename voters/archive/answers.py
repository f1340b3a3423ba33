"""Builds the responses to catch-up requests from one voter's journal and snapshots."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from trex_paxos.core.snapshot import DIGEST_BYTES, SnapshotError, decode_snapshot
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.frames import FrameError, Identity
from trex_paxos.core.wire.messages import (
    HISTORY_BUSY,
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    SNAPSHOT_SLOTS,
    AcceptedRequest,
    AcceptedSlot,
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotRequest,
)
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.voters.archive.chunk_cache import Chunk, Chunks
from trex_paxos.voters.archive.downloads import Downloads
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.reader import BASE_SLOTS, Cursor, DamagedError, Files
from trex_paxos.voters.storage.segments import segment_name
from trex_paxos.voters.storage.snapshots import snapshot_name

OFFER_S: Final = 3.0
"""Seconds that a request waits while a snapshot is read for the first time. After this time the
follower is referred to another archive. A follower's own deadline is longer.
"""
SNAPSHOT_CHUNK_BYTES: Final = 1 << 18
"""Bytes of one SnapshotChunk."""
FAR_BEHIND_SLOTS: Final = 64 * SNAPSHOT_SLOTS
"""A follower that lacks more slots than this is offered a snapshot even if the log has the slots:
replaying so many would take minutes.
"""
PAST_REST: Final = 2.0
"""The pause after an answer to a request for old slots that fill a listener's history, as a
multiple of the time that answer took. History requests thus use at most a third of this process."""
PAST_WAITING_MAX: Final = 8
"""Maximum number of waiting history requests; further ones are referred to another archive."""
SLICE_ENTRIES: Final = 64
"""Journal entries read before other connections get a turn."""
LOG_S: Final = 1.0
"""Minimum seconds between two log entries about dropped connections, or about the same disk error.
Followers may retry a failed request at once."""

assert BASE_SLOTS <= SNAPSHOT_SLOTS < FAR_BEHIND_SLOTS, "bases are finer than snapshots"


class Archive:
    """Answers catch-up requests from the files of one voter. Committed slots and snapshot offers
    are signed with that voter's key.
    """

    def __init__(
        self,
        paths: VoterPaths,
        cluster_id: bytes,
        signer: Signer,
        *,
        far_behind_slots: int = FAR_BEHIND_SLOTS,
    ) -> None:
        self._signer = signer
        self.files = Files(paths, cluster_id)
        self.files.on_bad_sector = partial(self.log_error, "archive.disk.failed")
        self.on_corrupt: Callable[[int], None] = lambda _segment: None
        """Called whenever a corrupt segment is read, with the highest such segment so far."""
        self._corrupt_segment = 0
        self._tip_cursor: Cursor | None = None
        self._far_behind_slots = far_behind_slots
        self._tip_lock = asyncio.Lock()
        self._logged_s: dict[str, float] = {}
        self._offers: dict[int, asyncio.Task[SnapshotOffer | None]] = {}
        self._chunks = Chunks()
        self.downloads: Final = Downloads()
        self._past_turn = asyncio.Lock()
        self._past_waiting = 0
        self._past_due_s = 0.0

    @property
    def identity(self) -> Identity:
        """The identity of the voter that writes the journal, with that voter's latest boot
        number."""
        if heads := self.files.heads:  # once, because another thread replaces the list
            return heads[-1].identity
        return Identity(self.files.cluster_id)

    async def tip(self) -> tuple[int, bytes]:
        """The newest committed slot in the journal now, and the log's running hash at that slot.
        Raises ``DamagedError`` if the journal cannot be read.
        """
        return (await self._at_the_end()).tip

    async def _at_the_end(self) -> Cursor:
        """A cursor that has read everything the voter has written so far. Raises ``DamagedError``
        if the journal cannot be read.
        """
        async with self._tip_lock:
            for _ in range(2):
                if corrupt := self.files.refresh():
                    names = ", ".join(map(segment_name, corrupt))
                    self._report_damage(f"corrupt header in {names}", max(corrupt))
                cursor = self._cursor_near_the_end()
                try:
                    await _read_until(cursor, _to_the_end)
                except FileNotFoundError:
                    self._tip_cursor = None  # the cursor's segment was deleted: begin again
                    continue
                self._tip_cursor = cursor
                return cursor
            raise DamagedError("journal segments are being deleted faster than they can be read")

    def _cursor_near_the_end(self) -> Cursor:
        """The cursor of the last request, unless a new one can begin in a later segment. After
        weeks without a request, the old one would need minutes to reach the end."""
        cursor, heads = self._tip_cursor, self.files.heads
        if cursor is not None and heads and cursor.segment == heads[-1].number:
            return cursor
        base = self.files.base_below(1 << 63)
        if cursor is None or (base is not None and base.number > cursor.segment):
            if base is None:
                raise DamagedError("no segment of the journal can be read")
            cursor = Cursor(self.files, base)
            cursor.keeps_runs = False
        return cursor

    def log_error(self, event: str, why: str) -> None:
        """Log an error, at most once in LOG_S seconds for each event."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._logged_s.get(event, 0.0):
            self._logged_s[event] = now_s + LOG_S
            log(logging.ERROR, event, why=why)

    def _report_damage(self, why: str, segment: int) -> None:
        self.log_error("archive.journal.damaged", why)
        self._corrupt_segment = max(self._corrupt_segment, segment)
        self.on_corrupt(self._corrupt_segment)

    async def answer(
        self, message: CatchupMessage, cursor: Cursor | None
    ) -> tuple[CatchupMessage, Cursor | None]:
        """Return the answer to a catch-up request, and the cursor (a read position in the journal)
        to pass with the connection's next request. With ``cursor`` None, the position is looked up.
        If this archive cannot provide the data now, the answer is ``AskOther``. Raises
        ``FrameError`` if ``message`` is not a request.
        """
        for _ in range(2):
            try:
                match message:
                    case CatchupRequest(past=True):
                        return await self._past(message, cursor)
                    case CatchupRequest():
                        return await self._entries(message, cursor)
                    case SnapshotRequest(slot=slot, offset=offset):
                        return self._chunk(slot, offset), cursor
                    case AcceptedRequest():
                        # A voter writes an accepted value into the journal before voting for it.
                        end = self._tip_cursor
                        if end is None or not end.is_at_the_end():
                            end = await self._at_the_end()
                        return AcceptedSlot(end.last_accepted), cursor
                    case _:
                        raise FrameError("body")
            except DamagedError as error:
                self._report_damage(str(error), error.segment)
                return AskOther(0, f"the journal of this voter cannot be read: {error}"), None
            except TimeoutError:
                return AskOther(0, "this archive is still reading its snapshot"), None
            except FileNotFoundError:
                cursor = None  # the voter deleted a segment during the read: look again
        return AskOther(0, "this voter deleted the slots during the request. Try again"), None

    async def _past(
        self, request: CatchupRequest, cursor: Cursor | None
    ) -> tuple[CatchupMessage, Cursor | None]:
        """Answer a request for old slots that fill a listener's history. Returns as :meth:`answer`
        does. Such requests are answered one at a time, with pauses in between. If too many wait,
        the answer is ``AskOther``.
        """
        if self._past_waiting >= PAST_WAITING_MAX:
            return AskOther(0, HISTORY_BUSY), cursor
        self._past_waiting += 1
        try:
            async with self._past_turn:
                now_s = asyncio.get_running_loop().time
                await asyncio.sleep(self._past_due_s - now_s())
                began_s = now_s()
                try:
                    return await self._entries(request, cursor)
                finally:
                    self._past_due_s = now_s() + PAST_REST * (now_s() - began_s)
        finally:
            self._past_waiting -= 1

    async def _entries(
        self, request: CatchupRequest, cursor: Cursor | None
    ) -> tuple[CatchupMessage, Cursor | None]:
        first = max(1, request.first)
        tip_slot, tip_chain = await self.tip()
        if first > tip_slot:
            tip = self._signer.signed_tip(tip_slot, tip_chain)
            return CatchupEntries(first, tip_chain, (), tip, tip), cursor
        far_behind = not request.past and tip_slot - first >= self._far_behind_slots
        if request.state or far_behind:
            # A new disk takes even an old snapshot: the log lacks what a machine began with.
            is_new = request.state and first == 1
            near_tip = max(first, tip_slot - self._far_behind_slots)
            start = first if is_new else near_tip
            if request.before:
                start = max([first, *(s for s, _ in self.files.snapshots if s < request.before)])
            offer = await self._offer(start, oldest=request.before > 0)
            if offer is not None:
                return offer, None
        if cursor is None or cursor.next_slot != first:
            base = self.files.base_below(first)
            cursor = Cursor(self.files, base) if base is not None else None
        if cursor is not None:
            bytes_max = min(max(1, request.bytes_max), RUN_BYTES_MAX)
            read = partial(_take, cursor, first, bytes_max)
            key = (first, bytes_max)
            try:
                taken = await (read() if request.past else self._chunks.get(key, read))
            except DamagedError as error:
                # A voter starts despite damage in the segments that its snapshot replaces.
                self._report_damage(str(error), error.segment)
                if (offer := await self._offer(first, oldest=request.past)) is None:
                    raise
                return offer, None
            if taken is not None:
                chain_before, values, chain = taken
                end = self._signer.signed_tip(first + len(values) - 1, chain)
                tip = end
                if tip_slot > end.slot:
                    tip = self._signer.signed_tip(tip_slot, tip_chain)
                return CatchupEntries(first, chain_before, values, end, tip), cursor
        offer = await self._offer(first, oldest=request.past)
        if offer is not None:
            return offer, None
        return AskOther(
            0, f"this voter has no journal segment or snapshot that covers slot {first}"
        ), None

    async def _offer(self, first: int, *, oldest: bool = False) -> SnapshotOffer | None:
        """An offer of the newest intact snapshot at or above slot ``first`` or, with ``oldest``, of
        the oldest such snapshot; None if there is none. Raises ``TimeoutError`` if verifying a
        snapshot takes more than OFFER_S seconds. The verification then goes on for a later request.
        """
        slots = [slot for slot, _ in self.files.snapshots]
        for slot in set(self._offers) - set(slots):
            del self._offers[slot]
        for slot in slots if oldest else reversed(slots):
            if slot < first:
                continue
            reading = self._offers.get(slot)
            if reading is None or (reading.done() and reading.exception() is not None):
                reading = self._offers[slot] = asyncio.create_task(self._examined(slot))
                # The read may fail after all requests have timed out. The next request tries again.
                reading.add_done_callback(lambda done: done.cancelled() or done.exception())
            async with asyncio.timeout(OFFER_S):
                # The snapshot is read once, even if more requests come or all of them time out.
                offer = await asyncio.shield(reading)
            if offer is not None:
                return offer
        return None

    async def _examined(self, slot: int) -> SnapshotOffer | None:
        path = self.files.paths.snapshots / snapshot_name(slot)
        found = await call_in_thread(partial(_examine, path, slot))
        return self._signer.offer(found) if found is not None else None

    def _chunk(self, slot: int, offset: int) -> CatchupMessage:
        if slot < 1 or offset < 0:
            raise FrameError("body")
        path = self.files.paths.snapshots / snapshot_name(slot)
        try:
            data = self.downloads.read(path, min(offset, 1 << 62), SNAPSHOT_CHUNK_BYTES)
        except FileNotFoundError:
            return AskOther(0, f"the snapshot at slot {slot} is not here")
        return SnapshotChunk(slot, offset, data)


def _examine(path: Path, slot: int) -> SnapshotOffer | None:
    """Read and verify a snapshot. Returns the offer, or None if the file is damaged or deleted."""
    try:
        data = path.read_bytes()
        snapshot = decode_snapshot(data)
    except FileNotFoundError:
        return None
    except SnapshotError as error:
        log(logging.ERROR, "archive.snapshot.damaged", path=str(path), why=str(error))
        return None
    digest = hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()
    return SnapshotOffer(slot, snapshot.chain, len(data), digest)


def _to_the_end() -> bool:
    return False


async def _read_until(cursor: Cursor, done: Callable[[], bool]) -> None:
    """Advance until ``done`` or the end of the journal, yielding to the loop between slices."""
    while True:
        for _ in range(SLICE_ENTRIES):
            if done() or not cursor.advance():
                return
        await asyncio.sleep(0)  # other connections' turn


async def _take(cursor: Cursor, first: int, bytes_max: int) -> Chunk | None:
    """Read the chunk of the log that starts at slot ``first``; None if the cursor cannot provide
    that chunk. The chunk exceeds ``bytes_max`` only if the first value does. If the journal is
    damaged or deleted, returns the slots read before the error, or raises the error if there are
    none.
    """

    def enough() -> bool:
        cursor.skip_below(first)
        return cursor.ready_slots >= RUN_SLOTS_MAX or cursor.ready_bytes >= bytes_max

    try:
        await _read_until(cursor, enough)
    except DamagedError, FileNotFoundError:
        if cursor.next_slot != first or not cursor.ready_slots:
            raise  # otherwise the slots read before the error are valid
    if cursor.next_slot != first:
        return None
    taken = cursor.take(bytes_max)
    return taken[1:] if taken is not None else None
