"""Three voters at three distant sites: commits, failovers, and whether elections stay away.

    python -m benchmarks.voters.sites [--near 30] [--far 80] [--minutes 5] [--failovers 10]

Sites 1 and 2 are ``--near`` ms apart, and site 3 is ``--far`` ms from both. These are round trips.
Each site is a network namespace with a voter and a client, so this needs root. Not every kernel has
netem, so a thread carries the IP packets between the sites, and delays them. It adds no jitter and
no loss. All settings of ``[timing]`` are the defaults.

It prints a JSON line for each of these, with the machine's load:

- ``commit``: puts of one client, for a leader at site 1 and at site 3, and a client at each site.
- ``calm``: elections while a client at each site writes without a pause, and site 3 leads. The
  exit code is 1 if there was one.
- ``failover``: site 1 leads and is cut off without a word. The time runs until the next put of the
  client at site 2 is acknowledged.
"""

from __future__ import annotations

import argparse
import fcntl
import heapq
import json
import os
import select
import socket
import statistics
import struct
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from tests.helpers.network import ip
from tests.linear.hosts import Hosts
from trex_paxos import connect_blocking
from trex_paxos.client.blocking import BlockingClient
from trex_paxos.dashboard.local import LocalCluster

SITES = (1, 2, 3)
ADDRESSES = {site: f"10.78.0.{site}" for site in SITES}
DEADLINE_S = 60.0
VALUE = "x" * 256
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001


class Lines:
    """The lines between the sites. Packets from and to the site ``cut`` are dropped."""

    def __init__(self, hosts: Hosts, opened: ExitStack, near_ms: float, far_ms: float) -> None:
        self.cut = 0
        self._near_s, self._far_s = near_ms / 2000, far_ms / 2000
        self._devices: dict[int, int] = {}
        for site in SITES:
            with hosts.inside(str(site)):
                device = self._devices[site] = os.open("/dev/net/tun", os.O_RDWR)
                opened.callback(os.close, device)
                fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN_NO_PI))
                ip("link set eth0 down")
                ip(f"address add {ADDRESSES[site]}/24 dev wan")
                ip("link set wan up")
        self._closed = threading.Event()
        thread = threading.Thread(target=self._carry)
        thread.start()
        opened.callback(thread.join)
        opened.callback(self._closed.set)

    def _carry(self) -> None:
        senders = {device: site for site, device in self._devices.items()}
        receivers = {socket.inet_aton(address): site for site, address in ADDRESSES.items()}
        waiting: list[tuple[float, int, bytes]] = []
        while not self._closed.is_set():
            wait_s = max(0.0, waiting[0][0] - time.monotonic()) if waiting else 0.1
            for device in select.select(list(senders), [], [], wait_s)[0]:
                packet = os.read(device, 65536)
                to = receivers.get(packet[16:20]) if packet[0] >> 4 == 4 else None
                if to and self.cut not in (ends := (senders[device], to)):
                    delay_s = self._far_s if 3 in ends else self._near_s
                    heapq.heappush(waiting, (time.monotonic() + delay_s, to, packet))
            while waiting and waiting[0][0] <= time.monotonic():
                _, to, packet = heapq.heappop(waiting)
                os.write(self._devices[to], packet)


def report(what: str, **figures: float) -> None:
    """Print one line."""
    print(json.dumps({"what": what, **figures, "load": round(os.getloadavg()[0], 1)}), flush=True)


def put_ms(client: BlockingClient) -> int:
    """Write once, and return how long it took."""
    since_s = time.monotonic()
    client.put("key", VALUE)
    return round(1000 * (time.monotonic() - since_s))


def lead(site: int, clients: dict[int, BlockingClient]) -> None:
    """Make ``site`` the leader, and let every client find it."""
    client = clients[site]
    client.run(lambda: client.client.driver.hand_over(site))
    for each in clients.values():
        put_ms(each)


def calm(clients: dict[int, BlockingClient], seconds: float) -> bool:
    """Write from all sites. Returns whether the leader has kept its ballot."""
    ends_s, asked = time.monotonic() + seconds, clients[3]

    def write(client: BlockingClient) -> list[int]:
        times = [put_ms(client)]
        while time.monotonic() < ends_s:
            times.append(put_ms(client))
        return times

    before = asked.run(asked.client.driver.find_leader).ballot
    with ThreadPoolExecutor(len(clients)) as pool:
        times = [each for some in pool.map(write, clients.values()) for each in some]
    election = asked.run(asked.client.driver.find_leader).ballot != before
    report("calm", seconds=seconds, election=election, puts=len(times), longest_ms=max(times))
    return not election


def main() -> int:
    """Measure; the exit code."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--near", type=float, default=30.0, help="round trip in ms")
    parser.add_argument("--far", type=float, default=80.0, help="round trip in ms")
    parser.add_argument("--puts", type=int, default=50)
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--failovers", type=int, default=10)
    given = parser.parse_args()
    with ExitStack() as opened:
        folder = Path(opened.enter_context(tempfile.TemporaryDirectory()))
        hosts = opened.enter_context(Hosts(map(str, SITES)))
        lines = Lines(hosts, opened, given.near, given.far)
        cluster = opened.enter_context(LocalCluster(folder, 3, hosts=list(ADDRESSES.values())))
        path, clients = cluster.config_path, {}
        path.write_text(path.read_text().replace('# mode = "auto"', 'mode = "unicast"'))
        for site in SITES:
            with hosts.inside(str(site)):
                cluster.start_voter(site)
        for site in SITES:
            with hosts.inside(str(site)):
                clients[site] = opened.enter_context(connect_blocking(path, deadline_s=DEADLINE_S))
        for leader in (1, 3):
            lead(leader, clients)
            for site, client in clients.items():
                times = [put_ms(client) for _ in range(given.puts)]
                middle = statistics.median(times)
                report("commit", leader=leader, client=site, median_ms=middle, max_ms=max(times))
        is_calm = calm(clients, 60 * given.minutes)
        times = []
        for _ in range(given.failovers):
            lead(1, clients)
            lines.cut = 1
            times.append(put_ms(clients[2]))
            lines.cut = 0
            put_ms(clients[1])
        report("failover", min_ms=min(times), median_ms=statistics.median(times), max_ms=max(times))
    return int(not is_calm)


if __name__ == "__main__":
    sys.exit(main())
