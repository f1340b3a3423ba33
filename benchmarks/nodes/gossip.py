"""TRex beside Serf, with a process for each node: a change, a death, and the cost of being idle.

Both are timed alike: from the request or the kill until every other node has printed a line. Serf
prints it when its member list changes, which is earlier than it calls event handlers.
"""

from __future__ import annotations

import argparse
import random
import signal
import socket
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

import msgspec

from benchmarks.nodes.fleet import SOON_S, Stopwatch, open_fleet, show, wait_serving
from benchmarks.processes import cpu_s, memory_mib, tree
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child

Figures = dict[str, float]
CHANGE_PAUSE_S = 1.0
"""Longest pause before a change, so that it falls anywhere between two rounds of gossip."""


def loopback() -> tuple[int, int]:
    """The bytes and packets that this whole machine has sent to itself."""
    rows = (line.split() for line in Path("/proc/net/dev").read_text().splitlines())
    row = next(row for row in rows if row[0] == "lo:")
    return int(row[1]), int(row[2])


def idle(nodes: Sequence[Child], servers: Sequence[int], seconds: float) -> Figures:
    """The cost of one node while nothing changes. Its share of the ``servers`` is in the figures
    named ``all``, and in the traffic."""
    pids, count = [child.pid for child in nodes], len(nodes)
    time.sleep(seconds / 2)  # until the joins are no longer talked about
    before = cpu_s(pids), cpu_s(servers), *loopback()
    time.sleep(seconds)
    after = cpu_s(pids), cpu_s(servers), *loopback()
    own_s, servers_s, sent, packets = (
        (new - old) / seconds / count for old, new in zip(before, after, strict=True)
    )
    return {
        "cpu_percent": own_s * 100,
        "all_cpu_percent": (own_s + servers_s) * 100,
        "mib": memory_mib(pids, count),
        "all_mib": memory_mib([*pids, *servers], count),
        "packets_per_s": packets,
        "bytes_per_s": sent,
    }


def timed(case: str, once: Callable[[], float], rounds: int, pause_s: float) -> Figures:
    """The median and the longest time of ``once``, each after a random pause up to ``pause_s``."""
    times = []
    for _ in range(rounds):
        time.sleep(random.uniform(0, pause_s))
        times.append(once() * 1000)
    return {f"{case}_ms": median(times), f"{case}_max_ms": max(times)}


def figures_of(
    nodes: Sequence[Child],
    servers: Sequence[int],
    change: Callable[[], float],
    death: Callable[[], float],
    asked: argparse.Namespace,
) -> Figures:
    """All figures of one system."""
    return (
        idle(nodes, servers, asked.idle)
        | timed("change", change, asked.changes, CHANGE_PAUSE_S)
        | timed("death", death, asked.rounds, asked.ttl_ms / 3000)  # the interval of renewals
    )


def of_trex(asked: argparse.Namespace) -> Figures:
    """Nodes of a store, and three voters."""
    with open_fleet(asked.ttl_ms, every_s=0) as fleet:
        nodes = fleet.start_singly(asked.gossip_nodes)
        wait_serving(nodes)

        def change() -> float:
            node = random.choice(nodes)
            watch = Stopwatch(each for each in nodes if each is not node)
            node.send(signal.SIGUSR1)
            return watch.until(f"^{node.name} has changed$")

        servers = [pid for voter in fleet.voter_pids() for pid in tree(voter)]
        return figures_of(nodes, servers, change, lambda: fleet.kill([nodes.pop()]), asked)


@contextmanager
def serf_agents(program: str, count: int, profile: str) -> Iterator[dict[Child, int]]:
    """Agents on 127.0.0.1 that all know each other, each with the port of its RPC."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-serf-")))
        ports: list[int] = []
        while len(ports) < 2 * count:
            ports += stack.enter_context(closing(PortBlock())).ports
        agents: dict[Child, int] = {}
        for number in range(count):
            name, address = f"agent-{number}", f"127.0.0.1:{ports[number]}"
            command = [program, "agent", f"-node={name}", f"-profile={profile}"]
            command += [f"-bind={address}", f"-advertise={address}"]
            command += [f"-rpc-addr=127.0.0.1:{ports[count + number]}"]
            if number:
                command.append(f"-join=127.0.0.1:{ports[0]}")
            agent = Child(name, command, folder / f"{name}.log", {})
            stack.callback(agent.kill)
            agents[agent] = ports[count + number]
            agent.wait_for_line(f"EventMemberJoin: {name} ", SOON_S)
        for agent in agents:
            for other in agents:
                agent.wait_for_line(f"EventMemberJoin: {other.name} ", SOON_S)
        yield agents


def send_rpc(connection: socket.socket, command: str, body: object) -> None:
    """Send a request to an agent. `serf tags` would add the start of a process to the time."""
    head = {"Command": command, "Seq": 0}
    connection.sendall(msgspec.msgpack.encode(head) + msgspec.msgpack.encode(body))


def of_serf(program: str, asked: argparse.Namespace) -> Figures:
    """Agents of Serf, without encryption."""
    with serf_agents(program, asked.gossip_nodes, asked.profile) as agents:
        nodes = list(agents)

        def change() -> float:
            node = random.choice(nodes)
            with socket.create_connection(("127.0.0.1", agents[node]), SOON_S) as connection:
                send_rpc(connection, "handshake", {"Version": 1})
                connection.recv(1024)
                watch = Stopwatch(each for each in nodes if each is not node)
                send_rpc(connection, "tags", {"Tags": {"mark": str(time.monotonic_ns())}})
                seconds = watch.until(f"EventMemberUpdate: {node.name}$")
                connection.recv(1024)  # it answers when it has stopped sending the change
                return seconds

        def death() -> float:
            node = nodes.pop()
            watch = Stopwatch(nodes)
            node.kill()
            return watch.until(f"EventMemberFailed: {node.name} ")

        return figures_of(nodes, (), change, death, asked)


def measure(asked: argparse.Namespace, serf: str | None) -> None:
    """Print the figures of each system, and those of TRex divided by those of Serf."""
    ours = of_trex(asked)
    show("trex", nodes=asked.gossip_nodes, ttl_ms=asked.ttl_ms, **ours)
    if serf is not None:
        theirs = of_serf(serf, asked)
        show("serf", nodes=asked.gossip_nodes, profile=asked.profile, **theirs)
        show("trex / serf", **{name: ours[name] / theirs[name] for name in ours})
