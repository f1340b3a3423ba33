"""TRex beside etcd and ZooKeeper: commits a second, latency, CPU time, failover.

    just bench-peers [--clients 1 16 64 256] [--shared 64 256] [--rounds 3] [--tls] [--out FOLDER]
    just bench-peers --only endpoint [--short] [--rows calls bulk kubernetes spread] [--crowd 200]

Each has five servers on this machine (or ``--servers 3``), with its default durability. They take
turns of a second, and each round starts a new cluster of each. A *client* is one connection with
one write in flight, at the leader; ``--shared`` puts all writes in flight on one connection. The
load programs of the peers are compiled (Go, Java). TRex always has TLS, and the others with
``--tls``. ``--systems trex last`` compares this code with the last release.

It prints JSON lines, then the medians of all rounds with the ratio of TRex to the better peer, and
writes ``peers.jsonl``, ``peers.md`` and ``peers.svg`` into ``--out``.

The second part, ``endpoint``, has TRex answer etcd's API, and writes ``endpoint.md``. It is
described in ``endpoint.py``, runs only with etcd among ``--systems``, and never has TLS.
"""

from __future__ import annotations

import argparse
import json
import math
import signal
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from benchmarks.latency import percentile
from benchmarks.peers import endpoint
from benchmarks.peers.endpoint_tables import endpoint_tables
from benchmarks.peers.load import KEYS
from benchmarks.peers.papers import make_papers
from benchmarks.peers.plot import bars
from benchmarks.peers.systems import (
    BUILD,
    SERVERS,
    START_S,
    Etcd,
    LastRelease,
    System,
    Trex,
    Zookeeper,
    build,
    within,
)
from benchmarks.peers.turns import Load, LoadError, Row, run_load, write_in_turns

SYSTEMS = {"trex": Trex, "etcd": Etcd, "zookeeper": Zookeeper, "last": LastRelease}
WARM_UP_S = 45.0
"""For ZooKeeper, whose code is compiled while it runs: on two cores it gets faster for about 35 s.
The others get a second."""
TURN_S_MAX = 1.0
RATE = 50
"""Writes begun a second while a leader is killed."""
BEFORE_KILL_S = 1.0
FAILOVER_S = 5.0
RESTART_S = 2.0


@contextmanager
def clusters(names: list[str], asked: argparse.Namespace) -> Iterator[dict[str, System]]:
    """A new cluster of each of these systems."""
    with tempfile.TemporaryDirectory(dir=asked.dir) as scratch, ExitStack() as opened:
        place = Path(scratch)
        papers = make_papers(place / "papers") if asked.tls else None
        yield {name: SYSTEMS[name](place / name, opened, papers, asked.servers) for name in names}


def writes(systems: dict[str, System], asked: argparse.Namespace) -> Iterator[Row]:
    """One row for each system and number of clients."""
    for name, system in systems.items():
        leader = system.endpoints(all_of_them=False)
        warm_up_s = asked.warm_up if name == "zookeeper" else 1.0
        run_load(
            system, "write", leader, 16, 16, asked.bytes, warm_up_s, asked.keys, turn_s=warm_up_s
        )
    loads = [(count, count) for count in asked.clients] + [(1, count) for count in asked.shared]
    turns = math.ceil(asked.seconds / TURN_S_MAX)
    for connections, writers in loads:
        what = {"what": "writes", "connections": connections, "writers": writers}
        load = connections, writers, asked.bytes, asked.seconds / turns, asked.keys
        for name, found in write_in_turns(systems, turns, *load).items():
            found["commits_per_s"] = found["writes"] / found["seconds"]
            yield {"system": name} | what | found


def failovers(system: System, times: int) -> Iterator[Row]:
    """One row for each leader killed: how long until a write begun after that is acknowledged."""
    for _ in range(times):
        killed: list[tuple[int, int]] = []

        def kill() -> None:
            time.sleep(BEFORE_KILL_S)
            leader = within(START_S, system.leader)
            killed.append((leader, time.time_ns()))  # noqa: B023 - it is called in this round
            system.kill(leader)

        everywhere = system.endpoints(all_of_them=True)
        with ExitStack() as opened:
            done = Load(system, ("failover", everywhere, RATE, FAILOVER_S), opened).turn(kill)
        leader, at_ns = killed[0]
        ends = [end for begin, end in done if begin > at_ns]
        yield {"what": "failover", "seconds": (min(ends) - at_ns) / 1e9 if ends else None}
        system.start(leader)
        time.sleep(RESTART_S)


def measure(asked: argparse.Namespace, tell: Callable[[Row], None]) -> None:
    """All rounds."""
    for number in range(asked.rounds):
        if asked.clients or asked.shared:
            with clusters(asked.systems, asked) as systems:
                for row in writes(systems, asked):
                    tell({"round": number} | row)
        for name in asked.systems if asked.failovers else ():
            with clusters([name], asked) as systems:
                for row in failovers(systems[name], asked.failovers):
                    tell({"round": number, "system": name} | row)


def ratios(by_system: dict[str, list[Row]]) -> str:
    """TRex to the better of the others within each round: the median, and all of them."""
    rates = {name: [row["commits_per_s"] for row in rows] for name, rows in by_system.items()}
    own = rates.pop("trex")
    each = [rate / max(others) for rate, *others in zip(own, *rates.values(), strict=True)]
    return f"{median(each):.2f} ({', '.join(f'{ratio:.2f}' for ratio in each)})"


