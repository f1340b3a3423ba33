"""Overload, sick links and sick disks, as JSON lines. It needs root.

    just bench-links                                       # everything: about four hours
    just bench-links burst --systems voters --mbit 25      # one figure: half a minute
    just bench-links loss --systems voters old-voters --loss 10 --callers 1 --bytes 256
    just bench-links commits --systems voters old-voters --old 0.7.0 --servers 5 --rounds 3

Each server has a network namespace, and each line a new cluster. The `old-` systems are the last
release, or that of `--old`. A scene runs with each combination of its settings, and a flag replaces
a setting. After the lines of a combination come this checkout's figures divided by the others'.

Figures (null means never):
  small_before_ms, small_during_ms   the median of another client's small writes
  small_after_ms                     the same, 10 to 14 s after the trouble. A burst's trouble
                                     ends when its data could have passed
  normal_after_s                     from that end until small writes are normal
  sent_by_needed                     the bytes that all servers sent, by the needed copies
  useful_share                       of the leader's uplink during the overload, for answered writes
  failed, small_failed               writes without success by their deadline
  reads_failed                       the same for linearizable reads
  leases_lost                        of `holders`, with 10 s. Without: of three, with 3, 5 and 10 s
  pause_s                            the longest time in which no write was answered
  grown_mib, others_grown_mib        the most memory that the sick server gained, and a follower
  callers_cpu_s                      of the one process of all clients, which can be the limit
  answered_share                     of the writes that the link can carry, in the last 10 s
  load                               of this machine: above its cores, times mean little

For sent_by_needed and useful_share, 1.0 is ideal. sick.py explains the scenes of partial failures.

Several runs can go side by side, since each has its own namespaces and directory, but their times
then mean little. If load is far above the number of cores, the same is true of elections, and of
the lost leases of many holders.

It needs iproute2 and etcd-server. Some scenes need nftables, strace, vde-switch, vde-wirefilter,
e2fsprogs, FUSE and loop devices.
"""

from __future__ import annotations

import argparse
import itertools
import json
import logging
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory, mkdtemp
from typing import NoReturn

import uvloop

from benchmarks.links import download, ordinary, overloads, sick
from benchmarks.links.disks import make_disks
from benchmarks.links.network import make_hosts
from benchmarks.links.stage import Figures, Stage
from benchmarks.links.systems import Engines, Etcd, Voters
from tests.helpers.releases import LAST, ROOT, VERSIONS, check_out, environment_of, versions_from

