"""Shows which voter led at a given time of day, and the events around that time. The operator
presses ``g`` to enter the time.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Final

from trex_paxos.dashboard.state.elections import with_elections
from trex_paxos.dashboard.state.event_log import FOLD_GAP_MS, folded
from trex_paxos.dashboard.state.view import View
from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import LogLine

EVENTS_BEFORE: Final = 3
"""Few enough that a small screen also shows what followed."""
EVENTS_AFTER: Final = 30
_TIME: Final = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:\.\d+)?)?", re.ASCII)


def time_of_day(words: str) -> str | None:
    """The time in "3:12" or "03:12:00.250" as "03:12:00". None for any other text."""
    found = _TIME.fullmatch(words.strip())
    return ":".join(part.zfill(2) for part in found.groups("0")) if found else None


def last_time_ms(clock: str, now_ms: int) -> int:
    """When the local clock last showed ``clock``, such as "03:12:00": today, or else yesterday."""
    hour, minute, second = map(int, clock.split(":"))
    now = time.localtime(now_ms // 1_000)
    today_ms, yesterday_ms = (
        int(time.mktime((now.tm_year, now.tm_mon, day, hour, minute, second, 0, 0, -1))) * 1_000
        for day in (now.tm_mday, now.tm_mday - 1)
    )
    return today_ms if today_ms <= now_ms else yesterday_ms


def explain_time(view: View, clock: str) -> str:
    """Explain in Markdown what happened around the local time ``clock``."""
    at_ms = last_time_ms(clock, view.now_ms)
    zone = time.localtime(at_ms // 1_000).tm_zone
    parts = [f"# {fmt.day(at_ms)} {clock} {zone}, {fmt.age(view.now_ms - at_ms)} ago"]
    parts += [
        f"Voter {span.voter} led, under ballot {span.ballot}."
        for span in view.spans
        if span.role == "leader" and span.from_ms <= at_ms <= (span.to_ms or view.now_ms)
    ]
    log = with_elections(view)
    before = folded([line for line in log if line.at_ms < at_ms])
    # A repeat of an hour later must not take an event away from the time that was asked for.
    after = folded([line for line in log if line.at_ms >= at_ms], FOLD_GAP_MS)
    if before:
        parts += ["**Before**", _listed(before[-EVENTS_BEFORE:], at_ms)]
    else:
        parts.append("The events that are known here do not reach back so far.")
    parts += ["**From then on**", _listed(after[:EVENTS_AFTER], at_ms) or "No event."]
    if len(after) > EVENTS_AFTER:
        parts.append(f"The tab Overview has {fmt.count(len(after) - EVENTS_AFTER)} more.")
    return "\n\n".join(parts)


def _listed(lines: Sequence[LogLine], asked_ms: int) -> str:
    items = []
    for line in lines:
        when = fmt.moment(line.at_ms)
        if fmt.day(line.at_ms) != fmt.day(asked_ms):
            when = f"{fmt.day(line.at_ms)} {when}"
        words = line.words if line.parts else f"{line.subject} {line.words}"
        items.append(f"- {when} {fmt.as_markdown(fmt.one_line(words))}")
    return "\n".join(items)
