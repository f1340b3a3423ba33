"""Shrinks a store's file after the listener is restarted with a lower history limit.

DuckDB reuses the blocks of deleted rows, but it can truncate the file only if the free blocks are
at the end. So this module rewrites the rows at the end of the file, which moves them into the
lowest free blocks. This needs no disk space for a second copy of the file.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from trex_paxos.listeners.store.blocks import RowGroup, blocks_of, row_groups, usage_of
from trex_paxos.listeners.store.file import StoreFile
from trex_paxos.listeners.store.schema import Statement, log_tables
from trex_paxos.listeners.store.space import Space

UNUSED_BYTES_MIN: Final = 4 << 20
"""Fewer unused bytes in the file are never given back."""
MOVE_BYTES: Final = 16 << 20
"""About how many bytes of rows are moved in one transaction, for which newer slots wait."""
PASSES_MAX: Final = 3
"""How often the end of the file is moved in a row. A pass may leave some blocks behind."""

_TABLES: Final = """SELECT schema_name || '.' || table_name FROM duckdb_tables()
    WHERE database_name = 'store'"""
_PIECES: Final = """WITH slots AS (
        SELECT slot, sum(list_sum(list_value(UNPACK(strlen(COLUMNS(*)::VARCHAR))))) AS bytes
        FROM {table} WHERE slot BETWEEN $1 AND $2 GROUP BY slot
    )
    SELECT min(slot), max(slot)
    FROM (SELECT slot, sum(bytes) OVER (ORDER BY slot) // $3 AS piece FROM slots)
    GROUP BY piece ORDER BY piece"""
"""Divides the slots from $1 to $2 into pieces that take $3 bytes in memory. In the file the rows
are compressed, and may be a hundred times smaller."""


def moves(file: StoreFile, space: Space) -> Iterator[list[Statement]]:
    """The transactions that move rows away from the end of ``file``. Run each transaction, and make
    a checkpoint, before you ask for the next. Raises DuckDB's errors."""
    for _ in range(PASSES_MAX):
        usage = usage_of(file)
        if usage.unused * usage.block_bytes < UNUSED_BYTES_MIN:
            return
        if usage.unused < usage.used // 4 and not space.wants_every_block():
            return  # a store at its limit always has some unused blocks
        for (table,) in file.rows(_TABLES):
            if table in {each.name for each in log_tables(file.level)}:
                groups = row_groups(file, table)
                at_end = (each for each in groups if max(each.blocks, default=0) >= usage.used)
                for first, last in _stretches(at_end, MOVE_BYTES // usage.block_bytes):
                    yield from _slot_moves(file, table, first, last)
            elif max(blocks_of(file, table), default=0) >= usage.used:
                yield _move(file, table, "true")


def _stretches(groups: Iterable[RowGroup], blocks_max: int) -> Iterator[tuple[int, int]]:
    """The first and last slots of adjacent ``groups``. A stretch takes no further group once it has
    ``blocks_max`` blocks."""
    first = last = 0
    blocks: set[int] = set()
    for group in groups:
        if blocks and (group.first_slot > last + 1 or len(blocks) >= blocks_max):
            yield first, last
            blocks = set()
        if not blocks:
            first = group.first_slot
        last = max(last, group.last_slot)
        blocks.update(group.blocks)
    if blocks:
        yield first, last


def _slot_moves(file: StoreFile, table: str, first: int, last: int) -> Iterator[list[Statement]]:
    """Moves for the slots from ``first`` to ``last``. A slot is always moved whole, so that the
    slot's changes keep their order."""
    for low, high in file.rows(_PIECES.format(table=table), first, last, MOVE_BYTES):
        yield _move(file, table, f"slot BETWEEN {low} AND {high}")


def _move(file: StoreFile, table: str, where: str) -> list[Statement]:
    """Statements that write the rows again for which the condition ``where`` holds."""
    ((last_row,),) = file.rows(f"SELECT max(rowid) FROM {table} WHERE {where}")  # noqa: S608
    return [
        Statement(f"INSERT INTO {table} SELECT * FROM {table} WHERE {where}", ()),  # noqa: S608
        Statement(f"DELETE FROM {table} WHERE {where} AND rowid <= $1", (last_row,)),  # noqa: S608
    ]
