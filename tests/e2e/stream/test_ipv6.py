"""Clusters of real processes that have IPv6 addresses: all of them, or some.

Names with addresses of one kind, and a network with multicast for IPv6, need a machine of their
own. It is made in name spaces (``unshare``), in which this file runs as a program.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from tests.conftest import ROOT
from tests.e2e.harness import LocalCluster, config_of, put
from tests.helpers.command import trex
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.runtime.net.resolver import addresses_of

SOON_S = 90.0
INTERFACE = "v0"
HOSTS = """
127.0.0.1 localhost
fd00::2 six.example
10.9.0.3 both.example
fd00::3 both.example
"""


def addresses(cluster: LocalCluster) -> list[str]:
    """Those that `trex status` shows."""
    ran = trex("status", env=cluster.environment | {"COLUMNS": "200"})
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return re.findall(r"^ +\d  (\S+:\d+) ", ran.stdout, re.MULTILINE)


async def write(cluster: LocalCluster) -> None:
    async with open_driver(config_of(cluster), cluster.credentials(), deadline_s=SOON_S) as driver:
        await put(driver, "colour", "green")
        assert len(await driver.statuses()) == len(cluster.voter_ids)


def test_a_cluster_on_the_ipv6_loopback_address(tmp_path):
    if not Path("/proc/net/if_inet6").exists():
        pytest.skip("this kernel has no IPv6")
    with LocalCluster(tmp_path, 3, hosts=["::1"] * 3) as cluster:
        cluster.start_voters()
        listener = cluster.start_listener("one")
        anyio.run(write, cluster)
        listener.wait_for_line("listener.ready", SOON_S)
        ports = [entry.client_port for entry in config_of(cluster).voters]
        assert addresses(cluster) == [f"[::1]:{port}" for port in ports]


def test_a_cluster_of_names_and_addresses_of_both_kinds(tmp_path):
    alone = ("unshare", "--map-root-user", "--mount", "--net")
    tried = subprocess.run(
        [*alone, "ip", "link", "add", "v0", "type", "veth"], capture_output=True, text=True
    )
    if tried.returncode != 0:
        pytest.skip(f"no name spaces of its own here: {tried.stderr.strip()}")
    program = [sys.executable, "-m", "tests.e2e.stream.test_ipv6", tmp_path]
    ran = subprocess.run([*alone, *program], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def make_machine(directory: Path) -> None:
    """Give this process's own name spaces an interface and names."""
    commands = [
        "link set lo up",
        f"link add {INTERFACE} type veth peer name v1",
        f"link set {INTERFACE} up",
        "link set v1 up",
        *(f"address add 10.9.0.{n}/24 dev {INTERFACE}" for n in (1, 2, 3)),
        *(f"address add fd00::{n}/64 dev {INTERFACE} nodad" for n in (1, 2, 3)),
    ]
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)
    (directory / "hosts").write_text(HOSTS)
    (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    for name in ("hosts", "resolv.conf"):
        subprocess.run(["mount", "--bind", directory / name, f"/etc/{name}"], check=True)


def of_both_kinds(directory: Path) -> None:
    """Voters with an IPv4 address, a name that has an IPv6 address only, and a name that has both;
    the stream has an IPv6 group."""
    make_machine(directory)
    hosts = ["10.9.0.1", "six.example", "both.example"]
    assert [addresses_of(host)[0] for host in hosts] == ["10.9.0.1", "fd00::2", "10.9.0.3"]
    with LocalCluster(directory / "c", 3, hosts=hosts) as cluster:
        lines = cluster.config_path.read_text().splitlines()
        new = {"group": '"[FF15::7:7]"', "interface": f'"{INTERFACE}"', "ttl": "0"}
        keys = [line.partition(" = ")[0] for line in lines]
        lines = [
            f"{key} = {new[key]}" if key in new else line
            for key, line in zip(keys, lines, strict=True)
        ]
        cluster.config_path.write_text("\n".join(lines))
        by_unicast = directory / "unicast.toml"
        by_unicast.write_text("\n".join(lines).replace("[stream]", '[stream]\nmode = "unicast"'))
        cluster.start_voters()
        listeners = [cluster.start_listener("one")]
        folder = str(cluster.credentials("listener"))
        extra = {"TREX_CONFIG": str(by_unicast), "TREX_CREDENTIALS": folder}
        program = ("trex_paxos.listeners", "run", "--name", "two", "--dir", directory / "two")
        listeners.append(cluster.start("two", *program, extra=extra))
        anyio.run(write, cluster)
        for listener in listeners:
            listener.wait_for_line("listener.ready", SOON_S)
        listeners[1].wait_for_line("unicast through voter", SOON_S)
        assert [each.rpartition(":")[0] for each in addresses(cluster)] == hosts


if __name__ == "__main__":
    of_both_kinds(Path(sys.argv[1]))
