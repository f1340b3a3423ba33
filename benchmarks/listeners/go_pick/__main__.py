"""The time of `Ring.Pick` in Go, beside that of `BlockingListener.pick` in the same run.

    python -m benchmarks.listeners.go_pick [--members 3 2000] [--turns 15]

Prints a JSON line for each size of the ring. The two take turns, and each figure is a median. Go's
time is read from a clock, and Python's is CPU time, so use an idle machine. It needs Go.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
from itertools import batched
from pathlib import Path

from benchmarks.listeners.pick import KEYS, START_S, pick_us, show
from trex_paxos import connect_blocking, open_listener_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import do


def measure(cluster: LocalCluster, picker: Path, members: int, turns: int) -> None:
    """Print the times for a ring of ``members``."""
    config, place = cluster.config_path, cluster.directory / "web"
    with connect_blocking(config, cluster.credentials(), deadline_s=START_S) as client:
        client.rings.create("app", prefix="app/")
        for numbers in batched(range(members), 100, strict=False):
            client.txn(then=[do.join(f"app/{number}") for number in numbers])
    options = "--name", "web", "--dir", place, "--no-store", "--http", f"unix:{place}.sock"
    cluster.start("web", "trex_paxos.listeners", "run", *options)
    command = [str(picker), f"unix:{place}.sock", str(members)]
    with (
        open_listener_blocking(config, cluster.credentials("listener"), name="router") as listener,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as go,
    ):
        assert go.stdout is not None
        listener.wait_ready(START_S)
        in_go, in_python = [], []
        for _ in range(turns):
            print(file=go.stdin, flush=True)
            in_go.append(float(go.stdout.readline()))
            in_python.append(pick_us(listener, KEYS))
    ratios = [one / other for one, other in zip(in_go, in_python, strict=True)]
    show(f"{members} members", go_us=in_go, python_us=in_python, ratio=ratios)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, nargs="+", default=[3, 2000])
    parser.add_argument("--turns", type=int, default=15)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        picker = Path(folder, "picker")
        build = ["go", "build", "-buildvcs=false", "-o", str(picker)]
        subprocess.run(build, cwd=Path(__file__).parent, check=True)
        for members in options.members:
            with LocalCluster(Path(folder, str(members)), voters=1) as cluster:
                cluster.start_voters()
                measure(cluster, picker, members, options.turns)


if __name__ == "__main__":
    main()
