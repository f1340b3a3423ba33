"""The scene in which listeners fill the leader's uplink, with and without `trex-shape-link`."""

from __future__ import annotations

import asyncio
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from ipaddress import ip_interface
from statistics import median

from benchmarks.apart import Figures
from benchmarks.fanout.orders import order
from benchmarks.fanout.stage import SMALL_BYTES, Stage
from benchmarks.fleet.machines import Host, run
from benchmarks.links.network import BUFFER, sent_bytes
from tests.helpers.releases import ROOT
from trex_paxos import connect
from trex_paxos.voters import Client, TrexError

SCRIPT = ROOT / "deploy" / "trex-shape-link"
LARGE_BYTES = 10_000
WRITES_PER_S = 10
KEYS = 50
DEADLINE_S = 5
DOWN_S = 5
CLOSED = """table ip closed {{
    chain incoming {{ type filter hook input priority 0; tcp dport {port} reject with tcp reset; }}
}}
"""


@contextmanager
def _slow_link(host: Host, mbit: int) -> Iterator[None]:
    """Limit a host's uplink one hop away, so that its own interface is free for the script."""
    bridge, near, far = (f"{host.name}-{part}" for part in ("site", "near", "far"))
    run(f"ip link add {bridge} up type bridge")
    run(f"ip link add {near} up master {bridge} type veth peer {far}")
    run(f"ip link set {far} up master switch")
    run(f"tc qdisc add dev {near} root tbf rate {mbit}mbit {BUFFER}")
    run(f"ip link set {host.name} master {bridge}")
    # Linux's usual congestion control, whatever this machine's default is.
    subnet = ip_interface(f"{host.ip}/24").network
    run(f"ip -n {host.name} route replace {subnet} dev eth0 congctl cubic")
    yield
    run(f"ip link set {host.name} master switch")
    run(f"ip link delete {near}")
    run(f"ip link delete {bridge}")


async def _write_until(is_over: threading.Event) -> Figures:
    """Write small and large values at a steady rate, also while earlier ones hang."""
    failed = 0

    async def put(client: Client, size: int, number: int) -> float:
        nonlocal failed
        began_s = time.monotonic()
        try:
            await client.put(f"uplink/{size}/{number % KEYS}", "x" * size, deadline_s=DEADLINE_S)
        except TrexError:
            failed += 1
        return time.monotonic() - began_s

    timed = []
    async with connect() as small, connect() as large, asyncio.TaskGroup() as tasks:
        began_s = time.monotonic()
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            timed.append(tasks.create_task(put(small, SMALL_BYTES, number)))
            tasks.create_task(put(large, LARGE_BYTES, number))
            await asyncio.sleep(began_s + (number + 1) / WRITES_PER_S - time.monotonic())
    median_ms = 1000 * median(each.result() for each in timed)
    return {"median_ms": median_ms, "writes": 2 * len(timed), "failed": failed}


@contextmanager
def _under_load(stage: Stage, name: str, leader: Host) -> Iterator[Figures]:
    """Write for the duration of the block, and then wait until all listeners have caught up."""
    figures: Figures = {}
    is_over = threading.Event()
    began_s, sent = time.monotonic(), sent_bytes([leader])
    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(asyncio.run, _write_until(is_over))
        try:
            yield figures
        finally:
            is_over.set()
        ended_s = time.monotonic()
        figures["sent_mbit"] = (sent_bytes([leader]) - sent) * 8e-6 / (ended_s - began_s)
    stage.wait_all_have(stage.write())
    figures["listeners_catch_up_s"] = time.monotonic() - ended_s
    stage.figures[name] = writing.result() | figures


def _restart(stage: Stage, voter: int) -> float:
    """Stop a voter for a while. Returns the time from its start until it has what it missed."""
    cluster = stage.fleet.cluster
    cluster.stop(voter)
    time.sleep(DOWN_S)
    missed, began_s = stage.write().slot, time.monotonic()
    cluster.start(voter)

    def has_caught_up() -> bool:
        with suppress(TrexError):
            return stage.client.status(voter, deadline_s=1).applied >= missed
        return False

    stage.wait("the restarted voter has caught up", has_caught_up, pause_s=0.1)
    return time.monotonic() - began_s


def uplink(stage: Stage) -> None:
    """The leader has an uplink of --mbit, and the only reachable archive. Ten small values a second
    are timed beside ten of 10 kB, for --seconds each: without listeners, with them and
    deploy/trex-shape-link, and without the script. While the script is on, a voter is also
    stopped for 5 s, and catches up under the same load."""
    fleet, cluster, mbit = stage.fleet, stage.fleet.cluster, round(stage.asked.mbit)
    ports = {voter.id: voter.archive_port for voter in cluster.config.voters}
    others = {voter: host for voter, host in cluster.hosts.items() if voter != cluster.leader}
    leader, port, elections = (
        cluster.hosts[cluster.leader],
        ports[cluster.leader],
        cluster.elections,
    )
    script = f"ip netns exec {leader.name} {SCRIPT}"

    def measure(name: str) -> None:
        with _under_load(stage, name, leader):
            time.sleep(stage.asked.seconds)

    order(fleet.real, "leave")
    for voter, host in others.items():
        run(f"ip netns exec {host.name} nft -f -", CLOSED.format(port=ports[voter]))
    with _slow_link(leader, mbit):
        measure("without_listeners")
        fleet.start(fleet.real)
        stage.wait_settled()
        stage.wait_all_have(stage.write())
        run(f"{script} eth0 {mbit}mbit {port} {' '.join(host.ip for host in others.values())}")
        measure("with_script")
        with _under_load(stage, "with_script_and_restart", leader) as figures:
            figures["voter_catch_up_s"] = _restart(stage, min(others))
        run(f"{script} --undo eth0")
        measure("without_script")  # last, because the full link may cost the leader its role
    for host in others.values():
        run(f"ip netns exec {host.name} nft delete table ip closed")
    stage.figures |= {"mbit": mbit, "elections": cluster.elections - elections}
