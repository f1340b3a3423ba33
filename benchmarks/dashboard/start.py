"""CPU time of the everyday ``trex`` commands, as a multiple of a bare Python start.

    python -m benchmarks.dashboard.start [--runs 15] [--trex PATH] [--terminal] [NAME ...]

The floor is ``python -c "import asyncio, ssl, msgspec"``. Each command alternates with it, against
three voters and a listener on this machine. The ratio is the median over these pairs; the goal is
at most 2.5. Only the command's own user and system time counts, so other load matters little.
"""

from __future__ import annotations

import argparse
import os
import pty
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from trex_paxos.dashboard.local import LocalCluster

FLOOR = (sys.executable, "-c", "import asyncio, ssl, msgspec")
GOAL = 2.5
READY_S = 120.0
TRANSACTION = '{"then": [{"put": {"key": "t", "value": "1"}}]}'
COMMANDS = {
    "config get": "config get a",
    "config get --json": "config get a --json",
    "config put": "config put a 1",
    "config list": "config list",
    "config delete": "config delete b",
    "config cas": "config cas c 1 --slot 0",
    "members": "members",
    "status": "status",
    "leader": "leader",
    "ring": "ring",
    "lease grant": "lease grant 5",
    "lock": "lock l -- true",
    "txn": "txn txn.json",
    "sql": "sql FROM/**/config",
    "--help": "--help",
    "config get --help": "config get --help",
}
BEFORE = {"config delete": "config put b 1", "config cas": "config delete c"}
"""What runs before each run of a command, unmeasured, so that the command succeeds."""


def processor_s(command: Sequence[str], environment: Mapping[str, str], terminal: bool) -> float:
    """Run ``command`` and return its user and system time. Raises if it fails."""
    reader, writer = pty.openpty() if terminal else os.pipe()
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    with subprocess.Popen(command, stdout=writer, stderr=writer, env=environment) as process:
        os.close(writer)
        output = b""
        try:
            while data := os.read(reader, 1 << 16):
                output += data
        except OSError:
            pass  # how a terminal reports its end
    os.close(reader)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if process.returncode:
        raise RuntimeError(f"{' '.join(command)}: {output.decode()}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(cluster: LocalCluster, options: argparse.Namespace) -> None:
    """Print one line for each command."""
    environment = {**os.environ, "TREX_CONFIG": str(cluster.config_path), "TREX_DEADLINE": "60"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # an installation has its bytecode
    if options.terminal:
        environment |= {"TERM": "xterm", "COLUMNS": "120"}

    def trex(words: str) -> float:
        return processor_s([options.trex, *words.split()], environment, options.terminal)

    trex("config put a 1")
    trex("members join m")
    ends_s = time.monotonic() + READY_S
    while not (cluster.directory / "listener" / "sql.sock").exists() and time.monotonic() < ends_s:
        time.sleep(0.1)
    print(f"{'command':<20}{'ms':>7}{'floor ms':>10}{'ratio':>7}")
    for name in options.names or COMMANDS:
        pairs = []
        for run in range(options.runs + 1):
            if name in BEFORE and (run or name == "config delete"):
                trex(BEFORE[name])
            pairs.append((trex(COMMANDS[name]), processor_s(FLOOR, environment, terminal=False)))
        del pairs[0]  # it may have written bytecode
        own, floor = (1000 * statistics.median(each) for each in zip(*pairs, strict=True))
        ratio = statistics.median(own_s / floor_s for own_s, floor_s in pairs)
        verdict = "" if ratio <= GOAL else f"  over {GOAL}"
        print(f"{name:<20}{own:>7.0f}{floor:>10.0f}{ratio:>7.2f}{verdict}", flush=True)


def main() -> None:
    """Start the cluster and measure."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these commands")
    parser.add_argument("--runs", type=int, default=15, help="pairs of runs for each command")
    parser.add_argument(
        "--trex",
        type=os.path.abspath,
        default=Path(sys.executable).with_name("trex"),
        help="the program to measure (default: the one beside this Python)",
    )
    parser.add_argument("--terminal", action="store_true", help="print to a terminal, not a pipe")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in COMMANDS]:
        parser.error(f"unknown command {unknown[0]!r}. Choose from: {', '.join(COMMANDS)}")
    with tempfile.TemporaryDirectory() as folder, LocalCluster(Path(folder), 3) as cluster:
        os.chdir(folder)
        Path("txn.json").write_text(TRANSACTION)
        cluster.start_voters()
        cluster.start_listener("listener")
        measure(cluster, options)


if __name__ == "__main__":
    main()
