"""What one change of a ring costs the follower for Node.js, and all processes of its listener.

    python -m benchmarks.listeners.follower [--members 300] [--turns 15] [--store]

Prints JSON lines with means, and the ratio to one download of `/v1/ring` in the same run. The
members have the marks of a check and a grace time, and names as long as a cloud's. A series of
changes is measured until the listener rests, so that a store's late work counts too.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from benchmarks.processes import START_S, cpu_s, tree
from trex_paxos import connect_blocking
from trex_paxos.core.metadata.members.marks import Marks, Why, with_marks
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.voters import BlockingClient

NODE = shutil.which("node") or ""
PROGRAM = Path(__file__).parents[2] / "examples" / "http" / "follow.mjs"
PAUSE_S = 0.3
REST_S = 3.0
REST_SHARE = 0.01
"""A listener rests if it uses less than this share of a processor for REST_S."""
GRACE_MS = 600_000


class Fleet:
    """Writes what the holders of checked members write."""

    def __init__(self, client: BlockingClient) -> None:
        self._client = client
        self._leases: dict[int, int] = {}

    def join(self, number: int) -> None:
        """Add a member that is up."""
        self._leases[number] = self._client.grant(GRACE_MS).slot
        self._client.join(
            id_of(number),
            address=f"ip-10-120-130-{number}.eu-central-1.compute.internal:8080",
            zone=f"eu-central-1{'abc'[number % 3]}",
            attributes=self._attributes(number, down=None),
        )

    def fail(self, number: int) -> None:
        """Take a member down, as after a failed check."""
        attributes = self._attributes(number, down="failing")
        self._client.update(id_of(number), state="down", attributes=attributes)

    def _attributes(self, number: int, down: Why | None) -> dict[str, str]:
        error = "http://127.0.0.1:8080/health: connection refused" if down else ""
        marks = Marks(grace_ms=GRACE_MS, lease=self._leases[number], down=down, error=error)
        return with_marks({"version": "2026.12.1"}, marks)


def id_of(number: int) -> str:
    """The id of a member."""
    return f"web/checkout-production-eu-central-1-i-{number:017x}"


def used(listener: Child, follower: Child) -> dict[str, float]:
    """What both have used since their start."""
    read = Path(f"/proc/{follower.pid}/io").read_text().partition("rchar:")[2].split()[0]
    return {
        "follower_kb": int(read) / 1000,
        "follower_ms": cpu_s([follower.pid]) * 1000,
        "listener_ms": cpu_s(tree(listener.pid)) * 1000,
    }


def wait_for_rest(listener: Child) -> None:
    """Wait until the listener has done all its work."""
    for _ in range(100):
        before_s = cpu_s(tree(listener.pid))
        time.sleep(REST_S)
        if cpu_s(tree(listener.pid)) - before_s < REST_S * REST_SHARE:
            return
    raise TimeoutError("the listener does not come to rest")


def measure(
    client: BlockingClient, listener: Child, socket: Path, members: int, turns: int
) -> None:
    """Print a line for each kind of change."""

    def cost(change: Callable[[int], object], times: int) -> dict[str, float]:
        before = used(listener, follower)
        for number in range(times):
            change(number)
            time.sleep(PAUSE_S)
        wait_for_rest(listener)
        after = used(listener, follower)
        return {name: round((after[name] - before[name]) / times, 1) for name in after}

    def download_ranges(_number: int) -> None:
        command = ["curl", "-fsS", "--unix-socket", str(socket), "localhost/v1/ring?ring=web"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def join(number: int) -> None:
        fleet.join(members + number)
        follower.wait_for_line(id_of(members + number), START_S)

    def fail(number: int) -> None:
        fleet.fail(number)
        follower.wait_for_line(rf'"came":\["{id_of(number)}"\]', START_S)

    def leave(number: int) -> None:
        client.leave(id_of(members + number))
        follower.wait_for_line(rf'"left":\["{id_of(members + number)}"\]', START_S)

    fleet = Fleet(client)
    client.rings.create("web", prefix="web/")
    for number in range(members):
        fleet.join(number)
    command = [NODE, str(PROGRAM), f"unix:{socket}", "key", "", "web"]
    follower = Child("follower", command, socket.with_name("follower.log"), {})
    try:
        follower.wait_for_line(f'"members":{members},', START_S)
        wait_for_rest(listener)
        costs = {
            "at rest": cost(lambda _: None, turns),
            "another ring": cost(lambda number: client.join(f"other-{number}"), turns),
            "down": cost(fail, turns),
            "join": cost(join, turns),
            "leave": cost(leave, turns),
        }
        follower.pause()
        costs["join, not followed"] = cost(lambda number: fleet.join(members + number), turns)
        download_ranges(0)  # the first download also builds the ring
        ranges_ms = cost(download_ranges, times=1)["listener_ms"]
    finally:
        follower.kill()
    for case, figures in costs.items():
        ratio = round(figures["listener_ms"] / ranges_ms, 3)
        print(json.dumps({"case": case, **figures, "to_ranges": ratio}))


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, default=300)
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--store", action="store_true", help="the listener also has a SQL store")
    options = parser.parse_args()
    if not NODE:
        parser.error("Node.js is not installed")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(LocalCluster(folder / "rex", voters=1))
        cluster.start_voters()
        socket = folder / "http"
        arguments = ["--name", "web", "--dir", str(folder / "web"), "--http", f"unix:{socket}"]
        if not options.store:
            arguments.append("--no-store")
        listener = cluster.start("web", "trex_paxos.listeners", "run", *arguments)
        listener.wait_for_line("listener.http.ready", START_S)
        config, credentials = cluster.config_path, cluster.credentials()
        client = stack.enter_context(connect_blocking(config, credentials, deadline_s=START_S))
        measure(client, listener, socket, options.members, options.turns)


if __name__ == "__main__":
    main()
