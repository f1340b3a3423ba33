"""Real processes on paths with a small MTU, which drop fragments and send no ICMP.

Each test has a network of its own. A filter there counts what it drops, so a single packet that
is too large fails the test, even if a repair or catch-up would make up for it.
"""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
from dataclasses import dataclass

import anyio
import pytest

from tests.e2e.harness import Ledger, all_config, config_of, missing, put, write_for_ever
from tests.e2e.operations.test_changing_voters import Changing
from tests.helpers.network import ip, make_interface, own_network
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.source.loss import drop_share

pytestmark = pytest.mark.e2e
DEADLINE_S = 90
SIZES = (900, 1100, 2000, 9000, 64 << 10, 300_000)
"""Values that fill a datagram, need several, go to voters by TCP, and to listeners by catch-up."""


@dataclass(frozen=True)
class NarrowPath:
    """``is_known``: the interfaces have this MTU, so the kernel sends fragments. Otherwise only
    a hop in between has it. ``is_one_way``: all packets still reach voter 1."""

    mtu: int
    is_ipv6: bool
    is_known: bool = False
    is_one_way: bool = False

    @property
    def hosts(self) -> list[str]:
        return [f"fd00::{n}" if self.is_ipv6 else f"127.0.0.{n}" for n in range(1, 6)]

    def make(self) -> None:
        """An ordinary network, in which the filter will see each TCP segment by itself."""
        ip("link set lo mtu 1500 gso_max_segs 1")
        if self.is_ipv6:  # its multicast does not pass through lo
            make_interface("10.9.0.1")
            for host in self.hosts:
                ip(f"address add {host}/64 dev v0 nodad")

    def narrow(self) -> None:
        if self.is_known:
            for interface in ("lo", "v0") if self.is_ipv6 else ("lo",):
                ip(f"link set {interface} mtu {self.mtu}")
        family = "ip6" if self.is_ipv6 else "ip"
        wide = f"{family} daddr {self.hosts[0]} accept;" if self.is_one_way else ""
        fragment = "exthdr frag exists" if self.is_ipv6 else "ip frag-off & 0x3fff != 0"
        nft(
            f"table {family} path {{ chain in {{ type filter hook prerouting priority -450; {wide}"
            f" {fragment} counter drop; meta length > {self.mtu} counter drop; }}; }}"
        )


def nft(command: str) -> str:
    return subprocess.run(["nft", command], check=True, capture_output=True, text=True).stdout


def dropped() -> int:
    return sum(map(int, re.findall(r"packets (\d+)", nft("list ruleset"))))


def use_ipv6_group(cluster: Changing) -> None:
    for path in (cluster.config_path, cluster.small):
        text = path.read_text()
        for key, value in {"group": '"[ff15::7:7]"', "interface": '"v0"', "ttl": "0"}.items():
            text = re.sub(rf"(?m)^{key} = .*", f"{key} = {value}", text)
        path.write_text(text)
    cluster.config = config_of(cluster)


async def write_large_values(driver, listener) -> None:
    """Until the listener has also got a repair."""
    repaired = listener.counters["gap_closed_by_repair"]
    with anyio.fail_after(DEADLINE_S):
        while listener.counters["gap_closed_by_repair"] == repaired:
            for size in SIZES:
                await listener.wait_applied(await put(driver, "large", "x" * size), DEADLINE_S)
                assert len(listener.state.config["large"].value) == size


async def elect_a_leader(cluster: Changing, driver, ledger: Ledger) -> None:
    """Only one of the two that elect it has the large values that were open at the old leader."""
    leader = (await driver.find_leader()).voter
    behind = leader % 3 + 1
    cluster.voter(behind).kill()
    await ledger.more(100, DEADLINE_S)
    cluster.voter(leader).kill()
    cluster.begin(behind)
    await ledger.more(100, DEADLINE_S)
    cluster.begin(leader)


async def work(cluster: Changing, path: NarrowPath) -> None:
    ledger, keys = Ledger(), cluster.credentials("listener")
    cluster.begin(1, 2, 3, 4)
    async with (
        open_driver(cluster.config, cluster.credentials(), deadline_s=DEADLINE_S) as driver,
        open_listener(cluster.config, keys, name="lossy", keep=drop_share(0.05, "")) as listener,
    ):
        await listener.wait_applied(await put(driver, "before", "x" * 2000), DEADLINE_S)
        path.narrow()
        await write_large_values(driver, listener)
        async with anyio.create_task_group() as writers:
            for writer in range(60):  # together they fill batches
                size = 3000 if writer < 4 else 30
                writers.start_soon(write_for_ever, driver, ledger, str(writer), size)
            await ledger.more(200, DEADLINE_S)
            await elect_a_leader(cluster, driver, ledger)
            writers.cancel_scope.cancel()
        assert (await cluster.change(driver, add=(4,), remove=(3,))).now.voters == (1, 2, 4)
        await listener.wait_applied(await put(driver, "after", "x" * 2000), DEADLINE_S)
        assert missing(ledger, await all_config(driver)) == {}


SHORT = NarrowPath(1280, is_ipv6=True)
PATHS = [
    NarrowPath(mtu, is_ipv6, **kind)
    for mtu in (1280, 1420)
    for is_ipv6 in (False, True)
    for kind in ({}, {"is_known": True}, {"is_one_way": True})
]


@pytest.mark.parametrize(
    "path",
    [pytest.param(it, marks=() if it == SHORT else pytest.mark.long) for it in PATHS],
    ids=str,
)
def test_everything_goes_on_when_the_path_becomes_narrow(tmp_path, path):
    if not shutil.which("nft"):
        pytest.skip("needs the command nft, for a packet filter")
    with own_network():
        path.make()
        with Changing(tmp_path, hosts=path.hosts) as cluster:
            if path.is_ipv6:
                use_ipv6_group(cluster)
            anyio.run(work, cluster, path)
        assert dropped() == 0
        family = socket.AF_INET6 if path.is_ipv6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as control:
            control.bind((path.hosts[1], 0))
            control.sendto(bytes(1400), control.getsockname())
        assert dropped() > 0, "the filter drops a datagram of version 0.2.0"
