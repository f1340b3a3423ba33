"""The DuckDB file of a store: creating and opening the file, format numbers, and errors.

This is the only module that imports ``duckdb``, apart from ``sql.queries``, which only reads.
"""

from __future__ import annotations

import errno
import fcntl
import itertools
import logging
import os
import shutil
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

import duckdb

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import STATE_BYTES_MAX
from trex_paxos.core.metadata.rings.ring import EMPTY_RING
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.wire.messages import Eras
from trex_paxos.listeners.sql.memory import allow_more
from trex_paxos.listeners.sql.queries import FILLING_FORMAT, SqlUnavailableError
from trex_paxos.listeners.store.budget import address_space_for, memory_for
from trex_paxos.listeners.store.optional import OptionalStore
from trex_paxos.listeners.store.schema import (
    ADD_VOTERS,
    CREATE,
    LEVEL_STEPS,
    MACROS,
    RING,
    STATE_TABLES,
    VOTERS,
    LevelStep,
    Statement,
    log_tables,
    ring_json,
)
from trex_paxos.runtime.aio.forks import keep_from_children
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.durable import DRAFT_SUFFIX, move_whole
from trex_paxos.runtime.system.files import how_to_own
from trex_paxos.runtime.system.paths import exists

FIRST_FORMAT: Final = 1
"""The format number of a file that the first release can still use: at feature level 1, until the
voters change. A file that the first release created lacks the table ``voters``, which is then
added."""
FORMAT: Final = 2
"""Version of the tables. The number in the file also encodes the feature level of the state: the
number is FORMAT at level 1, and one more for each level above. So a program refuses the file of an
unknown level."""
FORMAT_MAX: Final = FORMAT + LEVEL - 1
"""The highest format number that this program opens, not counting FILLING_FORMAT. FILLING_FORMAT is
added while ``commits`` and ``history`` wait for a backfill, because only a program with a backfill
may use such a file."""
STORAGE_VERSION: Final = "v1.5.0"
"""DuckDB's file format: the newest that every version allowed by ``pyproject.toml`` can read."""
ROW_GROUP_ROWS: Final = 122_880
"""The most rows in one row group. DuckDB keeps about 18 kB of memory for each row group, so row
groups must be large. Large values make no huge groups, because each checkpoint begins a new group.
"""
LET_GO_S: Final = 2.0
"""How long reopening the file waits for users' connections to be closed, in seconds."""
OUT_OF_MEMORY: Final = (duckdb.OutOfMemoryException, MemoryError)
"""The errors that mean a lack of memory. They may be temporary, so they are no ``StoreError``."""
DAMAGED_SUFFIX: Final = ".damaged"
"""Added to the name of a store that is set aside. From the second such store on, a number
follows.
"""

_log = logging.getLogger("trex.listener")

Connection: TypeAlias = duckdb.DuckDBPyConnection


class StoreError(BaseTrexError):
    """The store cannot be used. The message names the file, the reason and what to do. Data that
    was stored earlier is intact, unless the message calls the file damaged."""


class StoreDiskError(StoreError):
    """The file cannot be written for now: the disk is full, read-only or unavailable, or stuck
    queries hold the memory. Data that was stored earlier is intact.

    ``by_hand`` means that an operator must act (permissions, another process), so
    :meth:`Store.open` raises the error. The writer of an open store retries in either case.
    """

    def __init__(self, text: str, *, by_hand: bool = False) -> None:
        super().__init__(text)
        self.by_hand: Final = by_hand


class ForeignStoreError(StoreDiskError):
    """An optional store belongs to another cluster, and has not been set aside yet."""


class StoreDamagedError(StoreError):
    """The disk works, but the file or the write-ahead log holds something that DuckDB or this
    program cannot have written."""


class StoreMovedError(StoreError):
    """The file is at another slot than before: the file was replaced, or could not be read until
    now.
    """


