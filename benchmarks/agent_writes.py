"""Whether an agent keeps its members and its callers' locks while other callers flood its socket.

    python -m benchmarks.agent_writes [--writers 200] [--bytes 1000000] [--seconds 60]

The writers overwrite eight keys without a pause, each on its own connection and with an
Idempotency-Key. Meanwhile the agent has three members, and four callers each hold a lock. All
leases last 10 s. It prints one JSON line, and exits with 1 if a member or a lock was lost, or if
the agent's memory has reached 300 MiB.
"""

from __future__ import annotations

import argparse
import json
import socket
import sys
import tempfile
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

from benchmarks.processes import START_S, resident_mib
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

TTL_S: Final = 10
KEYS: Final = 8
HOLDERS: Final = 4
MEMBERS: Final = ("a", "b", "c")
MEMORY_MIB_MAX: Final = 300


class Link(HTTPConnection):
    """A connection to the agent's socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        """Connect to the socket."""
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(str(self._path))
        self.sock.settimeout(START_S)

    def ask(self, method: str, path: str, body: bytes = b"", key: str = "") -> tuple[int, Any]:
        """The status and the JSON of a response."""
        self.request(method, f"/v1/{path}", body, {"Idempotency-Key": key} if key else {})
        response = self.getresponse()
        return response.status, json.load(response)


def write(path: Path, number: int, value: bytes, until_s: float) -> Counter[int]:
    """Write until ``until_s``, and count the responses by their status."""
    statuses = Counter[int]()
    with closing(Link(path)) as link:
        while time.monotonic() < until_s:
            status, _ = link.ask("PUT", f"config/large/{number % KEYS}", value, str(uuid.uuid4()))
            statuses[status] += 1
    return statuses


def hold(path: Path, number: int, until_s: float) -> tuple[bool, float]:
    """Hold a lock until ``until_s``. Returns whether it was lost, and the slowest renewal."""
    with closing(Link(path)) as link:
        lease = link.ask("POST", "leases", b'{"ttl_ms": %d}' % (TTL_S * 1000))[1]["lease"]
        valid_until_s, slowest_s = float("inf"), 0.0
        while (sent_s := time.monotonic()) < until_s:
            status, held = link.ask("PUT", f"locks/lock-{number}?lease={lease}")
            slowest_s = max(slowest_s, time.monotonic() - sent_s)
            if status == 404 or time.monotonic() > valid_until_s:
                return True, slowest_s
            if status == 200:
                valid_until_s = sent_s + held["valid_ms"] / 1000
                time.sleep(max(0, sent_s + TTL_S / 3 - time.monotonic()))
    return valid_until_s == float("inf"), slowest_s


def measure(folder: Path, writers: int, size: int, seconds: float) -> dict[str, Any]:
    """Run the scene in ``folder``."""
    path, file = folder / "http.sock", folder / "agent.toml"
    tables = (f'[members.{name}]\nid = "{name}"\nttl = {TTL_S}' for name in MEMBERS)
    file.write_text("\n".join((f'http_write = "unix:{path}"', *tables)))
    with LocalCluster(folder / "cluster", 3) as cluster:
        cluster.start_voters()
        admin = cluster.credentials()
        place = "--run-dir", folder / "run", "--credentials", admin
        agent = cluster.start("agent", "trex_paxos.dashboard.cli", "agent", "run", file, *place)
        with (
            connect_blocking(cluster.config_path, admin, deadline_s=START_S) as trex,
            ThreadPoolExecutor(writers + HOLDERS) as pool,
        ):
            until(lambda: [each.state for each in trex.members()] == ["up"] * len(MEMBERS), START_S)
            members, idle_mib = list(trex.members()), resident_mib(agent.pid)
            value, until_s = b"x" * size, time.monotonic() + seconds
            holds = [pool.submit(hold, path, number, until_s) for number in range(HOLDERS)]
            until(lambda: len(trex.locks()) == HOLDERS, START_S)
            writes = [pool.submit(write, path, number, value, until_s) for number in range(writers)]
            statuses = sum((each.result() for each in writes), Counter[int]())
            after = list(trex.members())
            return {
                "statuses": dict(statuses),
                "members_lost": sum(each not in after for each in members),
                "locks_lost": sum(each.result()[0] for each in holds),
                "slowest_renewal_s": round(max(each.result()[1] for each in holds), 2),
                "idle_mib": round(idle_mib),
                "peak_mib": round(resident_mib(agent.pid, at_peak=True)),
            }


def main() -> None:
    """Measure, and print the result."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writers", type=int, default=200)
    parser.add_argument("--bytes", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        result = measure(Path(folder), options.writers, options.bytes, options.seconds)
    print(json.dumps(vars(options) | result))
    is_lost = result["members_lost"] or result["locks_lost"]
    sys.exit(1 if is_lost or result["peak_mib"] >= MEMORY_MIB_MAX else 0)


if __name__ == "__main__":
    main()
