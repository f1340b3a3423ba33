"""Tracks which slots a listener has in its SQL tables ``commits`` and ``history``. It also builds
the SQL statements that delete old slots from these tables, or record that some are missing.

The two tables are complete from the slot ``history_from_slot`` onwards, but may have gaps before
it. If a listener was offline for longer than the voters keep their log, it cannot fetch the slots
that it missed. It records those slots as a *gap*, and keeps its older rows, which the code calls an
*earlier stretch*. The slots that a recovery skips are a gap too.

A query about a past slot starts from the present state and undoes the later changes. To get past a
gap, it needs the difference between the states before and after the gap. If the listener knew both
states, it has stored that difference, which is called the gap's *bridge*.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from trex_paxos.core.eras import GENERATION_SLOTS, JUMP_SLOTS
from trex_paxos.core.metadata.commands import Change
from trex_paxos.listeners.store.file import StoreFile
from trex_paxos.listeners.store.schema import (
    BRIDGES,
    GAP_TABLES,
    SET_HISTORY,
    Statement,
    change_json,
    inserts,
    log_tables,
)

_RAISE_FIRST: Final = (
    "UPDATE internal.cursor SET history_from_slot = greatest(history_from_slot, $1)"
)
_FORGET_STRETCHES: Final = (
    "DELETE FROM internal.earlier_history WHERE last_slot < $1",
    "UPDATE internal.earlier_history SET first_slot = $1 WHERE first_slot < $1",
)
_FORGET_BRIDGES: Final = (
    "DELETE FROM internal.bridges WHERE slot NOT IN (SELECT gap_end FROM internal.earlier_history)"
)


class Bridge(NamedTuple):
    """The ``changes`` from the state at ``slot`` to the state at the end of the gap that follows
    ``slot``.
    """

    slot: int
    changes: tuple[Change, ...]


class Held(NamedTuple):
    """Which slots the tables ``commits`` and ``history`` hold. They have no row before
    ``oldest_slot``, and no gap from ``complete_from`` on. ``missing_slots`` is the number of slots
    in the gaps between the two, of which recoveries have skipped ``skipped_slots``."""

    oldest_slot: int = 1
    complete_from: int = 1
    missing_slots: int = 0
    skipped_slots: int = 0

    @property
    def has_gaps(self) -> bool:
        """True if the tables have older rows that a gap separates from the newer ones."""
        return self.missing_slots > 0


def read_held(file: StoreFile) -> Held:
    """Which slots the tables ``commits`` and ``history`` of ``file`` hold. Raises DuckDB's
    errors."""
    ((complete_from,),) = file.rows("SELECT history_from_slot FROM internal.cursor")
    if not (gaps := read_gaps(file)):
        return Held(complete_from, complete_from)
    ((oldest_slot,),) = file.rows("SELECT min(first_slot) FROM internal.earlier_history")
    # A recovery continues at a multiple of GENERATION_SLOTS. The slots after that one were missed.
    skipped = (len(gap) - gap[-1] % GENERATION_SLOTS for gap in gaps if len(gap) >= JUMP_SLOTS)
    return Held(oldest_slot, complete_from, sum(map(len, gaps)), sum(skipped))


def read_gaps(file: StoreFile) -> list[range]:
    """The slots of each gap in the history of ``file``, ascending. Raises DuckDB's errors."""
    if not file.has_table("earlier_history"):
        return []
    found = file.rows("SELECT last_slot, gap_end FROM internal.earlier_history ORDER BY gap_end")
    return [range(last + 1, end + 1) for last, end in found]


def stale_gaps(file: StoreFile, held: Held) -> Iterator[Statement]:
    """Statements that forget the recorded gaps in history, if an older version of TRex has deleted
    the rows before them. Such a version knows no gaps, and deletes all that is before
    ``history_from_slot``."""
    any_earlier = "FROM main.commits WHERE slot < $1 LIMIT 1"
    if held.has_gaps and not file.rows(any_earlier, held.complete_from):
        yield from forget(held, held.complete_from, file.level)


def forget(held: Held, oldest: int, level: int) -> Iterator[Statement]:
    """Statements that remove the slots before ``oldest`` from ``commits`` and ``history``. ``held``
    says which slots these tables have, and ``level`` is the file's feature level."""
    yield Statement(_RAISE_FIRST, (oldest,))
    for table in log_tables(level):
        yield Statement(f"DELETE FROM {table.name} WHERE slot < $1", (oldest,))  # noqa: S608
    if held.has_gaps:
        yield from (Statement(sql, (oldest,)) for sql in _FORGET_STRETCHES)
        yield Statement(_FORGET_BRIDGES, ())


def leave_gap(held: Held, last: int, begin: int, bridge: Bridge | None) -> Iterator[Statement]:
    """Statements that continue ``commits`` and ``history`` at slot ``begin``, although they end at
    slot ``last``. ``bridge``, the net changes across the gap, is stored if it starts at
    ``last``."""
    yield Statement(SET_HISTORY, (begin,))
    if last < held.oldest_slot:
        return  # there are no rows to keep
    is_bridged = bridge is not None and bridge.slot == last
    yield from (Statement(sql, ()) for sql in GAP_TABLES)
    yield Statement(
        "INSERT INTO internal.earlier_history VALUES ($1, $2, $3, $4)",
        (held.complete_from, last, begin - 1, is_bridged),
    )
    if bridge is not None and is_bridged:
        yield Statement(BRIDGES.prepare, ())
        yield from inserts(BRIDGES, (change_json(begin - 1, each) for each in bridge.changes))
    else:
        yield Statement("UPDATE internal.earlier_history SET is_reachable = false", ())
