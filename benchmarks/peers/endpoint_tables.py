"""The turns of ``endpoint.py`` as tables."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

from benchmarks.latency import percentile
from benchmarks.peers.turns import Row

Turns = dict[tuple[str, str], list[Row]]
"""By load and system, in the order of their pairs."""
Figure = Callable[[Row, Row], float]
"""Of a turn, and of the turn of the same system and pair with the load that it is compared to."""
PARTS = ("servers", "endpoints", "listener", "client")
NO_STORE = "trex without a store"
"""The name of a system, beside "trex" and "etcd"."""


def _divided(some: float, by: float) -> float:
    return some / by if by > 0 else math.inf


def _rate(turn: Row, _: Row) -> float:
    return _divided(turn["calls"], turn["seconds"])


def _time_ms(turn: Row, _: Row) -> float:
    return float(turn.get("p50_ms", math.inf))


def _cost_us(unit: str, *, is_net: bool = False) -> Figure:
    """The servers' CPU time for each ``unit``; ``is_net``: beyond that of the other load."""

    def cost(turn: Row, other: Row) -> float:
        anyway_s = other["servers_s"] if is_net else 0.0
        return _divided((turn["servers_s"] - anyway_s) * 1e6, turn[unit])

    return cost


def _total_s(turn: Row, _: Row) -> float:
    return float(sum(turn.get(f"{part}_s", 0) for part in PARTS if part != "client"))


def _memory_mib(turn: Row, _: Row) -> float:
    return float(turn["memory_mib"])


class Ratio(NamedTuple):
    """A line of the first table: the ``figure`` of ``system`` under the load ``what``, to that of
    etcd. ``other`` is the load that the figure compares it to."""

    title: str
    what: str
    figure: Figure
    aim: str = ""
    other: str = ""
    system: str = "trex"


_BARE = "the same without a store"
RATIOS = (
    Ratio("serializable gets a second, 64 clients", "serializable gets", _rate, "at least 1.0"),
    Ratio("linearizable gets a second, 64 clients", "gets", _rate, "at least 0.7"),
    Ratio("puts a second, 64 clients", "puts", _rate, "at least 0.7"),
    Ratio(_BARE, "puts", _rate, "at least 0.9", system=NO_STORE),
    Ratio("puts a second, 64 clients and 100 watchers", "watched puts", _rate, "at least 1.5"),
    Ratio("ms of a lone linearizable get", "lone get", _time_ms, "at most 2.5"),
    Ratio("ms of a lone put", "lone put", _time_ms, "at most 1.5"),
    Ratio("processor s for values of 5 kB, 100 in a transaction", "bulk", _total_s, "at most 3"),
    Ratio(_BARE, "bulk", _total_s, system=NO_STORE),
    Ratio("processor s under a Kubernetes control plane", "kubernetes", _total_s, "at most 3"),
    Ratio(_BARE, "kubernetes", _total_s, system=NO_STORE),
    Ratio("MiB of one such node", "kubernetes", _memory_mib),
    Ratio(_BARE, "kubernetes", _memory_mib, "at most 1.3", system=NO_STORE),
    Ratio(
        "servers' µs for a serializable get",
        "serializable gets",
        _cost_us("calls", is_net=True),
        "at most 0.05",
        "idle",
    ),
    Ratio("the same with their idle time", "serializable gets", _cost_us("calls")),
    Ratio(
        "servers' µs for a watch event",
        "watched",
        _cost_us("events", is_net=True),
        "at most 0.05",
        "unwatched",
    ),
    Ratio("the same with the write and their idle time", "watched", _cost_us("events")),
)


def _line(*cells: object) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def _table(head: tuple[str, ...], lines: list[str]) -> list[str]:
    return [_line(*head), _line(*["---"] * len(head)), *lines, ""] if lines else []


