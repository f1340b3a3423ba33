"""How soon a member is back after its process was stopped for longer than its lease.

    python -m benchmarks.voters.comeback [--rounds 10] [--stopped 3]

The member is ``trex members join --keep`` on a lease of 2 s, with three voters. The time runs from
SIGCONT until another client has seen the member. The goal is less than a second.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

GOAL_S = 1.0
SOON_S = 60.0
MEMBER = "cache/7"


def main() -> int:
    """Print the times. Returns 1 if one of them misses the goal."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--stopped", type=float, default=3.0, help="least seconds of each stop")
    given, times = parser.parse_args(), []
    with tempfile.TemporaryDirectory() as folder, LocalCluster(Path(folder), 3) as cluster:
        cluster.start_voters()
        config = cluster.environment["TREX_CONFIG"]
        command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "members", "join", MEMBER]
        command += ["--keep", "--ttl", "2", "--deadline", str(SOON_S), "--config", config]
        quiet = subprocess.DEVNULL
        with (
            connect_blocking(config, deadline_s=SOON_S) as client,
            subprocess.Popen(command, stdout=quiet, stderr=quiet) as child,
        ):
            try:
                client.wait_changed(MEMBER, 0, table="member")
                for _ in range(given.rounds):
                    child.send_signal(signal.SIGSTOP)
                    time.sleep(given.stopped)
                    while member := client.member(MEMBER):
                        client.wait_changed(MEMBER, member.updated_slot, table="member")
                    since_s = time.monotonic()
                    child.send_signal(signal.SIGCONT)
                    client.wait_changed(MEMBER, 0, table="member")
                    times.append(time.monotonic() - since_s)
            finally:
                child.kill()
    print(
        f"back after a median of {statistics.median(times):.3f} s; longest {max(times):.3f} s, "
        f"{max(times) / GOAL_S:.2f} of the goal"
    )
    return int(max(times) >= GOAL_S)


if __name__ == "__main__":
    sys.exit(main())
