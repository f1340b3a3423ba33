"""Output of the command line: tables and JSON.

Data goes to stdout: a table for people, or with ``--json`` one array of objects for programs. Rich
is slow to import, so Rich is used only for tables that need colours or wrapping.

A table fits the terminal, or ``COLUMNS``: long values wrap, and if that is not enough, the table
becomes a list of names and values. No value is truncated. Output to a pipe is not fitted to a
screen, because scripts read the lines.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import zip_longest
from typing import TYPE_CHECKING, Final, TypeAlias

from trex_paxos.health.fmt import delimited, json_line, one_line, pairs, visible

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.table import Table
    from rich.text import Text

    from trex_paxos.health.evidence.evidence import Evidence

Row: TypeAlias = Mapping[str, object]
PIPE_COLUMNS: Final = 1000
"""Width of a table when the output is not a terminal, so that lines are not wrapped."""
UNBROKEN_COLUMNS: Final = 20
"""A value up to this length (a 64-bit number) is never broken to make a table fit."""
GAP_COLUMNS: Final = 2
"""Spaces between two columns of a table."""
MANY_ROWS: Final = 200
"""On any kind of output, a table with more rows than this is printed without Rich, which takes over
a millisecond a row.
"""
RICH_VARIABLES: Final = ("FORCE_COLOR", "TTY_COMPATIBLE")
"""Environment variables that change what Rich takes for a terminal."""
_EMPTY: Final[tuple[object, ...]] = (None, "", {}, [], ())
STATUS_SPARED: Final = ("address", "journal", "applied", "accepted", "fsync p50/p99")
"""The columns that are dropped from ``trex status``, in this order, if the terminal is too narrow.
A line below the table names the dropped columns.
"""


def show(
    rows: Sequence[Row], as_json: bool, empty: str = "nothing there", *, verbatim: bool = False
) -> None:
    """Print rows as one JSON array of objects, or as a table whose columns are the keys of the
    first row (unchanged if ``verbatim``). Rows too wide for a table become names and values. In
    place of a table without rows, print ``empty`` on stderr."""
    if as_json:
        show_json(list(rows))
        return
    if not rows:
        print(visible(empty), file=sys.stderr)
        return
    shown = list(rows[0])
    if lines := _lines(shown, rows, _plain_width(), verbatim=verbatim):
        if sys.stdout.isatty() and len(rows) <= MANY_ROWS:
            lines[0] = f"\x1b[1m{lines[0]}\x1b[0m"  # bold
        print("\n".join(lines))
        return
    console = _console()
    if not verbatim and not _fits(shown, rows, console.width):
        filled = [name for name in shown if any(row[name] not in _EMPTY for row in rows)]
        shown = filled or shown
    fits = _fits(shown, rows, console.width, verbatim=verbatim)
    if len(rows) > MANY_ROWS and fits:
        print("\n".join(_lines(shown, rows, console.width, verbatim=verbatim, wrap=True)))
    elif len(rows) > MANY_ROWS:
        print("".join(text for text, _ in _records(rows, verbatim=verbatim)), end="")
    else:
        from rich.text import Text

        with console.capture() as drawn:  # Rich would exit with 1 if the reader has left
            if fits:
                console.print(_table(shown, rows, console.width, verbatim=verbatim))
            else:
                records = Text.assemble(*_records(rows, verbatim=verbatim))
                console.print(records, end="", soft_wrap=True)
        print(drawn.get(), end="")


def show_json(value: object) -> None:
    """Print one JSON value on one line."""
    print(json_line(value, for_terminal=sys.stdout.isatty()), flush=True)


def show_paragraphs(paragraphs: Sequence[tuple[str, str]]) -> None:
    """Print sentences below a table. Each sentence is followed by its advice, indented."""
    columns_max = _plain_width() or PIPE_COLUMNS
    if paragraphs:
        print()
    for words, advice in paragraphs:
        print(*_wrapped(f"{words}.", "", columns_max), sep="\n")
        if advice:
            print(*_wrapped(advice, "  ", columns_max), sep="\n")


def _wrapped(text: str, indent: str, columns_max: int) -> Iterator[str]:
    """Wrap ``text`` into lines. A command in backquotes is not broken, to make copying easy."""
    first, *rest = re.findall(r"(?:`[^`]*`|\S)+", one_line(text))
    line = indent + first
    for word in rest:
        if _width(f"{line} {word}") > columns_max:
            yield line
            line = f"  {word}"
        else:
            line += f" {word}"
    yield line


def _plain_width() -> int:
    """The width that Rich would use for stdout, if stdout is an ordinary file, pipe or terminal in
    UTF-8. Otherwise 0, which means that only Rich can draw the output.
    """
    is_terminal = sys.stdout.isatty()
    if (
        not (sys.stdout.encoding or "").lower().startswith("utf")
        or any(name in os.environ for name in RICH_VARIABLES)
        or (is_terminal and os.environ.get("TERM", "").lower() in ("dumb", "unknown"))
    ):
        return 0
    if (columns := os.environ.get("COLUMNS")) is not None:
        return int(columns) if columns.isdecimal() else 0
    if not is_terminal:
        return PIPE_COLUMNS
    for stream in (0, 1, 2):
        with suppress(OSError):
            return os.get_terminal_size(stream).columns
    return 0


def _width(text: str) -> int:
    """The number of terminal columns that ``text`` takes."""
    if text.isascii() and text.isprintable():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _cell(value: object) -> str:
    match value:
        case None:
            return "-"
        case Mapping():
            return pairs(value) or "-"
        case list() | tuple():
            return ", ".join(delimited(str(inner)) for inner in value) or "-"
        case bool():
            return "yes" if value else "no"
        case bytes():
            return value.hex()
        case _:
            return delimited(str(value))


def _heading(column: str, *, verbatim: bool = False) -> str:
    return visible(column) if verbatim else column.replace("_", " ")


def _widths(shown: Sequence[str], rows: Sequence[Row], *, verbatim: bool) -> list[tuple[int, int]]:
    """For each column in ``shown``, the minimum width and the width at which nothing wraps. Words
    of a heading and short values never wrap; long values wrap into at most three lines.
    """
    widths = []
    for column in shown:
        heading = _heading(column, verbatim=verbatim)
        word = max(map(_width, heading.split()), default=0)
        lines = (line for row in rows for line in visible(_cell(row[column])).split("\n"))
        longest = max(map(_width, lines), default=0)
        least = max(word, min(longest, max(UNBROKEN_COLUMNS, -(-longest // 3))))
        widths.append((least, max(longest, _width(heading))))
    return widths


def _fits(
    shown: Sequence[str], rows: Sequence[Row], columns_max: int, *, verbatim: bool = False
) -> bool:
    least = sum(least for least, _ in _widths(shown, rows, verbatim=verbatim))
    return least + GAP_COLUMNS * (len(shown) - 1) <= columns_max


def _shares(
    shown: Sequence[str], rows: Sequence[Row], columns_max: int, *, verbatim: bool
) -> list[int]:
    """The width of each column in ``shown``, for a table that is ``columns_max`` characters wide.
    Every column gets the minimum width, and the spare room goes to the columns that need more, from
    left to right.
    """
    widths = _widths(shown, rows, verbatim=verbatim)
    spare = columns_max - sum(least for least, _ in widths) - GAP_COLUMNS * (len(shown) - 1)
    shares = []
    for least, whole in widths:
        more = max(0, min(spare, whole - least))
        spare -= more
        shares.append(least + more)
    return shares


def _folded(cell: str, width: int) -> list[str]:
    """The lines of ``cell``, cut where they are wider than ``width``."""
    pieces = []
    for line in cell.split("\n"):
        if line.isascii():
            pieces += [line[at : at + width] for at in range(0, len(line) or 1, width)]
        else:
            from rich.cells import chop_cells

            pieces += chop_cells(line, width)
    return pieces


def _lines(
    shown: Sequence[str],
    rows: Sequence[Row],
    columns_max: int,
    *,
    verbatim: bool,
    wrap: bool = False,
) -> list[str]:
    """The columns ``shown`` of ``rows`` as the text lines of a table, ``columns_max`` characters
    wide at most. Empty if ``columns_max`` is 0. Also empty if a value must be wrapped, unless
    ``wrap`` is set: then the value is broken at the edge of the column, even within a word.
    """
    if not columns_max:
        return []
    headings = [_heading(name, verbatim=verbatim) for name in shown]
    cells = [headings, *([visible(_cell(row[name])) for name in shown] for row in rows)]
    widths = [max(map(_width, column)) for column in zip(*cells, strict=True)]
    if sum(widths) + GAP_COLUMNS * (len(shown) - 1) > columns_max or any(
        "\n" in cell for line in cells for cell in line
    ):
        if not wrap:
            return []
        widths = [max(1, each) for each in _shares(shown, rows, columns_max, verbatim=verbatim)]
    right = [all(_is_number(row[name]) for row in rows) for name in shown]
    gap = " " * GAP_COLUMNS

    def padded(line: Sequence[str]) -> str:
        parts = []
        for cell, width, is_right in zip(line, widths, right, strict=True):
            blank = " " * (width - _width(cell))
            parts.append(blank + cell if is_right else cell + blank)
        return gap.join(parts)

    rule = "─" * (sum(widths) + GAP_COLUMNS * (len(shown) - 1))
    if not wrap:
        return [padded(cells[0]), rule, *map(padded, cells[1:])]
    head, *body = (
        "\n".join(map(padded, zip_longest(*map(_folded, line, widths, strict=False), fillvalue="")))
        for line in cells
    )
    return [head, rule, *body]


def _table(
    shown: Sequence[str],
    rows: Sequence[Row],
    columns_max: int,
    *,
    verbatim: bool = False,
    styles: Sequence[str] = (),
) -> Table:
    """The columns ``shown`` of ``rows`` as a table, with numbers aligned to the right.
    ``columns_max`` is the width in characters, and ``styles`` has a Rich style for each row. With
    ``verbatim``, headings keep their underscores."""
    from rich import box
    from rich.table import Table
    from rich.text import Text

    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, padding=(0, 1, 0, 0))
    widths = _shares(shown, rows, columns_max, verbatim=verbatim)
    for column, width in zip(shown, widths, strict=True):
        table.add_column(
            Text(_heading(column, verbatim=verbatim)),
            overflow="fold",
            justify="right" if all(_is_number(row[column]) for row in rows) else "left",
            width=width,
        )
    for row, style in zip(rows, styles or [""] * len(rows), strict=True):
        table.add_row(*(Text(visible(_cell(row[column]))) for column in shown), style=style)
    return table


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _records(rows: Sequence[Row], *, verbatim: bool) -> Iterator[tuple[str, str]]:
    """Rows one below the other, a line for each value, as pieces of text with their styles. With
    ``verbatim``, the names of the values keep their underscores."""
    widest = max(len(_heading(name, verbatim=verbatim)) for name in rows[0])
    for number, row in enumerate(rows, 1):
        yield f"── {number} ──\n", "bold"
        for name, value in row.items():
            yield f"{_heading(name, verbatim=verbatim):<{widest}}  ", "dim"
            yield visible(_cell(value)).replace("\n", "\n" + " " * (widest + 2)) + "\n", ""


def _console() -> Console:
    from rich.console import Console

    console = Console(markup=False, highlight=False)
    if not console.is_terminal and "COLUMNS" not in os.environ:
        console.width = PIPE_COLUMNS
    return console


def status_table(evidence: Evidence, columns_max: int) -> RenderableType:
    """The output of ``trex status`` as something Rich can draw, in ``columns_max`` columns of a
    terminal."""
    from rich.console import Group
    from rich.text import Text

    from trex_paxos.health.show.status_report import is_well, status_rows, status_words

    rows = status_rows(evidence)
    shown = list(rows[0])
    for spared in STATUS_SPARED:
        if _fits(shown, rows, columns_max):
            break
        shown.remove(spared)
    styles = [{"leader": "bold green", "silent": "red"}.get(str(row["role"]), "") for row in rows]
    table: list[RenderableType] = [_table(shown, rows, columns_max, styles=styles)]
    if not _fits(shown, rows, columns_max):
        table = [Text.assemble(*_records(rows, verbatim=False), end="")]
    elif missing := [name for name in rows[0] if name not in shown]:
        table.append(Text(f"A wider terminal also shows: {', '.join(missing)}.", "dim"))
    first, *rest = (Text(visible(each)) for each in status_words(evidence))
    first.stylize("green" if is_well(evidence) else "bold red")
    return Group(*table, Text(), first, *rest)


def show_status(evidence: Evidence) -> None:
    """Print the output of ``trex status`` once."""
    from trex_paxos.health.show.status_report import status_rows, status_words

    width = 0 if sys.stdout.isatty() else _plain_width()  # a terminal gets colours
    rows = status_rows(evidence)
    lines = _lines(list(rows[0]), rows, width, verbatim=False)
    summary = [visible(each) for each in status_words(evidence)]
    if lines and all(_width(each) <= width for each in summary):
        print("\n".join([*lines, "", *summary]))
        return
    console = _console()
    console.print(status_table(evidence, console.width))


def show_lines(lines: Callable[[int], Iterable[Text]]) -> None:
    """Print the lines that ``lines`` makes for the width of the output."""
    console = _console()
    for line in lines(console.width):
        console.print(line, soft_wrap=True)
