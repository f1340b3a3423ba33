"""The space that a store takes on its disk: the limit of history, and the reserve for a voter.

A voter may share the disk, and stops all writes when the disk is full. A listener cannot see that
voter, which may be in another container. So every store leaves a *reserve* free: what a voter
needs, but at most half of the disk. A store that may drop history does so to keep the reserve.
Any other store stops growing.

DuckDB reuses the blocks of deleted rows, but shortens the file only by free blocks at the end. To
give space back, the rows at the end are written again, which puts them into the lowest free blocks.
That needs no room for a second copy of the file.
"""

from __future__ import annotations

import logging
import math
import shutil
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from trex_paxos.core.cluster import JournalConfig
from trex_paxos.core.levels import RINGS_LEVEL
from trex_paxos.listeners.store.file import StoreDiskError, StoreFile
from trex_paxos.listeners.store.schema import NAMED_RANGES, STATE_TABLES, Statement, log_tables
from trex_paxos.runtime.logs import log_event

MEASURE_BYTES_MIN: Final = 1 << 20
"""If history is limited to a size, history is measured whenever a thirty-second of that size has
been written, and at least this many bytes."""
HEADROOM_BYTES: Final = 64 << 20
"""What the file needs beyond history and state: the write-ahead log, a checkpoint of that log, and
the deleted rows of the oldest row group."""
UNUSED_BYTES_MIN: Final = 4 << 20
"""Fewer unused bytes in the file are never given back."""
MOVE_BYTES: Final = 16 << 20
"""About how many bytes of the file are moved in one transaction. Newer slots wait for that
transaction.
"""
PASSES_MAX: Final = 3
"""How often the end of the file is moved in a row. A pass may leave some blocks behind."""

_BLOCK_BYTES: Final = (
    "(SELECT block_size FROM pragma_database_size() WHERE database_name = 'store')"
)
_BLOCKS: Final = """SELECT block_size, total_blocks - free_blocks, free_blocks
    FROM pragma_database_size() WHERE database_name = 'store'"""
_TABLES: Final = """SELECT schema_name || '.' || table_name FROM duckdb_tables()
    WHERE database_name = 'store'"""

_log = logging.getLogger("trex.listener")


class Disk(NamedTuple):
    """The free bytes of a store's disk, and how many of them the store leaves to others."""

    free_bytes: int
    reserve_bytes: int


class _Move(NamedTuple):
    """The rows of ``table`` for which the condition ``where`` holds."""

    table: str
    where: str


