"""The listener's DuckDB file: every stored slot whole, or not at all.

This module alone writes it; ``schema`` says what is in it. Nothing else imports ``duckdb`` but
``sql.queries``, which only reads.  What it keeps:

1. One transaction per micro-batch holds the rows, the whole replicated state (sessions too) and
   the stored slot with its chain.  After kill -9 at any moment the file is at the last of them.
2. Within a batch the last write to a key wins in ``members``, ``config``, ``leases`` and ``ring``;
   ``commits`` and ``history`` keep every one.  Slots are contiguous: a gap is a bug, and raises.
3. A restart needs nobody: :meth:`Store.load` returns the state as it was at the stored slot.
4. A jump by snapshot (:meth:`Store.reset`) is one transaction too. ``commits`` and ``history``
   lack the slots in between, which ``backfill`` fills in (:meth:`Store.fill`), in order; until then
   later slots are not added either. So the two tables never have a hole.
   Where nobody fills, or the log no longer reaches back, they begin anew after the gap, at
   ``listener.history_from_slot``. Only ``voters`` keeps its rows; it may lack who voted in the gap.
5. A disk that is full, read-only or away ends nothing: the listener goes on in memory, queries read
   what was stored, and ``writer`` stores again when the disk takes data.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from itertools import chain as joined
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.chain import genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.metadata.ring import EMPTY_RING
from trex_paxos.core.metadata.state import MetadataState, ring_of
from trex_paxos.core.sessions import Sessions
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import Era, Eras, Genesis, Kind, Seat, encode_value
from trex_paxos.listeners.sql.queries import FILLING_FORMAT
from trex_paxos.listeners.store.file import (
    FORMAT,
    MEMORY_BYTES,
    OUT_OF_MEMORY,
    Connection,
    StoreDiskError,
    StoreFile,
    StoreMovedError,
    format_number,
    format_of,
    level_steps,
    translating_errors,
    voters_changed,
)
from trex_paxos.listeners.store.file import StoreError as StoreError  # MOVED
from trex_paxos.listeners.store.load import Stored, load_cursor, load_state, load_voter_ids
from trex_paxos.listeners.store.schema import (
    ADD_VOTERS,
    BEGIN_FILLING,
    CLAIMS,
    END_FILLING,
    END_VOTERS,
    FORGET,
    LEASED,
    LEASES,
    LEAVE_VOTERS,
    LOG_TABLES,
    MACROS,
    MEMBERS,
    MOVE_CURSOR,
    ORDER_VOTERS,
    RING,
    SESSIONS,
    SET_ERAS,
    SET_FILLED,
    SET_FORMAT,
    SET_GENESIS,
    SET_HISTORY,
    STATE_TABLES,
    VOTERS,
    VOTERS_CHANGED,
    AppliedSlot,
    Statement,
    config_table,
    deletes,
    inserts,
    is_leased,
    logged,
    ring_json,
    row_json,
    session_json,
    state_after,
    voter_json,
)

MEMORY_ATTEMPTS: Final = 4
"""How often a transaction that ran out of memory is tried, user queries interrupted in between."""
RECENT_SLOTS_MAX: Final = 4096
"""While ``commits`` and ``history`` are being filled, so many of the newest slots are kept in
memory, to be added at once when the slots before them have been."""
RECENT_BYTES_MAX: Final = 8 << 20
"""As RECENT_SLOTS_MAX, in bytes of values."""
SURPLUS_SLOTS: Final = 1024
"""With a number of slots to keep, the rows of the oldest ones are removed when there are an eighth
more, and at least so many more."""


class StoreBatch(msgspec.Struct, frozen=True):
    """Contiguous ``slots`` to store, ``sessions`` and ``metadata`` after the last of them.
    ``applied`` and ``tip`` are what the listener has in memory and the newest slot it knows to be
    fixed. No slots: only these two are noted."""

    slots: tuple[AppliedSlot, ...]
    sessions: Sessions
    metadata: MetadataState
    applied: int = 0
    tip: int = 0


class Store:
    """One open store file. Its methods block and are called by one thread at a time, but for
    :meth:`connect`, which any thread may call. Errors are :class:`StoreError`.

    What DuckDB holds in memory is not believed after a transaction that failed: seen were rows of
    a failed commit that stayed, and rollbacks that never ended. What is in the file is: so the
    file is opened again before the next transaction.
    """

    def __init__(
        self, file: StoreFile, voters: Sequence[Seat], history_slots: int | None, *, fills: bool
    ) -> None:
        self.path: Final = file.path
        self.relieve: Callable[[], None] = lambda: None
        """Called when a transaction failed for lack of memory or disk space, before the file is
        reopened. It should interrupt user queries, and return when they have ended."""
        self._file: Final = file
        self._in_files: Final = {seat.id: seat for seat in voters}
        self._slot = 0
        self._chain = b""
        self._history_slots: Final = history_slots
        self.keeps_history: Final = history_slots != 0
        """Whether any rows of ``commits`` and ``history`` are wanted."""
        self.fills: Final = fills and self.keeps_history
        """Whether somebody calls :meth:`fill`."""
        self._history_from_slot = 1
        self._filled: int | None = None
        self.begun = False
        """While slots are missing: whether :attr:`history_from_slot` will stay as it is."""
        self._recent: deque[AppliedSlot] = deque()
        """The newest stored slots that are not in ``commits`` and ``history``, without a gap."""
        self._recent_bytes = 0
        self._here: Stored | None = None
        """What is stored, if somebody fills."""
        self.past: Stored | None = None
        """Where the last jump left from: what follows it is to be filled in. None: not known."""
        self.jumped_to = 0
        """The slot of the last jump, or that the file had when it was opened. A :meth:`fill` that
        ends before it does not complete the history."""
        self._ring = EMPTY_RING
        self._genesis: Genesis | None = None
        self._eras: Eras | None = None
        self._voter_ids: frozenset[int] = frozenset()
        self._session_names: frozenset[int] | set[int] = frozenset()
        self._loaded: Stored | None = None

    @classmethod
    def open(
        cls,
        path: Path,
        cluster_id: bytes,
        name: str,
        *,
        voters: Sequence[Seat] = (),
        memory_bytes: int = MEMORY_BYTES,
        threads: int = 1,
        history_slots: int | None = None,
        fills: bool = False,
    ) -> Store:
        """Open the store at ``path``, or make it, for listener ``name`` of the cluster
        ``cluster_id``. ``voters`` are as the files name them: where the log does not say more.
        ``threads``: how many cores one statement may use. ``history_slots``: of how many slots at
        least ``commits`` and ``history`` keep the rows (None: of all). ``fills``: somebody calls
        :meth:`fill` for what a jump leaves out.

        Raises :class:`StoreError` if it belongs to another cluster or listener, has a newer
        format, is in use, is damaged, or is no store at all. If the disk is full, read-only or
        away, the store is opened as far as possible and :attr:`refusal` says why; the next
        transaction tries again.
        """
        file = StoreFile(path.absolute(), cluster_id, name, memory_bytes, threads)
        store = cls(file, voters, history_slots, fills=fills)
        with file.claiming():
            with suppress(StoreDiskError):
                store._open()
                store._define()
            if file.refusal is not None and file.refusal.by_hand:
                raise file.refusal
        return store

    @property
    def refusal(self) -> StoreDiskError | None:
        """Why the file could not be opened for writing the last time; None if it could."""
        return self._file.refusal

    @property
    def slot(self) -> int:
        """The stored slot; 0 in a new store."""
        return self._slot

    @property
    def history_from_slot(self) -> int:
        """``commits`` and ``history`` are complete from this slot on, up to :attr:`filled`."""
        return self._history_from_slot

    @property
    def wanted_from(self) -> int:
        """``commits`` and ``history`` are to have the slots from this one on."""
        return self._oldest(self._slot)

    @property
    def filled(self) -> int | None:
        """The last slot of ``commits`` and ``history`` while later ones are missing; None: they are
        complete."""
        return self._filled

    @property
    def voters(self) -> frozenset[int]:
        """The ids of all that ever voted or were to vote, as of when the store was opened."""
        return self._voter_ids

    def load(self) -> Stored | None:
        """What was stored when the store was opened; None if it was new. Only the first call
        answers, so that the store does not hold on to it."""
        loaded, self._loaded = self._loaded, None
        return loaded

    def write(self, batch: StoreBatch) -> None:
        """Store a batch: all of it, or (on :class:`StoreError`) nothing.

        Raises ``ValueError`` if its first slot is not the one after the stored slot or it has a
        gap; :class:`StoreDiskError` if the disk refuses: try again later, from :attr:`slot`, for
        it may be stored all the same; and
        :class:`StoreMovedError` if :attr:`slot` turned out to be another one. If DuckDB lacks
        memory, :attr:`relieve` is called and the transaction tried again.
        """
        first = self._slot + 1
        for at, entry in enumerate(batch.slots, first):
            if entry.slot != at:
                raise ValueError(f"slot {at} must be stored next, not {entry.slot}")
        if self._filled is not None and not self.fills:
            gone = list(self._leaving_out(self._slot, format_number(self._file.format, self._eras)))
            self._commit(gone, self._slot, None)
            self._read_history()
        last = batch.slots[-1] if batch.slots else None
        statements = list(self._raising(batch.metadata))
        names = self._session_names
        ring = self._ring
        genesis, eras = self._genesis, self._eras
        if last is not None:
            if self._filled is None and self.keeps_history:
                statements.extend(logged(batch.slots))
            names, session_statements = self._sessions_after(batch)
            statements.extend(session_statements)
            changes = [change for slot in batch.slots for change in slot.changes]
            statements.extend(state_after(changes, batch.metadata.level))
            ring, delta = self._ring.updated(changes)
            ends = [*delta.removed, *(row.end for row in delta.put)]
            statements.extend(deletes(RING, ends))
            statements.extend(inserts(RING, map(ring_json, delta.put)))
            for entry in batch.slots:
                value = entry.value
                if value.kind not in (Kind.GENESIS, Kind.ERA):
                    continue
                if genesis is None and value.kind == Kind.GENESIS:
                    statements.append(Statement(SET_GENESIS, (value.command,)))
                genesis, after = _voters_after(entry, genesis, eras)
                if after is not None and after != eras:
                    statements.extend(self._voting(after))
                eras = after
        slot = last.slot if last is not None else self._slot
        chain = last.chain if last is not None else self._chain
        applied = max(batch.applied, slot)
        cursor = (slot, chain, batch.metadata.slot, applied, max(batch.tip, applied))
        statements.append(Statement(MOVE_CURSOR, cursor))
        oldest = self._oldest(slot)
        forgets = self._filled is None and self._is_surplus(oldest)
        if forgets:
            statements.append(Statement(SET_HISTORY, (oldest,)))
            if self._history_from_slot <= self._slot:
                statements.extend(Statement(sql, (oldest,)) for sql in FORGET)
        self._commit(statements, slot, self._filled)
        self._slot, self._chain, self._ring, self._session_names = slot, chain, ring, names
        self._genesis, self._eras = genesis, eras
        self._file.format = format_of(batch.metadata)
        if forgets:
            self._history_from_slot = oldest
        if self._filled is not None:
            self._remember(batch.slots)
        if self.fills and last is not None:
            held = genesis or NOT_FORMED
            self._here = Stored(slot, chain, held, batch.sessions, batch.metadata, eras)

    def reset(
        self,
        slot: int,
        chain: bytes,
        genesis: Genesis,
        sessions: Sessions,
        metadata: MetadataState,
        eras: Eras | None = None,
        *,
        tip: int = 0,
    ) -> None:
        """Replace everything by the state of a snapshot at ``slot``, in one transaction. Without
        ``eras`` the voters of ``genesis`` vote.

        If nobody fills what this leaves out, ``commits`` and ``history`` are empty afterwards and
        begin at ``slot + 1``. Raises ``ValueError`` if ``slot`` is below the stored one.
        """
        if slot < self._slot:
            raise ValueError(f"slot {self._slot} is stored already; a snapshot at {slot} is older")
        ring = ring_of(metadata)
        formed = None if genesis == NOT_FORMED else genesis
        eras = eras_after(eras, formed, slot + 1, ())
        raised = (table for step in level_steps(metadata.level) for table in step.tables)
        statements = joined(
            self._raising(metadata),
            (Statement(table.clear, ()) for table in (*STATE_TABLES, *raised)),
            inserts(MEMBERS, map(row_json, metadata.members.values())),
            inserts(config_table(metadata.level), map(row_json, metadata.config.values())),
            inserts(LEASES, map(row_json, metadata.leases.values())),
            inserts(LEASED, map(row_json, filter(is_leased, metadata.config.values()))),
            inserts(CLAIMS, map(row_json, metadata.claims.rows.values())),
            inserts(RING, map(ring_json, ring.ranges())),
            inserts(SESSIONS, map(session_json, sessions.open.items())),
            (
                Statement(SET_GENESIS, (msgspec.msgpack.encode(genesis),)),
                *self._leaving_out(slot, format_number(format_of(metadata), eras)),
                Statement(MOVE_CURSOR, (slot, chain, metadata.slot, slot, max(tip, slot))),
            ),
            () if eras is None else (Statement(LEAVE_VOTERS, (self._slot, eras.now.first)),),
            () if eras is None else self._voting(eras),
        )
        past = self._here if self._filled is None else self.past
        self._commit(list(statements), slot, self._filled, whole=True)
        if self.fills:
            self.past = past
            self._here = Stored(slot, chain, genesis, sessions, metadata, eras)
        self._read_history()  # before other threads see the new slot
        self._slot, self._chain, self._ring = slot, chain, ring
        self.jumped_to = slot
        self._genesis, self._eras = formed, eras
        self._file.format = format_of(metadata)
        self._session_names = frozenset(sessions.open)
        self._recent.clear()
        self._recent_bytes = 0

    def fill(self, begin: int, past: Stored, slots: Sequence[AppliedSlot]) -> bool:
        """Add ``slots``, which follow ``past``, to ``commits`` and ``history``, as far as they are
        missing there. No slot before ``begin`` can be had: the two tables begin there if they end
        before it. False: ``slots`` do not continue what is there.

        Requires that ``past.slot`` is stored. Errors are those of :meth:`write`.
        """
        if self._filled is None:
            return True
        begin = max(begin, self.wanted_from)
        first = max(begin, self._filled + 1)
        if past.slot >= first:
            return False
        last = min(past.slot + len(slots), self._slot)
        if last < first - 1:
            return True  # so old are none wanted
        added = [slot for slot in slots if first <= slot.slot <= last]
        if self._recent and self._recent[0].slot <= last + 1:
            added.extend(slot for slot in self._recent if slot.slot > last)
            last = self._slot
        statements = list(_beginning(begin)) if begin > self._filled + 1 else []
        statements.extend(logged(added))
        statements.extend(self._voted(past, slots))
        filled = last if last < self._slot else None
        statements.extend(
            _whole(format_number(self._file.format, self._eras))
            if filled is None
            else (Statement(SET_FILLED, (last,)),)
        )
        self._commit(statements, self._slot, filled)
        self._read_history()
        return True

    def connect(self) -> AbstractContextManager[Connection]:
        """See :meth:`StoreFile.connect`. Any thread may call this."""
        return self._file.connect()

    def close(self) -> None:
        """Close the file. No query may be running: call ``Queries.close`` first."""
        self._file.close()

    def try_disk(self, size_bytes: int) -> None:
        """See :meth:`StoreFile.try_disk`."""
        self._file.try_disk(size_bytes)

    # --- opening

    def _open(self) -> None:
        """Open the file, and bring its tables to FORMAT. Without room for that it can be read, and
        :attr:`refusal` says why it cannot be written."""
        self._file.open(self._read)
        if self._file.format >= FORMAT or self.refusal is not None:
            return
        step = [Statement(sql, ()) for sql in (*ADD_VOTERS, VOTERS.prepare)]
        if self._eras is not None:
            step.extend(self._voting(self._eras))
        try:
            with translating_errors(self.path):
                self._file.transact(step)
            self._file.format = FORMAT
        except StoreDiskError as error:
            self._file.open(self._read)
            self._file.refusal = error

    def _define(self) -> None:
        """Bring views and macros to this version's, and voters to what the files say; without room
        for that, older ones do."""
        if self.refusal is not None:
            return
        try:
            views = (view for step in level_steps(self._file.level) for view in step.views)
            statements = [Statement(sql, ()) for sql in (*MACROS, *views)]
            if self._filled is not None and self.fills:
                statements.extend(
                    self._leaving_out(self._slot, format_number(self._file.format, self._eras))
                )
            eras = self._eras
            if eras is not None and not eras.now.slot and (self._in_files or not self._voter_ids):
                statements.extend(self._voting(eras))  # the files may have changed
            with translating_errors(self.path):
                self._file.transact(statements)
            self._read_history()
        except StoreDiskError:
            self._open()

    def _read(self) -> None:
        """Read the state back, unless it is the one that is known."""
        cursor = load_cursor(self._file)
        slot = cursor.slot
        self._read_history()
        if slot == self._slot:
            return
        self.jumped_to = slot
        self._recent.clear()
        self._recent_bytes = 0
        self._genesis = self._eras = self._here = None
        if slot == 0:
            self._slot, self._chain = 0, b""
            self._ring, self._session_names = EMPTY_RING, frozenset()
            return
        stored = load_state(self._file, cursor)
        self._voter_ids = load_voter_ids(self._file)
        self._genesis = None if stored.genesis == NOT_FORMED else stored.genesis
        self._eras = stored.eras
        self._slot, self._chain = slot, stored.chain
        self._ring = ring_of(stored.metadata)
        self._session_names = frozenset(stored.sessions.open)
        self._loaded = stored
        self._here = stored if self.fills else None

    # --- writing

    def _leaving_out(self, slot: int, number: int) -> Iterator[Statement]:
        """Before a jump to ``slot``: have somebody fill in what is between, or begin after it.
        ``number`` is the format of a complete file."""
        if self.fills:
            yield from (Statement(sql, ()) for sql in BEGIN_FILLING)
            yield Statement(SET_FORMAT, (number + FILLING_FORMAT,))
        else:
            yield from _beginning(slot + 1)
            yield from _whole(number)

    def _oldest(self, slot: int) -> int:
        """The first slot whose rows are wanted when ``slot`` is stored."""
        return 1 if self._history_slots is None else max(1, slot - self._history_slots + 1)

    def _is_surplus(self, oldest: int) -> bool:
        """Whether the rows of slots below ``oldest`` are worth removing."""
        if self._history_slots is None:
            return False
        surplus = oldest - self._history_from_slot
        return surplus > 0 and (
            self._history_slots == 0 or surplus >= max(SURPLUS_SLOTS, self._history_slots // 8)
        )

    def _remember(self, slots: Sequence[AppliedSlot]) -> None:
        """``slots`` were stored, but not added to ``commits`` and ``history``."""
        recent = self._recent
        recent.extend(slots)
        self._recent_bytes += sum(slot.size_bytes for slot in slots)
        while len(recent) > RECENT_SLOTS_MAX or self._recent_bytes > RECENT_BYTES_MAX:
            self._recent_bytes -= recent.popleft().size_bytes

    def _read_history(self) -> None:
        """Read what ``commits`` and ``history`` hold."""
        ((self._history_from_slot,),) = self._file.rows(
            "SELECT history_from_slot FROM internal.cursor"
        )
        ((number,),) = self._file.rows("SELECT format FROM internal.identity")
        if number >= FILLING_FORMAT:  # other threads read ``filled`` meanwhile
            ((self._filled, self.begun),) = self._file.rows(
                "SELECT slot, begun FROM internal.filling"
            )
        else:
            self._filled = None
            self._recent.clear()
            self._recent_bytes = 0

    def _voting(self, eras: Eras) -> Iterator[Statement]:
        """Write down who votes by ``eras``, in place of what was known of these."""
        yield Statement(SET_ERAS, (msgspec.msgpack.encode(eras),))
        for era in (eras.now, eras.coming):
            if era is not None:
                yield Statement(END_VOTERS, (era.first - 1,))
                yield from self._seated(era)
        if voters_changed(eras):
            yield Statement(VOTERS_CHANGED, ())

    def _voted(self, past: Stored, slots: Sequence[AppliedSlot]) -> Iterator[Statement]:
        """Write down who voted before today's voters did, as ``slots``, which follow ``past``, tell
        it."""
        genesis, eras = past.genesis if past.genesis != NOT_FORMED else None, past.eras
        for entry in slots:
            if entry.value.kind in (Kind.GENESIS, Kind.ERA):
                genesis, eras = _voters_after(entry, genesis, eras)
                for era in () if eras is None else (eras.now, eras.coming):
                    if era is not None and self._eras and era.first < self._eras.now.first:
                        yield from self._seated(era)
                        yield Statement(ORDER_VOTERS, ())

    def _seated(self, era: Era) -> Iterator[Statement]:
        """Write down who votes from the first slot of ``era`` on, without an end."""
        yield Statement("DELETE FROM main.voters WHERE first_slot = $1", (era.first,))
        held = ((seat, self._in_files.get(seat.id, seat)) for seat in era.seats)
        yield from inserts(VOTERS, (voter_json(era.first, *seats) for seats in held))

    def _raising(self, metadata: MetadataState) -> Iterator[Statement]:
        """Write down the feature level of ``metadata`` if the file does not say it, and make the
        tables that this level adds."""
        if metadata.level > self._file.level:
            for step in level_steps(metadata.level, self._file.level):
                prepared = (table.prepare for table in step.tables)
                yield from (Statement(sql, ()) for sql in (*step.changes, *prepared, *step.views))
            flag = 0 if self._filled is None else FILLING_FORMAT
            yield Statement(SET_FORMAT, (format_of(metadata) + flag,))

    def _sessions_after(
        self, batch: StoreBatch
    ) -> tuple[frozenset[int] | set[int], list[Statement]]:
        """The names of the open sessions after a batch, and what to write of them."""
        opened = batch.sessions.open
        names = self._session_names
        touched: set[int] = set()
        expired: set[int] = set()
        for slot in batch.slots:
            match slot.value.kind:
                case Kind.OPEN:
                    touched.add(slot.slot)
                case Kind.COMMAND | Kind.SKIP | Kind.CLOSE:
                    touched.add(slot.value.session)
                case _:
                    pass
        if any(slot.value.kind in (Kind.OPEN, Kind.CLOSE) for slot in batch.slots):
            # Opening one session may expire another, which no value names.
            after = set(opened)
            expired = set(names) - after
            names = after
        present = [name for name in touched if name in opened]
        gone = [name for name in joined(expired, present) if name in self._session_names]
        return names, [
            *deletes(SESSIONS, gone),
            *inserts(SESSIONS, (session_json((name, opened[name])) for name in present)),
        ]

    def _commit(
        self,
        statements: Sequence[Statement],
        slot: int,
        filled: int | None,
        *,
        whole: bool = False,
    ) -> None:
        """Run ``statements``, which store up to ``slot`` and fill up to ``filled``, in one
        transaction; again after a lack of memory. ``whole``: they replace all that is there."""
        try:
            self._commit_in_attempts(statements, slot, filled, whole=whole)
        finally:
            self._file.lacks_memory = False

    def _commit_in_attempts(
        self, statements: Sequence[Statement], slot: int, filled: int | None, *, whole: bool
    ) -> None:
        before = self._slot, self._filled
        refusal: StoreDiskError | None = None
        for attempt in range(1, MEMORY_ATTEMPTS + 1):
            try:
                with translating_errors(self.path):
                    if self._file.needs_opening():
                        self._open()
                        self._loaded = None
                        found = self._slot, self._filled
                        if found != before and not whole:
                            if found == (slot, filled):
                                if refusal is not None:  # only the checkpoint found no room
                                    raise refusal
                                return  # what failed was in the file by then
                            raise StoreMovedError(f"{self.path} is at slot {self._slot}")
                    refusal = refusal or self.refusal
                    if refusal is not None:
                        raise refusal
                    self._file.transact(statements)
                return
            except StoreDiskError as error:
                if refusal is not None or self.refusal is not None:
                    raise
                refusal = error  # and open the file, so that queries go on
                self.relieve()
            except OUT_OF_MEMORY as error:
                if attempt == MEMORY_ATTEMPTS:
                    if refusal is not None:
                        raise refusal from error
                    raise StoreError(
                        f"{self.path} cannot be written: DuckDB ran out of memory {attempt} times. "
                        "Give the store a higher memory limit."
                    ) from error
                self._file.lacks_memory = True
                self.relieve()
        if refusal is not None:
            raise refusal


def _voters_after(
    entry: AppliedSlot, genesis: Genesis | None, eras: Eras | None
) -> tuple[Genesis | None, Eras | None]:
    """Genesis and eras after ``entry``, one of the rare slots that name voters."""
    values = (encode_value(entry.value),)
    genesis = genesis_of(values, genesis)
    return genesis, eras_after(eras, genesis, entry.slot, values)


def _beginning(slot: int) -> Iterator[Statement]:
    """Have ``commits`` and ``history`` begin at ``slot``, empty."""
    yield from (Statement(table.clear, ()) for table in LOG_TABLES)
    yield Statement(SET_HISTORY, (slot,))


def _whole(number: int) -> Iterator[Statement]:
    """``commits`` and ``history`` lack nothing; ``number`` is the format."""
    yield Statement(END_FILLING, ())
    yield Statement(SET_FORMAT, (number,))
