"""The figures in the Service tab: the calls of each method, the read replicas and the buckets."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from rich.cells import cell_len

from trex_paxos.core.eras import slots_between
from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.core.monitoring.services import unpack_buckets
from trex_paxos.dashboard.state.service_view import MethodView, ServiceView
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.listeners import standing
from trex_paxos.dashboard.tabs.service import service_name
from trex_paxos.dashboard.widgets.header import whole_age
from trex_paxos.dashboard.widgets.lines import Line, Lines, Piece, cut
from trex_paxos.dashboard.widgets.rows import Cell, RowTable
from trex_paxos.health.evidence.heard import VOTER_SILENT_MS, listener_silent_ms
from trex_paxos.health.fmt import count, micros, one_line, plural, size

MARKS: Final = {
    "serving": ("■", "ok"),
    "leaving": ("↑", "warn"),
    "arriving": ("↓", "warn"),
    "elsewhere": ("·", "dim"),
}
MOVES: Final = ("leaving", "arriving")


def _is_current(view: View, service: ServiceView) -> bool:
    return view.now_ms - service.heard_ms <= VOTER_SILENT_MS


def _rate(per_s: float) -> str:
    return f"{per_s:.1f}" if 0 < per_s < 10 else count(round(per_s))


def _fitting(pieces: list[Piece], width: int) -> Line:
    """The leading ``pieces`` that fit whole, and "…" in place of the rest."""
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
        pieces.append((f"  ! as of {whole_age(view.now_ms - service.heard_ms)} ago", "warn"))
    elif rates := [each.rates for each in service.methods.values() if each.rates]:
        calls, errors, _ = map(sum, zip(*rates, strict=True))
        pieces.append((f"  {_rate(calls)} calls/s", ""))
        sign, tone = ("! ", "warn") if errors else ("", "")
        pieces.append((f"  {sign}{_rate(errors)} errors/s", tone))
    if moving := sum(each in MOVES for each in unpack_buckets(service.figures.buckets)):
        pieces.append((f"  ! {plural(moving, 'bucket')} moving", "warn"))
    return _fitting(pieces, width)


def _facts(view: View, service: ServiceView, width: int) -> Iterator[tuple[str, list[Piece]]]:
    """The lines between the headline and the table, each with a label."""
    figures = service.figures
    ago = plural(slots_between(figures.state_slot, view.tip_slot), "slot")
    state = f"{size(figures.state_bytes)} encoded, measured {ago} ago"
    yield "state", [(state if figures.state_slot else "not measured yet", "")]
    limit_ms = listener_silent_ms(view)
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
            yield f"from {first}", [MARKS[each] for each in states[first : first + across]]
    if moves := [(f"bucket {at} is {it}  ", "warn") for at, it in enumerate(states) if it in MOVES]:
        yield "moves", [*moves, ("(trex shards shows both groups)", "dim")]
    yield "calls", [(f"as voter {service.ballot.voter} has counted them since its start", "")]


def method_cells(method: MethodView, *, is_current: bool) -> tuple[Cell, ...]:
    """The row of ``method``, with a cell for each column of the tab.

    The rates are left out unless the figures are recent (``is_current``).
    """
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


def draw(view: View, width: int, summary: Lines, table: RowTable[int]) -> None:
    """Fill the summary and the table of the Service tab."""
    first, service = headline(view, width), view.service
    if service is None:
        summary.put((first,))
        table.show((), lambda _: (), empty="The methods appear here once a leader reports them.")
        return
    facts = _facts(view, service, width)
    summary.put((first, *(_fitting([(f" {a:9}", "dim"), *b], width) for a, b in facts)))
    methods, is_current = service.methods, _is_current(view, service)
    table.show(
        sorted(methods, key=lambda at: (-methods[at].figures.calls, at)),
        lambda at: method_cells(methods[at], is_current=is_current),
        order=("calls", True),
    )
