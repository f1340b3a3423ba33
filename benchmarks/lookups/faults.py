"""Failed requests behind the guide's nginx and HAProxy, and failed lookups, during faults.

One agent holds five servers, and another answers DNS, as on a proxy's machine. Nothing is retried.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import anyio
import dns.exception

from benchmarks.lookups.common import every, report, start_agent
from benchmarks.processes import START_S
from tests.agent.dns.asking import lookup
from tests.e2e.docs.dns_site import proxy, served_by, web_server
from tests.helpers.command import trex
from tests.helpers.waiting import until
from trex_paxos import connect, connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

HOSTS: Final = {f"web{number}": f"127.1.0.{number}" for number in range(1, 6)}
REQUESTS_PER_S: Final = 20
TIMEOUT_S: Final = 5.0
"""A request or lookup that takes longer has failed. glibc waits as long."""
RESTART_S: Final = 2.0
"""The ``RestartSec`` of the agent's unit."""


class Site:
    """Three voters, the two agents, the servers and the proxies."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._dns, self._web, nginx, haproxy, *_ = stack.enter_context(closing(PortBlock())).ports
        self._proxies = {"nginx": nginx, "haproxy": haproxy}
        self.cluster = stack.enter_context(LocalCluster(folder, voters=3))
        stack.callback(self.cluster.close)  # without voters, an orderly stop would only wait
        self.cluster.start_voters()
        with connect_blocking(self.cluster.config_path, deadline_s=START_S) as client:
            client.rings.create("web", prefix="web/")
        self._servers = {name: stack.enter_context(ExitStack()) for name in HOSTS}
        members = ""
        for name, host in HOSTS.items():
            self._servers[name].enter_context(web_server(host, self._web))
            members += f"""
                [members.{name}]
                id = "web/{name}"
                address = "{host}:{self._web}"
                check = "http://{host}:{self._web}/"
            """
        start_agent(self.cluster, "servers", members)
        self._start_dns()
        for name, port in self._proxies.items():
            stack.enter_context(proxy(folder, name, port, self._dns, self._web))
        self.wait_for_all_servers()

    def _start_dns(self) -> None:
        text = f'store = "store"\n[dns]\nlisten = ["127.0.0.1:{self._dns}"]'
        start_agent(self.cluster, "names", text)

    def _is_answered(self) -> bool:
        try:
            return isinstance(lookup(self._dns, "web.service", timeout=TIMEOUT_S), list)
        except OSError, dns.exception.Timeout:
            return False

    def wait_for_all_servers(self) -> None:
        """Wait until the agent answers, and each proxy uses all servers."""
        until(self._is_answered)
        for port in self._proxies.values():
            until(lambda port=port: {served_by(port) for _ in range(30)} == {*HOSTS.values()})

    def tell(self, agent: str, *words: str) -> None:
        """Run a command of `trex agent`."""
        ran = trex("agent", *words, "--run-dir", str(self.cluster.directory / agent))
        assert ran.returncode == 0, ran.stderr

    def restart_server(self, name: str) -> None:
        """Restart a server as its unit does. It is away for a second."""
        self.tell("servers", "unlist", name)
        self._servers[name].close()
        time.sleep(1)
        self._servers[name].enter_context(web_server(HOSTS[name], self._web))
        self.tell("servers", "relist", name)

    def crash_agent(self) -> None:
        """Kill the agent that answers DNS, and start it again as its unit does."""
        self.cluster.children["names"].kill()
        time.sleep(RESTART_S)
        self._start_dns()

    async def kill_leader(self) -> None:
        """Kill the leading voter."""
        async with connect(self.cluster.config_path) as client:
            leader = await client.driver.find_leader(START_S)
        self.cluster.voter(leader.voter).kill()

    @contextmanager
    def under_load(self, what: str) -> Iterator[None]:
        """Send requests at a steady rate, also while earlier ones hang, and report the failures."""
        ways: dict[str, Callable[[], object]] = {"lookups": self._is_answered}
        ways |= {name: partial(served_by, port, TIMEOUT_S) for name, port in self._proxies.items()}
        sent: dict[str, list[Future[object]]] = {name: [] for name in ways}

        def send() -> None:
            for name, request in ways.items():
                sent[name].append(pool.submit(request))

        threads = int(len(ways) * REQUESTS_PER_S * TIMEOUT_S)
        with ThreadPoolExecutor(threads) as pool, every(1 / REQUESTS_PER_S, send):
            yield
            self.wait_for_all_servers()
        failed = {name: sum(not each.result() for each in sent[name]) for name in ways}
        report(what, sent_to_each=len(sent["lookups"]), failed=failed)


def run(folder: Path, outage_s: float) -> None:
    """Print a row for each fault."""
    with ExitStack() as stack:
        site = Site(folder, stack)
        with site.under_load("a rolling restart, with reloads of both agents and a killed leader"):
            for name in HOSTS:
                if name == "web2":
                    site.tell("servers", "reload")
                    site.tell("names", "reload")
                elif name == "web4":
                    anyio.run(site.kill_leader)
                site.restart_server(name)
        with site.under_load("the agent is killed and restarted"):
            site.crash_agent()
        with site.under_load(f"all voters are down for {outage_s:g} s"):
            for voter in site.cluster.voter_ids:
                site.cluster.voter(voter).kill()
            time.sleep(outage_s)
        with site.under_load("the agent is killed and restarted without voters"):
            site.crash_agent()
