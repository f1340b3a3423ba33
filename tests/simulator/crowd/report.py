"""The figures of simulated crowds as a table and as a plot."""

from __future__ import annotations

import math
from typing import Any

from tests.simulator.crowd.world import MORE_SCENARIOS, SCENARIOS
from trex_paxos.voters.net.frame_server import GREETINGS_PER_S

NAMES = SCENARIOS | MORE_SCENARIOS
HEAD = (
    "| simulated | listeners | repair requests | reports | connects | catch-ups | kB in | MB out "
    "| depth | last listener | oldest ring |\n" + "| --- " * 11 + "|"
)
COLOURS = ("#4477aa", "#228833", "#ee6677", "#aa3377", "#ccbb44", "#66ccee", "#888888")
WIDTH, HEIGHT, LEFT, TOP = 250, 190, 60, 70


def line(row: dict[str, Any]) -> str:
    """A row of the table: the worst second of each measure, and its total in brackets."""

    def cell(name: str, unit: float = 1, digits: int = 0) -> str:
        worst, total = row["worst_second"][name] / unit, row["total"][name] / unit
        return f"{worst:,.{digits}f} ({total:,.{digits}f})" if total else "0"

    ms = row["last_ms"]["max"]
    last = f"{ms:.0f} ms" if ms < 1000 else f"{ms / 1000:.1f} s"
    cells = (
        f"{row['way']}, {NAMES[row['scenario']]}",
        f"{row['listeners']:,}",
        *map(cell, ("requests", "reports", "connects", "catchups")),
        cell("bytes_in", 1e3),
        cell("bytes_out", 1e6, 1),
        str(row["depth"] or ""),
        f"{row['starved']:,} starve" if row["starved"] else last,
        f"{row['oldest_ms'] / 1000:.1f} s",
    )
    return f"| {' | '.join(cells)} |"


def _colour(scenario: str) -> str:
    return COLOURS[list(NAMES).index(scenario) % len(COLOURS)]


def _text(x: float, y: float, text: str, anchor: str = "middle", more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{more}>{text}</text>'


def _panel(rows: list[dict[str, Any]], left: int, title: str, value, powers: range, limit=0) -> str:
    """Both axes are logarithmic. A value below the axis is drawn on it."""
    sizes = sorted({row["listeners"] for row in rows})
    span = math.log(sizes[-1] / sizes[0]) or 1

    def x(size: int) -> float:
        return left + 12 + (WIDTH - 24) * math.log(size / sizes[0]) / span

    def y(number: float) -> float:
        power = math.log10(max(number, 10 ** powers[0]))
        return TOP + HEIGHT * (powers[-1] - power) / (powers[-1] - powers[0])

    def rule(number: float, colour: str) -> str:
        return f'<path d="M{left} {y(number):.0f}h{WIDTH}" stroke="{colour}"/>'

    parts = [_text(left + WIDTH / 2, TOP - 14, title, more=' font-weight="bold"')]
    for power in powers:
        parts += (
            rule(10**power, "#dddddd"),
            _text(left - 4, y(10**power) + 4, f"{10**power:,}", "end"),
        )
    if limit:
        parts += (
            rule(limit, "black"),
            _text(left + 2, y(limit) - 4, f"limit: {limit} a second", "start"),
        )
    parts += [_text(x(size), TOP + HEIGHT + 16, f"{size:,}") for size in sizes]
    parts.append(_text(left + WIDTH / 2, TOP + HEIGHT + 32, "listeners"))
    for way, scenario in dict.fromkeys((row["way"], row["scenario"]) for row in rows):
        own = [row for row in rows if (row["way"], row["scenario"]) == (way, scenario)]
        if any(map(value, own)):
            points = " L".join(f"{x(row['listeners']):.0f} {y(value(row)):.0f}" for row in own)
            parts.append(_stroke(points, _colour(scenario), way))
    return "\n".join(parts)


def _stroke(points: str, colour: str, way: str) -> str:
    dashes = ' stroke-dasharray="5 4"' if way == "unicast" else ""
    return f'<path d="M{points}" fill="none" stroke="{colour}" stroke-width="2"{dashes}/>'


def plot(rows: list[dict[str, Any]]) -> str:
    """An SVG with three panels, and a line for each way and scenario."""
    panels = (
        (
            "peak requests and reports a second at a voter",
            lambda row: row["worst_second"]["requests"] + row["worst_second"]["reports"],
            range(5),
        ),
        (
            "peak connections a second at an archive",
            lambda row: row["worst_second"]["connects"],
            range(5),
            GREETINGS_PER_S,
        ),
        (
            "milliseconds until the last listener has a slot",
            lambda row: row["last_ms"]["max"],
            range(6),
        ),
    )
    parts = [_text(10, 22, "Simulated, not measured", "start", ' font-size="15"')]
    parts += [_panel(rows, LEFT + at * (WIDTH + LEFT), *each) for at, each in enumerate(panels)]
    scenarios = [each for each in NAMES if any(row["scenario"] == each for row in rows)]
    keys = [(NAMES[each], _colour(each), "") for each in scenarios]
    below = TOP + HEIGHT + 58
    for row, entries in enumerate(
        (keys, [(way, "black", way) for way in ("multicast", "unicast")])
    ):
        for at, (name, colour, way) in enumerate(entries):
            x, y = 20 + 185 * at, below + 20 * row
            parts += _stroke(f"{x} {y - 4}h23", colour, way), _text(x + 28, y, name, "start")
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{3 * (WIDTH + LEFT) + 20}" '
        f'height="{below + 32}" font-family="sans-serif" font-size="11">\n'
        '<rect width="100%" height="100%" fill="white"/>\n' + "\n".join(parts) + "\n</svg>\n"
    )
