"""One turn of a system: its commits a second, their latency, and their CPU time.

Each turn has a new cluster. A tuned PySyncObj is busy even without load, and it holds an election
after it was stopped, so it cannot wait for its next turn.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from benchmarks import commit
from benchmarks.engine.group import Group, Program, open_group
from benchmarks.engine.work import VOTERS
from benchmarks.processes import cpu_s

Figures = dict[str, float]
SHORT = 0.25
"""A warm-up takes this share of the time of a load."""


def _measure(group: Group, start: Callable[[], object], seconds: float) -> Figures:
    pids = [process.pid for process in group.processes.values()]
    leader = [group.processes[group.leader()].pid]
    used_s, leader_s = cpu_s(pids), cpu_s(leader)
    start()
    time.sleep(seconds)
    commits = group.stop_callers()
    used_s, leader_s = cpu_s(pids) - used_s, cpu_s(leader) - leader_s
    span_s = max(ended for _, ended in commits) - min(began for began, _ in commits)
    took = [ended - began for began, ended in commits]
    return commit.figures(took, span_s) | {
        "processor_us": round(used_s * 1e6 / len(commits), 1),
        "leader_us": round(leader_s * 1e6 / len(commits), 1),
    }


def turn_of_library(program: Program, callers: int, seconds: float) -> Figures:
    """A turn of the engine or of PySyncObj, whose callers are inside the five processes. A single
    caller is at the leader, and more are spread evenly."""
    with open_group(program) as group:
        start = partial(group.start_callers, callers, VOTERS if callers > 1 else (group.leader(),))
        _measure(group, start, seconds * SHORT)
        return _measure(group, start, seconds)


def turn_of_arrivals(program: Program, per_s: float, seconds: float) -> Figures:
    """A turn of an engine with so many commands a second, which arrive independently."""
    with open_group(program) as group:
        start = partial(group.call_all, "start_arrivals", per_s / len(VOTERS))
        _measure(group, start, seconds * SHORT)
        return _measure(group, start, seconds)
