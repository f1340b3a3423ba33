"""Workers that share partitions, beside kazoo's SetPartitioner on ZooKeeper, as JSON lines.

    python -m benchmarks.partitions [--only changes|days|faults|large] [--small]
    python -m benchmarks.partitions --only days [--day NAME ...] [--release COMMIT]

``changes``: 256 partitions, and a process for each of 8 workers. The eighth worker joins, one is
stopped, and one is killed. A partition is interrupted from the end of its work at one worker until
its start at the next. It needs Debian's ZooKeeper, of which no service is started:
`apt-get install libzookeeper-java libslf4j-java libsnappy-java default-jre-headless`.

``days``, only if asked for: four workers on 24 partitions, whose program is written for version
0.4.0. All days run at once, for five minutes. "Work done" is the time in which the functions work,
over partitions times time. A time of null means never, within ``waited_s``.

    raises              each call works for 12 s, and then raises
    deadly              one partition kills each process that takes it; a restart takes 1 s
    deadly-fixed-names  the same, and a worker keeps its name
    slow-deployments    four times, each worker gets SIGTERM and is replaced, one every 15 s
    late-deployments    the same, but each new worker starts 11 s after the signal
    quick-deployments   one every 3 s, and each new worker starts at once
    newcomer            a crash loop, then all lose their database, then a healthy worker joins
    outage              the database is down for two minutes; the figures count from its return
    crash-loop          a fourth worker is killed 0.5 s after each join
    no-database         one of two workers has no database

A busy machine starts workers slowly. That makes a crash loop milder (compare ``deaths``), and can
leave one worker alone in a quick deployment. Run such a day again by itself.

``faults`` are the last two days.

``large``, only if asked for: 100 workers start at once on 10,000 partitions, and then 500. Each
group then rests, and should write no slot. Last, one more worker joins and stops.

A ratio above 1 misses its aim.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from pathlib import Path

from benchmarks.partitions import changes, days, large
from benchmarks.peers.systems import JARS

SMALL = {
    "partitions": 16,
    "workers": 3,
    "ttl_ms": 4000,  # the shortest session that this ZooKeeper grants
    "rounds": 1,
    "warm_up": 0,
    "sizes": [4],
    "large_partitions": 100,
    "scale": 0.05,
}
PARTS = {"changes": changes, "days": days, "faults": days, "large": large}


def main() -> None:
    """Measure the part that was asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=PARTS, default="changes")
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
    parser.add_argument("--day", nargs="+", action="extend", choices=days.DAYS, metavar="NAME")
    parser.add_argument("--release", metavar="COMMIT", help="whose code the days' workers run")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the length of a day")
    if PARTS[parser.parse_args().only] is days:
        parser.set_defaults(partitions=days.PARTITIONS)
    if parser.parse_args().small:
        parser.set_defaults(**SMALL)
    asked = parser.parse_args()
    if (asked.day or asked.release) and PARTS[asked.only] is not days:
        parser.error("--day and --release need --only days")
    has_zookeeper = shutil.which("java") and all(Path(jar).exists() for jar in JARS.split(":"))
    if asked.only == "changes" and not has_zookeeper:
        parser.error("ZooKeeper is not installed. --help says how to get it")
    with tempfile.TemporaryDirectory(prefix="trex-partitions-") as place:
        PARTS[asked.only].run(asked, Path(place))


if __name__ == "__main__":
    main()
