"""The CPU time of `BlockingListener.pick` in a program's thread, beside uhashring's
`get_node` in the same run.

    python -m benchmarks.listeners.pick [--members 300] [--turns 15]

Prints JSON lines. The two take turns, and each figure is a median. Both have their default number
of tokens: 384 for each member of a named ring, and 160 in uhashring.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median

from uhashring import HashRing  # type: ignore[import-untyped]

from trex_paxos import connect_blocking, open_listener_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import BlockingListener

START_S = 60.0
KEYS = [f"user:{number}" for number in range(10_000)]


def pick_us(listener: BlockingListener, keys: Sequence[str]) -> float:
    """The mean CPU time of a pick."""
    began_ns = time.thread_time_ns()
    for key in keys:
        listener.pick(key, ring="app")
    return (time.thread_time_ns() - began_ns) / len(keys) / 1000


def get_node_us(peer: HashRing) -> float:
    """The mean CPU time of uhashring's lookup."""
    began_ns = time.thread_time_ns()
    for key in KEYS:
        peer.get_node(key)
    return (time.thread_time_ns() - began_ns) / len(KEYS) / 1000


def show(case: str, **figures: Sequence[float]) -> None:
    """Print the median of each figure."""
    medians = {name: round(median(values), 2) for name, values in figures.items()}
    print(json.dumps({"case": case, **medians}), flush=True)


def compare(case: str, listener: BlockingListener, peer: HashRing, turns: int) -> None:
    """Print the times of both while nothing changes."""
    listener.barrier(START_S)
    ours, theirs, ratios = [], [], []
    for _ in range(turns):
        ours.append(pick_us(listener, KEYS))
        theirs.append(get_node_us(peer))
        ratios.append(ours[-1] / theirs[-1])
    show(case, pick_us=ours, get_node_us=theirs, ratio=ratios)


def after_writes(
    case: str, listener: BlockingListener, write: Callable[[str], object], names: Sequence[str]
) -> None:
    """Print the times of the picks that follow a ``write`` for each of ``names``."""
    first, later = [], []
    for name in names:
        write(name)
        listener.barrier(START_S)
        first.append(pick_us(listener, KEYS[:1]))
        later.append(pick_us(listener, KEYS[:1000]))
    show(case, first_pick_us=first, next_1000_picks_us=later)


def measure(cluster: LocalCluster, members: int, turns: int) -> None:
    """Print a line for each case."""
    names = [f"app/{number}" for number in range(members)]
    peer, config = HashRing(names), cluster.config_path
    with (
        connect_blocking(config, cluster.credentials(), deadline_s=START_S) as client,
        open_listener_blocking(config, cluster.credentials("listener"), name="router") as listener,
    ):

        def stop(name: str) -> None:
            client.update(name, state="down")

        client.rings.create("app", prefix="app/")
        for name in names:
            client.join(name)
        listener.wait_ready(START_S)
        compare("all are up", listener, peer, turns)
        after_writes("another key", listener, lambda key: client.put(key, "value"), names[:turns])
        after_writes("one goes down", listener, stop, names[:turns])
        for name in names[turns:-1]:
            stop(name)
        compare("one is up", listener, peer, turns)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, default=300)
    parser.add_argument("--turns", type=int, default=15)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(Path(folder) / "rex", voters=1) as cluster,
    ):
        cluster.start_voters()
        measure(cluster, options.members, options.turns)


if __name__ == "__main__":
    main()