def _number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def _compared(ours: list[float], theirs: list[float]) -> tuple[str, str, float, str]:
    """Both medians, and that of the ratios within pairs, also as a text with its quartiles."""
    each = sorted(_divided(one, other) for one, other in zip(ours, theirs, strict=True))
    text = f"{median(each):.2f} ({percentile(each, 25):.2f} to {percentile(each, 75):.2f})"
    return _number(median(ours)), _number(median(theirs)), median(each), text


def _ratios(turns: Turns) -> list[str]:
    lines = []
    for title, what, figure, aim, other, system in RATIOS:
        if (what, system) in turns:
            trex, etcd = (
                list(map(figure, turns[what, name], turns[other or what, name], strict=False))
                for name in (system, "etcd")
            )
            ours, theirs, ratio, text = _compared(trex, etcd)
            verdict = ""
            if aim:
                bound = float(aim.split()[-1])
                is_met = ratio >= bound if "least" in aim else ratio <= bound
                verdict = f"{aim}: {'met' if is_met else 'missed'}"
            lines.append(_line(title, ours, theirs, text, verdict))
        elif (what, "etcd") in turns:
            lines.append(_line(title, "", "", "", aim))
    return _table(("", "TRex", "etcd", "ratio (quartiles)", "aim"), lines)


def _costs(turns: Turns) -> list[str]:
    lines = []
    for (what, name), some in turns.items():
        if name in ("trex", NO_STORE, "etcd") and (calls := sum(t.get("calls", 0) for t in some)):
            used = (sum(turn.get(f"{part}_s", 0) for turn in some) for part in PARTS)
            failed = sum(turn["failed"] for turn in some)
            lines.append(_line(what, name, *(f"{s * 1e6 / calls:,.0f}" for s in used), failed))
    return _table(("µs for a call", "system", *PARTS, "calls that failed"), lines)


def _jobs(turns: Turns) -> list[str]:
    keys = (*(f"{part}_s" for part in PARTS), "seconds", "memory_mib")
    lines = [
        _line(what, name, *(_number(median(turn.get(key, 0) for turn in some)) for key in keys))
        for (what, name), some in turns.items()
        if "memory_mib" in some[0]
    ]
    return _table(("processor s", "system", *PARTS, "s on the clock", "MiB of a node"), lines)


def _spread(turns: Turns) -> list[str]:
    costs = {
        name: list(map(_cost_us("calls"), some, some, strict=False))
        for (what, name), some in turns.items()
        if what == "spread"
    }
    if not costs:
        return []
    (_, one), (count, many) = costs.items()
    with_many, with_one, _, text = _compared(many, one)
    head = ("", "1 endpoint", f"{count} endpoints", "ratio (quartiles)")
    return _table(head, [_line("voters' µs for a write", with_one, with_many, text)])


def _crowd(turns: Turns) -> list[str]:
    lines = [
        _line(
            what,
            _number(_rate(turn, turn)),
            *(_number(turn.get(key, math.inf)) for key in ("p50_ms", "p99_ms", "max_ms")),
            turn["failed"],
            turn["fewest"],
            _number(_cost_us("calls")(turn, turn)),
        )
        for (what, name), some in turns.items()
        if name == "crowd"
        for turn in some
    ]
    head = ("linearizable gets", "a second", "p50 ms", "p99 ms", "longest ms", "failed")
    return _table((*head, "fewest of an endpoint", "voters' µs"), lines)


def endpoint_tables(rows: list[Row]) -> str:
    """The ratios with their aims, and where the CPU time goes. TRex's servers are its voters
    with their archives."""
    turns: Turns = defaultdict(list)
    notes = []
    for row in rows:
        if row["what"] == "election":
            notes.append(
                f"{row['system']} elected another leader during: {row['during']}. Those figures "
                "cannot be compared: run again when this machine has nothing else to do.\n"
            )
        else:
            turns[row["what"], row["system"]].append(row)
    tables = _ratios, _jobs, _spread, _crowd, _costs
    return "\n".join([line for table in tables for line in table(turns)] + notes)
