"""What a listener costs its machine under the usual load, beside an idle agent of Serf.

    python -m benchmarks.listeners.usual_load [--seconds S] [--crowd N] [--ports]

Five voters, a listener in a program, a ``trex-listener`` with a store, a ``trex render`` and five
agents of Serf run together on 127.0.0.1. They are measured at rest, at five writes a second, and at
rest among ``--crowd`` further listeners. ``--ports`` adds a listener that serves HTTP and etcd's
API, and a ``trex render`` that follows through that listener.

It prints JSON lines. ``percent`` is the share of a core that a process and its children take, and
``wakes_per_s`` how often one of their threads woke. A ``ratio`` above its ``aim`` misses that aim.
It needs ``serf`` on the PATH. `apt-get download serf && dpkg -x serf_*.deb serf` puts Debian's into
``serf/usr/bin``, and starts no service.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from benchmarks.processes import START_S, cpu_s, of_threads, tree
from trex_paxos import connect_blocking, open_listener
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import BlockingListener

WRITES_PER_S = 5
SETTLE_S = 20.0
"""By then the pauses between tips have their full length, and new listeners are quiet."""


def follow() -> None:
    """Be a program that has a listener, and does nothing else."""
    with BlockingListener(name="embedded") as listener:
        listener.wait_ready(START_S)
        print("ready", flush=True)
        threading.Event().wait()


async def crowd(count: int) -> None:
    """Be ``count`` listeners. They share one replica, but each sends its own reports."""
    async with AsyncExitStack() as stack:
        for number in range(count):
            listener = await stack.enter_async_context(open_listener(name=f"crowd-{number}"))
            await listener.wait_ready(START_S)
        print("ready", flush=True)
        await asyncio.Event().wait()


def wakes(pids: list[int]) -> int:
    """How often the threads of these processes have gone to sleep."""
    texts = (text for pid in pids for text in of_threads(pid, "status"))
    return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)


def measure(load: str, pids: Mapping[str, int], work: Callable[[], None]) -> dict[str, float]:
    """Print and return the share of a core that each process takes during ``work``, in per cent."""
    trees = {name: tree(pid) for name, pid in pids.items()}
    before = {name: (cpu_s(family), wakes(family)) for name, family in trees.items()}
    began_s = time.monotonic()
    work()
    took_s = time.monotonic() - began_s
    shares = {}
    for name, family in trees.items():
        shares[name] = 100 * (cpu_s(family) - before[name][0]) / took_s
        woken = round((wakes(family) - before[name][1]) / took_s, 1)
        figures = {"percent": round(shares[name], 3), "wakes_per_s": woken}
        print(json.dumps({"load": load, "process": name, **figures}), flush=True)
    return shares


def write(cluster: LocalCluster, for_s: float) -> None:
    """Write WRITES_PER_S times a second."""
    with connect_blocking(cluster.config_path, deadline_s=START_S) as client:
        began_s = time.monotonic()
        for number in range(int(for_s * WRITES_PER_S)):
            client.put(f"load/{number % 50}", f"value {number}")
            time.sleep(max(0.0, began_s + (number + 1) / WRITES_PER_S - time.monotonic()))


def start_listeners(cluster: LocalCluster, *, with_ports: bool) -> dict[str, int]:
    """Start the listeners that are measured, and return their processes by name."""
    embedded = cluster.start("embedded", __spec__.name, "--be", "listener", extra=_FROM_HERE)
    children = {"listener": embedded, "with a store": cluster.start_listener("stored")}
    if with_ports:
        folder = cluster.directory / "ports"
        cluster.authority.issue(Grant("etcd", "reader"), cluster.credentials("etcd"))
        own = ("run", "--name", "ports", "--dir", folder)
        ports = ("--http", f"unix:{folder}.http", "--etcd", f"unix:{folder}.etcd")
        children["with ports"] = cluster.start("ports", "trex_paxos.listeners", *own, *ports)
    for child in children.values():
        child.wait_for_line("ready", START_S)
    return {name: child.pid for name, child in children.items()}


def start_render(cluster: LocalCluster, name: str, *options: str) -> int:
    """Start a ``trex render`` whose file no write changes, and return its process."""
    template = cluster.directory / f"{name}.j2"
    template.write_text("{{ serving() }} {{ config.get('color', 'red') }}")
    words = ("render", template, "--to", template.with_suffix(".conf"), "--allow-empty", *options)
    child = cluster.start(name, "trex_paxos.dashboard.cli", *words)
    child.wait_for_line("render.file.written", START_S)
    return child.pid


def compare(asked: argparse.Namespace, serf: str) -> None:
    """Measure the three loads, and print the ratios."""
    from benchmarks.listeners.serf import serf_agents  # a measured listener need not load this

    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(Path(folder), voters=5) as cluster,
        serf_agents(serf, 5) as agents,
    ):
        cluster.start_voters()
        write(cluster, 1)
        pids = start_listeners(cluster, with_ports=asked.ports)
        pids["render"] = start_render(cluster, "render")
        if asked.ports:
            via = f"--via=unix:{cluster.directory}/ports.http"
            pids["render --via"] = start_render(cluster, "render-via", via)
        pids |= {"serf": agents[-1].pid, "voter 1": cluster.voter(1).pid}
        rest = partial(time.sleep, asked.seconds)
        time.sleep(SETTLE_S)
        idle = measure("rest", pids, rest)
        busy = measure("writes", pids, partial(write, cluster, asked.seconds))
        others = ("--be", "crowd", "--crowd", str(asked.crowd))
        cluster.start("crowd", __spec__.name, *others, extra=_FROM_HERE).wait_for_line("ready", 300)
        time.sleep(SETTLE_S)
        crowded = measure("crowd", pids, rest)
    for what, ratio, aim in (
        ("at rest, to Serf", idle["listener"] / idle["serf"], 1.0),
        ("at rest, render to a listener", idle["render"] / idle["listener"], 1.2),
        ("in a crowd, to Serf", crowded["listener"] / crowded["serf"], 1.5),
        ("under writes, with a store to without", busy["with a store"] / busy["listener"], 1.5),
    ):
        print(json.dumps({"what": what, "ratio": round(ratio, 2), "aim": aim}))


_FROM_HERE = {"PYTHONPATH": str(Path(__file__).parents[2])}


def main() -> None:
    """Run the benchmark, or one of its processes."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=30.0, help="of each load")
    parser.add_argument("--crowd", type=int, default=100)
    parser.add_argument("--ports", action="store_true")
    parser.add_argument("--be", choices=["listener", "crowd"], help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.be == "listener":
        follow()
    elif asked.be == "crowd":
        asyncio.run(crowd(asked.crowd))
    elif serf := shutil.which("serf"):
        compare(asked, serf)
    else:
        sys.exit("serf is not on the PATH. --help says how to get it")


if __name__ == "__main__":
    main()
