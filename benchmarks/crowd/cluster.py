"""Real voters, each on a host of its own, and the network between them and the holders."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.fleet.machines import ROUTER_HOST, WAIT_S, run, wait_until
from benchmarks.links.network import make_hosts
from trex_paxos import connect, read_cluster
from trex_paxos.core.wire.messages import Status

FOLDER = Path("cluster")
LEAN_ADDRESSES = [f"10.80.0.{number}" for number in range(101, 141)]
"""The lean holders take turns at these. With one, the kernel would search long for a free port."""
REAL_ADDRESS = ROUTER_HOST
CUT = """table bridge cut {{
    set holders {{ type ipv4_addr; timeout {ms}ms; elements = {{ {holders} }}; }}
    chain sent {{
        type filter hook postrouting priority 0; ip saddr @holders ip daddr {voters} drop;
    }}
    chain received {{
        type filter hook prerouting priority 0; ip saddr {voters} ip daddr @holders drop;
    }}
}}
"""
"""The switch drops the packets, so that their sender gets no error. The kernel ends the cut, since
a command would be late on a busy machine."""
SLICE_S = 0.04
"""A slowed voter runs for a part of each such time, which is far below an election timeout."""


def _log(voter: int) -> Path:
    return Path(f"voter-{voter}.log")


async def _statuses() -> list[object]:
    async with connect() as client:
        return list((await client.driver.statuses()).values())


class Cluster:
    """Running voters, with the product in the folder ``code``. This process must have namespaces
    and a working folder of its own."""

    def __init__(self, voters: int, code: str, stream: str = "unicast") -> None:
        self.hosts = make_hosts(voters)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._with_code = ["env", f"PYTHONPATH={code}"]
        for address in LEAN_ADDRESSES:
            run(f"ip address add {address}/24 dev switch")
        FOLDER.mkdir()
        run(f"mount -t tmpfs -o mode=700 none {FOLDER}")  # real voters do not share one disk
        places = " ".join(f"--host {host.ip}" for host in self.hosts.values())
        init = f"init {FOLDER} --voters {voters} {places} --stream {stream} --format"
        self.trex(init).check_returncode()
        os.environ["TREX_CONFIG"] = str(FOLDER.resolve() / "cluster.toml")
        self.config, _ = read_cluster(FOLDER / "cluster.toml")
        self.start_all()

    def trex(self, words: str) -> subprocess.CompletedProcess[bytes]:
        """Run a command of the voters' release."""
        command = [*self._with_code, "trex", *words.split()]
        with Path("trex.log").open("ab") as log:
            return subprocess.run(
                command, stdout=subprocess.PIPE, stderr=log, timeout=WAIT_S, check=False
            )

    def start(self, voter: int) -> None:
        """Start a voter, without waiting for it."""
        command = [*self._with_code, "trex-voter", "run", "--id", str(voter)]
        self.processes[voter] = self.hosts[voter].spawn(command, _log(voter))

    def start_all(self) -> None:
        """Start all voters, and wait for their election."""
        before = self.elections
        for voter in self.hosts:
            self.start(voter)
        wait_until("a leader is elected", lambda: self.elections > before)

    def send(self, voter: int, number: signal.Signals) -> None:
        """Send a signal to all processes of a voter."""
        os.killpg(self.processes[voter].pid, number)

    def kill(self, voter: int) -> None:
        """End a voter at once."""
        self.send(voter, signal.SIGKILL)
        self.processes.pop(voter).wait()

    def stop(self, voter: int) -> None:
        """Ask a voter to end, and wait until it has."""
        self.processes[voter].terminate()
        self.processes.pop(voter).wait(WAIT_S)

    def prepare_recovery(self) -> None:
        """Kill the running voters, and erase all disks but that of voter 1. Recover that one, and
        start all voters, without waiting for them."""
        for voter in list(self.processes):
            self.kill(voter)
        for voter in self.hosts:
            if voter == 1:
                run("trex-voter recover --id 1 --accept-loss")
            else:
                shutil.rmtree(FOLDER / f"voter-{voter}")
                run(f"trex-voter format --id {voter}")
            self.start(voter)

    def add_all(self) -> None:
        """Put a prepared recovery to use."""
        places = " ".join(f"{each.host}:{each.client_port}" for each in self.config.voters)
        self.trex(f"voters add {places} --deadline {WAIT_S}").check_returncode()

    def may_stop(self, voter: int) -> bool:
        """True if `trex status` allows that."""
        rows = json.loads(self.trex("status --json").stdout or "[]")
        return any(row["voter"] == voter and row["may_stop"] for row in rows)

    def counts_clients(self) -> bool:
        """True if clients learn the size of their fleet. They do not if either side is 0.9.0."""
        return any(getattr(status, "clients", 0) for status in asyncio.run(_statuses()))

    def is_calm(self) -> bool:
        """True if all voters follow the leader, and none spares leases because of a crowd."""
        return all(
            isinstance(status, Status)
            and status.leader == self.leader
            and not getattr(status, "is_crowded", False)
            and not getattr(status, "has_late_holders", False)
            for status in asyncio.run(_statuses())
        )

    def follows(self, voter: int) -> bool:
        """True if the voter has heard of the leader since its last start."""
        since_start = _log(voter).read_text().rpartition("voter.stop")[2]
        return f'"leader": {self.leader}' in since_start

    def has_archives(self) -> bool:
        """True once the archive of each voter has started."""
        return all("voter.archive.ready" in _log(voter).read_text() for voter in self.hosts)

    def _wins(self) -> list[tuple[datetime, int]]:
        """The time and the winner of each election. Unlike a call, the logs add no load."""
        return sorted(
            (datetime.fromisoformat(json.loads(line)["time"]), voter)
            for voter in self.hosts
            if _log(voter).exists()
            for line in _log(voter).read_text().splitlines()
            if '"role": "leader", "was"' in line
        )

    @property
    def elections(self) -> int:
        """How many elections were won so far."""
        return len(self._wins())

    @property
    def leader(self) -> int:
        """The winner of the last election."""
        return self._wins()[-1][1]

    @property
    def led_s(self) -> float:
        """The time since the last election."""
        return (datetime.now(UTC) - self._wins()[-1][0]).total_seconds()

    @contextmanager
    def slowed(self, voter: int, cores: float) -> Iterator[None]:
        """Let a voter run for only that share of the time, as a container's limit does."""
        process, ended = self.processes[voter], threading.Event()

        def throttle() -> None:
            while cores < 1 and not ended.wait(cores * SLICE_S):
                process.send_signal(signal.SIGSTOP)
                time.sleep((1 - cores) * SLICE_S)
                process.send_signal(signal.SIGCONT)

        thread = threading.Thread(target=throttle, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    @contextmanager
    def cut(
        self, voters: Iterable[int], addresses: Iterable[str], seconds: float = 3600
    ) -> Iterator[None]:
        """Drop all packets between these voters and addresses for so long within the block."""
        hosts = ", ".join(self.hosts[voter].ip for voter in voters)
        holders = ", ".join(addresses)
        run(
            "nft -f -",
            CUT.format(voters=f"{{ {hosts} }}", holders=holders, ms=round(seconds * 1000)),
        )
        yield
        run("nft delete table bridge cut")
