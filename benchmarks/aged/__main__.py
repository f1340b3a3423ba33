"""Compares a cluster with a full journal to a new one with the same state.

    just bench-aged [--dir DIR] [--release this last] [--rounds 3] [--rows voter agent dashboard]

It prints a table for each release, with the median of the rounds and its ratio to the short
journal. Building the default history takes about five minutes and 1.1 GiB. With --dir it is kept,
and later runs use it again.

The default history is 97 days of a fleet of 300 machines, which almost fill a voter's journal.
Three clusters of one voter are compared. Each has the same number of slots since its newest
snapshot (--since), but a different journal:

  full    all days (--days), from slot 1
  tenth   a tenth as many days of the same fleet, from slot 1
  short   the same log and state as the full one, but only from the second newest snapshot on

An agent's DNS response counts once it has the right address. Before the agent starts, the archive
gets one request while all but its oldest segment are hidden. That simulates an archive that has had
no request since.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
from pathlib import Path

from benchmarks.aged.clusters import Size, build, working_copy
from benchmarks.aged.measure import Cluster, measure
from benchmarks.apart import COMMITS, code_of

ROWS = {
    "voter": ("a voter's start, until it votes (CPU time)", 3),
    "agent": ("a new agent's first DNS answer, at an idle archive", 3),
    "dashboard": ("the dashboard's start, until Events is filled", 5),
}
"""The title of each row, and the highest ratio that is acceptable."""


def print_table(release: str, rows: list[str], rounds: dict[str, list[dict[str, float]]]) -> None:
    """Print the medians of ``rounds``, which has the measurements of each cluster."""
    print(f"\n| {release} release | short | tenth | full | goal |\n|{' --- |' * 5}", flush=True)
    for row in rows:
        short, *longer = (
            statistics.median(seconds[row] for seconds in each) for each in rounds.values()
        )
        cells = " | ".join(f"{took:.2f} s, {took / short:.2f} times" for took in longer)
        title, goal = ROWS[row]
        print(f"| {title} | {short:.2f} s | {cells} | at most {goal} times |", flush=True)


def main() -> None:
    """Build or find the clusters, and measure them in turns."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--dir", type=Path, help="keep the clusters here, and use them again")
    parser.add_argument("--release", nargs="+", choices=["this", *COMMITS], default=["this"])
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--days", type=float, default=97, help="of the full journal")
    parser.add_argument("--since", type=int, default=8192, help="slots since the newest snapshot")
    options = parser.parse_args()
    size = Size(options.days, options.since)
    if size.newest_snapshot < 2 * size.snapshot_slots:
        parser.error("--days must be at least 1.3, so that the history has two snapshots")
    if not 0 <= size.since <= size.snapshot_slots - 100:
        parser.error(f"--since must be between 0 and {size.snapshot_slots - 100}")
    if options.dir:
        options.dir.mkdir(parents=True, exist_ok=True)
    # Beside the clusters, because their copies have hard links.
    with tempfile.TemporaryDirectory(prefix="trex-aged-", dir=options.dir) as temporary:
        scratch = Path(temporary).resolve()
        clusters = build(options.dir or scratch, size)
        for release in options.release:
            code = code_of(release, scratch)
            rounds: dict[str, list[dict[str, float]]] = {name: [] for name in clusters}
            # The first run is not counted, because it compiles the code.
            for turn, name in enumerate(["short", *[*clusters] * options.rounds]):
                copy = working_copy(clusters[name], scratch / name)
                seconds = measure(Cluster(copy, code), options.rows)
                shutil.rmtree(copy)
                if turn:
                    rounds[name].append(seconds)
            print_table(release, options.rows, rounds)


if __name__ == "__main__":
    main()
