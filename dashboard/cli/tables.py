"""What the command line prints: tables and JSON.

Data goes to stdout: a table for people, or with ``--json`` one array of objects for programs. Rich
is imported only where a table is drawn, so a command that prints a line starts fast.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard.fmt import visible
from trex_paxos.dashboard.health.rules import Health
from trex_paxos.dashboard.health.status_report import status_rows, status_words
from trex_paxos.voters.driver.errors import Unavailable

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.table import Table
    from rich.text import Text

Row: TypeAlias = Mapping[str, object]
PIPE_COLUMNS: Final = 1000
"""Width of a table where no terminal says its own: no line is wrapped."""
UNBROKEN_COLUMNS: Final = 20
"""A value up to this length (a 64-bit number) is never broken to make a table fit."""
GAP_COLUMNS: Final = 2
"""Between two columns of a table."""
MANY_ROWS: Final = 200
"""Rich takes over a millisecond a row. A longer table is printed without it, if nothing needs to be
wrapped."""
_EMPTY: Final[tuple[object, ...]] = (None, "", {}, [], ())
STATUS_SPARED: Final = ("address", "journal", "applied", "accepted")
"""Columns of the status that go first, in this order, where the terminal is too narrow."""


def show(
    rows: Sequence[Row], as_json: bool, empty: str = "nothing there", *, verbatim: bool = False
) -> None:
    """Print rows: one JSON array of objects, or a table with the keys of the first as columns,
    spelled as they are if ``verbatim``. What is too wide for a table is a list of names and values.
    """
    if as_json:
        show_json(list(rows))
        return
    if not rows:
        print(empty, file=sys.stderr)
        return
    console = _console()
    shown = list(rows[0])
    if not verbatim and not _fits(shown, rows, console.width):
        filled = [name for name in shown if any(row[name] not in _EMPTY for row in rows)]
        shown = filled or shown
    if len(rows) > MANY_ROWS and (lines := _lines(shown, rows, console.width, verbatim=verbatim)):
        print("\n".join(lines))
    elif _fits(shown, rows, console.width):
        console.print(_table(shown, rows, console.width, verbatim=verbatim))
    else:
        console.print(_records(rows, verbatim=verbatim), end="", soft_wrap=True)


def show_json(value: object) -> None:
    """Print one JSON value on one line."""
    print(msgspec.json.encode(value, enc_hook=str).decode(), flush=True)


def _cell(value: object) -> str:
    match value:
        case None:
            return "-"
        case Mapping():
            return " ".join(f"{key}={inner}" for key, inner in value.items()) or "-"
        case list() | tuple():
            return ", ".join(str(inner) for inner in value) or "-"
        case bool():
            return "yes" if value else "no"
        case bytes():
            return value.hex()
        case _:
            return str(value)


def _heading(column: str, *, verbatim: bool = False) -> str:
    return visible(column) if verbatim else column.replace("_", " ")


def _widths(shown: Sequence[str], rows: Sequence[Row], *, verbatim: bool) -> list[tuple[int, int]]:
    """For each column the width it needs at least, and the one at which nothing is broken. Words
    of a heading and short values are never broken, long ones in three at most."""
    from rich.cells import cell_len

    widths = []
    for column in shown:
        heading = _heading(column, verbatim=verbatim)
        word = max(map(cell_len, heading.split()), default=0)
        lines = (line for row in rows for line in visible(_cell(row[column])).split("\n"))
        longest = max(map(cell_len, lines), default=0)
        least = max(word, min(longest, max(UNBROKEN_COLUMNS, -(-longest // 3))))
        widths.append((least, max(longest, cell_len(heading))))
    return widths


def _fits(
    shown: Sequence[str], rows: Sequence[Row], columns_max: int, *, verbatim: bool = False
) -> bool:
    least = sum(least for least, _ in _widths(shown, rows, verbatim=verbatim))
    return least + GAP_COLUMNS * (len(shown) - 1) <= columns_max


def _lines(
    shown: Sequence[str], rows: Sequence[Row], columns_max: int, *, verbatim: bool
) -> list[str]:
    """The same table as :func:`_table`, as lines of text; none if a value must be broken."""
    from rich.cells import cell_len

    headings = [_heading(name, verbatim=verbatim) for name in shown]
    cells = [headings, *([visible(_cell(row[name])) for name in shown] for row in rows)]
    widths = [max(map(cell_len, column)) for column in zip(*cells, strict=True)]
    if sum(widths) + GAP_COLUMNS * (len(shown) - 1) > columns_max:
        return []
    if any("\n" in cell for line in cells for cell in line):
        return []
    right = [all(_is_number(row[name]) for row in rows) for name in shown]
    gap = " " * GAP_COLUMNS

    def padded(line: Sequence[str]) -> str:
        parts = []
        for cell, width, is_right in zip(line, widths, right, strict=True):
            blank = " " * (width - cell_len(cell))
            parts.append(blank + cell if is_right else cell + blank)
        return gap.join(parts)

    rule = "─" * (sum(widths) + GAP_COLUMNS * (len(shown) - 1))
    return [padded(cells[0]), rule, *map(padded, cells[1:])]


def _table(
    shown: Sequence[str],
    rows: Sequence[Row],
    columns_max: int,
    *,
    verbatim: bool = False,
    styles: Sequence[str] = (),
) -> Table:
    """The columns ``shown`` of ``rows`` as a table at most so wide; numbers stand to the right."""
    from rich import box
    from rich.table import Table
    from rich.text import Text

    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 1, 0, 0))
    widths = _widths(shown, rows, verbatim=verbatim)
    spare = columns_max - sum(least for least, _ in widths) - GAP_COLUMNS * (len(shown) - 1)
    for column, (least, whole) in zip(shown, widths, strict=True):
        more = max(0, min(spare, whole - least))
        spare -= more
        table.add_column(
            Text(_heading(column, verbatim=verbatim)),
            overflow="fold",
            justify="right" if all(_is_number(row[column]) for row in rows) else "left",
            width=least + more,
        )
    for row, style in zip(rows, styles or [""] * len(rows), strict=True):
        table.add_row(*(Text(visible(_cell(row[column]))) for column in shown), style=style)
    return table


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _records(rows: Sequence[Row], *, verbatim: bool) -> Text:
    """Rows one below the other, a line for each value."""
    from rich.text import Text

    widest = max(len(_heading(name, verbatim=verbatim)) for name in rows[0])
    text = Text()
    for number, row in enumerate(rows, 1):
        text.append(f"── {number} ──\n", "bold")
        for name, value in row.items():
            text.append(f"{_heading(name, verbatim=verbatim):<{widest}}  ", "dim")
            text.append(visible(_cell(value)).replace("\n", "\n" + " " * (widest + 2)) + "\n")
    return text


def _console() -> Console:
    from rich.console import Console

    console = Console(markup=False, highlight=False)
    if not console.is_terminal and "COLUMNS" not in os.environ:
        console.width = PIPE_COLUMNS
    return console


def status_table(
    config: ClusterConfig,
    found: Mapping[int, Status | Unavailable],
    judged: Health,
    columns_max: int,
) -> RenderableType:
    """The status as something Rich can draw, in ``columns_max`` columns of a terminal."""
    from rich.console import Group
    from rich.text import Text

    rows = status_rows(config, found, judged)
    shown = list(rows[0])
    for spared in STATUS_SPARED:
        if _fits(shown, rows, columns_max):
            break
        shown.remove(spared)
    styles = [{"leader": "bold green", "silent": "red"}.get(str(row["role"]), "") for row in rows]
    table = _table(shown, rows, columns_max, styles=styles)
    first, *rest = (Text(visible(each)) for each in status_words(found, judged))
    first.stylize("green" if judged.serves else "bold red")
    return Group(table, Text(), first, *rest)


def show_status(
    config: ClusterConfig, found: Mapping[int, Status | Unavailable], judged: Health
) -> None:
    """Print the status once."""
    console = _console()
    console.print(status_table(config, found, judged, console.width))


def show_lines(lines: Callable[[int], Iterable[Text]]) -> None:
    """Print the lines that ``lines`` makes for so many columns."""
    console = _console()
    for line in lines(console.width):
        console.print(line, soft_wrap=True)
