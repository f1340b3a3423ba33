"""Writes slots to a listener's DuckDB file (its *store*), so that each slot is stored completely or
not at all.

``schema`` defines the tables, ``file`` opens the DuckDB file, and ``load`` reads the state back.
The store guarantees:

1. Slots are written in batches. A single transaction stores a batch's rows, the whole replicated
   state (including sessions), and the number and chain of its last slot. After kill -9 at any
   moment, the file is as the last committed transaction left it.
2. If a batch writes a key several times, ``members``, ``config``, ``leases`` and ``ring`` keep the
   last write, while ``commits`` and ``history`` keep every write. Slots must be consecutive: a gap
   is a bug, and raises an exception.
3. A restart needs no other node: :meth:`Store.load` returns the state as of the last stored slot.
4. Skipping ahead to a snapshot (:meth:`Store.reset`) is also one transaction. The skipped slots are
   missing from the tables ``commits`` and ``history`` until the module ``backfill`` has fetched
   them and added them in order (:meth:`Store.fill`). Newer slots are not added to these two tables
   until then, so the tables have no holes from ``listener.history_from_slot`` onwards. The skipped
   slots stay missing if no backfill runs, or if the voters' log no longer has them. In that case,
   the tables keep their old rows and continue with newer slots, and the store records the gap (see
   the module ``history``). The table ``voters`` may then omit servers that were voters during the
   gap.
5. A disk that is full, read-only or unavailable does not stop the listener. It continues in memory,
   the stored data can still be read, and ``writer`` resumes when the disk accepts data again.
6. If a running listener's store is corrupt, the module ``file`` moves it aside. This is safe
   because the store is only a copy of the cluster's data.
7. Rows of history are deleted only to enforce the history limit, or to make room for new rows
   (``space``).
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import chain as joined
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.chain import genesis_of
from trex_paxos.core.cluster import JournalConfig
from trex_paxos.core.eras import eras_after
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.metadata.commands import row_bytes
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.sessions import Sessions
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import Era, Eras, Genesis, Kind, Seat, encode_value
from trex_paxos.listeners.machines import is_more_than_metadata
from trex_paxos.listeners.options import HISTORY_BYTES
from trex_paxos.listeners.sql.queries import FILLING_FORMAT
from trex_paxos.listeners.store.blocks import state_on_disk_bytes
from trex_paxos.listeners.store.budget import RANGE_BYTES, state_bytes
from trex_paxos.listeners.store.file import (
    FORMAT,
    OUT_OF_MEMORY,
    Connection,
    StoreDiskError,
    StoreError,
    StoreFile,
    StoreMovedError,
    definitions,
    format_number,
    format_of,
    level_of_format,
    level_steps,
    translating_errors,
    voters_changed,
)
from trex_paxos.listeners.store.history import (
    Bridge,
    Held,
    forget,
    leave_gap,
    read_held,
    stale_gaps,
)
from trex_paxos.listeners.store.load import Stored, load_cursor, load_state, load_voter_ids
from trex_paxos.listeners.store.optional import OptionalStore
from trex_paxos.listeners.store.plans import PlanRows, concerns_plans
from trex_paxos.listeners.store.rings import NO_RINGS_STORED, StoredRings
from trex_paxos.listeners.store.schema import (
    ADD_VOTERS,
    BEGIN_FILLING,
    CLAIMS,
    END_FILLING,
    END_VOTERS,
    LEASED,
    LEAVE_VOTERS,
    MOVE_CURSOR,
    MOVE_CURSOR_4,
    NEW_MACHINE,
    ORDER_VOTERS,
    SESSIONS,
    SET_ERAS,
    SET_FILLED,
    SET_FORMAT,
    SET_GENESIS,
    SET_HAS_DEFAULT,
    SET_HISTORY,
    SET_MACHINE,
    STATE_TABLES,
    VOTERS,
    VOTERS_CHANGED,
    AppliedSlot,
    Statement,
    Statements,
    config_table,
    deletes,
    inserts,
    is_leased,
    leases_table,
    logged,
    members_table,
    row_json,
    session_json,
    state_after,
    voter_json,
)
from trex_paxos.listeners.store.shrinking import moves
from trex_paxos.listeners.store.space import Disk, Space
from trex_paxos.listeners.store.stalls import StallWatch
from trex_paxos.runtime.aio.disk_calls import DiskPoll
from trex_paxos.runtime.output.logs import log_event

MEMORY_ATTEMPTS: Final = 4
"""Number of attempts at a transaction that runs out of memory. User queries are interrupted between
attempts."""
RECENT_SLOTS_MAX: Final = 4096
"""Number of the newest slots that are kept in memory while ``commits`` and ``history`` are being
filled. They are added as soon as the slots before them are there."""
RECENT_BYTES_MAX: Final = 8 << 20
"""As RECENT_SLOTS_MAX, in bytes of values."""
SURPLUS_SLOTS: Final = 1024
"""If history is limited to a number of slots, the oldest rows are removed once the surplus is an
eighth of that number, and at least this many slots."""
SLOT_BYTES: Final = 300
"""The history that a small write adds, for comparing a number of slots with a size."""
GARBAGE_RATIO: Final = 4
"""The state is written afresh once its deleted rows are this many times its size. A deleted row
stays in the file until all rows of its row group are deleted."""
GARBAGE_BYTES_MIN: Final = 16 << 20
"""Fewer bytes of deleted rows than this are never worth rewriting the state."""

_log = logging.getLogger("trex.listener")


class StoreBatch(msgspec.Struct, frozen=True):
    """Contiguous ``slots`` to store, with ``sessions`` and ``metadata`` after the last of them.
    ``applied`` is the listener's newest slot in memory, and ``tip`` the newest slot that is known
    to be committed. A batch without slots only updates these two numbers. ``machine`` is as in
    :class:`Stored`."""

    slots: tuple[AppliedSlot, ...]
    sessions: Sessions
    metadata: MetadataState
    applied: int = 0
    tip: int = 0
    machine: str = ""


class Store:
    """An open store, which turns applied slots and snapshots into transactions on a
    :class:`StoreFile`.

    The methods block. One thread at a time may call them, except :meth:`connect`. Errors are
    :class:`StoreError`. After a failed transaction the store reopens the file and continues from
    what the file holds.
    """

    def __init__(
        self,
        file: StoreFile,
        voters: Sequence[Seat],
        history_slots: int | None,
        history_bytes: int | None,
        *,
        fills: bool,
        is_default: bool = False,
        journal: JournalConfig | None = None,
    ) -> None:
        self.path: Final = file.path
        self.is_optional: Final = file.optional is not None
        self.stalls: Final = StallWatch(file.path.parent)
        self.in_use: Final = threading.Lock()
        """Held by the writer's thread. After a stall, its work may outlast the listener."""
        self._poll: DiskPoll[bool] = DiskPoll(file.path)
        self.relieve: Callable[[], None] = lambda: None
        """Called when the store needs the memory or the disk space that user queries hold. The
        callback should interrupt the queries, and return when they have ended."""
        self._file: Final = file
        self._in_files: Final = {seat.id: seat for seat in voters}
        self._slot = 0
        self._chain = b""
        self._history_slots = history_slots
        self._history_bytes = history_bytes
        self._is_default = is_default
        self._has_default: bool | None = None
        """As in ``internal.retention``; None if the file lacks that table."""
        self._space: Final = Space(file, journal)
        self._moves: Iterator[list[Statement]] | None = moves(file, self._space)
        """The steps left to make the file smaller, in case the limit was lowered."""
        self._has_stuck_query = False
        self._garbage_bytes = 0
        """The approximate size of the rows deleted from the state since the state was last written
        whole.
        """
        self.keeps_history = history_slots != 0
        """True if any rows of ``commits`` and ``history`` are wanted."""
        self._may_fill = fills
        self.fills = fills and self.keeps_history
        """True if a backfill calls :meth:`fill`."""
        self.held = Held()
        """Which slots ``commits`` and ``history`` hold."""
        self._filled: int | None = None
        self.begun = False
        """While slots are missing: True if :attr:`history_from_slot` is final."""
        self._recent: deque[AppliedSlot] = deque()
        """The newest stored slots that are not in ``commits`` and ``history``, without a gap."""
        self._recent_bytes = 0
        self._stored: Stored | None = None
        """The stored state; kept only if there is a backfill."""
        self.past: Stored | None = None
        """The state before the last jump, from which the backfill starts; None if unknown."""
        self.jumped_to = 0
        """The slot of the last jump, or the slot of the file at opening. A :meth:`fill` that ends
        before this slot does not complete the history."""
        self._rings = NO_RINGS_STORED
        self._plans = PlanRows()
        self._genesis: Genesis | None = None
        self._eras: Eras | None = None
        self._voter_ids: frozenset[int] = frozenset()
        self._session_names: frozenset[int] | set[int] = frozenset()
        self.machine = ""
        """As :attr:`Stored.machine`, for the stored state."""
        self._loaded: Stored | None = None

    @classmethod
    def open(
        cls,
        path: Path,
        cluster_id: bytes,
        name: str,
        *,
        voters: Sequence[Seat] = (),
        memory_bytes: int | None = None,
        threads: int = 1,
        history_slots: int | None = None,
        history_bytes: int | None = None,
        fills: bool = False,
        replaces_damaged: bool = False,
        is_default: bool = False,
        journal: JournalConfig | None = None,
        optional: OptionalStore | None = None,
    ) -> Store:
        """Open or create the store at ``path``, for listener ``name`` of the cluster
        ``cluster_id``.

        ``voters`` are the voters in the listener's own files; they supply what the log does not
        give. ``memory_bytes`` limits DuckDB's memory (None: see ``budget``). ``threads`` is the
        number of cores that one statement may use. ``history_slots`` is the minimum number of slots
        that ``commits`` and ``history`` keep, and ``history_bytes`` the approximate limit on the
        size of these tables in the file (None: no limit). ``fills`` means that a backfill calls
        :meth:`fill` for the slots that a jump skips. With ``replaces_damaged``, a damaged file is
        set aside and is no error. That is wrong if no cluster is left to fill a new file.

        ``is_default`` says that the user has set no limit on history. The store then keeps
        HISTORY_BYTES, unless the store may have been meant to keep more. ``journal`` has the
        settings of a voter that may share the disk. For ``optional``, see that module.

        Raises :class:`StoreError` if the file belongs to another cluster or listener, has a newer
        format, is in use, is damaged, or is not a store. If the disk is full, read-only or
        unavailable, the store is opened as far as possible and :attr:`refusal` gives the reason.
        The next transaction tries again.
        """
        file = StoreFile(
            path.absolute(),
            cluster_id,
            name,
            memory_bytes,
            threads,
            replaces_damaged=replaces_damaged,
            optional=optional,
        )
        store = cls(
            file,
            voters,
            history_slots,
            history_bytes,
            fills=fills,
            is_default=is_default,
            journal=journal,
        )
        with file.claiming():
            with suppress(StoreDiskError):
                store._open()
                store._define()
            if file.refusal is not None and file.refusal.by_hand:
                raise file.refusal
        store._may_fill = store.fills  # the caller starts a backfill now or never
        if store._is_default and store.slot and store._space.history_bytes is None:
            why = (
                f"{path} keeps all history, so it grows without limit. Set --history (in an "
                "agent's file or in ListenerOptions: history) to a size such as 2GiB, or to all "
                "if you want that"
            )
            log_event(_log, logging.WARNING, "listener.history.unlimited", {"why": why})
        return store

    @property
    def refusal(self) -> StoreDiskError | None:
        """Why the file could not be opened for writing the last time; None if opening succeeded."""
        return self._file.refusal

    @property
    def slot(self) -> int:
        """The stored slot; 0 in a new store."""
        return self._slot

    @property
    def history_from_slot(self) -> int:
        """``commits`` and ``history`` are complete from this slot on, up to :attr:`filled`."""
        return self.held.complete_from

    @property
    def size_bytes(self) -> int:
        """As :attr:`StoreFile.size_bytes`."""
        return self._file.size_bytes

    def disk(self) -> Disk | None:
        """As :meth:`Space.disk`."""
        return self._space.disk()

    @property
    def is_untidy(self) -> bool:
        """True if :meth:`tidy` has work to do, even if no slot is written."""
        return self._moves is not None and not self._poll(self._file.needs_opening, False)

    @property
    def wanted_from(self) -> int:
        """The first slot that ``commits`` and ``history`` should hold."""
        return self._oldest(self._slot)

    @property
    def filled(self) -> int | None:
        """The last slot of ``commits`` and ``history`` while later slots are missing; None if the
        tables are complete."""
        return self._filled

    @property
    def voters(self) -> frozenset[int]:
        """The ids of all past, present and announced voters, as of when the store was opened."""
        return self._voter_ids

    def load(self) -> Stored | None:
        """The state that the file held at opening; None if the file was new. Only the first call
        returns the state, so that the store need not keep the state in memory."""
        loaded, self._loaded = self._loaded, None
        return loaded

    def time_ms(self) -> int:
        """When the newest stored slot was proposed; 0 if ``commits`` lacks it. A few slots have no
        time, and that of a slot just before them is taken instead."""
        newest = "SELECT epoch_ms(arg_max(time, slot)) FROM main.commits WHERE slot > $1 - 100"
        with translating_errors(self.path):
            ((time_ms,),) = self._file.rows(newest, self._slot)
        return time_ms or 0

    def write(self, batch: StoreBatch) -> None:
        """Store a batch atomically.

        Raises ``ValueError`` if the batch does not start right after the stored slot, or has a gap.
        Raises :class:`StoreDiskError` if the disk refuses the write: retry later from :attr:`slot`,
        because the batch may have been stored anyway. Raises :class:`StoreMovedError` if the file
        turned out to be at another slot. If DuckDB runs out of memory, :attr:`relieve` is called
        and the transaction is retried.
        """
        first = self._slot + 1
        for at, entry in enumerate(batch.slots, first):
            if entry.slot != at:
                raise ValueError(f"slot {at} must be stored next, not {entry.slot}")
        self._make_room()
        if self._filled is not None and not self.fills:
            gone = list(
                self._skip_history(self._slot, format_number(self._file.format, self._eras))
            )
            self._commit(gone, self._slot, None)
            self._read_history()
        last = batch.slots[-1] if batch.slots else None
        statements = Statements(self._raise_level(batch.metadata))
        statements.extend(self._name_machine(batch.machine))
        size_bytes = self._file.state_bytes = state_bytes(batch.metadata)
        garbage_bytes = self._garbage_bytes
        names = self._session_names
        rings = self._rings
        genesis, eras = self._genesis, self._eras
        if last is not None:
            if self._filled is None and self.keeps_history:
                statements.defer(partial(logged, batch.slots, batch.metadata.level))
            names, session_statements = self._sessions_after(batch)
            changes = [change for slot in batch.slots for change in slot.changes]
            edits = self._rings.after(changes, batch.metadata)
            rings = edits.after
            garbage_bytes += (
                sum(row_bytes(change.old) for change in changes if change.old is not None)
                + sum(statement.size_bytes for statement in session_statements)
                + RANGE_BYTES * edits.ranges
            )
            is_afresh = garbage_bytes > max(GARBAGE_BYTES_MIN, GARBAGE_RATIO * size_bytes)
            if is_afresh:
                statements.defer(partial(_whole_state, batch.metadata, rings, batch.sessions))
                garbage_bytes = 0
            else:
                statements.extend(session_statements)
                statements.defer(partial(state_after, changes, batch.metadata.level))
                statements.defer(edits.statements)
            is_raised = batch.metadata.level > self._file.level
            if is_afresh or is_raised or any(map(concerns_plans, changes)):
                statements.extend(self._plans.statements(batch.metadata, rings.rings))
            genesis, eras = self._add_voters(statements, batch)
        slot = last.slot if last is not None else self._slot
        chain = last.chain if last is not None else self._chain
        applied = max(batch.applied, slot)
        cursor = (slot, chain, batch.metadata.slot, applied, max(batch.tip, applied))
        statements.append(_move_cursor(cursor, batch.metadata, self._slot))
        oldest = self._oldest(slot)
        forgets = self._filled is None and self._is_surplus(oldest)
        if forgets and (self.keeps_history or self.held.oldest_slot <= self._slot):
            statements.extend(forget(self.held, oldest, batch.metadata.level))
        elif forgets:
            statements.append(Statement(SET_HISTORY, (oldest,)))  # there are no rows to delete
        self._commit(statements, slot, self._filled)
        self._slot, self._chain, self._rings, self._session_names = slot, chain, rings, names
        self._genesis, self._eras, self._garbage_bytes = genesis, eras, garbage_bytes
        self._file.format = format_of(batch.metadata)
        self.machine = batch.machine
        if forgets:
            self.held = read_held(self._file) if self.held.has_gaps else Held(oldest, oldest)
        if self._filled is not None:
            self._remember(batch.slots)
        if self.fills and last is not None:
            held = genesis or NOT_FORMED
            self._stored = Stored(
                slot, chain, held, batch.sessions, batch.metadata, eras, batch.machine
            )

    def _add_voters(
        self, statements: Statements, batch: StoreBatch
    ) -> tuple[Genesis | None, Eras | None]:
        """Add to ``statements`` those that record the first voters and their changes in ``batch``.
        Returns the first voters (the genesis) and the sets of voters (the eras) after the batch.
        The caller keeps them only once the transaction is committed."""
        genesis, eras = self._genesis, self._eras
        for entry in batch.slots:
            value = entry.value
            if value.kind not in (Kind.GENESIS, Kind.ERA):
                continue
            if genesis is None and value.kind == Kind.GENESIS:
                statements.append(Statement(SET_GENESIS, (value.command,)))
            genesis, after = _voters_after(entry, genesis, eras)
            if after is not None and after != eras:
                statements.extend(self._record_voters(after))
            eras = after
        return genesis, eras

    def reset(
        self,
        slot: int,
        chain: bytes,
        genesis: Genesis,
        sessions: Sessions,
        metadata: MetadataState,
        eras: Eras | None = None,
        machine: str = "",
        *,
        tip: int = 0,
    ) -> None:
        """Replace the stored state with the state of a snapshot at ``slot``, in one transaction.
        Without ``eras``, the voters are those of ``genesis``. ``chain`` is the log's running hash
        at ``slot``, ``machine`` the name of the cluster's state machine, and ``tip`` the newest
        committed slot.

        Without a backfill, ``commits`` and ``history`` go on at ``slot + 1``, after a gap.
        Raises ``ValueError`` if ``slot`` is below the stored slot.
        """
        if slot < self._slot:
            raise ValueError(f"slot {self._slot} is stored already; a snapshot at {slot} is older")
        self._make_room()
        rings = StoredRings.of(metadata)
        formed = None if genesis == NOT_FORMED else genesis
        eras = eras_after(eras, formed, slot + 1, ())
        statements = Statements(self._raise_level(metadata))
        statements.extend(self._name_machine(machine))
        statements.defer(partial(_whole_state, metadata, rings, sessions))
        statements.extend(self._plans.statements(metadata, rings.rings))
        statements.append(Statement(SET_GENESIS, (msgspec.msgpack.encode(genesis),)))
        statements.extend(self._skip_history(slot, format_number(format_of(metadata), eras)))
        cursor = (slot, chain, metadata.slot, slot, max(tip, slot))
        statements.append(_move_cursor(cursor, metadata, 0))
        if eras is not None:
            statements.append(Statement(LEAVE_VOTERS, (self._slot, eras.now.first)))
            statements.extend(self._record_voters(eras))
        self._file.state_bytes = state_bytes(metadata)
        past = self._stored if self._filled is None else self.past
        self._commit(statements, slot, self._filled, whole=True)
        self._garbage_bytes = 0
        if self.fills:
            self.past = past
            self._stored = Stored(slot, chain, genesis, sessions, metadata, eras, machine)
        self._read_history()  # before other threads see the new slot
        self._slot, self._chain, self._rings = slot, chain, rings
        self.jumped_to = slot
        self._genesis, self._eras = formed, eras
        self._file.format = format_of(metadata)
        self.machine = machine
        self._session_names = frozenset(sessions.open)
        self._recent.clear()
        self._recent_bytes = 0

    def fill(
        self, begin: int, past: Stored, slots: Sequence[AppliedSlot], bridge: Bridge | None = None
    ) -> bool:
        """Add to ``commits`` and ``history`` those ``slots`` that the tables lack. ``slots`` follow
        the state ``past``.

        ``begin`` is the oldest slot that is available: if the tables end before that slot, they
        continue at ``begin`` after a gap. ``bridge`` has the net changes across that gap, if they
        are known. Returns False if ``slots`` do not continue the tables. Requires that
        ``past.slot`` is stored. Errors are those of :meth:`write`.
        """
        if self._filled is None:
            return True
        begin = max(begin, self.wanted_from)
        first = max(begin, self._filled + 1)
        if past.slot >= first:
            return False
        last = min(past.slot + len(slots), self._slot)
        if last < first - 1:
            return True  # these slots are too old to be kept
        added = [slot for slot in slots if first <= slot.slot <= last]
        if self._recent and self._recent[0].slot <= last + 1:
            added.extend(slot for slot in self._recent if slot.slot > last)
            last = self._slot
        self._make_room()
        statements = Statements()
        if begin > self._filled + 1:
            statements.defer(partial(self._go_on_at, begin, self._filled, bridge))
        statements.defer(partial(logged, added, self._file.level))
        statements.extend(self._record_earlier_voters(past, slots))
        filled = last if last < self._slot else None
        statements.extend(
            _mark_complete(format_number(self._file.format, self._eras))
            if filled is None
            else (Statement(SET_FILLED, (last,)),)
        )
        self._commit(statements, self._slot, filled)
        self._read_history()
        return True

    def tidy(self) -> None:
        """Remove the history that is beyond the limits, and do one step of making the file smaller.
        Nothing depends on that, so a failure only ends the attempt. Raises :class:`StoreMovedError`
        if the file had to be reopened and turned out to be at another slot."""
        file, space = self._file, self._space
        if file.needs_opening():
            return  # the next transaction opens the file
        try:
            with translating_errors(self.path):
                self._end_long_queries()
                oldest = space.oldest_that_fits()
                if self._filled is None and self._is_surplus(self.wanted_from):
                    oldest = max(oldest, self.wanted_from)
                if oldest > self.held.oldest_slot:
                    statements = list(forget(self.held, oldest, file.level))
                    self._commit(statements, self._slot, self._filled)
                    self._read_history()
                    if space.is_frozen and not file.is_lent:
                        file.checkpoint()  # so that the next rows find free blocks
                self._shrink()
        except StoreMovedError:
            raise
        except (StoreError, *OUT_OF_MEMORY) as error:
            self._moves = None
            if not isinstance(error, StoreDiskError):  # the writer reports the disk
                log_event(_log, logging.WARNING, "listener.store.untidy", {"why": str(error)})
            if file.needs_opening():
                self._commit((), self._slot, self._filled)  # this reopens the file for the queries

    def _end_long_queries(self) -> None:
        """Interrupt the queries if they keep the file from staying within its bound."""
        self._has_stuck_query = False
        if self._space.needs_checkpoint() and not self._file.checkpoint():
            self.relieve()
            self._has_stuck_query = not self._file.checkpoint()

    def _shrink(self) -> None:
        """Do one step of giving unused space back to the file system."""
        if self._moves is None or not self._file.checkpoint():
            return
        if statements := next(self._moves, None):
            self._commit(statements, self._slot, self._filled)
            self._file.checkpoint()
        else:
            self._moves = None

    def resume(self) -> None:
        """Find out, without a slot to store, whether storing works again. Errors are those of
        :meth:`write`."""
        self._make_room()
        self._commit((), self._slot, self._filled)

    def _make_room(self) -> None:
        """Before a transaction, remove the history that is beyond the limits. Raises
        :class:`StoreDiskError` if the disk has so little free space that the store must not grow.
        """
        self.tidy()
        self._space.check_reserve(is_bounded=not self.keeps_history)
        if self._has_stuck_query and self._file.is_lent:
            raise StoreDiskError(
                f"{self.path} cannot be written, because a query that cannot be interrupted would "
                "make it larger than its limit. Wait until the query ends, or restart the listener"
            )

    def connect(self) -> AbstractContextManager[Connection]:
        """See :meth:`StoreFile.connect`. Any thread may call this."""
        return self._file.connect()

    def close(self) -> None:
        """Close the file. No query may be running: call ``Queries.close`` first."""
        with self.in_use:
            self._file.close()

    def try_disk(self, size_bytes: int) -> None:
        """See :meth:`StoreFile.try_disk`."""
        self._file.try_disk(size_bytes)

    # --- opening

    def _open(self) -> None:
        """Open the file and upgrade the tables to FORMAT. If the disk refuses the upgrade, the file
        can still be read, and :attr:`refusal` gives the reason."""
        self._file.open(self._read)
        if self._file.format >= FORMAT or self.refusal is not None:
            return
        step = [Statement(sql, ()) for sql in (*ADD_VOTERS, VOTERS.prepare)]
        if self._eras is not None:
            step.extend(self._record_voters(self._eras))
        try:
            with translating_errors(self.path):
                self._file.transact(step)
            self._file.format = FORMAT
        except StoreDiskError as error:
            self._file.open(self._read)
            self._file.refusal = error

    def _define(self) -> None:
        """Update the views and macros to this version's, and the voters to those of the listener's
        files. If the disk refuses that, the old definitions stay in use."""
        if self.refusal is not None:
            return
        try:
            statements = [Statement(sql, ()) for sql in definitions(self._file.level)]
            if self._has_default is not None and not self._is_default:
                is_small = self._history_bytes is not None and self._history_bytes <= HISTORY_BYTES
                statements.append(Statement(SET_HAS_DEFAULT, (is_small or not self.keeps_history,)))
            if self._filled is not None and self.fills:
                statements.extend(
                    self._skip_history(self._slot, format_number(self._file.format, self._eras))
                )
            eras = self._eras
            if eras is not None and not eras.now.slot and (self._in_files or not self._voter_ids):
                statements.extend(self._record_voters(eras))  # the files may have changed
            with translating_errors(self.path):
                statements.extend(stale_gaps(self._file, self.held))
                self._file.transact(statements)
            self._read_history()
        except StoreDiskError:
            self._open()

    def _read(self) -> None:
        """Load the state from the file, unless the file is at the known slot."""
        cursor = load_cursor(self._file)
        slot = cursor.slot
        self._read_history()
        self._protect_history()
        self._read_limit()
        if slot == self._slot:
            return
        self.jumped_to = slot
        self._recent.clear()
        self._recent_bytes = 0
        self._genesis = self._eras = self._stored = None
        if slot == 0:
            self.machine = ""
            self._slot, self._chain = 0, b""
            self._rings, self._session_names = NO_RINGS_STORED, frozenset()
            return
        stored = load_state(self._file, cursor)
        self._file.state_bytes = state_bytes(stored.metadata)
        self._garbage_bytes = max(0, state_on_disk_bytes(self._file) - self._file.state_bytes)
        self._voter_ids = load_voter_ids(self._file)
        self._genesis = None if stored.genesis == NOT_FORMED else stored.genesis
        self._eras, self.machine = stored.eras, stored.machine
        self._slot, self._chain = slot, stored.chain
        self._rings = StoredRings.of(stored.metadata)
        self._session_names = frozenset(stored.sessions.open)
        self._loaded = stored
        self._stored = stored if self.fills else None

    def _protect_history(self) -> None:
        """Treat a limit below the default as "auto", if an agent has the store of a listener with
        another name. That history may be an audit trail."""
        slots = self._history_slots
        limit_bytes = self._history_bytes if slots is None else slots * SLOT_BYTES
        if not self.is_optional or limit_bytes is None or limit_bytes >= HISTORY_BYTES:
            return
        ((owner,),) = self._file.rows("SELECT name FROM internal.identity")
        is_agents = owner == self._file.name or owner.startswith("agent-")
        if is_agents or not self._file.rows("FROM main.commits LIMIT 1"):
            return
        self._history_slots = self._history_bytes = None
        self._is_default, self.keeps_history, self.fills = True, True, self._may_fill
        self._read_limit()
        kept = "all history" if self._space.history_bytes is None else "the default amount"
        why = (
            f"{self.path} holds the history of listener {owner!r}, so the agent ignores its "
            f"`history` setting and keeps {kept}. For the setting to apply, set `store` to an "
            f"empty directory, or set `name` back to {owner!r} if this agent was renamed"
        )
        log_event(_log, logging.WARNING, "listener.history.kept", {"why": why})

    def _read_limit(self) -> None:
        """Choose the limit on the size of history. A store of an older version loses no row that
        the older version would have kept: such a store gets no default limit, and drops nothing for
        a full disk."""
        self._has_default = None
        if self._file.has_table("retention"):
            ((self._has_default,),) = self._file.rows("SELECT has_default FROM internal.retention")
        space = self._space
        space.history_bytes = self._history_bytes
        if self._is_default and self._has_default:
            space.history_bytes = HISTORY_BYTES
        space.may_drop = self._has_default is not None and space.history_bytes is not None

    # --- writing

    def _skip_history(self, slot: int, number: int) -> Iterator[Statement]:
        """Statements to run before a snapshot at ``slot`` is stored. They mark the skipped slots as
        to be fetched later, or as a gap in history. ``number`` is the format number of a file whose
        history is complete."""
        if self.fills:
            yield from (Statement(sql, ()) for sql in BEGIN_FILLING)
            yield Statement(SET_FORMAT, (number + FILLING_FORMAT,))
        else:
            last = self._slot if self._filled is None else self._filled
            yield from self._go_on_at(slot + 1, last, None, level_of_format(number))
            yield from _mark_complete(number)

    def _go_on_at(
        self, begin: int, last: int, bridge: Bridge | None, level: int | None = None
    ) -> Iterator[Statement]:
        """Statements that continue ``commits`` and ``history``, which end at slot ``last``, at slot
        ``begin``. ``bridge`` has the net changes in between, if they are known. ``level`` is the
        file's feature level by then, if the level changes."""
        if self._oldest(max(self._slot, begin - 1)) >= begin:  # the later slots reach the limit
            yield from forget(self.held, begin, level or self._file.level)
        elif begin > last + 1:
            yield from leave_gap(self.held, last, begin, bridge)

    def _oldest(self, slot: int) -> int:
        """The first slot whose rows are wanted when ``slot`` is stored. The slots in recorded gaps
        do not count towards the limit, or a recovery's gap would push out all older rows."""
        if self._history_slots is None:
            return 1
        oldest = slot - self._history_slots + 1
        if oldest < self.held.complete_from:
            # With several gaps this may be too low, until the oldest stretch has been removed.
            oldest -= self.held.missing_slots
        return max(1, oldest)

    def _is_surplus(self, oldest: int) -> bool:
        """True if the rows of slots below ``oldest`` are worth removing: history is limited to a
        number of slots, and enough slots are beyond that limit."""
        surplus = oldest - self.held.oldest_slot
        if self._history_slots is None:
            return False
        return surplus > 0 and (
            self._history_slots == 0 or surplus >= max(SURPLUS_SLOTS, self._history_slots // 8)
        )

    def _remember(self, slots: Sequence[AppliedSlot]) -> None:
        """Keep ``slots``, which were stored but not added to ``commits`` and ``history``. They are
        added when the missing slots before them have been fetched. Only the newest are kept, within
        limits on count and size."""
        recent = self._recent
        recent.extend(slots)
        self._recent_bytes += sum(slot.size_bytes for slot in slots)
        while len(recent) > RECENT_SLOTS_MAX or self._recent_bytes > RECENT_BYTES_MAX:
            self._recent_bytes -= recent.popleft().size_bytes

    def _read_history(self) -> None:
        """Read which slots ``commits`` and ``history`` hold."""
        before, self.held = self.held, read_held(self._file)
        if self.held.missing_slots > before.missing_slots:
            cause = "the voters no longer had those slots when this listener asked"
            if self.held.skipped_slots > before.skipped_slots:
                cause = "a recovery or restore has skipped slots"
            why = (
                f"commits and history have a gap before slot {self.held.complete_from}, because "
                f"{cause}. The older rows are kept. The table history_gaps lists the gaps"
            )
            log_event(_log, logging.WARNING, "listener.history.gap", {"why": why})
        ((number,),) = self._file.rows("SELECT format FROM internal.identity")
        if number >= FILLING_FORMAT:  # other threads read ``filled`` meanwhile
            ((self._filled, self.begun),) = self._file.rows(
                "SELECT slot, begun FROM internal.filling"
            )
        else:
            self._filled = None
            self._recent.clear()
            self._recent_bytes = 0

    def _record_voters(self, eras: Eras) -> Iterator[Statement]:
        """Statements that record the voters of ``eras`` (ranges of slots with the same voters),
        replacing earlier rows of these eras."""
        yield Statement(SET_ERAS, (msgspec.msgpack.encode(eras),))
        for era in (eras.now, eras.coming):
            if era is not None:
                yield Statement(END_VOTERS, (era.first - 1,))
                yield from self._record_era(era)
        if voters_changed(eras):
            yield Statement(VOTERS_CHANGED, ())

    def _record_earlier_voters(
        self, past: Stored, slots: Sequence[AppliedSlot]
    ) -> Iterator[Statement]:
        """Statements that record the earlier voters that ``slots`` name. ``slots`` follow
        ``past``."""
        genesis, eras = past.genesis if past.genesis != NOT_FORMED else None, past.eras
        for entry in slots:
            if entry.value.kind in (Kind.GENESIS, Kind.ERA):
                genesis, eras = _voters_after(entry, genesis, eras)
                for era in () if eras is None else (eras.now, eras.coming):
                    if era is not None and self._eras and era.first < self._eras.now.first:
                        yield from self._record_era(era)
                        yield Statement(ORDER_VOTERS, ())

    def _record_era(self, era: Era) -> Iterator[Statement]:
        """Statements that record the voters of ``era`` from the era's first slot on, without a last
        slot."""
        yield Statement("DELETE FROM main.voters WHERE first_slot = $1", (era.first,))
        held = ((seat, self._in_files.get(seat.id, seat)) for seat in era.seats)
        yield from inserts(VOTERS, (voter_json(era.first, *seats) for seats in held))

    def _name_machine(self, name: str) -> Iterator[Statement]:
        """Statements that record the name of the cluster's state machine, if the name is new."""
        if name != self.machine and is_more_than_metadata(name):
            yield Statement(NEW_MACHINE, ())
            yield Statement(SET_MACHINE, (name,))

    def _raise_level(self, metadata: MetadataState) -> Iterator[Statement]:
        """Statements that raise the file to the feature level of ``metadata``, with the tables that
        this level adds. Yields nothing if the file already has that level."""
        if metadata.level > self._file.level:
            for step in level_steps(metadata.level, self._file.level):
                prepared = (table.prepare for table in step.tables)
                yield from (Statement(sql, ()) for sql in (*step.changes, *prepared, *step.views))
            flag = 0 if self._filled is None else FILLING_FORMAT
            yield Statement(SET_FORMAT, (format_of(metadata) + flag,))

    def _sessions_after(
        self, batch: StoreBatch
    ) -> tuple[frozenset[int] | set[int], list[Statement]]:
        """The names of the open sessions after a batch, and the statements that store the changed
        sessions."""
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
        statements: Iterable[Statement],
        slot: int,
        filled: int | None,
        *,
        whole: bool = False,
    ) -> None:
        """Run ``statements`` in one transaction, and retry if memory runs out. Afterwards the
        stored slot is ``slot``, and the history is filled up to the slot ``filled`` (None:
        completely). ``whole`` means that the whole state is replaced. Each attempt iterates
        ``statements`` again. Errors are those of :meth:`write`."""
        try:
            self._commit_in_attempts(statements, slot, filled, whole=whole)
        finally:
            self._file.lacks_memory = False

    def _commit_in_attempts(
        self, statements: Iterable[Statement], slot: int, filled: int | None, *, whole: bool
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
                                if refusal is not None:  # only the checkpoint ran out of disk space
                                    raise refusal
                                return  # the failed commit did reach the file
                            raise StoreMovedError(f"{self.path} is at slot {self._slot}")
                    refusal = refusal or self.refusal
                    if refusal is not None:
                        raise refusal
                    self._file.transact(statements)
                return
            except StoreDiskError as error:
                if refusal is not None or self.refusal is not None:
                    raise
                refusal = error  # reopen the file first, so that queries still work
                self.relieve()
            except OUT_OF_MEMORY as error:
                if attempt == MEMORY_ATTEMPTS:
                    if refusal is not None:
                        raise refusal from error
                    if self._file.is_lent:  # the writer tries again, as with a full disk
                        raise StoreDiskError(
                            f"{self.path} cannot be written: queries that cannot be interrupted "
                            "hold its memory. Wait until they end, or restart the listener"
                        ) from error
                    raise StoreError(
                        f"{self.path} cannot be written: DuckDB ran out of memory {attempt} times. "
                        + self._file.memory_advice
                    ) from error
                self._file.lacks_memory = True
                self.relieve()
        if refusal is not None:
            raise refusal


def _move_cursor(cursor: tuple[object, ...], metadata: MetadataState, stored: int) -> Statement:
    """The statement that stores ``cursor`` (the position in the log) and the etcd revisions of
    ``metadata``. The file has the revisions of slot ``stored``, so the list of deleted keys, which
    may be megabytes, is written only if it is newer."""
    if metadata.level < ETCD_LEVEL:
        return Statement(MOVE_CURSOR, cursor)
    deleted = msgspec.msgpack.encode(metadata.deleted) if metadata.revision > stored else None
    return Statement(MOVE_CURSOR_4, (*cursor, metadata.revision, metadata.compacted, deleted))


def _whole_state(
    metadata: MetadataState, rings: StoredRings, sessions: Sessions
) -> Iterator[Statement]:
    """Statements that replace all rows of the state."""
    raised = (table for step in level_steps(metadata.level) for table in step.tables)
    return joined(
        (Statement(table.clear, ()) for table in (*STATE_TABLES, *raised)),
        inserts(members_table(metadata.level), map(row_json, metadata.members.values())),
        inserts(config_table(metadata.level), map(row_json, metadata.config.values())),
        inserts(leases_table(metadata.level), map(row_json, metadata.leases.values())),
        inserts(LEASED, map(row_json, filter(is_leased, metadata.config.values()))),
        inserts(CLAIMS, map(row_json, metadata.claims.rows.values())),
        rings.statements(),
        inserts(SESSIONS, map(session_json, sessions.open.items())),
    )


def _voters_after(
    entry: AppliedSlot, genesis: Genesis | None, eras: Eras | None
) -> tuple[Genesis | None, Eras | None]:
    """The first voters (``genesis``) and the sets of voters (``eras``) after ``entry``, one of the
    rare slots that name voters."""
    values = (encode_value(entry.value),)
    genesis = genesis_of(values, genesis)
    return genesis, eras_after(eras, genesis, entry.slot, values)


def _mark_complete(number: int) -> Iterator[Statement]:
    """Statements that mark ``commits`` and ``history`` as complete. ``number`` is the format."""
    yield Statement(END_FILLING, ())
    yield Statement(SET_FORMAT, (number,))