UNSHARE = ("unshare", "--net", "--pid", "--mount-proc", "--kill-child")
"""When the first process of these namespaces ends, the kernel ends all others."""
OLD = "old-"
RELEASES = {number: VERSIONS[number] for number in versions_from("0.7.0")}
KINDS = {"voters": Voters, "engines": Engines, "etcd": Etcd}
SYSTEMS = ("voters", "old-voters", "engines", "old-engines", "etcd")
SETTINGS = {
    "servers": "how many",
    "mbit": "the rate of a limited link, in Mbit/s",
    "bytes": "of a value",
    "mb": "of a burst, an import or a catch-up",
    "seconds": "of the trouble or the measurement",
    "deadline": "of a write, in seconds",
    "rate": "writes a second",
    "callers": "that share a client",
    "loss": "percent of the packets between servers",
    "holders": "clients with a lease each",
    "clients": "that share the load",
    "down": "servers that are killed first",
    "disk": "the rate of each disk, in MB/s",
    "slots": "between two snapshots",
}
LARGE = {"bytes": [50_000]}
SICK = {"servers": [5], "holders": [1], "seconds": [36]}
CROWDS = {"holders": [1, 50, 200]}
DISKS = SICK | {"disk": [1000]}
BOTH_SIZES = {"bytes": [100, 50_000]}
Scene = Callable[[Stage], Awaitable[None]]
SCENES: dict[str, tuple[Scene, dict[str, list[float]]]] = {
    "burst": (overloads.burst, LARGE | {"mbit": [25, 100], "mb": [4]}),
    "import": (overloads.bulk_import, LARGE | {"mbit": [100], "mb": [20]}),
    "catch-up": (overloads.catch_up, {"bytes": [10_000], "mbit": [2], "mb": [4]}),
    "download": (download.needed, LARGE | {"mbit": [10], "mb": [20], "deadline": [5]}),
    "twice": (overloads.twice, LARGE | {"mbit": [25], "seconds": [20], "deadline": [5, 10]}),
    "large-command": (overloads.large_command, {"bytes": [1_000_000], "mbit": [7]}),
    "slow-voter": (overloads.slow_voter, LARGE | {"servers": [5], "mbit": [2], "seconds": [20]}),
    "slow-syncs": (overloads.slow_syncs, LARGE | {"seconds": [20]}),
    "sites": (overloads.sites, LARGE | {"seconds": [20], "rate": [4], "loss": [1]}),
    "commits": (
        ordinary.commits,
        {"bytes": [256], "callers": [1, 64], "loss": [0], "seconds": [5]},
    ),
    "loss": (
        ordinary.commits,
        {"bytes": [256, 50_000], "callers": [1, 8], "loss": [1, 10], "seconds": [15]},
    ),
    "failover": (ordinary.failover, {}),
    "partition": (ordinary.partition, {"seconds": [60]}),
    "pause": (ordinary.pause, {"seconds": [60]}),
    "needed-again": (ordinary.needed_again, {"seconds": [60]}),
    "unreachable": (sick.unreachable, SICK | CROWDS),
    "closed-port": (sick.closed_port, SICK | CROWDS),
    "site-link": (sick.site_link, SICK | CROWDS),
    "relay-killed": (sick.relay_killed, SICK | {"holders": [50, 200]}),
    "no-tcp": (sick.no_tcp, SICK | LARGE | {"down": [0, 2]}),
    "all-disks": (sick.all_disks, DISKS | {"seconds": [40]}),
    "leader-disk": (sick.leader_disk, DISKS | LARGE | {"seconds": [300]}),
    "follower-disk": (sick.follower_disk, DISKS | LARGE | {"seconds": [300]}),
    "snapshot": (sick.snapshot, SICK | LARGE | {"disk": [10], "mb": [30], "slots": [1000]}),
    "lasting": (sick.lasting, SICK | LARGE | {"seconds": [40], "mbit": [25], "clients": [1, 10]}),
    "leader-killed": (sick.leader_killed, SICK | CROWDS | {"seconds": [15]}),
    "leader-unplugged": (sick.leader_unplugged, SICK | CROWDS | {"seconds": [15]}),
    "lossy-leader": (sick.lossy_leader, SICK | BOTH_SIZES | {"loss": [20]}),
    "far-leader": (sick.far_leader, SICK | BOTH_SIZES),
    "starved-leader": (sick.starved_leader, SICK),
}
WITHOUT_ENGINES = ("unreachable", "closed-port", "site-link", "relay-killed", "snapshot")
"""An engine's callers use no link, and its snapshots are not due by slots."""
Case = dict[str, object]
"""A scene and one combination of its settings."""


async def measure(asked: argparse.Namespace) -> NoReturn:
    """Play one scene on a new cluster, in the namespaces and the folder of this process. Then
    print its figures, and end the process."""
    logging.basicConfig(filename="clients.log", format="%(asctime)s %(message)s")
    async with AsyncExitStack() as opened:
        hosts = make_hosts(asked.servers)
        disks = make_disks(hosts, asked.disk) if "disk" in asked else {}
        system = KINDS[asked.system.removeprefix(OLD)](hosts, opened)
        if "slots" in asked:
            system.snapshot_every(asked.slots)
        for voter in system.hosts:
            system.start(voter)
        await system.leader()
        stage = Stage(system, asked, disks)
        await SCENES[asked.scene][0](stage)
        print(json.dumps(stage.figures), flush=True)
        os._exit(0)  # closing would take a whole deadline for each client that is cut off


def measure_apart(case: Case, system: str, code: Path, folder: Path) -> Figures | None:
    """Run ``measure`` in new namespaces, with the product in ``code``. None if that has failed."""
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": f"{environment_of(code)['PYTHONPATH']}:{ROOT}",
        "PYTHONDONTWRITEBYTECODE": "",
    }
    inside = json.dumps(case | {"system": system})
    ran = subprocess.run(
        [*UNSHARE, sys.executable, "-m", "benchmarks.links", "--inside", inside],
        cwd=mkdtemp(prefix=f"{case['scene']}-{system}-", dir=folder),
        env=environment,
        stdout=subprocess.PIPE,
        check=False,
    )
    return None if ran.returncode else json.loads(ran.stdout)


