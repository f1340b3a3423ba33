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

import errno
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain as joined
from pathlib import Path
from typing import Any, Final, NamedTuple

import duckdb
import msgspec

from trex_paxos.core.chain import genesis_of
from trex_paxos.core.eras import eras_after
from trex_paxos.core.metadata.commands import LEVEL, Claim, Lease, Member, entry_of
from trex_paxos.core.metadata.ring import EMPTY_RING
from trex_paxos.core.metadata.state import MetadataMachine, MetadataState, ring_of, state_of
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import Sessions, decode_session, sessions_of
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import (
    Era,
    Eras,
    Genesis,
    Kind,
    Seat,
    encode_value,
)
from trex_paxos.listeners.sql.queries import FILLING_FORMAT, SqlUnavailableError
from trex_paxos.listeners.store.schema import (
    ADD_VOTERS,
    BEGIN_FILLING,
    CLAIMS,
    CREATE,
    END_FILLING,
    END_VOTERS,
    FORGET,
    LEASED,
    LEASES,
    LEAVE_VOTERS,
    LEVEL_STEPS,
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
    LevelStep,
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

FIRST_FORMAT: Final = 1
"""A file says so while the first release can go on with it: at feature level 1, until other voters
vote than at the beginning. One that was made by it lacks ``voters``, and gets that table."""
FORMAT: Final = 2
"""Version of the tables. The number in the file also says the feature level of the state: it is
FORMAT at level 1, and one more for each level above. So a program refuses the file of a level that
it does not know."""
FORMAT_MAX: Final = FORMAT + LEVEL - 1
"""A file with a higher number is refused, but for FILLING_FORMAT: it is added while ``commits`` and
``history`` lack slots that are to be filled in, for only a program that does so may go on."""
STORAGE_VERSION: Final = "v1.5.0"
"""The file format: the newest that every DuckDB allowed by ``pyproject.toml`` reads."""
MEMORY_BYTES: Final = 256 << 20
"""DuckDB's memory limit, the store's and the users' queries together, in bytes."""
ROW_GROUP_ROWS: Final = 2048
"""Rows of a table that are written together, the least DuckDB knows. A checkpoint holds the last
group of each table in memory, whole: with its own 122,880 rows, ``history`` of values of 4 KiB
would outgrow MEMORY_BYTES, and the store would be lost for this process."""
LET_GO_S: Final = 2.0
"""How long reopening the file waits for users' connections to be closed, in seconds."""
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

_genesis_decoder: Final = msgspec.msgpack.Decoder(Genesis)
_eras_decoder: Final = msgspec.msgpack.Decoder(Eras)
_attributes_decoder: Final = msgspec.json.Decoder(dict[str, str])


class StoreError(Exception):
    """The store cannot be used, or no longer; the text says which file, why, and what to do.
    What was stored before is intact unless the text says that the file is damaged."""


class StoreDiskError(StoreError):
    """The file cannot be written for now: the disk is full, read-only or away. What was stored
    before is intact. With ``by_hand`` only a person can end that (rights, another process), so that
    :meth:`Store.open` raises it; what follows an open store tries again."""

    def __init__(self, text: str, *, by_hand: bool = False) -> None:
        super().__init__(text)
        self.by_hand: Final = by_hand


class StoreMovedError(StoreError):
    """The file is at another slot than before: it was replaced, or could not be read until now."""


class StoreBatch(msgspec.Struct, frozen=True):
    """Contiguous ``slots`` to store, ``sessions`` and ``metadata`` after the last of them.
    ``applied`` and ``tip`` are what the listener has in memory and the newest slot it knows to be
    fixed. No slots: only these two are noted."""

    slots: tuple[AppliedSlot, ...]
    sessions: Sessions
    metadata: MetadataState
    applied: int = 0
    tip: int = 0


class Stored(NamedTuple):
    """What a restart begins with: everything as of ``slot``."""

    slot: int
    chain: bytes
    genesis: Genesis
    sessions: Sessions
    metadata: MetadataState
    eras: Eras | None = None

    @classmethod
    def of(cls, replica: MachineReplica[MetadataMachine]) -> Stored:
        """The current state of ``replica``."""
        genesis, metadata = replica.genesis or NOT_FORMED, replica.machine.state
        return cls(
            replica.applied, replica.chain, genesis, replica.sessions, metadata, replica.eras
        )

    def replica(self) -> MachineReplica[MetadataMachine]:
        """A new replica that continues from this state."""
        replica = MachineReplica(MetadataMachine(self.metadata), self.chain)
        replica.resume(self.slot, self.chain, self.genesis, self.sessions, self.eras)
        return replica


# --- the store ------------------------------------------------------------------------------


class Store:
    """One open store file. Its methods block and are called by one thread at a time, but for
    :meth:`connect`, which any thread may call. Errors are :class:`StoreError`.

    What DuckDB holds in memory is not believed after a transaction that failed: seen were rows of
    a failed commit that stayed, and rollbacks that never ended. What is in the file is: so the
    file is opened again before the next transaction.
    """

    def __init__(
        self,
        path: Path,
        cluster_id: bytes,
        name: str,
        voters: Sequence[Seat],
        memory_bytes: int,
        threads: int,
        history_slots: int | None,
        *,
        fills: bool,
    ) -> None:
        self.path: Final = path
        self.relieve: Callable[[], None] = lambda: None
        """Called when a transaction failed for lack of memory or disk, before the file is opened
        again: interrupt user queries and return when they let go."""
        self.refusal: StoreDiskError | None = None
        """Why the file could not be opened for writing, the last time it was opened."""
        self._cluster_id: Final = cluster_id
        self._name: Final = name
        self._in_files: Final = {seat.id: seat for seat in voters}
        self._attach: Final = partial(_attached, path, memory_bytes, threads)
        self._root: duckdb.DuckDBPyConnection | None = None
        self._inode = (0, 0)
        self._gate = threading.Condition()
        """Guards the next two, and opening."""
        self._failed = True
        """It is not open, or a transaction failed since it was opened."""
        self._lent = 0
        """Connections that users of :meth:`connect` hold."""
        self._lacks_memory = False
        """A transaction is being tried again: a new query would take the memory once more."""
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
        self._format = FORMAT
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
        store = cls(
            path.absolute(), cluster_id, name, voters, memory_bytes, threads, history_slots,
            fills=fills,
        )  # fmt: skip
        with _taken(store.path):
            try:
                with suppress(StoreDiskError):
                    store._open()
                    store._define()
                if store.refusal is not None and store.refusal.by_hand:
                    raise store.refusal
            except (duckdb.OutOfMemoryException, MemoryError) as error:
                store._shut()
                raise StoreError(
                    f"{store.path} cannot be opened, because there is too little memory: {error}"
                ) from error
            except BaseException:
                store._shut()
                raise
        return store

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
    def _level(self) -> int:
        """The feature level of the file."""
        return max(1, self._format - FORMAT + 1)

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
            gone = list(self._leaving_out(self._slot, _number(self._format, self._eras)))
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
        self._format = _format_of(batch.metadata)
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
        raised = (table for step in _steps(metadata.level) for table in step.tables)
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
                *self._leaving_out(slot, _number(_format_of(metadata), eras)),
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
        self._format = _format_of(metadata)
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
            _whole(_number(self._format, self._eras))
            if filled is None
            else (Statement(SET_FILLED, (last,)),)
        )
        self._commit(statements, self._slot, filled)
        self._read_history()
        return True

    @contextmanager
    def connect(self) -> Iterator[duckdb.DuckDBPyConnection]:
        """A connection for one user query, closed at the end. Any thread may call this.

        Raises :class:`SqlUnavailableError` if the disk cannot be read, and ``MemoryError`` while
        a failed transaction is tried again: try again, too.
        """
        with self._gate:
            if self._failed and self.refusal is not None:
                raise SqlUnavailableError(f"{self.refusal}. SQL works again when the disk does.")
            if self._failed or self._lacks_memory:
                raise MemoryError("the store is being opened again; try again")
            connection = self._cursor()
            self._lent += 1
        try:
            yield connection
        finally:
            connection.close()
            with self._gate:
                self._lent -= 1
                self._gate.notify_all()

    def close(self) -> None:
        """Close the file. No query may be running (``sql.Queries.close`` first)."""
        with self._gate:
            with suppress(duckdb.Error):
                if not self._failed and self.refusal is None:
                    self._writer.execute("CHECKPOINT")
            self._shut()
        _in_use.discard(self.path)

    def try_disk(self, size_bytes: int) -> None:
        """Raise :class:`StoreDiskError` if the disk refuses ``size_bytes``. To try a transaction
        instead would interrupt the queries of users."""
        trial = self.path.with_name(self.path.name + ".trial")
        with _named(self.path):
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                trial.write_bytes(bytes(size_bytes))
            finally:
                trial.unlink(missing_ok=True)

    # --- opening

    def _identify(self, cluster_id: bytes, name: str) -> None:
        """Refuse a file that is not ours."""
        found = self._rows("SELECT schema_name, table_name FROM duckdb_tables()")
        if ("internal", "identity") not in found:
            raise StoreError(f"{self.path} is a DuckDB file, but no store of TRex. {_AWAY}")
        rows = self._rows("SELECT format, cluster_id, name FROM internal.identity")
        if len(rows) != 1:
            raise StoreError(f"{self.path} is damaged: it names no listener. {_AWAY}")
        row = rows[0]
        self._format = row[0] % FILLING_FORMAT
        if self._format == FIRST_FORMAT and ("main", "voters") in found:
            self._format = FORMAT
        if self._format > FORMAT_MAX or row[0] >= 2 * FILLING_FORMAT:
            raise StoreError(
                f"{self.path} has format {row[0]}, but this version of TRex reads formats up to "
                f"{FORMAT_MAX}. Upgrade TRex, or give this listener another directory."
            )
        if row[1] != cluster_id:
            raise StoreError(
                f"{self.path} belongs to cluster {bytes(row[1]).hex()}, not to "
                f"{cluster_id.hex()}. Give this listener another directory."
            )
        if row[2] != name:
            raise StoreError(
                f"{self.path} belongs to listener {row[2]!r}, not to {name!r}. "
                "Use that name, or another directory."
            )

    def _open(self) -> None:
        """Open the file, and bring its tables to FORMAT. Without room for that it can be read, and
        :attr:`refusal` says why it cannot be written."""
        self._open_as_it_is()
        if self._format >= FORMAT or self.refusal is not None:
            return
        step = [Statement(sql, ()) for sql in (*ADD_VOTERS, VOTERS.prepare)]
        if self._eras is not None:
            step.extend(self._voting(self._eras))
        try:
            with _named(self.path):
                self._transact(step)
            self._format = FORMAT
        except StoreDiskError as error:
            self._open_as_it_is()
            self.refusal = error

    def _open_as_it_is(self) -> None:
        """Open the file, or make it, and believe what it says, even if that is another slot.

        Raises ``MemoryError`` if a query does not let go of what was open before."""
        with self._gate:
            if not self._gate.wait_for(lambda: self._lent == 0, LET_GO_S):
                raise MemoryError("a query still uses the memory of the store")
            self._shut()
            try:
                with _named(self.path):
                    self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                    if not self.path.exists():
                        _make(self.path, self._cluster_id, self._name)
                    self._inode = _inode_of(self.path)
                    try:
                        with _named(self.path):
                            self._root = self._attach()
                        self.refusal = None
                    except StoreDiskError as error:  # it may be readable all the same
                        self.refusal = error
                        self._root = self._attach("READ_ONLY")
                    self._writer = self._cursor()
                    self._identify(self._cluster_id, self._name)
                    self._prepare()
                    self._read()
            except StoreDiskError as error:
                self.refusal = error
                raise
            self._failed = False

    def _shut(self) -> None:
        self._failed = True
        if self._root is not None:
            with suppress(duckdb.Error):
                self._root.close()

    def _define(self) -> None:
        """Bring views and macros to this version's, and voters to what the files say; without room
        for that, older ones do."""
        if self.refusal is not None:
            return
        try:
            views = (view for step in _steps(self._level) for view in step.views)
            statements = [Statement(sql, ()) for sql in (*MACROS, *views)]
            if self._filled is not None and self.fills:
                statements.extend(self._leaving_out(self._slot, _number(self._format, self._eras)))
            eras = self._eras
            if eras is not None and not eras.now.slot and (self._in_files or not self._voter_ids):
                statements.extend(self._voting(eras))  # the files may have changed
            with _named(self.path):
                self._transact(statements)
            self._read_history()
        except StoreDiskError:
            self._open()

    def _prepare(self) -> None:
        for table in (*STATE_TABLES, *LOG_TABLES):
            self._writer.execute(table.prepare)
        if self._format >= FORMAT:
            self._writer.execute(VOTERS.prepare)
        for step in _steps(self._level):
            for table in step.tables:
                self._writer.execute(table.prepare)

    def _cursor(self) -> duckdb.DuckDBPyConnection:
        assert self._root is not None, "it is open"
        cursor = self._root.cursor()
        cursor.execute("USE store")
        return cursor

    def _read(self) -> None:
        """Read the state back, unless it is the one that is known."""
        cursor = self._rows("SELECT slot, chain, genesis, metadata_slot FROM internal.cursor")
        if len(cursor) != 1:
            raise StoreError(f"{self.path} is damaged: it does not say its slot. {_AWAY}")
        slot, chain, genesis, metadata_slot = cursor[0]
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
        members = tuple(
            Member(
                row[0],
                row[1],
                row[2],
                row[3],
                row[4],
                dict(sorted(_attributes_decoder.decode(row[5]).items())),
                None if row[6] is None else tuple(row[6]),
                row[9] or 0,
                row[7],
                row[8],
            )
            for row in self._rows(
                "SELECT id, address, zone, weight, state, attributes, tokens, joined_slot,"
                " updated_slot, lease FROM main.members"
            )
        )
        leased: dict[str, int] = {}
        claims: tuple[Claim, ...] = ()
        if self._level >= 2:
            leased.update(self._rows("SELECT key, lease FROM main.leased"))
            claims = tuple(
                Claim(*row)
                for row in self._rows(
                    "SELECT kind, name, claim, lease, shared, permits, value, coalesce(token, 0)"
                    " FROM internal.claims"
                )
            )
        raw = "from_base64(value_base64)" if self._level >= 3 else "NULL"
        config = tuple(
            entry_of(key, value if raw is None else raw, slot, leased.get(key, 0))
            for key, value, slot, raw in self._rows(
                f"SELECT key, value, slot, {raw} FROM main.config"  # noqa: S608 - one of the two
            )
        )
        leases = tuple(
            Lease(*row) for row in self._rows("SELECT ttl_ms, granted_slot FROM main.leases")
        )
        sessions = sessions_of(
            (name, decode_session(state))
            for name, state in self._rows("SELECT session, state FROM internal.sessions")
        )
        metadata = state_of(metadata_slot, (*config, *members, *leases, *claims), self._level)
        formed = _genesis_decoder.decode(genesis)
        self._genesis = None if formed == NOT_FORMED else formed
        eras = None
        if self._format >= FORMAT:
            ((eras,),) = self._rows("SELECT eras FROM internal.cursor")
            ids = self._rows("SELECT id FROM main.voters")
            self._voter_ids = frozenset(voter for (voter,) in ids)
        held = None if eras is None else _eras_decoder.decode(eras)
        self._eras = eras_after(held, self._genesis, slot + 1, ())
        self._slot, self._chain = slot, bytes(chain)
        self._ring = ring_of(metadata)
        self._session_names = frozenset(sessions.open)
        self._loaded = Stored(slot, self._chain, formed, sessions, metadata, self._eras)
        self._here = self._loaded if self.fills else None

    def _rows(self, sql: str) -> list[tuple[Any, ...]]:
        return self._writer.execute(sql).fetchall()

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
        ((self._history_from_slot,),) = self._rows("SELECT history_from_slot FROM internal.cursor")
        ((number,),) = self._rows("SELECT format FROM internal.identity")
        if number >= FILLING_FORMAT:  # other threads read ``filled`` meanwhile
            ((self._filled, self.begun),) = self._rows("SELECT slot, begun FROM internal.filling")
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
        if _is_changed(eras):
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
        if metadata.level > self._level:
            for step in _steps(metadata.level, self._level):
                prepared = (table.prepare for table in step.tables)
                yield from (Statement(sql, ()) for sql in (*step.changes, *prepared, *step.views))
            flag = 0 if self._filled is None else FILLING_FORMAT
            yield Statement(SET_FORMAT, (_format_of(metadata) + flag,))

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
            self._lacks_memory = False

    def _commit_in_attempts(
        self, statements: Sequence[Statement], slot: int, filled: int | None, *, whole: bool
    ) -> None:
        before = self._slot, self._filled
        refusal: StoreDiskError | None = None
        for attempt in range(1, MEMORY_ATTEMPTS + 1):
            try:
                with _named(self.path):
                    if self._failed or self.refusal is not None or self._is_replaced():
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
                    self._transact(statements)
                return
            except StoreDiskError as error:
                if refusal is not None or self.refusal is not None:
                    raise
                refusal = error  # and open the file, so that queries go on
                self.relieve()
            except (duckdb.OutOfMemoryException, MemoryError) as error:
                if attempt == MEMORY_ATTEMPTS:
                    if refusal is not None:
                        raise refusal from error
                    raise StoreError(
                        f"{self.path} cannot be written: DuckDB ran out of memory {attempt} times. "
                        "Give the store a higher memory limit."
                    ) from error
                self._lacks_memory = True
                self.relieve()
        if refusal is not None:
            raise refusal

    def _is_replaced(self) -> bool:
        """Whether the file that is open is no longer the one at this path."""
        try:
            return _inode_of(self.path) != self._inode
        except FileNotFoundError:
            return True

    def _transact(self, statements: Sequence[Statement]) -> None:
        try:
            self._writer.begin()
            for statement in statements:
                self._writer.execute(statement.sql, statement.parameters)
            self._writer.commit()
        except BaseException:
            with self._gate:
                self._failed = True
            raise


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


