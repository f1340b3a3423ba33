"""The CPU time of trex-dash at rest, beside that of another release.

Both show the Overview of one idle cluster at the same time, so other load affects both alike.
The ratio should stay below 1.1.

    python -m benchmarks.dashboard.rest OTHER/.venv/bin [--rings 12] [--seconds 40]
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import anyio

from benchmarks.dashboard.dash import PROGRAMS, Dash, say
from benchmarks.processes import cpu_s
from trex_paxos import connect, read_cluster
from trex_paxos.dashboard.local import LocalCluster

SIZES = ((80, 24), (160, 48))
MEMBERS = 6
WARM_S = 10
"""Time for a dashboard to catch up and to read the history."""


async def fill(cluster: LocalCluster, rings: int) -> None:
    """Create ``rings`` rings with their members."""
    config, _ = read_cluster(cluster.config_path)
    async with connect(config, cluster.credentials(), deadline_s=60) as client:
        for ring in range(rings):
            await client.rings.create(f"web-{ring}", prefix=f"web-{ring}/", tokens_per_weight=1)
            for member in range(MEMBERS):
                await client.join(f"web-{ring}/{member}")


def compare(config: Path, programs: Path, size: tuple[int, int], seconds: float) -> None:
    """Print the CPU time of this dashboard, and of the one among ``programs``."""
    with (
        closing(Dash(config, PROGRAMS, size)) as this,
        closing(Dash(config, programs, size)) as other,
    ):
        if not (this.drawn.wait(120) and other.drawn.wait(120)):
            sys.exit("trex-dash has drawn nothing")
        time.sleep(WARM_S)
        before = {each.process: cpu_s([each.process.pid]) for each in (this, other)}
        time.sleep(seconds)
        if any(each.poll() is not None for each in before):
            sys.exit("trex-dash ended on the way")
        this_s, other_s = (cpu_s([each.pid]) - began_s for each, began_s in before.items())
    say(
        size=size,
        this_s=round(this_s, 2),
        other_s=round(other_s, 2),
        ratio=round(this_s / other_s, 3),
    )


def main() -> None:
    """Print one JSON line for each size of the window."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the folder with the other trex-dash")
    parser.add_argument("--rings", type=int, default=12)
    parser.add_argument("--seconds", type=float, default=40)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="trex-bench-dash-") as folder,
        LocalCluster(Path(folder)) as cluster,
    ):
        cluster.start_voters()
        anyio.run(fill, cluster, options.rings)
        for size in SIZES:
            compare(cluster.config_path, options.programs, size, options.seconds)


if __name__ == "__main__":
    main()