class StoreFile:
    """The DuckDB file of listener ``name``, with one connection for the store and one for each
    user query. The methods block. One thread at a time may call them, except :meth:`connect`.

    After a failed transaction, DuckDB's memory cannot be trusted: rows of a failed commit have been
    seen to stay, and rollbacks never to end. The file can be trusted. So the caller must
    :meth:`open` the file again before the next transaction; see :meth:`needs_opening`.

    With ``replaces_damaged``, a damaged file is set aside and the store continues with a new file.
    With ``optional``, the rules of that module hold for the file of another listener or cluster.
    """

    def __init__(
        self,
        path: Path,
        cluster_id: bytes,
        name: str,
        memory_bytes: int | None,
        threads: int,
        *,
        replaces_damaged: bool = False,
        optional: OptionalStore | None = None,
    ) -> None:
        self.path: Final = path
        self.optional: Final = optional
        self.refusal: StoreDiskError | None = None
        """Why the file could not be opened for writing the last time; None if opening succeeded."""
        self.format = FORMAT
        """The format of the tables, without FILLING_FORMAT. The caller updates this value after a
        transaction that changes the format."""
        self.lacks_memory = False
        """Set by the caller while retrying a transaction that ran out of memory. New queries are
        refused meanwhile, because they would take the memory again."""
        self.memory_bytes: Final = memory_bytes
        """The user's limit on DuckDB's memory; None if the limit follows what the store needs."""
        self.state_bytes = 0
        """The approximate size of the state. The caller updates this value before a transaction."""
        self.written_bytes = 0
        """The approximate size of all statements so far."""
        self._cluster_id: Final = cluster_id
        self.name: Final = name
        self._threads: Final = threads
        self._wal: Final = _wal_of(path)
        self._replaces_damaged: Final = replaces_damaged
        self._damage = ""
        """The damage that a transaction has met. Opening reads too little of the file to see such
        damage.
        """
        self._limit_bytes = 0
        """DuckDB's memory limit at present."""
        self._root: Connection | None = None
        self._inode = (0, 0)
        self._lock: Final = _FileLock(path)
        self._gate = threading.Condition()
        """Guards the next two fields, and opening."""
        self._failed = True
        """True if the file is not open, or a transaction has failed since the last opening."""
        self._lent = 0
        """Number of connections that callers of :meth:`connect` hold."""

    @property
    def level(self) -> int:
        """The feature level of the file."""
        return level_of_format(self.format)

    @property
    def size_bytes(self) -> int:
        """The size of the file and the write-ahead log. Any thread may read this."""
        return _size_of(self.path) + _size_of(self._wal)

    @property
    def is_lent(self) -> bool:
        """True if a user's query holds a connection."""
        return self._lent > 0

    @property
    def log_bytes(self) -> int:
        """The size of the write-ahead log."""
        return _size_of(self._wal)

    @property
    def memory_advice(self) -> str:
        """What to do if the store lacks memory."""
        option = "--memory (in a program: ListenerOptions.memory)"
        if self.memory_bytes is None:
            return f"Give the process more memory, or set a high limit with {option}."
        return f"Raise {option} above {self.memory_bytes >> 20}MiB, or leave it out."

    @contextmanager
    def claiming(self) -> Iterator[None]:
        """A block around the first :meth:`open`. The block reserves the path within this process
        until :meth:`close`. If the block fails, the file is closed and the path released."""
        if self.path in _in_use:
            raise StoreError(
                f"{self.path} is in use by this process already. Close that listener first."
            )
        _in_use.add(self.path)
        try:
            yield
        except BaseException as error:
            try:
                self._shut()
            finally:
                self._lock.release()
                _in_use.discard(self.path)
            if isinstance(error, OUT_OF_MEMORY):
                raise StoreError(
                    f"{self.path} cannot be opened, because there is too little memory. "
                    f"{self.memory_advice} ({str(error).partition(chr(10))[0]})"
                ) from error
            raise

    def open(self, read: Callable[[], None]) -> None:
        """Open or create the file, and check that the file belongs to this listener. Then call
        ``read``, in which the caller takes the state from the file, before any query can connect.
        If the disk refuses writes, the file is opened read-only and :attr:`refusal` gives the
        reason.

        Raises ``MemoryError`` if a query still holds a connection after LET_GO_S.
        """
        with self._gate:
            if not self._gate.wait_for(lambda: self._lent == 0, LET_GO_S):
                raise MemoryError("a query still uses the memory of the store")
            try:
                with translating_errors(self.path):
                    if self._damage:
                        self._set_aside(self._damage)
                    self._open_own(read)
            except StoreDiskError as error:
                self.refusal = error
                raise
            self._failed = False

    def _open_own(self, read: Callable[[], None]) -> None:
        """Open the file. If it is another cluster's and may be set aside, open a new one."""
        if self.optional is None:
            self._open_or_replace(read)
            return
        may_replace = self.optional.has_reached_voters()
        if isinstance(self.refusal, ForeignStoreError) and not may_replace:
            raise self.refusal.with_traceback(None)  # the writer retries every second
        self.optional.find_old(self.path)
        try:
            self._open_or_replace(read)
        except ForeignStoreError:
            self._shut()
            if not may_replace:
                raise
            self._lock.take()
            self.optional.set_aside(self.path)
            self._open(read)

    def _open_or_replace(self, read: Callable[[], None]) -> None:
        try:
            self._open(read)
        except StoreDamagedError as damage:
            if not self._replaces_damaged:
                raise
            if self.refusal is not None:  # the file is judged once the disk works again
                raise self.refusal from damage
            why = str(damage).removesuffix(f" {MOVE_AWAY}")
            if not self._opens_without_log(read, why):
                self._set_aside(why)
                self._open(read)

    def _open(self, read: Callable[[], None]) -> None:
        self._shut()
        self.refusal = None
        with translating_errors(self.path):
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                with translating_errors(self.path):
                    self._lock.take()
                    if not exists(self.path):
                        _make(self.path, self._cluster_id, self.name)
                    self._inode = _inode_of(self.path)
                    self._root = self._attach()
            except StoreDiskError as error:  # the file may still be readable
                if self._lock.is_taken_by_another or not exists(self.path):
                    raise
                self.refusal = error
                self._root = self._attach("READ_ONLY")
            self._writer = self._cursor()
            self._identify()
            self._prepare()
            read()
            self._lower_limit()

    def _opens_without_log(self, read: Callable[[], None], why: str) -> bool:
        """Try the file as of the last checkpoint, without the write-ahead log. That keeps the older
        history, and shows whose store the file is. Returns True if the file has opened, and then
        logs the damage ``why``. Returns False if there is no log or the file is damaged too. If the
        file cannot be used, the log is put back. ``read`` is as in :meth:`open`."""
        if not exists(self._wal):
            return False
        self._shut()
        wal_aside = _wal_of(_free_name_aside(self.path))
        move_whole(self._wal, wal_aside)
        try:
            self._open(read)
        except BaseException as error:
            self._shut()
            move_whole(wal_aside, self._wal)
            if isinstance(error, StoreDamagedError):
                return False
            raise
        _report_damage(why, wal_aside, "the slots since the store's last checkpoint")
        return True

    def _set_aside(self, why: str) -> None:
        """Rename the file and its write-ahead log, so that a new store is created. ``why``
        describes the damage, for the log message."""
        self._shut()
        self._lock.take()
        aside = _free_name_aside(self.path)
        if exists(self.path):
            move_whole(self.path, aside)
            _report_damage(why, aside, "the whole store")
        if exists(self._wal):
            move_whole(self._wal, _wal_of(aside))
        self._damage = ""

    def needs_opening(self) -> bool:
        """True if :meth:`open` must be called before the next transaction."""
        return self._failed or self.refusal is not None or self._is_replaced()

    def rows(self, sql: str, *parameters: object) -> list[tuple[Any, ...]]:
        """The result of a SELECT on the store's own connection. Raises DuckDB's errors."""
        return self._writer.execute(sql, parameters).fetchall()

    def has_table(self, name: str) -> bool:
        """Whether the schema ``internal`` has the table ``name``. Raises DuckDB's errors."""
        found = "FROM duckdb_tables() WHERE schema_name = 'internal' AND table_name = $1"
        return bool(self.rows(found, name))

    def checkpoint(self) -> bool:
        """Write a checkpoint, which empties the write-ahead log and frees the blocks of deleted
        rows. A query that began before the last transaction prevents that. Returns False if such a
        query still runs after LET_GO_S. Raises DuckDB's errors."""
        with self._gate:
            self._gate.wait_for(lambda: self._lent == 0, LET_GO_S)
            try:
                self._writer.execute("CHECKPOINT store")
            except BaseException as error:
                if self.is_lent and isinstance(error, duckdb.TransactionException):
                    return False
                self._failed = True
                raise
        return True

    def transact(self, statements: Iterable[Statement]) -> None:
        """Run ``statements`` in one transaction. Raises DuckDB's errors, ``OSError``, and
        :class:`StoreDiskError` if the transaction meets damage that the next :meth:`open` will
        remove."""
        try:
            # DuckDB deletes its log at a checkpoint, and would let all users read the next one.
            with suppress(FileExistsError):
                self._wal.touch(0o600, exist_ok=False)
            unsaved_bytes = _size_of(self._wal)
            self._raise_limit(unsaved_bytes)
            self._writer.begin()
            for statement in statements:
                size_bytes = statement.size_bytes
                self.written_bytes += size_bytes
                unsaved_bytes += size_bytes
                self._raise_limit(unsaved_bytes)
                self._writer.execute(statement.sql, statement.parameters)
            self._writer.commit()
        except BaseException as error:
            with self._gate:
                self._failed = True
            text = str(error).partition("\n")[0]
            if self._replaces_damaged and any(words in text for words in _BAD_BLOCK):
                self._damage = f"{self.path} is damaged ({text})."
                raise StoreDiskError(f"{self._damage} It is being replaced") from error
            raise
        self._lower_limit()

    @contextmanager
    def connect(self) -> Iterator[Connection]:
        """A connection for one user query, closed at the end of the block. Any thread may call
        this.

        Raises :class:`SqlUnavailableError` if the disk cannot be read. Raises ``MemoryError`` while
        a failed transaction is being retried: the caller should retry too.
        """
        with self._gate:
            if self._failed and self.refusal is not None:
                raise SqlUnavailableError(
                    f"{self.refusal}. SQL will be available again when the disk recovers."
                )
            if self._failed or self.lacks_memory:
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
        """Write a checkpoint and close the file. No query may be running."""
        with self._gate:
            with suppress(duckdb.Error):
                if not self._failed and self.refusal is None:
                    self._writer.execute("CHECKPOINT")
            self._shut()
            self._lock.release()
        _in_use.discard(self.path)

    def try_disk(self, size_bytes: int) -> None:
        """Raise :class:`StoreDiskError` if the disk does not accept ``size_bytes``. Testing that
        with a transaction would interrupt the users' queries."""
        trial = self.path.with_name(self.path.name + ".trial")
        with translating_errors(self.path):
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                trial.write_bytes(bytes(size_bytes))
            finally:
                trial.unlink(missing_ok=True)

    def _attach(self, *options: str) -> Connection:
        """Attach the file, with enough memory to replay the write-ahead log and to load any state.
        ``options`` are those of DuckDB's ATTACH. Returns the connection."""
        state_bytes = max(self.state_bytes, STATE_BYTES_MAX)
        self._limit_bytes = self._limit_for(state_bytes, _size_of(self._wal))
        allow_more(address_space_for(state_bytes, self._limit_bytes))
        return _attached(self.path, self._limit_bytes, self._threads, *options)

    def _limit_for(self, state_bytes: int, unsaved_bytes: int) -> int:
        if self.memory_bytes is not None:
            return self.memory_bytes
        return memory_for(state_bytes, unsaved_bytes) * (2 if self.lacks_memory else 1)

    def _raise_limit(self, unsaved_bytes: int) -> None:
        self._set_limit(max(self._limit_bytes, self._limit_for(self.state_bytes, unsaved_bytes)))

    def _lower_limit(self) -> None:
        with suppress(duckdb.Error):  # if a query uses the memory, retry after the next transaction
            self._set_limit(self._limit_for(self.state_bytes, _size_of(self._wal)))

    def _set_limit(self, limit_bytes: int) -> None:
        if limit_bytes != self._limit_bytes:
            self._writer.execute(f"SET memory_limit = '{limit_bytes}B'")
            self._limit_bytes = limit_bytes
        allow_more(address_space_for(self.state_bytes, limit_bytes))

    def _identify(self) -> None:
        """Read the format. Raises :class:`StoreError` unless this is a usable store of this
        listener."""
        cluster_id, name = self._cluster_id, self.name
        found = self.rows("SELECT schema_name, table_name FROM duckdb_tables()")
        if ("internal", "identity") not in found:
            raise StoreError(f"{self.path} is a DuckDB file, but not a TRex store. {MOVE_AWAY}")
        rows = self.rows("SELECT format, cluster_id, name FROM internal.identity")
        if len(rows) != 1:
            raise StoreDamagedError(
                f"{self.path} is damaged: it does not record which listener it belongs to. "
                f"{MOVE_AWAY}"
            )
        row = rows[0]
        if row[1] != cluster_id and self.optional is not None:  # its format must not be taken
            raise ForeignStoreError(
                f"{self.path} belongs to cluster {bytes(row[1]).hex()}, so it is not used. Once "
                f"the voters of {cluster_id.hex()} respond, it will be renamed and a new store "
                "will be created"
            )
        self.format = row[0] % FILLING_FORMAT
        if self.format == FIRST_FORMAT and ("main", "voters") in found:
            self.format = FORMAT
        if self.format > FORMAT_MAX or row[0] >= 2 * FILLING_FORMAT:
            raise StoreError(
                f"{self.path} has format {row[0]}, but this version of TRex reads formats up to "
                f"{FORMAT_MAX}. Upgrade TRex, or give this listener another directory."
            )
        if row[1] != cluster_id:
            raise StoreError(
                f"{self.path} belongs to cluster {bytes(row[1]).hex()}, not to "
                f"{cluster_id.hex()}. Give this listener another directory."
            )
        if row[2] != name and self.optional is None:
            raise StoreError(
                f"{self.path} belongs to listener {row[2]!r}, not to {name!r}. "
                "Use that name, or another directory."
            )

    def _shut(self) -> None:
        self._failed = True
        if self._root is not None:
            with suppress(duckdb.Error):
                self._root.close()

    def _prepare(self) -> None:
        for table in (*STATE_TABLES, *log_tables(self.level)):
            self._writer.execute(table.prepare)
        if self.format >= FORMAT:
            self._writer.execute(VOTERS.prepare)
        for step in level_steps(self.level):
            for table in step.tables:
                self._writer.execute(table.prepare)

    def _cursor(self) -> Connection:
        assert self._root is not None, "it is open"
        cursor = self._root.cursor()
        cursor.execute("USE store")
        return cursor

    def _is_replaced(self) -> bool:
        """True if the open file is no longer the file at this path."""
        try:
            return _inode_of(self.path) != self._inode
        except FileNotFoundError:
            return True


