"""Time and peak memory of ``trex service dump`` and ``load``, by the number of objects.

    python -m benchmarks.dashboard.dumps [COUNT ...]

The time is CPU time, so other programs disturb it little.
"""

import argparse
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from datetime import date
from os import wait4
from pathlib import Path

from trex_paxos.core.seed import SeedTail, encode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, encode_snapshot
from trex_paxos.service import query
from trex_paxos.service.shards.machine import machine_for

MODULE = "benchmarks.dashboard.dumps"


@dataclass
class Order:
    """One of the objects."""

    customer: str
    cents: int
    day: date


class Orders:
    """The service."""

    orders: dict[int, Order]

    def __init__(self) -> None:
        self.orders = {}

    @query
    def count(self) -> int:
        """The number of orders."""
        return len(self.orders)


def write_backup(count: int, file: str) -> None:
    """Write a backup with ``count`` orders."""
    machine, day = machine_for(Orders), date(2030, 5, 1)
    machine.instance.orders = {at: Order(f"customer-{at}", at, day) for at in range(count)}
    snapshot = encode_snapshot(1, bytes(32), NOT_FORMED, NO_SESSIONS, machine.snapshot())
    Path(file).write_bytes(b"".join(encode_seed(snapshot, SeedTail())))


def measured(out: Path, *words: object) -> tuple[float, float]:
    """The seconds and the peak megabytes of a Python process."""
    with out.open("wb") as file:
        child = subprocess.Popen([sys.executable, *map(str, words)], stdout=file)
        _, child.returncode, usage = wait4(child.pid, 0)
    if child.returncode:
        sys.exit(f"{words} failed")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def main() -> None:
    """Print a row for each count and command."""
    trex = ("-m", "trex_paxos.dashboard.cli", "service")
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("counts", nargs="*", type=int, default=[100_000, 1_000_000])
    for count in parser.parse_args().counts:
        with tempfile.TemporaryDirectory() as folder:
            backup, dump, seed, said = (Path(folder, each) for each in ("a", "b", "c", "d"))
            # In a process of its own: a child's peak memory is at least that of its parent.
            measured(said, "-c", f"import {MODULE} as it; it.write_backup({count}, '{backup}')")
            load = ("load", dump, "--service", f"{MODULE}:Orders", "--out", seed)
            for out, words in ((dump, ("dump", "--from", backup)), (said, load)):
                seconds, megabytes = measured(out, *trex, *words)
                print(
                    f"{words[0]} {count:>9,} objects, {dump.stat().st_size >> 20:>3} MB of JSON: "
                    f"{seconds:5.1f} s, {megabytes:5.0f} MB, {seconds / count * 1e6:4.1f} µs each"
                )


if __name__ == "__main__":
    main()
