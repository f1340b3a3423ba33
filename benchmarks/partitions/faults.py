"""Workers that only half work, with default settings: a crash loop, and a lost database."""

from __future__ import annotations

import statistics
import time
from argparse import Namespace
from contextlib import closing
from pathlib import Path

from benchmarks.partitions.group import Group, show
from trex_paxos.dashboard.local import LocalCluster

LIFE_S, RESTART_S = 0.5, 1.0
"""How long the process of the crash loop lives after its join, and how long its restart waits."""
SKIPPED_S, SAMPLED_S = 30, 30
SHARE_AIM, MOVED_AIM_S = 0.95, 30.0
MOVED_S_MAX = 120.0


def run(asked: Namespace, place: Path) -> None:
    """Measure both faults."""
    with LocalCluster(place / "trex", 3) as cluster:
        cluster.start_voters()

        def group(name: str) -> Group:
            settings = {"group": name, "count": asked.partitions, "ttl_ms": asked.ttl_ms}
            (place / name).mkdir()
            return Group("trex", place / name, cluster.environment, **settings)

        with closing(group("crashes")) as crashes:
            share = _share_in_a_crash_loop(crashes) / asked.partitions
        show("crash loop", worked_on=share, ratio=SHARE_AIM / share)
        with closing(group("database")) as database:
            moved_s = _time_to_move(database, asked.partitions)
        show("no database", all_worked_on_s=moved_s, ratio=moved_s / MOVED_AIM_S)


def _share_in_a_crash_loop(group: Group) -> float:
    """The mean number of partitions that three healthy workers work on, after SKIPPED_S."""
    healthy = [group.start() for _ in range(3)]
    group.settle()
    began_s, samples = time.monotonic(), []
    bad, start_at_s = None, began_s
    while (now_s := time.monotonic()) < began_s + SKIPPED_S + SAMPLED_S:
        if bad is not None and not bad.running:
            group.kill(bad)
            bad, start_at_s = None, now_s + RESTART_S
        elif bad is None and now_s >= start_at_s:
            bad = group.start(dies_after_s=LIFE_S)
        if now_s >= began_s + SKIPPED_S:
            samples.append(sum(map(group.share_of, healthy)))
        time.sleep(0.1)
    return statistics.mean(samples)


def _time_to_move(group: Group, partitions: int) -> float:
    """Seconds from when a failing worker gets its share until the healthy one works on all."""
    healthy = group.start()
    group.settle()
    group.start(fails=True)
    ends_s, began_s = time.monotonic() + MOVED_S_MAX, None
    while time.monotonic() < ends_s:
        has_all = group.share_of(healthy) == partitions
        if has_all and began_s is not None:
            return time.monotonic() - began_s
        if not has_all and began_s is None:
            began_s = time.monotonic()
        time.sleep(0.05)
    return MOVED_S_MAX