def _format_of(metadata: MetadataState) -> int:
    """The number that says the feature level of ``metadata``."""
    return FORMAT + metadata.level - 1


def _is_changed(eras: Eras | None) -> bool:
    """Whether others vote, or are about to, than at the beginning."""
    return eras is not None and (eras.now.number > 0 or eras.coming is not None)


def _number(held: int, eras: Eras | None) -> int:
    """What a file of format ``held`` says of itself."""
    return FIRST_FORMAT if held == FORMAT and not _is_changed(eras) else held


def _steps(level: int, above: int = 1) -> Iterator[LevelStep]:
    """What a file has at feature level ``level`` that it had not at level ``above``."""
    return (step for at, step in LEVEL_STEPS.items() if above < at <= level)


def _inode_of(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_dev, found.st_ino


_in_use: Final[set[Path]] = set()
"""Files open in this process: DuckDB's own lock only keeps other processes away."""


@contextmanager
def _taken(path: Path) -> Iterator[None]:
    """Mark ``path`` as in use, unless opening it fails."""
    if path in _in_use:
        raise StoreError(f"{path} is in use by this process already. Close that listener first.")
    _in_use.add(path)
    try:
        yield
    except BaseException:
        _in_use.discard(path)
        raise


def _attached(
    path: Path, memory_bytes: int, threads: int, options: str = f"ROW_GROUP_SIZE {ROW_GROUP_ROWS}"
) -> duckdb.DuckDBPyConnection:
    """A database in memory to which the file is attached, and to which nothing else can be."""
    root = duckdb.connect(
        ":memory:",
        config={
            "threads": threads,
            "memory_limit": f"{memory_bytes}B",
            "temp_directory": "",
            "autoinstall_known_extensions": "false",
            "autoload_known_extensions": "false",
            "allow_community_extensions": "false",
            "allow_persistent_secrets": "false",
            "python_enable_replacements": "false",
        },
    )
    try:
        # Closing after a failed transaction must not write what is in memory to the file.
        root.execute("PRAGMA disable_checkpoint_on_shutdown")
        quoted = str(path).replace("'", "''")
        root.execute(f"ATTACH '{quoted}' AS store ({options})")
        # The times in the tables are UTC. DuckDB compares them with now() as times of this zone.
        root.execute("SET GLOBAL TimeZone = 'UTC'")
        root.execute("SET enable_external_access = false")
        root.execute("SET lock_configuration = true")
    except BaseException:
        root.close()
        raise
    return root


def _make(path: Path, cluster_id: bytes, name: str) -> None:
    """Make a new store: beside, then renamed, so that a crash leaves all of it or none."""
    beside = path.with_name(path.name + ".new")
    # A log without its file is of one that was moved away: it must not be replayed into this one.
    for leftover in (
        beside,
        path.with_name(path.name + ".new.wal"),
        path.with_name(path.name + ".wal"),
    ):
        leftover.unlink(missing_ok=True)
    with duckdb.connect(
        str(beside), config={"storage_compatibility_version": STORAGE_VERSION}
    ) as connection:
        connection.begin()
        for sql in (*CREATE, *ADD_VOTERS, *MACROS):
            connection.execute(sql)
        connection.execute(
            "INSERT INTO internal.identity VALUES ($1, $2, $3)", (FIRST_FORMAT, cluster_id, name)
        )
        connection.execute(
            "INSERT INTO internal.cursor VALUES (0, ''::BLOB, 0, 0, 0, ''::BLOB, 1, NULL)"
        )
        for line in map(ring_json, EMPTY_RING.ranges()):
            connection.execute(RING.insert, (line.decode(),))
        connection.commit()
        connection.execute("CHECKPOINT")
    beside.rename(path)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


# --- errors -----------------------------------------------------------------------------------

_AWAY: Final = (
    "Move this file away and start the listener again: it fetches everything from the cluster."
)
_REFUSALS: Final = tuple(
    os.strerror(number)
    for number in (
        errno.ENOSPC,
        errno.EDQUOT,
        errno.EFBIG,
        errno.EROFS,
        errno.EIO,
        errno.ESTALE,
        errno.ENOTCONN,
        errno.ENXIO,
        errno.ENODEV,
        errno.ENOENT,
    )
)
"""How the system says that a disk is full, read-only or away. DuckDB passes it on as text."""
_BY_HAND: Final = (os.strerror(errno.EACCES), os.strerror(errno.EPERM))


@contextmanager
def _named(path: Path) -> Iterator[None]:
    """DuckDB's and the system's errors as :class:`StoreError`, but for lack of memory, which may
    pass."""
    try:
        yield
    except duckdb.OutOfMemoryException:
        raise
    except (duckdb.Error, OSError) as error:
        text = (str(error).strip() or type(error).__name__).splitlines()[0]
        # What a commit says when it lacks memory: for a block, or for data, or to pin a block.
        lacks = ("could not allocate", "failed to allocate", "failed to pin")
        if any(words in text for words in lacks):
            raise duckdb.OutOfMemoryException(text) from error
        raise _explained(path, text, str(error)) from error


def _explained(path: Path, text: str, whole: str) -> StoreError:
    for reason in (*_REFUSALS, *_BY_HAND):
        if reason in text:
            return StoreDiskError(f"{path} cannot be written: {reason}", by_hand=reason in _BY_HAND)
    if "Could not set lock" in text:
        return StoreDiskError(
            f"{path} is in use by another process. Stop that process first. ({text})", by_hand=True
        )
    if "newer version of DuckDB" in whole:
        return StoreError(
            f"{path} was written by a newer DuckDB than {duckdb.__version__}, which is installed "
            f"here. Upgrade it (pip install --upgrade duckdb). Or m{_AWAY[1:]}"
        )
    return StoreError(f"{path} is damaged or no store of TRex ({text}). {_AWAY}")
