"""A join, a clean stop and a death: TRex beside kazoo's ``SetPartitioner`` on ZooKeeper."""

from __future__ import annotations

import statistics
from argparse import Namespace
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from benchmarks.partitions.group import Group, show
from benchmarks.peers.systems import SERVERS, Zookeeper
from trex_paxos.dashboard.local import LocalCluster

LONGEST_AIM_S = 0.1
SUM_AIM = 0.1
"""Of kazoo's sum."""


def run(asked: Namespace, place: Path) -> None:
    """Measure one system after the other, and compare them."""
    settings = {"group": "changes", "count": asked.partitions, "ttl_ms": asked.ttl_ms}
    with LocalCluster(place / "trex", SERVERS) as cluster:
        cluster.start_voters()
        ours = _medians(Group("trex", place, cluster.environment, **settings), asked)
    with ExitStack() as opened:
        hosts = Zookeeper(place / "zookeeper", opened, None).endpoints(all_of_them=True)
        settings |= {"hosts": hosts, "time_boundary": asked.time_boundary}
        theirs = _medians(Group("kazoo", place, {}, **settings), asked)
    for case, figures in ours.items():
        show(case, system="trex", **figures)
        show(case, system="kazoo", time_boundary=asked.time_boundary, **theirs[case])
    for case in ("join", "stop"):
        show(
            case,
            interrupted_ratio=ours[case]["interrupted"] / ours[case]["must_move"],
            longest_ratio=ours[case]["longest_s"] / LONGEST_AIM_S,
            sum_ratio=ours[case]["sum_s"] / (SUM_AIM * theirs[case]["sum_s"]),
        )


def _medians(group: Group, asked: Namespace) -> dict[str, dict[str, float]]:
    """The figures of each case. The oldest worker goes, so in TRex it is often the planner."""
    rounds = defaultdict(list)
    with closing(group):
        workers = [group.start() for _ in range(asked.workers - 1)]
        group.settle()

        def join() -> None:
            workers.append(group.start())

        for _ in range(asked.warm_up):
            group.measure(join)
            group.measure(partial(group.stop, workers.pop(0)))
        for _ in range(2 * asked.rounds):
            rounds["join"].append(group.measure(join))
            rounds["stop"].append(group.measure(partial(group.stop, workers.pop(0))))
        for _ in range(asked.rounds):  # last, because a join after a death waits for its probation
            group.measure(join)
            rounds["death"].append(group.measure(partial(group.kill, workers.pop(0))))
    return {
        case: {name: statistics.median(each[name] for each in found) for name in found[0]}
        for case, found in rounds.items()
    }