class _FileLock:
    """An ``flock`` on a file beside the store, which keeps other listeners out. DuckDB's own lock
    does not suffice, because that lock is lost while the store is reopened, and whenever any code
    in this process closes a descriptor of the store's file."""

    def __init__(self, store: Path) -> None:
        self._store: Final = store
        self._path: Final = lock_of(store)
        self._descriptor: int | None = None
        self.is_taken_by_another = False

    def take(self) -> None:
        """Take the lock, unless this process holds the lock already and the lock file is still
        there. Raises :class:`StoreDiskError` if another process holds the lock, and ``OSError``."""
        self.is_taken_by_another = False
        with suppress(FileNotFoundError):
            held = self._descriptor
            if held is not None and os.path.samestat(os.fstat(held), self._path.stat()):
                return
        self.release()
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if not isinstance(error, BlockingIOError):
                raise
            self.is_taken_by_another = True
            raise StoreDiskError(f"{self._store} {_IN_USE}", by_hand=True) from None
        keep_from_children(descriptor)  # else a forked child would hold the lock after this process
        self._descriptor = descriptor

    def release(self) -> None:
        """Release the lock, if it is held."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked child may share the descriptor
            os.close(descriptor)


def format_of(metadata: MetadataState) -> int:
    """The format for the feature level of ``metadata``."""
    return FORMAT + metadata.level - 1


def level_of_format(number: int) -> int:
    """The feature level of a complete file with that format number."""
    return max(1, number - FORMAT + 1)


def voters_changed(eras: Eras | None) -> bool:
    """True if the voters differ from the cluster's first voters, or are about to."""
    return eras is not None and (eras.now.number > 0 or eras.coming is not None)


