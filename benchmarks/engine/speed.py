"""One turn of a system: its commits a second, and the latency of one caller.

Each turn has a new cluster. A tuned PySyncObj is busy even without load, and it holds an election
after it was stopped, so it cannot wait for its next turn.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

import uvloop

from benchmarks import commit
from benchmarks.engine.group import Group, Program, open_group
from benchmarks.engine.work import CALLERS, VALUE, VOTERS
from benchmarks.latency import latency_ms
from benchmarks.processes import cpu_s
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import read_cluster

Figures = dict[str, float]
SHORT = 0.25
"""The warm-up, and each load of one caller, take this share of the time of the main load."""


def _load(group: Group, callers: int, voters: tuple[int, ...], seconds: float) -> Figures:
    pids = [process.pid for process in group.processes.values()]
    used_s = cpu_s(pids)
    group.start_callers(callers, voters)
    time.sleep(seconds)
    commits = group.stop_callers()
    used_s = cpu_s(pids) - used_s
    span_s = max(ended for _, ended in commits) - min(began for began, _ in commits)
    took = [ended - began for began, ended in commits]
    return commit.figures(took, span_s) | {"processor_us": round(used_s * 1e6 / len(commits), 1)}


def turn_of_library(program: Program, seconds: float) -> Figures:
    """A turn of the engine or of PySyncObj, whose callers are inside the five processes."""
    with open_group(program) as group:
        _load(group, CALLERS, VOTERS, seconds * SHORT)
        found = _load(group, CALLERS, VOTERS, seconds)
        for role, voter in (("leader", group.leader()), ("follower", group.follower())):
            found[f"one_at_{role}_ms"] = _load(group, 1, (voter,), seconds * SHORT)["p50_ms"]
        return found


def turn_of_voters(seconds: float) -> Figures:
    """A turn of five ordinary voters, whose clients are in this process."""
    with (
        tempfile.TemporaryDirectory() as scratch,
        LocalCluster(Path(scratch), len(VOTERS), name="benchmark") as cluster,
    ):
        config, _ = read_cluster(cluster.config_path)
        cluster.start_voters()
        credentials = cluster.credentials()
        many = uvloop.run(commit.measure(config, credentials, CALLERS, len(VALUE), seconds))
        one = uvloop.run(commit.measure(config, credentials, 1, len(VALUE), seconds * SHORT))
    return commit.figures(many, seconds) | {"one_at_leader_ms": latency_ms(one)["p50_ms"]}
