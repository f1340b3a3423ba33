"""The Service tab: a replicated class, the calls of its methods, its read replicas and buckets."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from rich.cells import cell_len
from textual.app import ComposeResult

from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.core.monitoring.services import unpack_buckets
from trex_paxos.dashboard.fmt import count, micros, one_line, plural, size
from trex_paxos.dashboard.health.service_view import MethodView, ServiceView
from trex_paxos.dashboard.health.view import VOTER_SILENT_MS, View
from trex_paxos.dashboard.tui.feed import Feed
from trex_paxos.dashboard.tui.tabs.listeners import silent_ms, standing
from trex_paxos.dashboard.tui.widgets.header import whole_age
from trex_paxos.dashboard.tui.widgets.lines import Line, Lines, Piece, cut
from trex_paxos.dashboard.tui.widgets.pane import Pane
from trex_paxos.dashboard.tui.widgets.rows import Cell, Column, RowTable

COLUMNS: Final = (
    Column("method", "method", 18, grows=14),
    Column("kind", "kind", 7),
    Column("rate", "calls/s", 8, right=True),
    Column("calls", "calls", 13, right=True),
    Column("failing", "errors/s", 9, rank=2, right=True),
    Column("errors", "errors", 10, right=True),
    Column("mean", "mean", 8, right=True),
    Column("longest", "longest", 8, right=True),
    Column("busy", "busy", 7, rank=1, right=True),
)
MARKS: Final = {
    "serving": ("■", "ok"),
    "leaving": ("↑", "warn"),
    "arriving": ("↓", "warn"),
    "elsewhere": ("·", "dim"),
}
MOVES: Final = ("leaving", "arriving")
NO_SERVICE: Final = " No voter reports a service. To run one: trex-voter run --service MODULE:CLASS"


def service_name(view: View) -> str:
    """The name of the service that the voters run; "" if none reports one."""
    machines = (each.digest.machine for each in view.voters if each.digest is not None)
    found = next((each for each in machines if each.startswith(SERVICE_PREFIX)), "")
    return one_line(found.removeprefix(SERVICE_PREFIX))


def _is_current(view: View, service: ServiceView) -> bool:
    return view.now_ms - service.heard_ms <= VOTER_SILENT_MS


def _rate(per_s: float) -> str:
    return f"{per_s:.1f}" if 0 < per_s < 10 else count(round(per_s))


def _fitting(pieces: list[Piece], width: int) -> Line:
    """The first of ``pieces`` that fit whole, and "…" for the others."""
    ends = accumulate(cell_len(words) for words, _ in pieces)
    line = [piece for piece, end in zip(pieces, ends, strict=True) if end < width - 1]
    return tuple(line) if line == pieces else (*line, (" …", "dim"))


def headline(view: View, width: int) -> Line:
    """The service in one line."""
    pieces = [(" service  ", "dim"), (cut(service_name(view), width // 3), "strong")]
    if (service := view.service) is None:
        return _fitting([*pieces, ("  no leader has reported its figures", "dim")], width)
    pieces.append((f"  level {service.figures.level}", ""))
    if not _is_current(view, service):
        pieces.append((f"  as of {whole_age(view.now_ms - service.heard_ms)} ago", "warn"))
    elif rates := [each.rates for each in service.methods.values() if each.rates]:
        calls, errors, _ = map(sum, zip(*rates, strict=True))
        pieces.append((f"  {_rate(calls)} calls/s", ""))
        pieces.append((f"  {_rate(errors)} errors/s", "warn" if errors else ""))
    if moving := sum(each in MOVES for each in unpack_buckets(service.figures.buckets)):
        pieces.append((f"  {plural(moving, 'bucket')} moving", "warn"))
    return _fitting(pieces, width)


def _facts(view: View, service: ServiceView, width: int) -> Iterator[tuple[str, list[Piece]]]:
    """The lines between the headline and the table, each with its label."""
    figures = service.figures
    ago = plural(max(0, view.tip_slot - figures.state_slot), "slot")
    state = f"{size(figures.state_bytes)} encoded, measured {ago} ago"
    yield "state", [(state if figures.state_slot else "not measured yet", "")]
    limit_ms = silent_ms(len(view.listeners))
    replicas = [it for it in view.listeners.values() if it.report.service_level_known > 0]
    found = [(standing(it, view.now_ms, limit_ms), one_line(it.report.name)) for it in replicas]
    found.sort(key=lambda each: (-each[0].rank, each[1]))
    names = [(f"  {it.sign} {cut(name, 24)} {it.word}", it.tone) for it, name in found]
    yield "replicas", [(count(len(names)), ""), *names]
    if states := unpack_buckets(figures.buckets)[:BUCKETS]:
        legend = ((states.count(it), it, *mark) for it, mark in MARKS.items())
        yield "buckets", [(f"{mark} {n} {it}  ", tone) for n, it, mark, tone in legend if n]
        across = 128 if width >= 140 else 64
        for first in range(0, len(states), across):
            yield f"{first:>8}", [MARKS[each] for each in states[first : first + across]]
    if moves := [(f"bucket {at} is {it}  ", "warn") for at, it in enumerate(states) if it in MOVES]:
        yield "moves", [*moves, ("(trex shards shows both groups)", "dim")]
    yield "calls", [(f"as voter {service.ballot.voter} has counted them since its start", "")]


def method_cells(method: MethodView, *, is_current: bool) -> tuple[Cell, ...]:
    """The row of ``method``, with a cell for each of COLUMNS. Old rates are left out."""
    it, rates = method.figures, method.rates if is_current else None
    tone = "" if it.calls else "dim"
    failing = "warn" if rates and rates[1] else tone
    return (
        (it.name, tone),
        ("command" if it.is_command else "query", "dim"),
        (_rate(rates[0]) if rates else "-", tone),
        (count(it.calls), tone),
        (_rate(rates[1]) if rates else "-", failing),
        (count(it.errors), failing),
        (micros(it.calls and max(1, it.time_us // it.calls)), tone),
        (micros(it.longest_us), tone),
        (f"{rates[2]:.1%}" if rates else "-", tone),
    )


class ServicePane(Pane):
    """The tab that shows the service, as its leader and its read replicas report it."""

    TITLE = "Service"
    HELP = """\
