"""The CPU time of a lock's hand-over, a put and a linearizable read: through an agent, through a
listener, with the Python client, and through etcd's JSON gateway.

    python -m benchmarks.listeners.http_locks [WORK...] [--callers 8] [--rounds 5] [--seconds 2]

Each cluster has three servers. The callers are threads with a connection each. They contend for one
lock, with a new lease for each turn, but each has its own key. The contenders take turns in rounds,
so a busy machine slows all alike. Prints JSON lines with the medians of the rounds: operations per
second, the CPU time of all server processes for each, and its ratio to etcd's. It needs `etcd`.
"""

from __future__ import annotations

import argparse
import base64
import json
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Any, Protocol

from benchmarks.agent_writes import Link
from benchmarks.peers.systems import START_S, Etcd
from benchmarks.processes import cpu_s, tree
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import BlockingClient

SERVERS = 3
TTL_S = 30
NAME = "busy"
SMALL, LARGE = b"x" * 100, b"x" * 30_000
Turn = Callable[[], object]


class Caller(Protocol):
    """One connection to a contender."""

    def lock(self) -> None:
        """Acquire and release the lock."""

    def put(self, key: str, value: bytes) -> None:
        """Write ``key``."""

    def get(self, key: str) -> None:
        """Read ``key`` linearizably."""


def ask(link: HTTPConnection, method: str, path: str, body: bytes | None = None) -> dict[str, Any]:
    """The JSON of a response with status 200. A request for a lock is repeated while it waits."""
    while True:
        link.request(method, path, body)
        response = link.getresponse()
        answer: dict[str, Any] = json.load(response)
        if response.status == 200:
            return answer
        if response.status != 423:
            raise OSError(f"{method} {path}: {answer}")


class _Http:
    def __init__(self, link: HTTPConnection) -> None:
        self._ask = partial(ask, link)

    def lock(self) -> None:
        lease = self._ask("POST", "/v1/leases?wait=1m", b'{"ttl_ms": %d}' % (TTL_S * 1000))["lease"]
        self._ask("PUT", f"/v1/locks/{NAME}?lease={lease}&block=true")
        self._ask("DELETE", f"/v1/leases/{lease}")

    def put(self, key: str, value: bytes) -> None:
        self._ask("PUT", f"/v1/config/{key}", value)

    def get(self, key: str) -> None:
        self._ask("GET", f"/v1/config/{key}?read=linearizable")


class _Python:
    def __init__(self, client: BlockingClient) -> None:
        self._client = client

    def lock(self) -> None:
        with self._client.lock(NAME, ttl_ms=TTL_S * 1000):
            pass

    def put(self, key: str, value: bytes) -> None:
        self._client.put(key, value)

    def get(self, key: str) -> None:
        self._client.get(key)


class _Gateway:
    def __init__(self, link: HTTPConnection) -> None:
        self._link = link

    def _ask(self, path: str, **fields: bytes | int | str) -> dict[str, Any]:
        body = json.dumps(fields, default=lambda data: base64.b64encode(data).decode())
        return ask(self._link, "POST", f"/v3/{path}", body.encode())

    def lock(self) -> None:
        lease = self._ask("lease/grant", TTL=TTL_S)["ID"]
        self._ask("lock/lock", name=NAME.encode(), lease=lease)
        self._ask("lease/revoke", ID=lease)

    def put(self, key: str, value: bytes) -> None:
        self._ask("kv/put", key=key.encode(), value=value)

    def get(self, key: str) -> None:
        self._ask("kv/range", key=key.encode())


def _reading(value: bytes, caller: Caller, key: str) -> Turn:
    caller.put(key, value)
    return partial(caller.get, key)


WORKS: dict[str, Callable[[Caller, str], Turn]] = {
    "lock": lambda caller, _: caller.lock,
    "put": lambda caller, key: partial(caller.put, key, SMALL),
    "get": partial(_reading, SMALL),
    "put-30kB": lambda caller, key: partial(caller.put, key, LARGE),
    "get-30kB": partial(_reading, LARGE),
}
"""For each kind of work, what a caller repeats with its key."""


