"""Storms: all nodes of a large ring need the voters at the same moment.

Each node is a whole ``open_node``, with its own client, connection and lease. But a process has
many, and they share its listener's replica and its view of the ring.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Callable
from functools import partial

from benchmarks.nodes.fleet import SOON_S, Fleet, Stopwatch, open_fleet, show
from benchmarks.nodes.ring import against, start_new
from benchmarks.processes import cpu_s, tree
from trex_paxos import connect_blocking

AIM_S = 60.0


def start_all(fleet: Fleet, nodes: int, processes: int) -> float:
    """Start new stand-ins at once. Returns the seconds until all are current."""
    fleet.has_stand_ins = True
    watch = Stopwatch(())
    watch.add(start_new(fleet, nodes, processes))
    return watch.until("^serves$")


def until_renewed(fleet: Fleet) -> float:
    """The seconds until a leader has renewed the lease of each node."""
    watch = Stopwatch(fleet.names)
    for child in fleet.names:
        child.send(signal.SIGUSR2)
    return watch.until("^renewed$")


def lose_leader(fleet: Fleet) -> float:
    """Kill the leader. Returns the seconds until all have renewed at the next."""
    fleet.leader().kill()
    seconds = until_renewed(fleet)
    fleet.cluster.start_voters()
    return seconds


def kill_voters(fleet: Fleet) -> None:
    """Kill all voters."""
    for voter in fleet.cluster.voter_ids:
        fleet.cluster.voter(voter).kill()


def lose_voters(fleet: Fleet, outage_s: float) -> float:
    """Kill all voters for a while. Returns the seconds from their start until all have renewed."""
    kill_voters(fleet)
    time.sleep(outage_s)
    fleet.cluster.start_voters()
    return until_renewed(fleet)


def lose_power(fleet: Fleet) -> float:
    """Kill all processes, and start all at once. Returns the seconds until all are current."""
    kill_voters(fleet)
    running, fleet.names = fleet.names, {}
    for child in running:
        child.kill()
    watch = Stopwatch(())
    fleet.cluster.start_voters()
    watch.add([fleet.start(names) for names in running.values()])
    return watch.until("^serves$")


def join_singly(fleet: Fleet, count: int) -> float:
    """Start new nodes in a process each. Returns the seconds until all are current."""
    watch = Stopwatch(())
    watch.add(fleet.start_singly(count))
    return watch.until("^serves$")


def used_s(pids: list[int]) -> dict[int, float]:
    """The CPU time of each of ``pids``."""
    return {pid: cpu_s([pid]) for pid in pids}


def run_storm(fleet: Fleet, case: str, storm: Callable[[], float]) -> bool:
    """Print how long ``storm`` takes, and who uses the processors. Returns whether all nodes are
    current after it, and none has lost its lease."""
    lost = fleet.leases_lost()
    before = used_s([pid for child in fleet.cluster.children.values() for pid in tree(child.pid)])
    seconds = storm()

    def since_s(pids: list[int]) -> list[float]:
        return [now_s - before.get(pid, 0.0) for pid, now_s in used_s(pids).items()]

    processor = {
        "busiest_voter_cpu_s": max(since_s(fleet.voter_pids())),
        "voters_cpu_s": sum(since_s([pid for each in fleet.voter_pids() for pid in tree(each)])),
        "nodes_cpu_s": sum(since_s([child.pid for child in fleet.names])),
    }
    time.sleep(fleet.ttl_ms / 1000)  # a lease that has missed its renewals ends only now
    with connect_blocking(fleet.cluster.config_path, deadline_s=SOON_S) as client:
        current = sum(member.state == "up" for member in client.members())
    nodes, lost = sum(map(len, fleet.names.values())), fleet.leases_lost() - lost
    counts = {"nodes": nodes, "current": current, "leases_lost": lost}
    show(case, **counts, seconds=seconds, **against(seconds, AIM_S), **processor)
    return current == nodes and not lost


def measure(asked: argparse.Namespace) -> None:
    """Print a line for each storm. Exits with 1 if one has harmed a node."""
    timing = {"tick_ms": asked.tick_ms}
    with open_fleet(asked.ttl_ms, 0, asked.tokens, timing) as fleet:
        storms = {
            "all start": partial(start_all, fleet, asked.nodes, asked.processes),
            "leader lost": partial(lose_leader, fleet),
            "voters lost": partial(lose_voters, fleet, asked.outage),
            "power failure": partial(lose_power, fleet),
        }
        unharmed = [run_storm(fleet, case, storm) for case, storm in storms.items()]
    if asked.joins:
        with open_fleet(asked.ttl_ms, 0, asked.tokens, timing) as fleet:
            start_all(fleet, asked.beside, 1)
            unharmed.append(run_storm(fleet, "joins", partial(join_singly, fleet, asked.joins)))
    if not all(unharmed):
        sys.exit("A node has lost its lease, or is not current. See whether the cores were full")
