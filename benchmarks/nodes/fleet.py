"""Processes of nodes on three voters, and waiting for what all of them print."""

from __future__ import annotations

import json
import re
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LOGS_FOLDER, Child, LocalCluster

ROOT = Path(__file__).parents[2]
RING = "store"
ZONES = ("a", "b", "c")
SOON_S = 300.0


def show(case: str, **figures: object) -> None:
    """Print one line of results."""
    rounded = {
        name: round(value, 3) if isinstance(value, float) else value
        for name, value in figures.items()
    }
    print(json.dumps({"benchmark": "nodes", "case": case} | rounded), flush=True)


class Stopwatch:
    """The time from now until all ``children`` have printed something."""

    def __init__(self, children: Iterable[Child]) -> None:
        self._lines = {child: child.line_count for child in children}
        self._began_s = time.monotonic()

    def add(self, children: Iterable[Child]) -> None:
        """Also wait for ``children``, which have started since."""
        self._lines |= dict.fromkeys(children, 0)

    def until(self, *patterns: str) -> float:
        """Wait until each child has printed each of ``patterns``. Returns the seconds so far."""
        for child, since in self._lines.items():
            for pattern in patterns:
                child.wait_for_line(pattern, SOON_S, since)
        return time.monotonic() - self._began_s


class Fleet:
    """The processes of ``host`` in one ring. With ``every_s``, their nodes update an attribute."""

    def __init__(self, cluster: LocalCluster, ttl_ms: int, every_s: float) -> None:
        self.cluster = cluster
        self.ttl_ms = ttl_ms
        self.names: dict[Child, Sequence[str]] = {}
        """The running processes, and their nodes."""
        self.has_stand_ins = False
        """Whether the nodes that share a process are ``stand_ins``."""
        self._every_s = every_s
        self._count = 0

    def new_names(self, zone: str, count: int) -> list[str]:
        """Names for new nodes in ``zone``."""
        self._count += count
        return [f"{RING}-{zone}-{number}" for number in range(self._count - count, self._count)]

    def start(self, names: Sequence[str]) -> Child:
        """Start one process with the nodes ``names``, which are of one zone."""
        folder = str(self.cluster.directory)
        are_stand_ins = self.has_stand_ins and len(names) > 1
        arguments = json.dumps(
            [names, zone_of(names), self.ttl_ms, self._every_s, folder, are_stand_ins]
        )
        program = "from benchmarks.nodes.host import main; main()"
        child = self.cluster.children[names[0]] = Child(
            names[0],
            [sys.executable, "-P", "-c", program, arguments],
            self.cluster.directory / LOGS_FOLDER / f"{names[0]}.log",
            self.cluster.environment | {"PYTHONPATH": str(ROOT)},
        )
        self.names[child] = names
        return child

    def start_singly(self, count: int) -> list[Child]:
        """Start ``count`` new nodes, each in a process of its own, in all zones."""
        zones = (ZONES[number % len(ZONES)] for number in range(count))
        return [self.start(self.new_names(zone, 1)) for zone in zones]

    def kill(self, children: Sequence[Child]) -> float:
        """Kill ``children``. Returns the seconds until all others show their nodes as down."""
        names = [name for child in children for name in self.names.pop(child)]
        watch = Stopwatch(self.names)
        for child in children:
            child.kill()
        return watch.until(*in_status(names, "down"))

    def voter_pids(self) -> list[int]:
        """The voting processes."""
        return [self.cluster.voter(voter).pid for voter in self.cluster.voter_ids]

    def leader(self) -> Child:
        """The voting process that leads."""
        with connect_blocking(self.cluster.config_path, deadline_s=SOON_S) as client:
            client.get("any")  # waits for a leader
            return self.cluster.voter(client.status(1).leader)

    def leases_lost(self) -> int:
        """How often a node has lost its lease while it ran."""
        logs = (self.cluster.directory / LOGS_FOLDER).glob(f"{RING}-*.log")
        return sum(log.read_text().count("client.member.lost") for log in logs)


def zone_of(names: Sequence[str]) -> str:
    """The zone of the nodes of one process."""
    return names[0].split("-")[1]


def in_status(names: Iterable[str], status: str) -> list[str]:
    """The lines with which a process says that ``names`` are in ``status``."""
    return [f"^{re.escape(name)} is {status}$" for name in names]


def wait_serving(children: Iterable[Child]) -> None:
    """Wait until all nodes of ``children`` have been current."""
    for child in children:
        child.wait_for_line("^serves$", SOON_S)


@contextmanager
def open_fleet(
    ttl_ms: int, every_s: float, tokens: int | None = None, timing: Mapping[str, int] | None = None
) -> Iterator[Fleet]:
    """Three voters with an empty ring of three copies, spread evenly over the zones. Each node has
    ``tokens``, or the default of a named ring."""
    with (
        tempfile.TemporaryDirectory(prefix="trex-nodes-") as scratch,
        LocalCluster(Path(scratch), 3, timing=timing) as cluster,
    ):
        cluster.start_voters()
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            client.rings.create(
                RING, prefix=f"{RING}-", replicas=3, spread="balanced", tokens_per_weight=tokens
            )
        yield Fleet(cluster, ttl_ms, every_s)
