"""Summarizes all rings on the Overview tab, as a table with one row per ring, or as a single line
if the table does not fit.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

from textual.binding import Binding, BindingType

from trex_paxos.dashboard.state.ring_standings import RingStanding
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.lines import Line, Piece, width_of
from trex_paxos.dashboard.widgets.rows import Cell, RowTable, short_name
from trex_paxos.health.evidence.ring_counts import RingCount
from trex_paxos.health.finding import SIGNS
from trex_paxos.health.fmt import count

BAR_CELLS: Final = 24
BAR_STYLES: Final = {"■": "ok", "✗": "bad", "◐": "note", "□": "warn", "·": "dim"}
"""The signs for members that serve, fail, drain, are silent, and for all others."""
BAR_LEGEND: Final = "■ serve  ✗ fail  ◐ drain  □ silent  · other"
COLUMNS: Final = (
    Column("sign", "", 1),
    Column("ring", "ring", 12, grows=4, is_name=True),
    Column("serve", "serve", 8, right=True, grows=2),
    Column("fail", "fail", 4, right=True, grows=2),
    Column("drain", "drain", 5, right=True, grows=1),
    Column("silent", "silent", 6, right=True),
    Column("other", "other", 5, rank=2, right=True, grows=1),
    Column("bar", "members", BAR_CELLS, rank=1, sign_styles=tuple(BAR_STYLES.items())),
    Column("trouble", "trouble", 16, rank=3),
)


def _numbers(ring: RingCount) -> list[int]:
    """The number of members for each sign of BAR_STYLES."""
    named = [ring.up, ring.failing, ring.draining, ring.silent]
    return [*named, ring.total - sum(named)]


def bar(ring: RingCount) -> str:
    """The shares of a ring's members. Even one failing member of a thousand gets a cell."""
    if not ring.total:
        return ""
    cells = [max(1, round(BAR_CELLS * each / ring.total)) if each else 0 for each in _numbers(ring)]
    cells[cells.index(max(cells))] += BAR_CELLS - sum(cells)
    return "".join(sign * times for sign, times in zip(BAR_STYLES, cells, strict=True))


def _up_of_all(ring: RingCount) -> str:
    return f"{count(ring.up)} of {count(ring.total)}"


def ring_cells(ring: RingStanding) -> tuple[Cell, ...]:
    """The row of ``ring``, with a cell for each of COLUMNS."""
    members, tone = ring.members, ring.level if ring.is_sick else ""
    _, *absent = zip(_numbers(members), BAR_STYLES.values(), strict=True)
    return (
        (SIGNS[ring.level], ring.level),
        (members.ring or "default", tone),
        (_up_of_all(members), tone),
        *((count(number), style) if number else ("-", "dim") for number, style in absent),
        (bar(members), ""),
        (ring.words, tone),
    )


def rings_title(rings: Mapping[str, RingStanding]) -> str:
    """How many of ``rings`` are sick."""
    sick = sum(each.is_sick for each in rings.values())
    return f"Rings: {sick or 'none'} of {len(rings)} sick"


def rings_line(rings: Mapping[str, RingStanding], width: int) -> Line:
    """The sick rings in one line, or else the first few rings, with their members that are up."""
    sick = [each for each in rings.values() if each.is_sick]
    head = (f" {rings_title(rings)}", "strong") if len(rings) > 1 else (" ring members up", "")
    room = width - width_of([head])

    def entry(ring: RingStanding, *, with_numbers: bool) -> Piece:
        words = short_name(ring.members.ring or "default", room - len("  ✗   and 100 more"))
        if with_numbers:
            words += f" {_up_of_all(ring.members)}" + (" up" if len(rings) > 1 else "")
        return (f"  {SIGNS[ring.level]} {words}", ring.level) if sick else (f"   {words}", "")

    entries = [entry(each, with_numbers=True) for each in sick or rings.values()]
    if sick and width_of(entries) > room:  # another name is worth more than the numbers
        entries = [entry(each, with_numbers=False) for each in sick]
    total = len(entries)
    more: Line = ()
    while entries and width_of((*entries, *more)) > room:
        entries.pop()
        more = ((f"  and {total - len(entries)} more", "dim"),)
    return (head, *entries, *more)


class RingsTable(RowTable[str]):
    """The table with one row for each ring."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "open", "Open ring")]

    async def action_open(self) -> None:
        """Show the selected ring in the tab Members."""
        if self.selected is not None:
            await self.run_action(f"app.open_ring({self.selected!r})")
