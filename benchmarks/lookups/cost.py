"""The CPU time of a query, beside Consul with its cache, and the memory of ``[dns]``.

Each system's time is that of its agent and its one server. One client waits for each answer.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from itertools import count, product
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.agent import HOST, ask, consul
from benchmarks.lookups.common import every, report, start_agent
from benchmarks.processes import START_S, cpu_s, resident_mib, tree
from tests.agent.dns.asking import connected, framed, lookup, query, read_frame
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

SIZES: Final = (3, 300)
WAYS: Final = {
    "A over UDP": ("A", socket.SOCK_DGRAM, 100),
    "SRV over TCP": ("SRV", socket.SOCK_STREAM, 100),  # Consul closes a connection after 128
    "SRV over TCP, a new connection each": ("SRV", socket.SOCK_STREAM, 1),
}
"""The type, the transport, and the number of queries on each socket."""
KEY: Final = "XXXXXXXXX"
"""In a name, this becomes another number for each query."""

numbers: Final = count()


class System(NamedTuple):
    """A running agent and server."""

    port: int
    pids: list[int]
    register: Callable[[int, int, int], object]
    """Adds or changes a member, given the size of its ring, its number, and its port."""


def host_of(member: int) -> str:
    """Each member has its own address."""
    return f"127.1.{member // 200}.{1 + member % 200}"


def fill(system: System) -> None:
    """Register all members, and wait until the agent has them."""
    for size in SIZES:
        for member in range(size):
            system.register(size, member, 80)
    name = f"web{SIZES[-1]}.service.consul."
    until(lambda: len(lookup(system.port, name, "SRV", tcp=True)) == SIZES[-1])


@contextmanager
def trex(cluster: LocalCluster, port: int) -> Iterator[System]:
    """The agent of ``cluster``, with Consul's domain."""
    with connect_blocking(cluster.config_path, deadline_s=START_S) as client:
        for size in SIZES:
            client.rings.create(f"web{size}", prefix=f"web{size}/")

        def register(size: int, member: int, port: int) -> None:
            write = client.join if port == 80 else client.update
            write(f"web{size}/{member}", address=f"{host_of(member)}:{port}")

        table = f'[dns]\nlisten = ["{HOST}:{port}"]\ndomains = ["consul"]'
        agent = start_agent(cluster, "with", table, PYTHONPROFILEIMPORTTIME="1")
        start_agent(cluster, "without", "", PYTHONPROFILEIMPORTTIME="1")
        yield System(port, [agent.pid, *tree(cluster.voter(1).pid)], register)


@contextmanager
def cached_consul(folder: Path, port: int) -> Iterator[System]:
    """Consul's server, and its agent with ``use_cache``."""
    with consul(folder, "server", server=True, bootstrap_expect=1) as (server, ports):

        def register(size: int, member: int, port: int) -> None:
            service = {"Service": f"web{size}", "Port": port}
            node = {"Node": f"n{size}-{member}", "Address": host_of(member), "Service": service}
            ask(ports["http"], "PUT", "/v1/catalog/register", node)

        join, cache = [f"{HOST}:{ports['serf_lan']}"], {"use_cache": True}
        with consul(folder, "here", port, retry_join=join, dns_config=cache) as (agent, _):
            yield System(port, [agent.pid, server.pid], register)


def measure(system: System, name: str, way: str, seconds: float) -> tuple[float, int]:
    """The CPU time of a query in µs, and the number of records in the last answer."""
    kind, transport, on_each = WAYS[way]
    form = query(f"{name}.consul.", kind).to_wire()
    before_s, ends_s, asked, records = cpu_s(system.pids), time.monotonic() + seconds, 0, 0
    while time.monotonic() < ends_s:
        with connected(system.port, transport) as sock, sock.makefile("rb") as stream:
            for _ in range(on_each):
                message = form.replace(KEY.encode(), b"%09d" % next(numbers))
                if transport == socket.SOCK_STREAM:
                    sock.sendall(framed(message))
                    answer = read_frame(stream)
                else:
                    sock.send(message)
                    answer = sock.recv(512)
                records = int.from_bytes(answer[6:8])
                assert records, answer
        asked += on_each
    return round(1e6 * (cpu_s(system.pids) - before_s) / asked, 1), records


def compare(systems: list[System], size: int, way: str, seconds: float, *, changes: bool) -> None:
    """Measure one row, for each system in turn."""

    def figures(system: System) -> tuple[float, int]:
        def change() -> None:
            system.register(size, 0, 1000 + next(numbers) % 60_000)

        measure(system, f"web{size}.service", way, 0.05)  # fills the caches
        with every(1, change) if changes else nullcontext():
            return measure(system, f"web{size}.service", way, seconds)

    (ours, our_records), (theirs, their_records) = map(figures, systems)
    what = f"{way}, while a member changes each second" if changes else way
    ratio, records = round(ours / theirs, 2), [our_records, their_records]
    report(what, members=size, trex_us=ours, consul_us=theirs, ratio=ratio, records=records)


def report_memory(cluster: LocalCluster, what: str) -> None:
    """Compare two agents that have followed the same changes."""
    agents = {name: cluster.children[name] for name in ("with", "without")}
    mib = {name: round(resident_mib(each.pid), 1) for name, each in agents.items()}
    imported = re.compile(r"^import time:.*\bdns\b", re.MULTILINE)
    modules = {name: len(imported.findall(each.output)) for name, each in agents.items()}
    added = round(mib["with"] - mib["without"], 1)
    report(what, resident_mib=mib, added_mib=added, modules_of_dns=modules)


def run(folder: Path, seconds: float) -> None:
    """Print all rows."""
    with ExitStack() as stack:
        ports = stack.enter_context(closing(PortBlock())).ports
        cluster = stack.enter_context(LocalCluster(folder, voters=1))
        cluster.start_voters()
        ours = stack.enter_context(trex(cluster, ports[0]))
        systems = [ours, stack.enter_context(cached_consul(folder, ports[1]))]
        for system in systems:
            fill(system)
        for way, size in product(WAYS, SIZES):
            compare(systems, size, way, seconds, changes=False)
        usual = list(product(list(WAYS)[:2], SIZES))
        for way, size in usual:
            compare(systems, size, way, seconds, changes=True)
        report_memory(cluster, "memory of [dns]")
        for way, size in usual:
            lookup(ours.port, f"first.web{size}.pick.consul.")  # builds the ring's tokens
            took_us, _ = measure(ours, f"{KEY}.web{size}.pick", way, seconds)
            report(f"{way}, keys that never repeat", members=size, trex_us=took_us)
        report_memory(cluster, "memory of [dns], with the tokens that keys need")