A **service** is a class of yours that every voter runs. The figures come from the leader, which
runs all commands and queries. Another leader has counts of its own.

**state** is the size of a snapshot, with the keys. A voter measures it when it checks its state.
**replicas** are the programs that keep a copy. Their own queries are not counted.

The methods with the most **calls** come first. An **error** is a call that raised, or whose result
was lost. **mean** and **longest** are the time in the method, without network and disk. **busy** is
its share of the leader's time: while a method runs, its voter does nothing else.

A sharded class has 256 **buckets**: `■` this group serves it, `↑` it is leaving, `↓` it is
arriving, `·` it is elsewhere. The calls for a bucket wait while it moves. If a move stays, repeat
`trex shards balance`, or run `trex shards cancel`.
"""

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._summary: Final = Lines(classes="summary")
        self._table: Final[RowTable[int]] = RowTable(COLUMNS)

    def compose(self) -> ComposeResult:
        """Create the summary and the table of methods."""
        yield self._summary
        yield self._table

    def has_content(self, view: View, feed: Feed) -> bool:  # noqa: ARG002
        """Whether the cluster runs a service."""
        return bool(service_name(view))

    def show(self, view: View, feed: Feed) -> None:
        """Draw the service of ``view``."""
        width, service = self.app.size.width, view.service
        first = headline(view, width) if self.has_content(view, feed) else ((NO_SERVICE, "dim"),)
        if service is None:
            self._summary.put((first,))
            return
        facts = _facts(view, service, width)
        self._summary.put((first, *(_fitting([(f" {a:9}", "dim"), *b], width) for a, b in facts)))
        methods, is_current = service.methods, _is_current(view, service)
        self._table.show(
            sorted(methods, key=lambda at: (-methods[at].figures.calls, at)),
            lambda at: method_cells(methods[at], is_current=is_current),
            order=("calls", True),
        )
