"""Measures which blocks of a store's file are used by which rows.

DuckDB stores a table in *row groups*, and frees a group's blocks only when all of its rows have
been deleted. Data that is only in the write-ahead log has no blocks yet. The functions here let
DuckDB's exceptions propagate.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.levels import RINGS_LEVEL
from trex_paxos.listeners.store.file import StoreError, StoreFile
from trex_paxos.listeners.store.history import read_gaps
from trex_paxos.listeners.store.schema import NAMED_RANGES, STATE_TABLES, log_tables

_BUCKET_ROWS: Final = 2048
"""Rows are joined with their groups by buckets of this size. A join on ranges alone would sort the
whole table in memory."""
_USAGE: Final = """SELECT block_size, total_blocks - free_blocks, free_blocks
    FROM pragma_database_size() WHERE database_name = 'store'"""
_GROUPS: Final = """SELECT sum(count) FILTER (column_id = 0 AND segment_type = 'BIGINT'),
        list_distinct(flatten(list(list_append(additional_block_ids, block_id))))
    FROM pragma_storage_info('{table}') GROUP BY row_group_id ORDER BY row_group_id"""
_SLOTS: Final = """WITH buckets AS (
        SELECT *, unnest(generate_series(first_row // $3, end_row // $3)) AS bucket
        FROM (SELECT unnest($1::BIGINT[]) AS first_row, unnest($2::BIGINT[]) AS end_row)
    )
    SELECT first_row, min(slot), max(slot), count(*)
    FROM {table} AS stored JOIN buckets ON stored.rowid // $3 = bucket
    WHERE stored.rowid >= first_row AND stored.rowid < end_row
    GROUP BY first_row ORDER BY min(slot)"""


class Usage(NamedTuple):
    """The size of one block, and the numbers of used and of unused blocks in the file."""

    block_bytes: int
    used: int
    unused: int


class RowGroup(NamedTuple):
    """A row group of ``commits`` or ``history``. The slots are those of the rows that are not
    deleted, and ``kept_share`` is the share of these rows, from 0 to 1."""

    first_slot: int
    last_slot: int
    kept_share: float
    blocks: list[int]


def usage_of(file: StoreFile) -> Usage:
    """How much of ``file`` is in use."""
    (row,) = file.rows(_USAGE)
    return Usage(*row)


def blocks_of(file: StoreFile, table: str) -> set[int]:
    """The blocks that ``table`` takes, including its deleted rows."""
    groups = file.rows(_GROUPS.format(table=table))
    return {block for _, blocks in groups for block in blocks if block >= 0}


def state_on_disk_bytes(file: StoreFile) -> int:
    """The bytes that the state takes in ``file``, including deleted rows."""
    tables = (*STATE_TABLES, NAMED_RANGES) if file.level >= RINGS_LEVEL else STATE_TABLES
    blocks = {block for table in tables for block in blocks_of(file, table.name)}
    return len(blocks) * usage_of(file).block_bytes


def row_groups(file: StoreFile, table: str) -> list[RowGroup]:
    """The row groups of ``table``, whose first column is ``slot``, oldest first. The slots are read
    from the rows, because DuckDB's statistics are a text that changes between versions. Raises
    :class:`StoreError` if DuckDB's description of the groups does not match the rows."""
    ((table_rows,),) = file.rows(f"SELECT count(*) FROM {table}")  # noqa: S608
    if not table_rows:
        return []
    end_rows: dict[int, int] = {}
    blocks: dict[int, list[int]] = {}
    first_row = 0
    for rows, used in file.rows(_GROUPS.format(table=table)):
        end_rows[first_row] = first_row + (rows or 0)
        blocks[first_row] = sorted(block for block in used if block >= 0)
        first_row = end_rows[first_row]
    found = file.rows(
        _SLOTS.format(table=table), list(end_rows), list(end_rows.values()), _BUCKET_ROWS
    )
    if sum(kept_rows for *_, kept_rows in found) != table_rows:
        raise StoreError(
            f"the history in {file.path} cannot be measured with this version of DuckDB, so its "
            "size is not limited. Upgrade TRex, or set --history to a number of slots"
        )
    return [
        RowGroup(first_slot, last_slot, kept_rows / (end_rows[start] - start), blocks[start])
        for start, first_slot, last_slot, kept_rows in found
    ]


def history_by_block(file: StoreFile) -> list[int]:
    """The last slot in each block of ``commits`` and ``history``, newest first. A row group may be
    larger than the limit of history. So a group's rows count as spread evenly over its blocks, and
    the blocks of its deleted rows are left out."""
    last_slots: dict[int, int] = {}
    gaps = read_gaps(file)
    for table in log_tables(file.level):
        for group in row_groups(file, table.name):
            kept_count = max(1, round(len(group.blocks) * group.kept_share))
            inside = [gap for gap in gaps if group.first_slot < gap.start < group.last_slot]
            span = group.last_slot - group.first_slot - sum(map(len, inside))
            for number, block in enumerate(group.blocks[-kept_count:], 1):
                slot = group.first_slot + span * number // kept_count
                for gap in inside:  # a gap has no rows, however long it is
                    slot += len(gap) if slot >= gap.start else 0
                last_slots[block] = max(slot, last_slots.get(block, 0))  # groups share blocks
    return sorted(last_slots.values(), reverse=True)