def format_number(held: int, eras: Eras | None) -> int:
    """The format number to write into a complete file whose tables have format ``held``. That is
    ``held``, except that FORMAT is written as FIRST_FORMAT as long as ``eras`` show no change of
    the voters."""
    return FIRST_FORMAT if held == FORMAT and not voters_changed(eras) else held


def level_steps(level: int, above: int = 1) -> Iterator[LevelStep]:
    """The schema steps from feature level ``above`` to ``level``."""
    return (step for at, step in LEVEL_STEPS.items() if above < at <= level)


def definitions(level: int) -> list[str]:
    """The statements that give a file of that feature level this version's views and macros."""
    return [*MACROS, *(view for step in level_steps(level) for view in step.views)]


def lock_of(path: Path) -> Path:
    """The file that a listener locks while it uses the store at ``path``."""
    return path.with_name(path.name + ".lock")


def _wal_of(path: Path) -> Path:
    return path.with_name(path.name + ".wal")


def _free_name_aside(path: Path) -> Path:
    """A name for a damaged store that overwrites no earlier damaged store or write-ahead log. Those
    files may hold the only copy of old history."""
    first = path.with_name(path.name + DAMAGED_SUFFIX)
    later = (first.with_name(f"{first.name}-{number}") for number in itertools.count(2))
    names = itertools.chain([first], later)
    return next(each for each in names if not (exists(each) or exists(_wal_of(each))))


