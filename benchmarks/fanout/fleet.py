"""The voters, the hosts of the followers and of the operator, and the firewalls between them."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
from argparse import Namespace
from collections import Counter
from contextlib import suppress
from typing import Any
from urllib.request import ProxyHandler, build_opener

from benchmarks.crowd.cluster import Cluster
from benchmarks.fanout.issuer import Issuer
from benchmarks.fanout.orders import Group, Row, order
from benchmarks.fleet.machines import WAIT_S, Host, wait_until
from benchmarks.links.network import drop
from benchmarks.processes import tree

NETWORKS = {
    "multicast": "multicast arrives",
    "relays": "no multicast, but the machines reach each other",
    "firewall": "no multicast, and only the voters accept connections, as in docs/install.md",
    "partly": "the same, but every second host of listeners accepts connections too",
}
PROCESSES = 4
"""Of real listeners, beside that of the oldest."""
OLDEST_SHARE = 30
"""One in this many listeners is in the process that starts first, and that `freeze` stops."""
HEALTH_PORT = 9100
MULTICAST = "ip daddr 224.0.0.0/4"
GAUGES = ("trex_overflow_listeners", "trex_turned_away_listeners")


class Fleet:
    """Running voters, and processes of followers that wait for their start. This process must have
    namespaces and a working folder of its own."""

    def __init__(self, asked: Namespace) -> None:
        self._asked = asked
        os.environ["TREX_VOTER_HEALTH"] = f"0.0.0.0:{HEALTH_PORT}"
        self.cluster = Cluster(asked.voters, asked.voters_code, stream="auto")
        self._numbers = itertools.count(asked.voters + 1)
        self.lean = [self._lean(voter) for voter in self.cluster.hosts if asked.lean]
        self.real = self._real()
        self._operator = self._host(is_closed=asked.network != "relays", hears_itself=True)
        if asked.network != "multicast":
            for host in self.cluster.hosts.values():
                drop(host, "input", MULTICAST)
        self.issuer = Issuer(self.cluster)
        wait_until("all archives have started", self.cluster.has_archives)

    def _host(self, *, is_closed: bool, hears_itself: bool = False) -> Host:
        """A new host. Its listeners stand for many machines, so they are also closed to each other,
        and do not hear each other's multicast."""
        host = Host(next(self._numbers))
        if self._asked.network != "multicast":
            drop(host, "input", f"{MULTICAST} ip saddr != {host.ip}" if hears_itself else MULTICAST)
            if is_closed:
                drop(host, "input", f"ip daddr {host.ip} tcp flags & (syn | ack) == syn")
        return host

    def _lean(self, voter: int) -> Group:
        names = [f"lean-{n}" for n in range(voter - 1, self._asked.lean, self._asked.voters)]
        program = f"lean {voter} {len(names)}"
        return Group(self._host(is_closed=True), self._asked.codes["this"], program, names)

    def _real(self) -> list[Group]:
        asked = self._asked
        names = [f"web-{number}" for number in range(asked.listeners)]
        oldest = max(1, asked.listeners // OLDEST_SHARE)
        parts = [names[:oldest], *(names[oldest + at :: PROCESSES] for at in range(PROCESSES))]
        groups = []
        for at, part in enumerate(filter(None, parts)):
            release = asked.listeners_releases[at % len(asked.listeners_releases)]
            is_closed = asked.network == "firewall" or (asked.network == "partly" and at % 2 == 1)
            program = "real leases" if asked.leases else "real"
            groups.append(
                Group(self._host(is_closed=is_closed), asked.codes[release], program, part)
            )
        return groups

    def start(self, groups: list[Group]) -> None:
        """Start the followers of these processes, without waiting for them."""
        for group in groups:
            group.start(self.issuer.issue)

    def rows(self) -> list[Row]:
        """The state of each real listener."""
        return order(self.real, "look")

    def lean_rows(self) -> list[Row]:
        """The state of each lean follower."""
        return order(self.lean, "look")

    def archives(self) -> list[int]:
        """The process ids of the running archives."""
        return [pid for voter in self.cluster.processes.values() for pid in tree(voter.pid)[1:]]

    def gauges(self) -> Counter[str]:
        """What the archives' metrics say of their followers, summed over the voters."""
        sums = Counter[str]()
        for host in self.cluster.hosts.values():
            url = f"http://{host.ip}:{HEALTH_PORT}/metrics"
            with suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=5) as page:
                for line in page.read().decode().splitlines():
                    for name in filter(line.startswith, GAUGES):
                        sums[name] += round(float(line.split()[-1]))
        return sums

    def ask(self, words: str) -> tuple[int, list[dict[str, Any]]]:
        """The exit code and the table of a `trex` command on the operator's machine."""
        on_host = f"nsenter --net=/run/netns/{self._operator.name}"
        code = f"PYTHONPATH={self._asked.codes[self._asked.listeners_releases[0]]}"
        command = [*on_host.split(), "env", code, "trex", *words.split(), "--json"]
        ran = subprocess.run(command, capture_output=True, timeout=WAIT_S, check=False)
        return ran.returncode, json.loads(ran.stdout or "[]")
