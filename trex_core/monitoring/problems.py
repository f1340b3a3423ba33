"""Decides when to report that an agent or ``trex render`` is not getting its work done, for example
because it cannot bring a file up to date.

Short delays are normal, so unfinished work *counts* as a problem only after it has lasted for a
while. The process's listener then includes the problem in its reports. A report names the affected
*table* of the agent's TOML configuration, such as ``[files.NAME]``, if there is one.

The clock for a problem runs only while the voters keep confirming that the listener's state is up
to date. The rules call this *confirmed* time.

- AP1. A problem counts once it has lasted for COUNTS_MS.
- AP2. Only time that the voters have confirmed counts. Without them, nothing can be up to date.
- AP3. The time of a pause that the operator has asked for does not count.
- AP4. A success begins the time again, so a file that changes all the time is no problem.
- AP5. A report names the first tables of each kind, and counts the others. It has no error's text,
  which may hold secrets.

This module is pure: the caller passes in the time, in milliseconds on any monotonic clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.stream.listener_faults import PROBLEMS, TABLES_BYTES_MAX, TABLES_MAX, Fault
from trex_paxos.core.wire.messages import Problem

COUNTS_MS: Final = 60_000
LOOK_MS: Final = 4_000
"""The time between two looks. It is well below OLD_MS, so that a gap shows absent voters."""


class Undone(NamedTuple):
    """Work for ``table`` that is not done now. ``successes`` says how often it was done before."""

    fault: Fault
    table: str
    successes: int = 0
    is_paused: bool = False


class ProblemClock:
    """Times the work that is undone. It goes on from the ``lasted_ms`` of an earlier clock."""

    def __init__(self, lasted_ms: Mapping[str, int]) -> None:
        self.lasted_ms = dict(lasted_ms)
        self._successes: dict[str, int] = {}
        self._looked_ms: int | None = None

    def look(self, undone: Iterable[Undone], confirmed_ms: int) -> tuple[Problem, ...]:
        """The problems that count. The voters have last confirmed the state at ``confirmed_ms``."""
        step_ms = 0 if self._looked_ms is None else confirmed_ms - self._looked_ms
        if step_ms > OLD_MS:  # AP2
            step_ms = 0
        before, self.lasted_ms, self._looked_ms = self.lasted_ms, {}, confirmed_ms
        tables: dict[Fault, list[str]] = {}
        for each in undone:
            key, lasted_ms = f"{each.fault} {each.table}", 0
            if key in before and each.successes == self._successes.get(key, 0):  # AP4
                lasted_ms = min(before[key] + (0 if each.is_paused else step_ms), COUNTS_MS)  # AP3
            self.lasted_ms[key], self._successes[key] = lasted_ms, each.successes
            if lasted_ms >= COUNTS_MS:  # AP1
                tables.setdefault(each.fault, []).append(each.table)
        return tuple(_problem(fault, tables[fault]) for fault in PROBLEMS if fault in tables)


def _problem(fault: Fault, tables: list[str]) -> Problem:
    names = [one_line(each, TABLES_BYTES_MAX) for each in sorted(tables)[:TABLES_MAX] if each]
    while len("".join(names).encode()) > TABLES_BYTES_MAX:  # AP5
        names.pop()
    return Problem(fault.value, len(tables), tuple(names))
