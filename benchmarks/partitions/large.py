"""A large group of TRex alone: its start, its rest, and then a join and a stop."""

from __future__ import annotations

import time
from argparse import Namespace
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks.partitions.group import Group, show
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

PROCESSES = 2
NEW_CLUSTER_S = 15.0
"""A new cluster writes a slot of its own within this time, which the rest must not count."""
SETTLE_AIM_S = 30.0
AIM_WORKERS = 100
"""The aim is for groups of up to this size."""


def run(asked: Namespace, place: Path) -> None:
    """Measure each size on a new cluster."""
    for workers in asked.sizes:
        with LocalCluster(place / f"large-{workers}", 3) as cluster:
            cluster.start_voters()
            _measure(cluster, workers, asked)


def _measure(cluster: LocalCluster, workers: int, asked: Namespace) -> None:
    settings = {"group": "large", "count": asked.large_partitions, "ttl_ms": asked.ttl_ms}
    group = Group("trex", cluster.directory, cluster.environment, **settings)
    show_case = partial(show, workers=workers, partitions=asked.large_partitions)
    with closing(group), connect_blocking(cluster.config_path, deadline_s=60) as client:

        def log_end() -> int:
            return client.run(client.client.driver.find_leader).applied

        first_slot, began_s = log_end(), time.monotonic()
        for process in range(PROCESSES):
            group.start(len(range(process, workers, PROCESSES)))
        group.settle()
        time.sleep(max(0.0, began_s + NEW_CLUSTER_S - time.monotonic()))
        settled_s, settled_slot, grants = group.last_note_s - began_s, log_end(), group.grants
        aim = {"ratio": settled_s / SETTLE_AIM_S} if workers <= AIM_WORKERS else {}
        show_case(
            "settle", seconds=settled_s, grants=grants, slots=settled_slot - first_slot, **aim
        )

        rest_s = 1.5 * asked.ttl_ms / 1000  # each lease is renewed several times
        time.sleep(rest_s)
        slots = log_end() - settled_slot
        show_case("rest", seconds=rest_s, grants=group.grants - grants, slots=slots)

        joined = []
        show_case("large join", **group.measure(lambda: joined.append(group.start())))
        show_case("large stop", **group.measure(partial(group.stop, joined[0])))