def one_round(turns: list[Turn], pids: list[int], seconds: float) -> tuple[float, float]:
    """The turns per second, and the CPU milliseconds of ``pids`` for each turn."""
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


def _voters(place: Path, stack: ExitStack) -> tuple[LocalCluster, list[int]]:
    cluster = stack.enter_context(LocalCluster(place, SERVERS, name="benchmark"))
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    cluster.start_voters()
    return cluster, [cluster.voter(each).pid for each in cluster.voter_ids]


def contenders(
    place: Path, stack: ExitStack, callers: int
) -> dict[str, tuple[list[Caller], list[int]]]:
    """Start a cluster for each contender, so that none pays for another's copy of the stream.
    Returns each contender's callers, and the parents of the processes that serve them."""

    def links(make: Callable[[], HTTPConnection]) -> list[HTTPConnection]:
        return [stack.enter_context(closing(make())) for _ in range(callers)]

    cluster, for_agent = _voters(place / "agent", stack)
    path, file = place / "http.sock", place / "agent.toml"
    file.write_text(f'http_write = "unix:{path}"')
    options = "--run-dir", place / "run", "--credentials", cluster.credentials()
    agent = cluster.start("agent", "trex_paxos.cli", "agent", "run", file, *options)

    cluster, for_listener = _voters(place / "listener", stack)
    address = f"127.0.0.1:{stack.enter_context(closing(PortBlock())).ports[0]}"
    flags = "--no-store", "--http", address, "--http-write", "--http-insecure"
    listener = cluster.start(
        "web", "trex_paxos.listeners", "run", "--name", "web", "--dir", place / "web", *flags
    )
    listener.wait_for_line("listener.http.ready", START_S)

    cluster, alone = _voters(place / "python", stack)
    connect = partial(connect_blocking, cluster.config_path, cluster.credentials())
    clients = [stack.enter_context(connect(deadline_s=START_S)) for _ in range(callers)]

    etcd = Etcd(place / "etcd", stack, None, SERVERS)
    gateway = partial(HTTPConnection, etcd.endpoints(all_of_them=False), timeout=START_S)
    until(path.exists, START_S)
    with closing(Link(path)) as link:
        until(lambda: link.ask("GET", "members")[0] == 200, START_S)
    web = partial(HTTPConnection, address, timeout=START_S)
    return {
        "agent": ([*map(_Http, links(partial(Link, path)))], [*for_agent, agent.pid]),
        "listener": ([*map(_Http, links(web))], [*for_listener, listener.pid]),
        "python": ([*map(_Python, clients)], alone),
        "etcd": ([*map(_Gateway, links(gateway))], etcd.pids()),
    }


def main() -> None:
    """Measure, and print a line for each kind of work and contender."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n\n")[0])
    parser.add_argument("works", nargs="*", choices=list(WORKS))
    parser.add_argument("--callers", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        everyone = contenders(Path(scratch), stack, asked.callers)
        for work in asked.works or WORKS:
            rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in everyone}
            for _ in range(1 + asked.rounds):
                for name, (callers, parents) in everyone.items():
                    turns = [WORKS[work](each, f"key-{at}") for at, each in enumerate(callers)]
                    pids = [pid for parent in parents for pid in tree(parent)]
                    rounds[name].append(one_round(turns, pids, asked.seconds))
            medians = {  # the first round warms up
                name: [median(column) for column in zip(*found[1:], strict=True)]
                for name, found in rounds.items()
            }
            for name, (rate, cpu_ms) in medians.items():
                figures = {"per_s": rate, "cpu_ms": cpu_ms, "to_etcd": cpu_ms / medians["etcd"][1]}
                line = {"benchmark": "http_locks", "work": work, "through": name}
                line |= {key: round(value, 2) for key, value in figures.items()}
                print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
