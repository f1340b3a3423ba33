"""What a query costs at a read replica, against the plain method.

python -m benchmarks.listeners.read_replica
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
import timeit
from collections.abc import AsyncIterator
from functools import partial

from trex_paxos import open_replica, open_replica_blocking
from trex_paxos.service import query
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.testing import open_cluster

ROUNDS = 25


class InMemory:
    """The cheapest query there is, so the ratio is the worst."""

    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {"ann": 5}

    @query
    def balance(self, name: str) -> int:
        """An immutable result."""
        return self.balances[name]

    @query
    def names(self, prefix: str) -> list[str]:
        """A result that is copied."""
        return [name for name in self.balances if name.startswith(prefix)]


class InSqlite:
    """A state that is bound to one thread."""

    db: sqlite3.Connection

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.executescript("CREATE TABLE t (name, n); INSERT INTO t VALUES ('ann', 5)")

    @query
    def balance(self, name: str) -> int:
        """An immutable result."""
        return int(self.db.execute("SELECT n FROM t WHERE name = ?", (name,)).fetchone()[0])


def best_ns(plain: object, local: object, method: str, calls: int) -> tuple[float, float]:
    """The shortest CPU time of a call at each, measured in turns."""
    timer_of = partial(timeit.Timer, f"it.{method}('ann')", timer=time.process_time)
    timers = [timer_of(globals={"it": it}) for it in (plain, local)]
    rounds = [[timer.timeit(calls) / calls * 1e9 for timer in timers] for _ in range(ROUNDS)]
    plain_ns, local_ns = map(min, zip(*rounds, strict=True))
    return plain_ns, local_ns


async def comparisons() -> AsyncIterator[tuple[str, float, float]]:
    """For both forms of replica with both classes: a title, and the results of :func:`best_ns`."""
    cases = ((InMemory, "balance", 5_000), (InMemory, "names", 2_000), (InSqlite, "balance", 300))
    for cls, method, calls in cases:
        async with open_cluster(machine=partial(ServiceMachine, cls)) as cluster:
            title = f"{cls.__name__}.{method}"
            async with open_replica(cls, cluster.config_path) as replica:
                await replica.wait_ready(30)
                yield f"{title}, async", *best_ns(cls(), replica.local, method, calls)
            with open_replica_blocking(cls, cluster.config_path) as blocking:
                await asyncio.to_thread(blocking.wait_ready, 30)
                yield f"{title}, blocking", *best_ns(cls(), blocking.local, method, calls)


async def main() -> None:
    """Print a table."""
    print(f"{'':40} {'plain':>10} {'replica':>10} {'ratio':>6}")
    async for title, plain_ns, local_ns in comparisons():
        print(f"{title:40} {plain_ns:7.0f} ns {local_ns:7.0f} ns {local_ns / plain_ns:6.1f}")


if __name__ == "__main__":
    asyncio.run(main())
