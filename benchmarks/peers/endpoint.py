"""TRex through its etcd endpoint beside etcd, both under the same Go program.

TRex is its voters and ``trex-listener run --etcd``, with its store and, for some rows, without.
The groups of rows are:

- ``calls``: five servers. TRex has one endpoint, and etcd is asked at its leader. They take turns
  of half a second, and are stopped in between; a ratio is the median of those pairs. Loads whose
  difference is wanted are in one group, and take turns too.
- ``bulk`` and ``kubernetes``: a fixed amount of work, see ``etcdload/jobs.go``. Each system does it
  alone, in a new cluster with an endpoint on each node. A ratio is the median of the rounds.
- ``spread``: writes through one endpoint and through many, in turns.
"""

from __future__ import annotations

import argparse
import math
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.endpoint_tables import NO_STORE
from benchmarks.peers.systems import BUILD, START_S, Etcd, System, Trex, within
from benchmarks.peers.turns import SILENT_S_MAX, Load, LoadError, Row, send_signal, stopped
from benchmarks.processes import cpu_s, memory_mib, tree
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.listeners.listener import SOCKET_FILE
from trex_paxos.listeners.sql.unix_socket import query_socket

ROWS = ("calls", "bulk", "kubernetes", "spread")
TURN_S = 0.5
PAIRS = 40
PAIRS_SHORT = 8
CROWD_TURN_S = 8.0
"""Longer than an endpoint waits for the voters."""
PROCESSES = 4
"""In which further endpoints run."""


class Calls(NamedTuple):
    """A load: see ``etcdload/calls.go``."""

    kind: str
    clients: int
    watchers: int = 0
    rate: int = 0


GROUPS = (  # writes at full rate come last, because a store is still busy after them
    {"idle": Calls("idle", 1), "serializable gets": Calls("serializable", 64)},
    {"unwatched": Calls("put", 1, 0, 40), "watched": Calls("put", 1, 500, 40)},
    {"lone get": Calls("get", 1)},
    {"lone put": Calls("put", 1)},
    {"gets": Calls("get", 64)},
    {"watched puts": Calls("put", 64, 100)},
)
PUTS = {"puts": Calls("put", 64)}
"""The last group, in which TRex without a store takes part too."""
JOBS = {"bulk": (1, 10_000), "kubernetes": (3, 1_000)}
"""The number of nodes, and that of values or pods."""
SPREAD_RATE = 100
"""Writes a second, through one endpoint or many."""


@cache
def can_run_without_store() -> bool:
    """Whether this version of TRex can. Older ones are measured too, for comparison."""
    command = sys.executable, "-m", "trex_paxos.listeners", "run", "--help"
    return b"no-store" in subprocess.run(command, capture_output=True, check=True).stdout


def _ask_health(address: str) -> None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    direct.open(f"http://{address}/health", timeout=START_S).close()


