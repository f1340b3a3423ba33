"""TRex through its etcd endpoint beside etcd, both under the same Go program.

TRex is its voters and one ``trex-listener run --etcd``, with its store. etcd is asked at its
leader. The two take turns of half a second, and are stopped in between; a ratio is the median of
those pairs. Loads whose difference is wanted are in one group, and take turns too.
"""

from __future__ import annotations

import argparse
import signal
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.systems import BUILD, START_S, Etcd, System, Trex, within
from benchmarks.peers.turns import SILENT_S_MAX, Load, LoadError, Row, send_signal, stopped
from benchmarks.processes import cpu_s, tree
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.admin.ports import PortBlock

TURN_S = 0.5
PAIRS = 40
PAIRS_SHORT = 12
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
    {"puts": Calls("put", 64)},
)
SPREAD_RATE = 100
"""Writes a second, through one endpoint or many."""


class TrexEndpoints(Trex):
    """TRex with ``count`` endpoints. The first is a real listener; the others share processes."""

    def __init__(self, place: Path, opened: ExitStack, count: int = 1) -> None:
        super().__init__(place, opened, None)
        cluster = self._cluster
        self.load = (str(BUILD / "etcdload"),)
        address = f"127.0.0.1:{opened.enter_context(closing(PortBlock())).ports[0]}"
        self._addresses = [address]
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        options = "--name", "here", "--dir", place / "here", "--etcd", address
        self._listener = cluster.start("here", "trex_paxos.listeners", "run", *options)
        program = "benchmarks.peers.followers", cluster.config_path
        root = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
        self._others = [
            cluster.start(f"endpoints-{number}", *program, str(share), extra=root)
            for number in range(PROCESSES)
            if (share := (count - 1 + number) // PROCESSES)
        ]
        self._listener.wait_for_line('"listener.etcd.ready"', SILENT_S_MAX)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        within(START_S, lambda: direct.open(f"http://{address}/health", timeout=START_S).close())
        for child in self._others:
            self._addresses += child.wait_for_line("^READY (.*)", SILENT_S_MAX)[1].split()

    def pids(self) -> list[int]:
        """Of all its processes."""
        children = [child for child in (self._listener, *self._others) if child.running]
        return super().pids() + [pid for child in children for pid in tree(child.pid)]

    def parts(self) -> dict[str, list[int]]:
        """Its processes by what they are. The voters include their archives."""
        family = tree(self._listener.pid)
        own = [
            p
            for p in family
            if b"trex_paxos.listeners.etcd" in Path(f"/proc/{p}/cmdline").read_bytes()
        ]
        return {
            "servers": super().pids(),
            "endpoints": own + [child.pid for child in self._others],
            "listener": [pid for pid in family if pid not in own],
        }

    def endpoints(self, *, all_of_them: bool) -> str:  # noqa: ARG002 - all serve alike
        """Where clients connect."""
        return ",".join(self._addresses)


def _turn(load: Load, parts: Mapping[str, list[int]]) -> Row:
    """One turn, with the processor time of each part."""
    before = {part: cpu_s(pids) for part, pids in parts.items()}
    found: Row = load.turn()
    return found | {f"{part}_s": cpu_s(pids) - before[part] for part, pids in parts.items()}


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
        parts = {
            name: system.parts() if isinstance(system, TrexEndpoints) else {"servers": pids[name]}
            for name, system in systems.items()
        }
        with stopped([pid for some in pids.values() for pid in some]):
            for pair in range(pairs + 1):
                for (what, name), load in loads.items():
                    send_signal(pids[name], signal.SIGCONT)
                    try:
                        found = _turn(load, parts[name] | {"client": [load.pid]})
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
    """All loads."""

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
        if asked.pairs:
            with ExitStack() as opened:
                trex = TrexEndpoints(place / "trex", opened)
                run({"trex": trex, "etcd": Etcd(place / "etcd", opened, None)}, GROUPS)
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