def cases(asked: argparse.Namespace) -> Iterator[Case]:
    """Each scene that was asked for, with each combination of its settings."""
    for scene in asked.scenes:
        usual = {"servers": [3]} | SCENES[scene][1]
        chosen = [getattr(asked, name) or values for name, values in usual.items()]
        for values in itertools.product(*chosen):
            settings = dict(zip(usual, values, strict=True))
            old = {"old": asked.old} if asked.old else {}
            yield {"scene": scene, **settings, **old, "at_follower": asked.at_follower}


def medians(rounds: list[Figures]) -> Figures:
    """The median of each figure. None if it was "never" in any round."""
    columns = {name: [figures[name] for figures in rounds] for name in rounds[0]}
    return {name: None if None in some else median(some) for name, some in columns.items()}


def ratios(ours: Figures, theirs: Figures) -> Figures:
    """Our figures divided by theirs, where both have one and theirs is not 0."""
    return {
        name: figure / theirs[name]
        for name, figure in ours.items()
        if figure is not None and theirs.get(name)
    }


def show(case: Case, system: str, figures: Figures) -> None:
    """Print one line."""
    rounded = {name: figure and round(figure, 3) for name, figure in figures.items()}
    print(json.dumps({"benchmark": "links", **case, "system": system, **rounded}), flush=True)


def compare(asked: argparse.Namespace, scratch: Path) -> int:
    """Print the lines of all cases. Returns 1 if a run has failed."""
    has_old = any(system.startswith(OLD) for system in asked.systems)
    old_code = check_out(RELEASES.get(asked.old, LAST), scratch / "code") if has_old else ROOT
    exit_code = 0
    for case in cases(asked):
        rounds: dict[str, list[Figures]] = {}
        for system in asked.systems * asked.rounds:
            if system.endswith("engines") and case["scene"] in WITHOUT_ENGINES:
                continue
            code = old_code if system.startswith(OLD) else ROOT
            figures = measure_apart(case, system, code, asked.logs or scratch)
            if figures is None:
                print(f"{system} has failed in {case}. Use --logs to keep logs.", file=sys.stderr)
                exit_code = 1
                continue
            rounds.setdefault(system, []).append(figures)
            show(case, system, figures | {"load": os.getloadavg()[0]})
        found = {system: medians(some) for system, some in rounds.items()}
        for ours in ("voters", "engines"):
            for theirs in (OLD + ours, "etcd"):
                if ours in found and theirs in found:
                    show(case, f"{ours} / {theirs}", ratios(found[ours], found[theirs]))
    return exit_code


def number(text: str) -> float:
    """A setting. It stays an integer if it is written as one."""
    return float(text) if "." in text else int(text)


def main() -> int:
    """Read the command line, and run the scenes."""
    scenes = [f"  {name:18}{play.__doc__} {usual}" for name, (play, usual) in SCENES.items()]
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="\n".join(["scenes:", *scenes]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenes", nargs="*", default=list(SCENES), help="default: all")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--old", choices=RELEASES, help="the release of the old- systems")
    parser.add_argument("--rounds", type=int, default=1, help="in turns; ratios are of medians")
    for name, meaning in SETTINGS.items():
        parser.add_argument(f"--{name}", nargs="+", type=number, metavar="N", help=meaning)
    parser.add_argument(
        "--at-follower", action="store_true", help="call an engine or etcd that must forward"
    )
    parser.add_argument("--logs", type=Path, help="an existing folder in which the logs stay")
    parser.add_argument("--inside", type=json.loads, help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if unknown := [scene for scene in asked.scenes if scene not in SCENES]:
        parser.error(f"there is no scene {unknown[0]!r}. Choose from: {', '.join(SCENES)}")
    if asked.inside:
        uvloop.run(measure(argparse.Namespace(**asked.inside)))
    with TemporaryDirectory() as scratch:
        return compare(asked, Path(scratch))


if __name__ == "__main__":
    sys.exit(main())
