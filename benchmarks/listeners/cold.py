"""How soon a new listener can be used: with the newest snapshot first, and as it replays the log.

One voter writes its log, longer each time. Then a listener with an empty store begins in each of
the two ways, in turn. Prints one JSON line for each: seconds until it is ready, until SQL on the
state answers, and until SQL on ``commits`` does; and the CPU time of its process. Before that
the voter is killed, and a line shows how soon after its start it serves.

    .venv/bin/python -m benchmarks.listeners.cold [--slots 20000 100000] [--rounds 2]
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from pathlib import Path

import anyio

from tests.listeners.replaying import Replaying
from trex_paxos.client import Client, connect
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.source.receiver import Sockets
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials

WRITERS = 256
DEADLINE_S = 600.0


async def write(client: Client, slots: int) -> int:
    """Write until the log has the wanted number of slots. Returns how many it has."""
    last = (await client.put("key/0", "")).slot

    async def some(first: int) -> None:
        nonlocal last
        number = first
        while last < slots:
            number += WRITERS
            done = await client.put(f"key/{number % 1000}", f"value {number} ".ljust(100, "x"))
            last = max(last, done.slot)

    async with anyio.create_task_group() as tasks:
        for first in range(WRITERS):
            tasks.start_soon(some, first)
    return last


async def measure(
    cluster: ClusterConfig, credentials: Path, directory: Path, slots: int, *, replays: bool
) -> None:
    """Begin one listener and print the figures."""
    held = Credentials(credentials, cluster.cluster_id_bytes)
    sockets = Sockets(cluster, held, "cold", directory, None, helps=True)
    cpu, began = time.process_time(), time.monotonic()
    passed = {}
    async with open_listener(
        cluster,
        name="cold",
        directory=directory,
        network=Replaying(sockets) if replays else sockets,
    ) as listener:
        await listener.wait_ready(DEADLINE_S)
        passed["ready_s"] = time.monotonic() - began
        for name, text in (
            ("sql_s", "SELECT count(*) FROM config"),
            ("history_s", "SELECT count(*) FROM commits"),
        ):
            answer = await listener.sql(text, at_least=slots, deadline_s=DEADLINE_S)
            passed[name] = time.monotonic() - began
        assert answer.rows[0][0] >= slots, "every slot has its row"
    passed["cpu_s"] = time.process_time() - cpu
    passed["slots_per_s"] = slots // passed["history_s"]
    way = "replay" if replays else "snapshot first"
    line = {"slots": slots, "way": way} | {name: round(s, 2) for name, s in passed.items()}
    print(json.dumps(line), flush=True)


async def restart(local: LocalCluster, slots: int) -> None:
    """Kill the voter and start it again; print when it answers, and when it takes a write."""
    local.voter(1).kill()
    began = time.monotonic()
    local.start_voter(1).wait_for_line('"voter.ready"', DEADLINE_S)
    async with connect(local.config_path, deadline_s=DEADLINE_S) as client:
        await client.get("key/0", read="local")
        passed = {"voter_read_s": time.monotonic() - began}
        await client.put("key/0", "")
        passed["voter_write_s"] = time.monotonic() - began
    print(json.dumps({"slots": slots} | {k: round(s, 2) for k, s in passed.items()}), flush=True)


async def run(lengths: list[int], rounds: int) -> None:
    """All lengths."""
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(Path(folder) / "cluster", voters=1) as local,
    ):
        local.start_voters()
        cluster, _ = read_cluster(local.config_path)
        for wanted in sorted(lengths):
            async with connect(cluster, local.credentials(), deadline_s=60) as client:
                slots = await write(client, wanted)
            await restart(local, slots)
            for number in range(2 * rounds):
                directory = Path(folder) / f"{slots}-{number}"
                paper = local.credentials("listener")
                await measure(cluster, paper, directory, slots, replays=number % 2 == 0)


def main() -> None:
    """Measure."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--slots", type=int, nargs="+", default=[20_000, 100_000])
    parser.add_argument("--rounds", type=int, default=2)
    arguments = parser.parse_args()
    anyio.run(run, arguments.slots, arguments.rounds, backend_options=loop_options())


if __name__ == "__main__":
    main()
