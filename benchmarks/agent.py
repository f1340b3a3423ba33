"""What ``trex agent`` costs its machine, beside Consul's agent with the same work.

    python -m benchmarks.agent [--seconds S] [--interval S]

Each agent checks three servers, keeps two files, and answers picks over HTTP, in a cluster of 900
members. Both run at the same time on 127.0.0.1. It prints JSON lines, in which a ``ratio`` is
TRex's figure divided by Consul's. It needs ``consul`` on the PATH, which conda-forge has.

The checks run once a second. The figure at rest is the average over 60 s, and begins 45 s after the
first 100 picks. Each cluster has one server or voter, which is not counted. Only TRex encrypts.

consul-template is not counted, because two watches of Consul's agent write the files, as JSON. At
Consul, a pick is a prepared query, which its server answers. The other machines are only entries,
so Consul gossips with one peer.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Final

from benchmarks.processes import START_S, cpu_s, memory_mib, own_mib, tree
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

CONSUL: Final = shutil.which("consul") or ""
HOST: Final = "127.0.0.1"
SERVICES: Final = ("web", "api", "cache")
RENDERED: Final = SERVICES[:2]
MACHINES: Final = 300
OTHERS: Final = [f"machine-{number}" for number in range(1, MACHINES)]
SETTLE_S: Final = 45.0
"""A new listener needs 40 s to become quiet."""
PICKS_PER_S: Final = 10
PICKING_S: Final = 10

checks: Final = Counter[str]()
"""How many checks of each agent have arrived."""


@dataclass(frozen=True)
class Agent:
    """A running agent of either system."""

    name: str
    pid: int
    pick: Callable[[str, int], str]
    """Asks for the id of one member, given a service and a key."""


class HealthPage(BaseHTTPRequestHandler):
    """Passes and counts each check. The path is the agent's name."""

    def do_GET(self) -> None:
        """Answer a check."""
        checks[self.path.removeprefix("/")] += 1
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Log nothing."""


def ask(port: int, method: str, path: str, body: object = None) -> Any:  # noqa: ANN401
    """The JSON answer to a request, on a new connection."""
    with closing(HTTPConnection(HOST, port, timeout=START_S)) as connection:
        connection.request(method, path, json.dumps(body) if body else None)
        response = connection.getresponse()
        assert response.status == HTTPStatus.OK, response.read()
        return json.load(response)


def wait_for_files(folder: Path, agent: Child) -> None:
    """Wait until each file names its service on all machines."""

    def is_whole(service: str) -> bool:
        file = folder / f"{service}.list"
        text = file.read_text() if file.exists() else ""
        return all(f'"{service}/{machine}"' in text for machine in ("here", *OTHERS))

    until(lambda: all(map(is_whole, RENDERED)), 2 * START_S, explain=lambda: agent.output)


def trex_file(folder: Path, port: int, health_port: int, interval: str) -> Path:
    """Write the agent's file and its templates."""
    text = f'http = "{HOST}:{port}"\n'
    for service in SERVICES:
        text += f"""
            [members.{service}]
            id = "{service}/here"
            address = "{HOST}:{health_port}"
            check = "http://{HOST}:{health_port}/trex"
            check_interval = "{interval}"
            grace = "2m"
        """
    for service in RENDERED:
        text += f"""
            [files.{service}]
            template = "list.j2"
            to = "{service}.list"
            var.service = "{service}"
        """
    (folder / "list.j2").write_text(
        '{% for each in serving(var.service) %}"{{ each.id }}" {{ each.address }}\n{% endfor %}'
    )
    (folder / "agent.toml").write_text(text)
    return folder / "agent.toml"


@contextmanager
def trex_agent(folder: Path, health_port: int, interval: str) -> Iterator[Agent]:
    """One voter, the members of the other machines, and the agent."""
    with LocalCluster(folder, voters=1) as cluster, closing(PortBlock()) as block:
        cluster.start_voters()
        with (
            connect_blocking(cluster.config_path, deadline_s=START_S) as client,
            ThreadPoolExecutor(30) as pool,
        ):
            join = partial(client.join, address=f"{HOST}:{health_port}")
            for service in SERVICES:
                client.rings.create(service, prefix=f"{service}/")
                list(pool.map(join, [f"{service}/{machine}" for machine in OTHERS]))
        port = block.ports[0]
        file = trex_file(folder, port, health_port, interval)
        words = ("agent", "run", file, "--run-dir", folder / "run")
        agent = cluster.start("agent", "trex_paxos.dashboard.cli", *words)
        wait_for_files(folder, agent)

        def pick(service: str, key: int) -> str:
            return str(ask(port, "GET", f"/v1/ring/pick?ring={service}&key={key}")["id"])

        yield Agent("trex", agent.pid, pick)


