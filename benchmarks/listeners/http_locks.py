"""Hands one lock around among eight holders: over HTTP, with the Python client, and through etcd's
JSON gateway.

    python -m benchmarks.listeners.http_locks [--holders 8] [--rounds 5] [--seconds 3]

Each cluster has three servers. The holders are threads with a connection each, and all take a new
lease for each turn. "etcd, one lease" keeps its lease instead, which etcd allows. The contenders
take turns in rounds, so a busy machine slows all alike. Prints JSON lines with the medians of the
rounds: hand-overs per second, and the CPU time of holders and servers for each. It needs `etcd`.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.peers.systems import START_S, Etcd
from benchmarks.processes import cpu_s, tree
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import BlockingClient

SERVERS = 3
TTL_S = 30
NAME = "busy"
Turn = Callable[[], None]


def ask(link: HTTPConnection, method: str, path: str, body: object = None) -> dict[str, Any]:
    """The JSON of a response with status 200. A request for a lock is repeated while it waits."""
    while True:
        link.request(method, path, json.dumps(body).encode() if body else None)
        response = link.getresponse()
        answer: dict[str, Any] = json.load(response)
        if response.status == 200:
            return answer
        if response.status != 423:
            raise OSError(f"{method} {path}: {answer}")


def over_http(link: HTTPConnection) -> None:
    """Acquire and release through a listener."""
    lease = ask(link, "POST", "/v1/leases?wait=1m", {"ttl_ms": TTL_S * 1000})["lease"]
    ask(link, "PUT", f"/v1/locks/{NAME}?lease={lease}&block=true")
    ask(link, "DELETE", f"/v1/leases/{lease}")


def in_python(client: BlockingClient) -> None:
    """Acquire and release with the Python client."""
    with client.lock(NAME, ttl_ms=TTL_S * 1000):
        pass


def etcd_lease(link: HTTPConnection, ttl_s: int) -> str:
    """A new lease of etcd."""
    return str(ask(link, "POST", "/v3/lease/grant", {"TTL": ttl_s})["ID"])


def in_etcd(link: HTTPConnection, kept_lease: str = "") -> None:
    """Acquire and release through etcd's gateway, with a new lease unless there is a kept one."""
    lease, name = kept_lease or etcd_lease(link, TTL_S), base64.b64encode(NAME.encode()).decode()
    key = ask(link, "POST", "/v3/lock/lock", {"name": name, "lease": lease})["key"]
    if kept_lease:
        ask(link, "POST", "/v3/lock/unlock", {"key": key})
    else:
        ask(link, "POST", "/v3/lease/revoke", {"ID": lease})


def one_round(turns: list[Turn], pids: list[int], seconds: float) -> tuple[float, float]:
    """The hand-overs per second, and the CPU milliseconds of ``pids`` for each hand-over."""
    began_s, before_s = time.perf_counter(), cpu_s(pids)

    def repeat(turn: Turn) -> int:
        count = 0
        while time.perf_counter() < began_s + seconds:
            turn()
            count += 1
        return count

    with ThreadPoolExecutor(len(turns)) as pool:
        count = sum(pool.map(repeat, turns))
    return count / (time.perf_counter() - began_s), (cpu_s(pids) - before_s) * 1000 / count


def contenders(
    place: Path, stack: ExitStack, holders: int
) -> dict[str, tuple[list[Turn], list[int]]]:
    """Start both clusters. Returns each contender's holders, and the processes that serve them."""
    cluster = stack.enter_context(LocalCluster(place / "trex", SERVERS, name="benchmark"))
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    cluster.start_voters()
    address = f"127.0.0.1:{stack.enter_context(closing(PortBlock())).ports[0]}"
    options = "--no-store", "--http", address, "--http-write", "--http-insecure"
    listener = cluster.start(
        "web", "trex_paxos.listeners", "run", "--name", "web", "--dir", place / "web", *options
    )
    listener.wait_for_line("listener.http.ready", START_S)
    etcd = Etcd(place / "etcd", stack, None, SERVERS)

    def links(to: str) -> list[HTTPConnection]:
        made = (HTTPConnection(to, timeout=START_S) for _ in range(holders))
        return [stack.enter_context(closing(each)) for each in made]

    connect = partial(connect_blocking, cluster.config_path, cluster.credentials())
    clients = [stack.enter_context(connect(deadline_s=START_S)) for _ in range(holders)]
    voters = [pid for each in cluster.voter_ids for pid in tree(cluster.voter(each).pid)]
    gateway = links(etcd.endpoints(all_of_them=False))
    kept = [partial(in_etcd, each, etcd_lease(each, 86_400)) for each in gateway]
    return {
        "http": (
            [partial(over_http, each) for each in links(address)],
            [*voters, *tree(listener.pid)],
        ),
        "python": ([partial(in_python, each) for each in clients], voters),
        "etcd": ([partial(in_etcd, each) for each in gateway], etcd.pids()),
        "etcd, one lease": ([*kept], etcd.pids()),
    }


def main() -> None:
    """Measure, and print each contender's figures with the ratios of HTTP to them."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("--holders", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        everyone = contenders(Path(scratch), stack, asked.holders)
        rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in everyone}
        for _ in range(1 + asked.rounds):
            for name, (turns, pids) in everyone.items():
                rounds[name].append(one_round(turns, [os.getpid(), *pids], asked.seconds))
    medians = {  # the first round warms up
        name: [median(column) for column in zip(*found[1:], strict=True)]
        for name, found in rounds.items()
    }
    http_rate, http_ms = medians["http"]
    for name, (rate, cpu_ms) in medians.items():
        figures = {"per_s": rate, "cpu_ms": cpu_ms}
        figures |= {"http_rate_ratio": http_rate / rate, "http_cpu_ratio": http_ms / cpu_ms}
        rounded = {key: round(value, 2) for key, value in figures.items()}
        print(json.dumps({"benchmark": "http_locks", "what": name} | rounded))


if __name__ == "__main__":
    main()