class TrexEndpoints(Trex):
    """TRex with ``count`` endpoints. The first is a real listener; the others share processes.
    With ``nodes``, it has that many voters, and as many real listeners."""

    def __init__(
        self,
        place: Path,
        opened: ExitStack,
        count: int = 1,
        *,
        nodes: int = 0,
        has_store: bool = True,
    ) -> None:
        super().__init__(place, opened, None, nodes)
        cluster = self._cluster
        self.load = (str(BUILD / "etcdload"),)
        ports = opened.enter_context(closing(PortBlock())).ports[: nodes or 1]
        self._addresses = [f"127.0.0.1:{port}" for port in ports]
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        run = "trex_paxos.listeners", "run", "--etcd-insecure"
        run += () if has_store else ("--no-store",)
        names = [f"here-{port}" for port in ports]
        self._listeners = [
            cluster.start(name, *run, "--name", name, "--dir", place / name, "--etcd", address)
            for name, address in zip(names, self._addresses, strict=True)
        ]
        self._stores = [place / name / SOCKET_FILE for name in names if has_store]
        program = "benchmarks.peers.followers", cluster.config_path
        root = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
        self._others = [
            cluster.start(f"endpoints-{number}", *program, str(share), extra=root)
            for number in range(PROCESSES)
            if (share := (count - 1 + number) // PROCESSES)
        ]
        for address in self._addresses:
            within(START_S, partial(_ask_health, address))
        for child in self._others:
            self._addresses += child.wait_for_line("^READY (.*)", SILENT_S_MAX)[1].split()

    def pids(self) -> list[int]:
        """Of all its processes."""
        children = [child for child in (*self._listeners, *self._others) if child.running]
        return super().pids() + [pid for child in children for pid in tree(child.pid)]

    def parts(self) -> dict[str, list[int]]:
        """Its processes by what they are. The voters include their archives. A listener that has
        no child for etcd's API is itself the endpoint."""
        endpoints, listeners = [child.pid for child in self._others], []
        for child in self._listeners:
            family = tree(child.pid)
            own = [
                pid
                for pid in family
                if b"trex_paxos.listeners.etcd" in Path(f"/proc/{pid}/cmdline").read_bytes()
            ] or [child.pid]
            endpoints += own
            listeners += [pid for pid in family if pid not in own]
        return {"servers": super().pids(), "endpoints": endpoints, "listener": listeners}

    def wait_stored(self, revision: int) -> None:
        """Wait until each store has it."""
        for store in self._stores:
            query_socket(store, "SELECT 1", deadline_ms=int(START_S * 1000), at_least_slot=revision)

    def endpoints(self, *, all_of_them: bool) -> str:  # noqa: ARG002 - all serve alike
        """Where clients connect."""
        return ",".join(self._addresses)


def _parts(system: System) -> dict[str, list[int]]:
    return system.parts() if isinstance(system, TrexEndpoints) else {"servers": system.pids()}


def _timed(work: Callable[[], Row], parts: Mapping[str, list[int]]) -> Row:
    """The result of ``work``, with the CPU time of each part."""
    before = {part: cpu_s(pids) for part, pids in parts.items()}
    found = work()
    return found | {f"{part}_s": cpu_s(pids) - before[part] for part, pids in parts.items()}


def job(system: System, what: str, amount: int) -> Row:
    """Do one of ``JOBS``: the CPU time until the stores have all, and the memory then."""
    places = system.endpoints(all_of_them=True)
    with ExitStack() as opened:
        load = Load(system, (what, places, amount), opened)

        def work() -> Row:
            found: Row = load.turn()
            if isinstance(system, TrexEndpoints):
                system.wait_stored(found["revision"])
            return found

        found = _timed(work, _parts(system) | {"client": [load.pid]})
        return found | {"memory_mib": memory_mib(system.pids(), len(places.split(",")))}


def _jobs(what: str, place: Path, rounds: int, scale: float) -> Iterator[Row]:
    nodes, amount = JOBS[what]
    for number in range(1, rounds + 1):
        for name in ("trex", "etcd", *[NO_STORE] * can_run_without_store()):
            with tempfile.TemporaryDirectory(dir=place) as scratch, ExitStack() as opened:
                folder = Path(scratch) / "nodes"
                system: System = (
                    Etcd(folder, opened, None, nodes)
                    if name == "etcd"
                    else TrexEndpoints(folder, opened, nodes=nodes, has_store=name == "trex")
                )
                found = job(system, what, math.ceil(amount * scale))
            yield {"what": what, "system": name, "pair": number} | found


def calls_in_turns(
    systems: Mapping[str, System], group: Mapping[str, Calls], pairs: int, size: int, turn_s: float
) -> Iterator[Row]:
    """A row for each turn. Before the first pair comes one that does not count."""
    with ExitStack() as opened:
        leaders = {name: within(START_S, system.leader) for name, system in systems.items()}
        places = {name: system.endpoints(all_of_them=False) for name, system in systems.items()}
        loads = {
            (what, name): Load(system, ("calls", places[name], *calls, size, turn_s), opened)
            for what, calls in group.items()
            for name, system in systems.items()
        }
        pids = {name: system.pids() for name, system in systems.items()}
        parts = {name: _parts(system) for name, system in systems.items()}
        with stopped([pid for some in pids.values() for pid in some]):
            for pair in range(pairs + 1):
                for (what, name), load in loads.items():
                    send_signal(pids[name], signal.SIGCONT)
                    try:
                        found = _timed(load.turn, parts[name] | {"client": [load.pid]})
                    except ProcessLookupError:
                        raise LoadError(f"a process of {name} ended under load") from None
                    if len(systems) > 1:
                        send_signal(pids[name], signal.SIGSTOP)
                    if pair:
                        yield {"what": what, "system": name, "pair": pair} | found
        for name, system in systems.items():
            if within(START_S, system.leader) != leaders[name]:
                yield {"what": "election", "system": name, "during": ", ".join(group)}


def measure(asked: argparse.Namespace, tell: Callable[[Row], None]) -> None:
    """The loads of the rows that are asked for."""

    def run(
        systems: Mapping[str, System],
        groups: Sequence[Mapping[str, Calls]],
        pairs: int = asked.pairs,
        turn_s: float = TURN_S,
    ) -> None:
        for group in groups:
            for row in calls_in_turns(systems, group, pairs, asked.bytes, turn_s):
                tell(row)

    with tempfile.TemporaryDirectory(dir=asked.dir) as scratch:
        place = Path(scratch)
        if "calls" in asked.rows:
            with ExitStack() as opened:
                systems: dict[str, System] = {
                    "trex": TrexEndpoints(place / "trex", opened),
                    "etcd": Etcd(place / "etcd", opened, None),
                }
                run(systems, GROUPS)
                if can_run_without_store():
                    systems[NO_STORE] = TrexEndpoints(place / "bare", opened, has_store=False)
                run(systems, [PUTS])
        for what in JOBS:
            if what in asked.rows:
                for row in _jobs(what, place, 1 if asked.short else asked.rounds, asked.scale):
                    tell(row)
        if "spread" in asked.rows:
            with ExitStack() as opened:
                counts = 1, asked.endpoints
                both = {str(n): TrexEndpoints(place / str(n), opened, n) for n in counts}
                run(both, [{"spread": Calls("put", asked.endpoints, 0, SPREAD_RATE)}])
        if asked.crowd:
            with ExitStack() as opened:
                crowd = TrexEndpoints(place / "crowd", opened, asked.crowd)
                groups = [
                    {f"{count} endpoints, {how}": Calls("get", count, 0, count * each_s)}
                    for count in ((asked.crowd + 1) // 2, asked.crowd)
                    for how, each_s in (("one read a second each", 1), ("without pause", 0))
                ]
                run({"crowd": crowd}, groups, 1, CROWD_TURN_S)