@contextmanager
def consul(
    folder: Path, name: str, dns_port: int = -1, **settings: object
) -> Iterator[tuple[Child, dict[str, int]]]:
    """A process of Consul that has reached its cluster, and its ports."""
    with closing(PortBlock()) as block, ExitStack() as stack:
        ports = dict(zip(("http", "serf_lan", "server"), block.ports, strict=False))
        settings |= {
            "node_name": name,
            "data_dir": str(folder / name),
            "bind_addr": HOST,
            "client_addr": HOST,
            "disable_update_check": True,
            "ports": ports | {"dns": dns_port, "serf_wan": -1, "grpc": -1},
        }
        file = folder / f"{name}.json"
        file.write_text(json.dumps(settings))
        child = Child(name, [CONSUL, "agent", "-config-file", file], folder / f"{name}.log", {})
        stack.callback(child.kill)
        child.wait_for_line("Synced node info", START_S)
        yield child, ports


def fill_catalog(port: int, health_port: int) -> None:
    """Register the other machines at Consul's server, and a query that picks from each service."""

    def register(service: str, machine: str) -> None:
        entry = {"ID": f"{service}/{machine}", "Service": service, "Port": health_port}
        node = {"Node": machine, "Address": HOST, "Service": entry}
        ask(port, "PUT", "/v1/catalog/register", node)

    with ThreadPoolExecutor(30) as pool:
        for service in SERVICES:
            list(pool.map(partial(register, service), OTHERS))
            ask(port, "POST", "/v1/query", {"Name": service, "Service": {"Service": service}})


@contextmanager
def consul_agent(folder: Path, health_port: int, interval: str) -> Iterator[Agent]:
    """One server, the services of the other machines, and the agent. Watches keep the files."""
    folder.mkdir()
    check = {"http": f"http://{HOST}:{health_port}/consul", "interval": interval}
    services = [
        {"id": f"{service}/here", "name": service, "port": health_port, "check": check}
        for service in SERVICES
    ]
    watches = [
        {
            "type": "service",
            "service": service,
            "passingonly": True,
            "args": ["dd", f"of={folder}/{service}.list"],
        }
        for service in RENDERED
    ]
    with consul(folder, "server", server=True, bootstrap_expect=1) as (_, server_ports):
        fill_catalog(server_ports["http"], health_port)
        server = f"{HOST}:{server_ports['serf_lan']}"
        client = consul(folder, "here", retry_join=[server], services=services, watches=watches)
        with client as (agent, ports):
            wait_for_files(folder, agent)

            def pick(service: str, _key: int) -> str:
                answer = ask(ports["http"], "GET", f"/v1/query/{service}/execute?limit=1")
                return str(answer["Nodes"][0]["Service"]["ID"])

            yield Agent("consul", agent.pid, pick)


def keep_picking(agents: list[Agent]) -> None:
    """Ask each agent for PICKS_PER_S members a second, of all services in turn."""
    began_s = time.monotonic()
    for key in range(PICKING_S * PICKS_PER_S):
        service = SERVICES[key % len(SERVICES)]
        for agent in agents:
            assert agent.pick(service, key).startswith(f"{service}/")
        time.sleep(max(0.0, began_s + (key + 1) / PICKS_PER_S - time.monotonic()))


def measure(load: str, agents: list[Agent], work: Callable[[], None]) -> None:
    """Print what each agent and its children take during ``work``."""
    before_s = {agent: cpu_s(tree(agent.pid)) for agent in agents}
    checks.clear()
    began_s = time.monotonic()
    work()
    took_s = time.monotonic() - began_s

    def figures(agent: Agent) -> dict[str, float]:
        family = tree(agent.pid)
        return {
            "processes": len(family),
            "checks": checks[agent.name],
            "percent of a core": 100 * (cpu_s(family) - before_s[agent]) / took_s,
            "resident MiB": memory_mib(family),
            "private MiB": sum(map(own_mib, family)),
        }

    ours, theirs = map(figures, agents)
    for what in ours:
        both = {"trex": round(ours[what], 2), "consul": round(theirs[what], 2)}
        ratio = round(ours[what] / theirs[what], 2) if theirs[what] else None
        print(json.dumps({"load": load, "what": what, **both, "ratio": ratio}), flush=True)


def main() -> None:
    """Start both agents, and measure them at rest and while they pick."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=60.0, help="of the rest")
    parser.add_argument("--interval", type=int, default=1, help="seconds between two checks")
    asked = parser.parse_args()
    if not CONSUL:
        sys.exit("consul is not on the PATH. Install it, for example from conda-forge")
    pages = ThreadingHTTPServer((HOST, 0), HealthPage)
    threading.Thread(target=pages.serve_forever, daemon=True).start()
    with (
        tempfile.TemporaryDirectory() as folder,
        trex_agent(Path(folder, "trex"), pages.server_port, f"{asked.interval}s") as ours,
        consul_agent(Path(folder, "consul"), pages.server_port, f"{asked.interval}s") as theirs,
    ):
        agents = [ours, theirs]
        keep_picking(agents)  # the first picks build the rings, which then stay in memory
        time.sleep(SETTLE_S)
        measure("rest", agents, partial(time.sleep, asked.seconds))
        measure("picks", agents, partial(keep_picking, agents))


if __name__ == "__main__":
    main()
