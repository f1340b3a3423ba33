"""Commits a second as bars."""

from __future__ import annotations

from statistics import median
from typing import Any

COLOURS = {"trex": "#228833", "etcd": "#4477aa", "zookeeper": "#ccbb44", "last": "#bbbbbb"}
BAR, GAP, HEIGHT, TOP = 26, 30, 260, 40


def bars(rows: list[dict[str, Any]], systems: list[str]) -> str:
    """An SVG: a group for each load, a bar for each system."""
    found: dict[tuple[int, int], dict[str, list[float]]] = {}
    for row in rows:
        if row["what"] == "writes":
            load = found.setdefault((row["connections"], row["writers"]), {})
            load.setdefault(row["system"], []).append(row["commits_per_s"])
    highest = max((median(each) for load in found.values() for each in load.values()), default=1)
    parts = [f'<text x="{GAP}" y="42" font-weight="bold">commits a second (more is better)</text>']
    x = GAP
    for (connections, writers), load in found.items():
        for name in systems:
            rate = median(load[name])
            size = rate / highest * (HEIGHT - TOP)
            parts.append(
                f'<rect x="{x}" y="{HEIGHT - size:.0f}" width="{BAR - 2}" height="{size:.0f}" '
                f'fill="{COLOURS[name]}"/><text x="{x + BAR / 2 - 1}" y="{HEIGHT - size - 4:.0f}" '
                f'text-anchor="middle" font-size="9">{rate:,.0f}</text>'
            )
            x += BAR
        middle = x - BAR * len(systems) / 2
        clients = "1 client" if writers == 1 else f"{writers} clients"
        names = (clients, "" if connections == writers else "one connection")
        for line, text in enumerate(names):
            parts.append(
                f'<text x="{middle}" y="{HEIGHT + 15 + 13 * line}" text-anchor="middle">'
                f"{text}</text>"
            )
        x += GAP
    for number, name in enumerate(systems):
        at = GAP + 90 * number
        parts.append(f'<rect x="{at}" y="8" width="10" height="10" fill="{COLOURS[name]}"/>')
        parts.append(f'<text x="{at + 14}" y="17">{name}</text>')
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{x}" height="{HEIGHT + 36}" '
        'font-family="sans-serif" font-size="11"><rect width="100%" height="100%" fill="white"/>'
        f"{''.join(parts)}</svg>\n"
    )
