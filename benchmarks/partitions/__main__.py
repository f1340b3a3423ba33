"""Workers that share partitions, beside kazoo's SetPartitioner on ZooKeeper, as JSON lines.

    python -m benchmarks.partitions [--only changes|faults|large] [--small]

``changes``: 256 partitions, and a process for each of 8 workers. The eighth worker joins, one is
stopped, and one is killed. A partition is interrupted from the end of its work at one worker until
its start at the next. It needs Debian's ZooKeeper, of which no service is started:
`apt-get install libzookeeper-java libslf4j-java libsnappy-java default-jre-headless`.

``faults``, only if asked for: a fourth worker in a crash loop, and one of two workers without its
database.

``large``, only if asked for: 100 workers start at once on 10,000 partitions, and then 500. Each
group then rests, and should write no slot. Last, one more worker joins and stops.

A ratio above 1 misses its aim.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from pathlib import Path

from benchmarks.partitions import changes, faults, large
from benchmarks.peers.systems import JARS

SMALL = {
    "partitions": 16,
    "workers": 3,
    "ttl_ms": 4000,  # the shortest session that this ZooKeeper grants
    "rounds": 1,
    "warm_up": 0,
    "sizes": [4],
    "large_partitions": 100,
}


def main() -> None:
    """Measure the part that was asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=["changes", "faults", "large"], default="changes")
    parser.add_argument("--small", action="store_true", help="defaults that take seconds")
    parser.add_argument("--partitions", type=int, default=256)
    parser.add_argument("--workers", type=int, default=8)
    parser.add_argument("--ttl-ms", type=int, default=10_000, help="of a lease, and of a session")
    parser.add_argument(
        "--time-boundary",
        type=float,
        default=0.0,
        help="seconds that kazoo waits for further changes; its own default is 30",
    )
    parser.add_argument("--rounds", type=int, default=3, help="of two joins, two stops and a death")
    parser.add_argument("--warm-up", type=int, default=3, help="joins and stops before those")
    parser.add_argument("--sizes", type=int, nargs="+", default=[100, 500], help="workers in large")
    parser.add_argument("--large-partitions", type=int, default=10_000)
    if parser.parse_args().small:
        parser.set_defaults(**SMALL)
    asked = parser.parse_args()
    has_zookeeper = shutil.which("java") and all(Path(jar).exists() for jar in JARS.split(":"))
    if asked.only == "changes" and not has_zookeeper:
        parser.error("ZooKeeper is not installed. --help says how to get it")
    with tempfile.TemporaryDirectory(prefix="trex-partitions-") as place:
        part = {"changes": changes, "faults": faults, "large": large}[asked.only]
        part.run(asked, Path(place))


if __name__ == "__main__":
    main()
