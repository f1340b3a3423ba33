"""The CPU time of voters that have no client, beside that of etcd."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack

from benchmarks.crowd.cluster import Cluster
from benchmarks.crowd.stage import Figures
from benchmarks.fleet.machines import wait_until
from benchmarks.links.systems import Etcd
from benchmarks.processes import cpu_s, tree

SETTLE_S = 5
MEASURED_S = 60
"""A multiple of the 15 s after which each voter asks the others for their generation."""


def idle(voters: int, code: str) -> Figures:
    """No holders: CPU time of all voters and their archives, beside as many servers of etcd."""
    cluster = Cluster(voters, code, stream="multicast")
    etcd = Etcd(cluster.hosts, AsyncExitStack())
    for server in etcd.hosts:
        etcd.start(server)
    asyncio.run(etcd.leader())
    wait_until("all archives have started", cluster.has_archives)
    time.sleep(SETTLE_S)
    systems = [
        [pid for server in system.processes.values() for pid in tree(server.pid)]
        for system in (cluster, etcd)
    ]
    before_s = [cpu_s(pids) for pids in systems]
    time.sleep(MEASURED_S)
    ours, theirs = (
        (cpu_s(pids) - used_s) / MEASURED_S for pids, used_s in zip(systems, before_s, strict=True)
    )
    return {"voters_cores": ours, "etcd_cores": theirs, "to_etcd": ours / theirs}