def _size_of(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def _inode_of(path: Path) -> tuple[int, int]:
    found = path.stat()
    return found.st_dev, found.st_ino


_in_use: Final[set[Path]] = set()
"""The files that are open in this process. DuckDB's own lock only excludes other processes."""


def _thread_settings(threads: int) -> dict[str, int]:
    """DuckDB's settings for that many threads. DuckDB has a second pool, by default of four
    threads for each core. Their stacks alone can use up the address space of a listener."""
    return {"threads": threads, "async_threads": threads}


def _attached(
    path: Path, memory_bytes: int, threads: int, options: str = f"ROW_GROUP_SIZE {ROW_GROUP_ROWS}"
) -> duckdb.DuckDBPyConnection:
    """An in-memory database with the file attached. The database is locked against attaching
    anything else."""
    root = duckdb.connect(
        ":memory:",
        config={
            **_thread_settings(threads),
            "memory_limit": f"{memory_bytes}B",
            "temp_directory": "",
            # A checkpoint would merge small row groups, and read 2,048 large values at once: up to
            # gigabytes of history. The store removes deleted rows itself; see GARBAGE_RATIO.
            "max_vacuum_tasks": 0,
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
        # FSST takes four fifths of the time to store binary values, and slows queries down. Without
        # FSST, short texts take a fifth more of the disk. Zstandard packs the long texts.
        root.execute("SET disabled_compression_methods = 'dict_fsst,fsst'")  # ignored in `config`
        root.execute("SET zstd_min_string_length = 1024")
        root.execute("SET enable_external_access = false")
        root.execute("SET allowed_configs = ['memory_limit', 'max_memory']")  # users run no SET
        root.execute("SET lock_configuration = true")
    except BaseException:
        root.close()
        raise
    return root


def _make(path: Path, cluster_id: bytes, name: str) -> None:
    """Create a store in a temporary directory and move it, so that a crash leaves no partial file.
    DuckDB creates files that all users can read, so that directory is private."""
    folder = path.with_name(path.name + DRAFT_SUFFIX)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(mode=0o700)
    draft = folder / path.name
    # A leftover WAL belongs to a store that was moved away. That WAL must not be replayed into the
    # new store.
    _wal_of(path).unlink(missing_ok=True)
    with duckdb.connect(
        str(draft),
        config={"storage_compatibility_version": STORAGE_VERSION, **_thread_settings(1)},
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
    draft.chmod(0o600)
    move_whole(draft, path)
    folder.rmdir()


def finish_copy(path: Path, original: Path) -> int:
    """Replay the log of ``path``, a copy of the store ``original``, into that file, and give it
    this version's views and macros. Returns its slot. Raises :class:`StoreError`."""
    try:
        with _attached(path, memory_for(STATE_BYTES_MAX, _size_of(_wal_of(path))), 1) as copy:
            copy.execute("USE store")
            found = copy.execute("SELECT format, slot FROM internal.identity, internal.cursor")
            ((number, slot),) = found.fetchall()
            if number % FILLING_FORMAT > FORMAT_MAX:
                raise StoreError(
                    f"{original} was written by a newer version of TRex. Use that version to save "
                    "it"
                )
            if number >= FILLING_FORMAT:
                raise StoreError(
                    f"{original} has not finished backfilling its history. Start its listener, "
                    "and try again after it logs listener.history.filled"
                )
            copy.execute(";".join(("BEGIN", *definitions(level_of_format(number)), "COMMIT")))
            copy.execute("CHECKPOINT store")
    except duckdb.Error as error:
        why = str(error).partition("\n")[0]
        raise StoreError(f"DuckDB cannot complete the copy of {original}: {why}") from error
    return int(slot)


# --- errors -----------------------------------------------------------------------------------

MOVE_AWAY: Final = (
    "Move this file away and start the listener again: it fetches the state from the cluster."
)
_IN_USE: Final = "is in use by another process. Stop that process first."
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
"""The system's messages for a disk that is full, read-only or unavailable. DuckDB passes them on as
text."""
_BY_HAND: Final = (os.strerror(errno.EACCES), os.strerror(errno.EPERM))
_BAD_BLOCK: Final = ("Corrupt database file", "Could not read enough bytes")
"""DuckDB's messages for a block with a wrong checksum, and for a block beyond the end of the
file.
"""
_DAMAGE: Final = (
    *_BAD_BLOCK,
    "not a valid DuckDB database file",
    "Corrupt file",
    "Corrupt WAL",
    "corrupt WAL",
    "data may be corrupt",
    "WAL does not match database file",
    "Failed to read WAL of version",
    # After an interrupted checkpoint, DuckDB 1.5 writes a log that DuckDB 2 cannot read.
    "WAL checkpoint marker must be at the end",
    "WAL cannot contain more than one checkpoint marker",
    "Failed to deserialize",
    "Serialization Error",
)
"""DuckDB's messages that prove damage: DuckDB has read bytes that it cannot have written. After any
other error the file may be sound, and so is left in place."""
_LACKS_MEMORY: Final = (
    "could not allocate",
    "failed to allocate",
    "failed to pin",
    "Allocation failure",
    "bad_alloc",
    "Out of Memory",
)
"""DuckDB's messages for a lack of memory. A commit or a replay wraps them in another error."""
_OPEN_HERE: Final = ("Unique file handle conflict", "already attached")
"""DuckDB's messages for a file that another connection of this process has open."""


def _report_damage(why: str, aside: Path, what: str) -> None:
    lost = (
        f"{what}. The listener fetches the state from the cluster again, and the history that the "
        "voters still serve. Older history that was only there is lost"
    )
    fields: dict[str, object] = {"why": why, "moved_to": str(aside), "lost": lost}
    log_event(_log, logging.WARNING, "listener.store.damaged", fields)


@contextmanager
def translating_errors(path: Path) -> Iterator[None]:
    """Raise errors of DuckDB and of the system as :class:`StoreError`. A lack of memory, which may
    be temporary, is raised as one of OUT_OF_MEMORY."""
    try:
        yield
    except duckdb.OutOfMemoryException:
        raise
    except (duckdb.Error, OSError) as error:
        text = (str(error).strip() or type(error).__name__).splitlines()[0]
        if any(words in text for words in _LACKS_MEMORY):
            raise duckdb.OutOfMemoryException(text) from error
        raise _explained(path, text, str(error)) from error


def _explained(path: Path, text: str, whole: str) -> StoreError:
    for reason in (*_REFUSALS, *_BY_HAND):
        if reason in text:
            by_hand = reason in _BY_HAND
            advice = f". {how_to_own(path.parent)}" if by_hand else ""
            return StoreDiskError(f"{path} cannot be written: {reason}{advice}", by_hand=by_hand)
    if "Could not set lock" in text:
        return StoreDiskError(f"{path} {_IN_USE} ({text})", by_hand=True)
    if any(words in text for words in _OPEN_HERE):
        return StoreDiskError(
            f"{path} is in use: this program has opened it with DuckDB. Close that connection "
            f"first. ({text})",
            by_hand=True,
        )
    if "newer version of DuckDB" in whole:
        return StoreError(
            f"{path} was written by a newer DuckDB than {duckdb.__version__}, which is installed "
            f"here. Upgrade it (pip install --upgrade duckdb). Or m{MOVE_AWAY[1:]}"
        )
    if any(os.strerror(number) in text for number in errno.errorcode):  # such as too many files
        return StoreError(f"{path} cannot be used ({text}). Fix that problem, and restart.")
    if any(words in text for words in _DAMAGE):
        return StoreDamagedError(f"{path} is damaged or is not a TRex store ({text}). {MOVE_AWAY}")
    return StoreError(
        f"{path} cannot be used ({text}). It may be intact, so it was left in place. Restart the "
        f"listener. If the error persists, m{MOVE_AWAY[1:]}"
    )
