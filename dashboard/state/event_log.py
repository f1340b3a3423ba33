"""Keeps the dashboard's event log readable, by limiting its length and collapsing bursts of similar
lines into one.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from operator import attrgetter
from typing import Final

from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import LogLine

LOG_MAX: Final = 4_000
"""Maximum number of lines in the event log."""
DROPPED_AT_ONCE: Final = 100
"""A full log drops this many lines more than it must, so that few new lines pay for the search."""
FOLD_LINES_MIN: Final = 4
"""This many like lines are shown as one."""
FOLD_GAP_MS: Final = 30_000
"""Like lines belong together until none has come for this long."""
REPEAT_GAP_MS: Final = 3_600_000
"""The same for the lines of one subject: a pause every few minutes would fill the screen too."""
DROPPED: Final = "has dropped earlier events of members and listeners, because its list is full"

_time_of: Final = attrgetter("at_ms")


def inserted(log: Sequence[LogLine], lines: Iterable[LogLine]) -> tuple[LogLine, ...]:
    """``log`` with ``lines``, in order of time, and no longer than LOG_MAX."""
    longer = list(log)
    for line in lines:
        longer.insert(bisect_right(longer, line.at_ms, key=_time_of), line)
    return tuple(_without_oldest(longer) if len(longer) > LOG_MAX else longer)


def _without_oldest(log: list[LogLine]) -> list[LogLine]:
    """Drop old lines. A flood from members or listeners must not push out a change of leader."""
    surplus = len(log) - LOG_MAX + DROPPED_AT_ONCE
    flood = [at for at, line in enumerate(log) if line.summary]
    if len(flood) < surplus + LOG_MAX // 2:
        return log[surplus:]
    end = flood[surplus]
    older = [line for line in log[:end] if not line.summary and line.words != DROPPED]
    return [*older, LogLine(log[end].at_ms, "warn", "dashboard", DROPPED), *log[end:]]


def without_notes(log: Iterable[LogLine], own_name: str) -> list[LogLine]:
    """``log`` without the lines about the dashboard, except for its faults and their ends, and
    without those about its listener ``own_name``."""
    return [
        line
        for line in log
        if (line.subject, line.level) != ("dashboard", "info")
        and line.subject != f"listener {own_name}"
    ]


def folded(log: Sequence[LogLine], repeat_gap_ms: int = REPEAT_GAP_MS) -> list[LogLine]:
    """``log`` with one line for each burst of like lines, and for the repeats of one subject. That
    line takes the place of the newest of them, so a burst stays in sight while it goes on."""
    return _folded_by(_folded_by(log, attrgetter("summary"), FOLD_GAP_MS), _repeat, repeat_gap_ms)


def _repeat(line: LogLine) -> str:
    what = line.summary or line.topic
    return f"{line.subject} {what}" if what else ""


def _folded_by(
    log: Sequence[LogLine], kind_of: Callable[[LogLine], str], gap_ms: int
) -> list[LogLine]:
    """Fold the lines of one kind that are at most ``gap_ms`` apart. The kind "" is never folded."""
    bursts: dict[str, list[LogLine]] = {}
    with_bursts = []
    for line in log:
        kind = kind_of(line)
        burst = bursts.get(kind) if kind else None
        if burst is None or line.at_ms - burst[-1].at_ms > gap_ms:
            burst = bursts[kind] = []
        burst.append(line)
        with_bursts.append((line, burst))
    shown = []
    for line, burst in with_bursts:
        if len(burst) < FOLD_LINES_MIN:
            shown.append(line)
        elif line is burst[-1]:
            shown.append(_as_one(burst))
    return shown


def _as_one(burst: Sequence[LogLine]) -> LogLine:
    newest = burst[-1]
    zones = {line.subject: line.zone for line in burst}
    who = newest.subject
    if len(zones) > 1:
        kind, _, _ = newest.subject.partition(" ")
        who = fmt.plural(len(zones), kind) + _where(Counter(zones.values()))
    notes = []
    if len(burst) > len(zones):
        notes.append(fmt.plural(len(burst), "time"))
    if (lasted_ms := newest.at_ms - burst[0].at_ms) >= 1_000:
        notes.append(f"in {fmt.age(lasted_ms)}")
    words = f"{who} {newest.summary or newest.words}"
    if notes:
        words += f" ({' '.join(notes)})"
    return LogLine(newest.at_ms, newest.level, who, words, parts=tuple(burst))


def _where(zones: Counter[str]) -> str:
    """The zone of all or most members. ``zones`` counts members without a zone under ""."""
    ((zone, members),) = zones.most_common(1)
    if zone and len(zones) == 1:
        return f" in {zone}"
    if zone and 2 * members > zones.total():
        return f" ({fmt.count(members)} in {zone})"
    return "" if "" in zones else f" in {len(zones)} zones"


def departures(log: Sequence[LogLine], members: Container[str], since_ms: int) -> list[LogLine]:
    """The line with which each member has gone for the last time, from ``since_ms`` on, unless the
    member is among ``members`` again. The oldest line comes first."""
    last = {
        line.subject.removeprefix("member "): line
        for line in log
        if line.is_gone and line.at_ms >= since_ms
    }
    return sorted((line for name, line in last.items() if name not in members), key=_time_of)