class Space:
    """Decides how much history fits into ``file``, and how to make the file smaller. ``journal``
    has the voters' settings; with None, no reserve is kept. Only the store's thread may call the
    methods, except :meth:`disk`. They raise DuckDB's errors."""

    def __init__(self, file: StoreFile, journal: JournalConfig | None) -> None:
        self.history_bytes: int | None = None
        """The limit on the size of history; None if there is no limit. The store sets this
        value.
        """
        self.may_drop = False
        """True if history may be dropped to keep the reserve. The store sets this value."""
        self._file: Final = file
        self._journal: Final = journal
        self._measure_at_bytes = 0
        """The file's ``written_bytes`` at which history is measured next."""
        self._free_when_measured = math.inf
        self._passes_left = PASSES_MAX  # the limit may be lower than at the last start
        self._moves: deque[_Move] = deque()
        self._has_warned = False

    def disk(self) -> Disk | None:
        """The free space on the store's disk, and how much of it to reserve for a voter that may
        share the disk; None if the disk's size or the voter's settings are not known. Any thread
        may call this."""
        try:
            usage = shutil.disk_usage(self._file.path.parent)
        except OSError:
            return None
        journal = self._journal
        if journal is None or not usage.total:  # some file systems report no size
            return None
        voter_bytes = (
            journal.free_bytes_min
            + journal.retain_bytes
            + 2 * journal.segment_bytes
            + (journal.snapshots_kept + 1) * self._file.state_bytes
        )
        return Disk(usage.free, min(voter_bytes, usage.total // 2))

    def check_reserve(self, *, is_bounded: bool) -> None:
        """Raise :class:`StoreDiskError` if the store must not grow, because a voter on the same
        disk may need the free space. ``is_bounded`` says that the store keeps no history. A store
        that cannot grow much stops only when a voter would soon stop for lack of space."""
        disk = self.disk()
        if disk is None or self._journal is None:
            return
        needed_bytes = disk.reserve_bytes
        has_reached_limit = self._file.size_bytes >= (self.history_bytes or math.inf)
        if is_bounded or self.may_drop or has_reached_limit:
            needed_bytes = min(needed_bytes, 2 * self._journal.free_bytes_min)
        if disk.free_bytes < needed_bytes:
            raise StoreDiskError(
                f"{self._file.path} is not written, because its disk has less than "
                f"{math.ceil(needed_bytes / (1 << 20))} MiB free, which a voter there may need. "
                "Free some space, or start the listener with a lower --history, which deletes "
                "old history"
            )

    # --- the limit of history

    def oldest_that_fits(self) -> int:
        """The first slot whose rows fit the limit and the disk; 1 if all rows fit, or if it is not
        time to measure."""
        file, limit_bytes, disk = self._file, self.history_bytes, self.disk()
        if limit_bytes is None:
            return 1
        if disk is not None and self._has_become_short(disk):
            self._passes_left = PASSES_MAX
        elif file.written_bytes < self._measure_at_bytes:
            return 1
        room_bytes = limit_bytes
        if disk is not None and self.may_drop:
            room_bytes = min(limit_bytes, self._room_bytes(disk))
        oldest = 1
        if file.size_bytes > room_bytes:
            found = file.rows(_oldest_that_fits(file.level), room_bytes)
            oldest = max((slot for (slot,) in found if slot is not None), default=1)
        self._measure_at_bytes = file.written_bytes + max(MEASURE_BYTES_MIN, room_bytes // 32)
        if oldest > 1 and room_bytes < limit_bytes:
            self._warn_of_drop(room_bytes)
        return oldest

    def _has_become_short(self, disk: Disk) -> bool:
        """True if the disk has less free space than the reserve, and has lost more space since this
        method last returned True.
        """
        if disk.free_bytes >= disk.reserve_bytes:
            self._free_when_measured = math.inf
            return False
        if disk.free_bytes > self._free_when_measured - UNUSED_BYTES_MIN:
            return False
        self._free_when_measured = disk.free_bytes
        return True

    def _room_bytes(self, disk: Disk) -> int:
        """The most that history may take, so that the disk keeps its reserve."""
        file = self._file
        file_bytes = file.size_bytes + disk.free_bytes - disk.reserve_bytes
        # The state needs room twice when it is written afresh. History overshoots by a tenth.
        state_bytes = state_on_disk_bytes(file) + file.state_bytes
        return max(0, file_bytes - state_bytes - HEADROOM_BYTES) * 9 // 10

    def _warn_of_drop(self, room_bytes: int) -> None:
        if not self._has_warned:
            self._has_warned = True
            why = (
                f"the disk of {self._file.path} has room for only {room_bytes >> 20} MiB of "
                "history, so the oldest history is dropped. Free some space to keep more"
            )
            log_event(_log, logging.WARNING, "listener.history.dropped", {"why": why})

    # --- giving space back

    @property
    def is_shrinking(self) -> bool:
        """True if :meth:`next_move` has work to do."""
        return bool(self._passes_left or self._moves)

    def stop_shrinking(self) -> None:
        """Stop making the file smaller."""
        self._passes_left = 0
        self._moves.clear()

    def next_move(self) -> list[Statement]:
        """The statements of the next transaction that moves rows away from the end of the file;
        none if nothing is to be moved. Call this after a checkpoint."""
        if not self._moves and self._passes_left:
            self._passes_left -= 1
            self._moves.extend(self._planned_moves())
        if not self._moves:
            self.stop_shrinking()
            return []
        table, where = self._moves.popleft()
        ((last_row,),) = self._file.rows(f"SELECT max(rowid) FROM {table} WHERE {where}")  # noqa: S608
        return [
            Statement(f"INSERT INTO {table} SELECT * FROM {table} WHERE {where}", ()),  # noqa: S608
            Statement(f"DELETE FROM {table} WHERE {where} AND rowid <= $1", (last_row,)),  # noqa: S608
        ]

    def _planned_moves(self) -> Iterator[_Move]:
        """The rows in the blocks that a file without free blocks would not have."""
        file, disk = self._file, self.disk()
        ((block_bytes, used, unused),) = file.rows(_BLOCKS)
        is_short = disk is not None and disk.free_bytes < disk.reserve_bytes
        worth_bytes = max(UNUSED_BYTES_MIN, 0 if is_short else used * block_bytes // 4)
        if unused * block_bytes < worth_bytes:
            return
        logs = {table.name for table in log_tables(file.level)}
        for (table,) in file.rows(_TABLES):
            groups = file.rows(_groups_beyond(table), used)
            if table in logs:
                yield from _slot_moves(table, groups, MOVE_BYTES // block_bytes)
            elif groups:
                yield _Move(table, "true")


def _slot_moves(
    table: str, groups: Iterable[tuple[int, int, list[int]]], blocks_max: int
) -> Iterator[_Move]:
    """Moves for row ``groups``, each given as first slot, last slot and blocks. A slot is always
    moved whole, so that the slot's changes keep their order. A move covers adjacent groups, and
    takes no further group once it has ``blocks_max`` blocks."""
    first = last = 0
    blocks: set[int] = set()
    for group_first, group_last, group_blocks in groups:
        if blocks and (group_first > last + 1 or len(blocks) >= blocks_max):
            yield _Move(table, f"slot BETWEEN {first} AND {last}")
            blocks = set()
        if not blocks:
            first = group_first
        last = max(last, group_last)
        blocks.update(group_blocks)
    if blocks:
        yield _Move(table, f"slot BETWEEN {first} AND {last}")


def state_on_disk_bytes(file: StoreFile) -> int:
    """The bytes that the state takes in ``file``, including deleted rows."""
    tables = (*STATE_TABLES, NAMED_RANGES) if file.level >= RINGS_LEVEL else STATE_TABLES
    segments = _segments(table.name for table in tables)
    ((size_bytes,),) = file.rows(
        f"""SELECT count(DISTINCT block) * {_BLOCK_BYTES}
        FROM (SELECT unnest(blocks) AS block FROM ({segments})) WHERE block >= 0"""  # noqa: S608
    )
    return int(size_bytes)


def _segments(tables: Iterable[str]) -> str:
    """A query for the segments of ``tables``, each with the blocks of the file that the segment
    uses.
    """
    return " UNION ALL ".join(
        f"SELECT '{table}' AS name, row_group_id, column_name, stats::VARCHAR AS stats,"  # noqa: S608
        " list_append(additional_block_ids, block_id) AS blocks"
        f" FROM pragma_storage_info('{table}')"
        for table in tables
    )


def _slot_bound(bound: str) -> str:
    """An aggregate over segments: the "min" or the "max" of their column ``slot``."""
    return rf"""{bound}(TRY_CAST(regexp_extract(stats, '(?i){bound}\W+(\d+)', 1) AS BIGINT))
        FILTER (column_name = 'slot')"""


def _groups_beyond(table: str) -> str:
    """A query for the row groups of ``table`` that use a block from number $1 on."""
    return f"""SELECT {_slot_bound("min")} AS first_slot, {_slot_bound("max")},
        list_distinct(flatten(list(blocks))) AS used
    FROM ({_segments([table])}) GROUP BY row_group_id
    HAVING list_max(used) >= $1 ORDER BY first_slot"""  # noqa: S608


def _oldest_that_fits(level: int) -> str:
    """A query for the slot from which on ``commits`` and ``history`` take about $1 bytes of the
    file; no row if all of them take less. A row group may be larger than that. So a group's slots
    count as spread evenly over the group's blocks, although these blocks are free only once all
    rows of the group are deleted. This reads no rows, and does not count what is only in the
    write-ahead log."""
    return f"""WITH row_groups AS (
        SELECT {_slot_bound("min")} AS first_slot, {_slot_bound("max")} AS last_slot,
            list_sort(list_distinct(list_filter(flatten(list(blocks)), lambda id: id >= 0))) AS used
        FROM ({_segments(table.name for table in log_tables(level))}) GROUP BY name, row_group_id
    ), numbered AS (
        SELECT *, unnest(used) AS block, unnest(range(1, len(used) + 1)) AS number FROM row_groups
    ), blocks AS (
        SELECT max(first_slot + (last_slot - first_slot) * number // len(used)) AS last_slot
        FROM numbered GROUP BY block
    )
    SELECT last_slot + 1 FROM blocks ORDER BY last_slot DESC
    LIMIT 1 OFFSET $1 // {_BLOCK_BYTES}"""  # noqa: S608
