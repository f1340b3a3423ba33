"""Hosts at a switch, and what can be wrong with their links. The callers are at the switch."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.fleet.machines import ROUTER_HOST, Host, run, wait_until

BUFFER = "burst 64kb latency 50ms"
FILTER = """table ip faults {{
    chain incoming {{ type filter hook input priority 0; ip saddr {{ {senders} }} {chance} drop; }}
}}
"""


def make_hosts(count: int) -> dict[int, Host]:
    """The switch, and hosts from 1 on. This process must have namespaces of its own."""
    run("mount -t tmpfs none /run")  # so the names of the namespaces end with the benchmark
    run("ip link set lo up")
    run("ip link add switch address 02:00:00:00:00:01 up type bridge")
    run(f"ip address add {ROUTER_HOST}/24 dev switch")
    return {number: Host(number) for number in range(1, count + 1)}


def bytes_s(mbit: float) -> float:
    """A rate in bytes a second."""
    return mbit * 1e6 / 8


def limit_sending(hosts: Iterable[Host], mbit: float) -> None:
    """Give each host an uplink of this rate."""
    for host in hosts:
        run(f"tc -n {host.name} qdisc replace dev eth0 root tbf rate {mbit}mbit {BUFFER}")


def limit_both_ways(host: Host, mbit: float) -> None:
    """Put a host behind a link of this rate."""
    limit_sending([host], mbit)
    run(f"tc qdisc replace dev {host.name} root tbf rate {mbit}mbit {BUFFER}")


def sent_bytes(hosts: Iterable[Host]) -> int:
    """All that the switch has received from these hosts, with headers."""
    ports = {f"{host.name}:" for host in hosts}
    rows = map(str.split, Path("/proc/net/dev").read_text().splitlines())
    return sum(int(row[1]) for row in rows if row[0] in ports)


@contextmanager
def losing(hosts: Iterable[Host], percent: float) -> Iterator[None]:
    """Drop this share of the packets between these hosts. The callers lose none."""
    hosts = list(hosts)
    chance = f"numgen random mod 10000 < {round(percent * 100)}" if percent < 100 else ""
    for host in hosts:
        others = ", ".join(other.ip for other in hosts if other is not host)
        # Otherwise 64 kB of TCP would pass, or be lost, as one packet.
        run(f"ip -n {host.name} link set eth0 gso_max_segs 1")
        run(f"ip netns exec {host.name} nft -f -", FILTER.format(senders=others, chance=chance))
    yield
    for host in hosts:
        run(f"ip netns exec {host.name} nft delete table ip faults")


def drop(host: Host, hook: str, packets: str) -> None:
    """From now on, drop the host's ``packets``, in nftables' words, at "input" or "output"."""
    rules = f"chain {hook} {{ type filter hook {hook} priority 0; {packets} drop; }}"
    run(f"ip netns exec {host.name} nft -f -", f"table ip sick {{\n{rules}\n}}\n")


def drop_between(host: Host, addresses: Iterable[str], packets: str = "") -> None:
    """From now on, drop ``packets`` between a host and these addresses, in both directions."""
    others = ", ".join(addresses)
    drop(host, "input", f"ip saddr {{ {others} }} {packets}")
    # At its own output, the sender would learn of the loss.
    rule = f"ip saddr {host.ip} ip daddr {{ {others} }} {packets} drop"
    rules = f"chain sent {{ type filter hook prerouting priority 0; {rule}; }}"
    run("nft -f -", f"table bridge sick {{\n{rules}\n}}\n")


def delay(host: Host, ms: float) -> None:
    """Delay each packet from and to a host. VDE does that, since not every kernel has netem."""
    near, far, bridge = (f"{host.name}-{part}" for part in ("near", "far", "site"))
    hub = host.folder.resolve() / "hub"
    run(f"ip link add {bridge} up type bridge")
    for tap, master in ((near, bridge), (far, "switch")):
        run(f"ip tuntap add {tap} mode tap")
        run(f"ip link set {tap} up master {master}")
    # VDE's two programs talk by datagrams. With the default of 10 they would stall under a burst.
    run("sysctl net.unix.max_dgram_qlen=1000")
    # Each ends with its input. The shell holds that open until the namespaces end.
    for program in (
        f"vde_switch --hub --tap {near} --sock {hub}",
        f"wirefilter -v {hub}:tap://{far} -d {ms}",
    ):
        # A real link does not wait for a processor.
        subprocess.Popen(f"sleep infinity | chrt --fifo 1 {program} >>vde.log 2>&1", shell=True)
        wait_until("the hub of VDE has started", (hub / "ctl").exists)
    # The host moves last, so that it is not cut off meanwhile.
    for tap in (near, far):
        wait_until("VDE has its link", lambda tap=tap: "state UP" in run(f"ip link show {tap}"))
    run(f"ip link set {host.name} master {bridge}")
