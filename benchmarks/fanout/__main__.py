"""Hundreds of real listeners and thousands of lean ones at real voters, as JSON lines.

    just bench-fanout                                        # the usual runs, listed below
    just bench-fanout rest tools restart --listeners 300     # three scenes on one fleet
    just bench-fanout rest --network relays --releases this last

Each scene has a line, and so has the start of the fleet.

During a fault, a value is written immediately, and then once a second. The scene ends when all real
listeners have a later write and their best way to the stream, and have renewed their leases twice.

`--releases last` runs the last release, and `--releases 0.10.0` the last one without an overflow.
`last-voters` takes only the voters from the last release. `old-listeners` mixes listeners of this
code and of the last release. benchmarks/README.md says what the lean followers leave out.

Figures:
  delay_s           the longest time from a write's acknowledgment until a real listener has
                    applied it. p50_s and p99_s are over all writes and listeners
  late              real listeners that once were over 3 s late
  behind            real listeners that still lack the last write
  ways              how the real listeners get the stream when the scene is over
  lean_streams      lean followers that get the stream
  lean_delay_s      the longest delay of a write that a lean follower had to fetch
  lapsed, ended     leases that ran out by the holder's clock, and that the voters ended
  voter_mb_s        what the busiest voter sends, with headers
  connects          connections that all voters have accepted
  archive_cores     CPU time of the busiest archive, as a share of a core
  followers_cores   the same for all real and lean followers together
  busy              the share of this machine in use. Near 1, the delays measure the machine
  metrics           what the voters' metrics say of followers, summed
  followed_s        in `recovery`, from the start of `trex voters add` until all have a new write.
                    That command takes `added_s`, and the steps before it have taken `prepared_s`
  median_ms         in `uplink`, the median time of a small write
  sent_mbit         in `uplink`, what the leader sends, including what its full link then drops
  timed_out         the first wait that took too long. The exit code is then 1

It needs root, iproute2 and nftables.
"""

from __future__ import annotations

import argparse
import json
import resource
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from benchmarks.apart import Figures, code_of, lines_from
from benchmarks.fanout.fleet import NETWORKS, Fleet
from benchmarks.fanout.scenes import SCENES, start
from benchmarks.fanout.stage import Stage
from benchmarks.fleet.machines import WAIT_S
from trex_paxos import connect_blocking

USUAL = (
    "idle rest tools big restart burst --writes 500",
    "idle rest freeze restart break burst --writes 500 --network relays",
    "idle rest burst --writes 500 --network multicast --listeners 100",
    "kill rolling --leases",
    "recovery --leases",
    "idle deploy burst import --voters 1 --lean 327 --listeners 6",
    "idle deploy burst --voters 1 --lean 994 --listeners 6",
    "commits --lean 997 --listeners 3",
    "uplink --seconds 8 --wait 160",
)
RELEASES = {
    "this": ("this", ["this"]),
    "last": ("last", ["last"]),
    "0.10.0": ("0.10.0", ["0.10.0"]),
    "last-voters": ("last", ["this"]),
    "old-listeners": ("this", ["this", "last"]),
}
"""The code of the voters, and that of the processes of listeners in turn. The tools have the code
of the first listeners."""


def play(asked: argparse.Namespace) -> Iterator[tuple[str, Figures]]:
    """The lines of one new fleet, in the namespaces and the folder of this process."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    fleet = Fleet(asked)
    with connect_blocking(deadline_s=WAIT_S) as client:
        stage = Stage(fleet, client, asked)
        start(stage)
        yield "start", stage.take()
        for scene in asked.scenes:
            SCENES[scene](stage)
            yield scene, stage.take()


def measure(asked: argparse.Namespace, release: str, scratch: Path) -> bool:
    """Print the lines of one fleet. True if all scenes were played, and no wait timed out."""
    voters, listeners = RELEASES[release]
    codes = {each: code_of(each, scratch) for each in {"this", voters, *listeners}}
    inside = {"voters_code": codes[voters], "listeners_releases": listeners, "codes": codes}
    folder = mkdtemp(prefix=f"{release}-{asked.network}-", dir=asked.logs or scratch)
    case = {name: vars(asked)[name] for name in ("network", "voters", "listeners", "lean")}
    played = 0
    for scene, figures in lines_from(__package__, vars(asked) | inside, codes["this"], folder):
        line = {"benchmark": "fanout", "scene": scene, "release": release, **case, **figures}
        print(json.dumps(line), flush=True)
        played += "timed_out" not in figures
    return played == 1 + len(asked.scenes)


def command_line() -> argparse.ArgumentParser:
    """The options, with the lists of scenes, networks and usual runs."""
    lists = [
        "scenes:",
        *(f"  {name:11}{' '.join(scene.__doc__.split())}" for name, scene in SCENES.items()),
        "\nnetworks:",
        *(f"  {name:11}{text}" for name, text in NETWORKS.items()),
        "\nusual runs:",
        *(f"  {run}" for run in USUAL),
    ]
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="\n".join(lists),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenes", nargs="*", help="played in this order; default: the usual runs")
    parser.add_argument("--listeners", type=int, default=300, help="real ones")
    parser.add_argument("--lean", type=int, default=0, help="lean ones, which start first")
    parser.add_argument("--leases", action="store_true", help="each real one also keeps a member")
    parser.add_argument("--voters", type=int, choices=(1, 3, 5, 7), default=3)
    parser.add_argument("--network", choices=NETWORKS, default="firewall")
    parser.add_argument("--releases", nargs="+", choices=RELEASES, default=["this"])
    parser.add_argument("--seconds", type=float, default=6)
    parser.add_argument("--writes", type=int, default=5000)
    parser.add_argument("--rate", type=float, default=200)
    parser.add_argument("--mbit", type=float, default=100)
    parser.add_argument("--break-seconds", type=float, default=12)
    parser.add_argument("--wait", type=float, default=90, help="seconds until a wait times out")
    parser.add_argument("--logs", help="an existing folder in which the logs stay")
    parser.add_argument("--inside", type=json.loads, help=argparse.SUPPRESS)
    return parser


def main() -> int:
    """Read the command line, and play the scenes."""
    parser = command_line()
    asked = parser.parse_args()
    if asked.inside:
        for line in play(argparse.Namespace(**asked.inside)):
            print(json.dumps(line), flush=True)
        return 0
    if unknown := [scene for scene in asked.scenes if scene not in SCENES]:
        parser.error(f"there is no scene {unknown[0]!r}. Choose from: {', '.join(SCENES)}")
    if asked.listeners < 2 or asked.writes < 2:
        parser.error("--listeners and --writes must be at least 2")
    if 0 < asked.lean < asked.voters or ("commits" in asked.scenes and not asked.lean):
        parser.error("--lean must give each voter a follower")
    if "recovery" in asked.scenes and asked.lean:
        parser.error("lean followers download no snapshot, so they cannot follow a recovery")
    if asked.voters == 1 and {"kill", "cable", "rolling", "uplink"} & set(asked.scenes):
        parser.error("the scenes kill, cable, rolling and uplink need at least three voters")
    runs = [asked]
    if not asked.scenes:
        runs = [parser.parse_args([*run.split(), *sys.argv[1:]]) for run in USUAL]
    with TemporaryDirectory() as scratch:
        played = [measure(run, each, Path(scratch)) for run in runs for each in run.releases]
    return int(not all(played))


if __name__ == "__main__":
    sys.exit(main())
