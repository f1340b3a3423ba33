"""Decides which columns of a table to show in the available space, and how wide each one is."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

GAP_COLUMNS: Final = 2
"""The space between two columns. With one cell, two headings would read as one."""
NAME_WIDTH_MAX: Final = 64
"""A longer text gets only the space that no other column needs."""


class Column(msgspec.Struct, frozen=True):
    """A column that is usually ``width`` cells wide.

    If not all columns fit, the columns with the highest ``rank`` are dropped first. Spare width
    goes to texts that would be cut, and then to the columns in order, up to ``grows`` cells each.
    """

    name: str
    title: str
    width: int
    rank: int = 0
    right: bool = False
    grows: int = 0
    is_name: bool = False
    """True for ids, zones and addresses. Columns of a higher rank make way for a long name."""
    sign_styles: tuple[tuple[str, str], ...] = ()
    """For a bar: the style of each of its signs, in place of the cell's style."""


def arranged(
    columns: Sequence[Column], width: int, longest: Mapping[str, int] | None = None
) -> tuple[tuple[int, int], ...]:
    """Which of ``columns`` (by index) fit into ``width`` cells, and how wide each is. ``longest``
    has the width of the longest text of each column, by name."""
    lengths = {column: (longest or {}).get(column.name, column.width) for column in columns}
    width += GAP_COLUMNS - 1  # one cell is enough after the last column
    shown = _fitting(columns, width, lengths)
    widths = {column: column.width for column in shown}
    for column in shown:
        if column.is_name:  # short names lend their space; the title keeps its sign of order
            widths[column] = min(column.width, max(lengths[column], len(column.title) + 1))
    by_need = sorted(shown, key=lambda column: (column.rank, lengths[column]))
    wishes = [
        *((column, min(lengths[column], NAME_WIDTH_MAX)) for column in by_need),
        *((column, lengths[column]) for column in by_need),
        *((column, column.width) for column in shown),
        *((column, column.width + column.grows) for column in shown),
    ]
    space = width - sum(widths.values()) - GAP_COLUMNS * len(shown)
    for column, wish in wishes:
        more = max(0, min(wish - widths[column], space))
        widths[column] += more
        space -= more
    return tuple((columns.index(column), widths[column]) for column in shown)


def needed_width(column: Column, longest: int) -> int:
    """The cells that ``column`` takes, with its gap, before a column of a higher rank gets any."""
    # Numbers are on the right. After a recovery, slots and ballots are far longer than usual.
    text_width = min(longest, NAME_WIDTH_MAX) if column.is_name or column.right else 0
    return max(column.width, text_width) + GAP_COLUMNS


def _fitting(columns: Sequence[Column], width: int, lengths: Mapping[Column, int]) -> list[Column]:
    shown = set[Column]()
    for column in sorted(columns, key=lambda column: column.rank):
        if shown and column.rank and column.width + GAP_COLUMNS > width:
            break
        shown.add(column)
        width -= needed_width(column, lengths[column])
    return [column for column in columns if column in shown]