def table(rows: list[Row], systems: list[str]) -> str:
    """Medians, and the ratio of TRex to the better of the others."""
    found: dict[tuple[int, int], dict[str, list[Row]]] = defaultdict(lambda: defaultdict(list))
    for row in rows:
        if row["what"] == "writes":
            found[row["connections"], row["writers"]][row["system"]].append(row)
    lines = [
        "| load | system | commits/s | ratio | p50 ms | p99 ms | servers µs | client µs | MiB |",
        "| --- " * 9 + "|",
    ]
    for (connections, writers), by in found.items():
        rates = {name: median(row["commits_per_s"] for row in some) for name, some in by.items()}
        load = f"{writers} clients" if connections == writers else f"{writers} on 1 connection"
        for name in systems:
            middle = {
                key: median(row.get(key, float("nan")) for row in by[name])
                for key in ("p50_ms", "p99_ms", "server_us", "client_us", "memory_mib")
            }
            ratio = ratios(by) if name == "trex" and len(by) > 1 else ""
            lines.append(
                f"| {load} | {name} | {rates[name]:,.0f} | {ratio} | {middle['p50_ms']:.1f} | "
                f"{middle['p99_ms']:.1f} | {middle['server_us']:.0f} | {middle['client_us']:.0f} | "
                f"{middle['memory_mib']:.0f} |"
            )
    for name in systems:
        took = [r["seconds"] for r in rows if r["what"] == "failover" and r["system"] == name]
        known = sorted(each for each in took if each is not None)
        if known:
            p99 = percentile(known, 99)
            lines.append(
                f"\n{name}: the next write after a killed leader took {median(known):.2f} s "
                f"(median), {p99:.2f} s (p99) of {len(took)}; "
                f"{len(took) - len(known)} times none was acknowledged"
            )
    return "\n".join(lines) + "\n"


def main() -> None:
    """Set up, measure, and print."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument(
        "--systems", nargs="+", default=["trex", "etcd", "zookeeper"], choices=SYSTEMS
    )
    parser.add_argument(
        "--servers", type=int, choices=(3, SERVERS), default=SERVERS, help="in the part commits"
    )
    parser.add_argument("--clients", type=int, nargs="*", default=[1, 16, 64, 256])
    parser.add_argument("--shared", type=int, nargs="*", default=[64, 256])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--warm-up", type=float, default=WARM_UP_S, help="seconds, of ZooKeeper")
    parser.add_argument("--bytes", type=int, default=256)
    parser.add_argument("--keys", type=int, default=KEYS, help="of each writer, made beforehand")
    parser.add_argument("--failovers", type=int, default=0, help="leaders killed in each round")
    parser.add_argument("--tls", action="store_true", help="for etcd and ZooKeeper too")
    parser.add_argument("--dir", type=Path, help="where servers write (default: temp directory)")
    parser.add_argument("--out", type=Path, default=BUILD)
    parser.add_argument("--only", choices=("commits", "endpoint"), help="one of the two parts")
    parser.add_argument("--short", action="store_true", help="the endpoint in four minutes")
    parser.add_argument("--pairs", type=int, help="turns of each load of the endpoint")
    parser.add_argument("--rows", nargs="*", default=endpoint.ROWS, choices=endpoint.ROWS)
    parser.add_argument("--scale", type=float, default=1.0, help="of the rows bulk and kubernetes")
    parser.add_argument("--endpoints", type=int, default=50, help="whose writes are compared to 1")
    parser.add_argument("--crowd", type=int, default=0, help="endpoints that all read, such as 200")
    asked = parser.parse_args()
    if asked.pairs is None:
        asked.pairs = endpoint.PAIRS_SHORT if asked.short else endpoint.PAIRS
    if min(asked.pairs, asked.scale) <= 0 or min(asked.crowd, asked.endpoints - 2) < 0:
        parser.error(
            "--pairs and --scale must be above 0, --crowd at least 0, and --endpoints at least 2"
        )
    has_commits = asked.only != "endpoint"
    has_endpoint = asked.only == "endpoint" or (
        not asked.only and {"trex", "etcd"} <= {*asked.systems}
    )
    asked.systems = list(dict.fromkeys(asked.systems))
    if (
        min(asked.seconds, asked.warm_up, asked.rounds, asked.keys, *asked.clients, *asked.shared)
        <= 0
    ):
        parser.error("seconds, rounds, keys and numbers of clients must be above 0")
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):  # leave no server behind
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    if has_endpoint or {"etcd", "zookeeper"} & {*asked.systems}:
        build(zookeeper=has_commits and "zookeeper" in asked.systems)
    asked.out.mkdir(parents=True, exist_ok=True)
    rows: list[Row] = []
    with (asked.out / "peers.jsonl").open("w") as file:

        def tell(row: Row) -> None:
            short = {k: round(v, 3) if isinstance(v, float) else v for k, v in row.items()}
            rows.append(row)
            for stream in (file, sys.stdout):
                print(json.dumps(short), file=stream, flush=True)

        def show(name: str, text: str) -> None:
            (asked.out / name).write_text(text)
            print(f"\n{text}")

        try:
            if has_commits:
                measure(asked, tell)
                (asked.out / "peers.svg").write_text(bars(rows, asked.systems))
                show("peers.md", table(rows, asked.systems))
            if has_endpoint:
                rows.clear()
                endpoint.measure(asked, tell)
                show("endpoint.md", endpoint_tables(rows))
        except LoadError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
