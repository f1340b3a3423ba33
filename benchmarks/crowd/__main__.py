"""Thousands of holders with leases of 10 s at real voters, as JSON lines. It needs root.

    just bench-crowd                                   # the usual runs, which are listed below
    just bench-crowd kill cable --holders 5000         # two scenes on one crowd
    just bench-crowd rest kill --releases this last    # also with the last release

Each scene has a line. So has the time "after" it, until the crowd is calm enough for the next.

The scenes share one crowd, which joins a few holders at a time, as quickly as the leader responds.
A fault lasts until each holder has renewed twice, and is then undone. The next scene begins when
all holders have their connections, and no voter reports a crowd. In `cut`, each affected holder
costs the leader two TLS handshakes, because it connects through a follower.

The release `last` has the last release's voters and real clients, and lean holders that follow its
rules. `last-voters` and `last-holders` mix the two releases. benchmarks/README.md says what the
lean holders leave out.

Figures (`real_` is the same for the real clients):
  lapsed            holders whose lease ran out by their own clock, which ends a lock
  ended             holders whose lease the voters ended, which marks a member as down
  timed_out         the wait that took too long. Holders that have not `renewed` may then have
                    lost a lease without knowing it. The next scene gets a new crowd
  renewed_s         until each holder has had a renewal that it asked for after the fault
  joined_s          until all lean holders, all real ones, and each program have joined
  down_s            from the death of holders until their members are down
  followed_s        in `recovery`, until each holder has renewed. `trex voters add` takes `added_s`
                    of that, and the steps before it have taken `prepared_s`
  commit_ms         the median time of a commit during a flood; `each.reads` counts its reads
  gave_up           the exit code of each program that has ended instead
  gap_s             the longest time from asking for a renewal until the answer to the next.
                    A lease lapses at 8.3
  each              connects, handshakes and other events, for each holder
  leader_cores      CPU time of the last leader's voting process, as a share of a core
  crowd_cores       the same for the lean holders. Near 1, they are the limit themselves
  load              of this machine: far above its cores, the figures mean little

It needs Go, iproute2 and nftables. The scene `idle` needs etcd-server.
"""

from __future__ import annotations

import argparse
import itertools
import json
import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from benchmarks.apart import code_of, lines_from
from benchmarks.crowd.cluster import Cluster
from benchmarks.crowd.holders import lean_holders, real_holders
from benchmarks.crowd.idle import idle
from benchmarks.crowd.scenes import SCENES, ramp
from benchmarks.crowd.stage import Figures, Stage

USUAL = (
    "rest break kill hand-over cable freeze rolling restart-and-kill cold-start --holders 5000",
    "rest kill --holders 5000 --releases last",
    "cut break fleet-restart cold-start --holders 3000",
    "recovery --holders 3000",
    "deaths slow-cut --holders 3000 --releases this last",
    "slow-cut --holders 3000 --one-certificate",
    "flood-of-few flood --holders 5000 --releases this last",
    "kill --holders 2000 --voters 5",
    "idle --voters 5 --releases this last",
)
"""`break` comes early, so that its leader's first minute passes while the holders join."""
RELEASES = {
    "this": ("this", "this"),
    "last": ("last", "last"),
    "last-voters": ("last", "this"),
    "last-holders": ("this", "last"),
}
"""The code of the voters, and that of the holders."""
COMPARED = {
    "rest": ("leader_cores", "leader_mib"),
    "idle": ("voters_cores",),
    "deaths": ("down_s",),
    "flood": ("commit_ms",),
    "flood-of-few": ("commit_ms",),
}
FLEET = 256


def play(asked: argparse.Namespace) -> Iterator[tuple[str, Figures]]:
    """The lines of one new cluster, in the namespaces and the folder of this process. They end
    early if a wait times out."""
    if asked.scenes == ["idle"]:
        yield "idle", {"holders": 0} | idle(asked.voters, asked.voters_code)
        return
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    cluster = Cluster(asked.voters, asked.voters_code)
    is_shared = asked.one_certificate
    lean = lean_holders(asked.holders, cluster.config, asked.lean, shares_certificate=is_shared)
    has_spares = asked.holders >= FLEET and cluster.counts_clients()
    real = real_holders(asked.real)
    stage = Stage(cluster, lean, real, has_spares, asked.break_seconds, asked.wait)
    line, steps = "ramp", ramp(stage)
    try:
        next(steps)
        yield line, stage.take()
        for scene in asked.scenes:
            line = f"after {line}"
            next(steps, None)
            stage.wait_calm()
            yield line, stage.take()
            line, steps = scene, SCENES[scene](stage)
            next(steps)
            yield line, stage.take()
    except TimeoutError as error:
        yield line, {"timed_out": str(error)} | stage.take()


def play_apart(
    asked: argparse.Namespace, scenes: list[str], release: str, scratch: Path
) -> Iterator[Figures]:
    """Run :func:`play` in new namespaces."""
    voters_code, holders_code = (code_of(each, scratch) for each in RELEASES[release])
    inside = {"scenes": scenes, "voters_code": voters_code, "lean": str(scratch / "lean")}
    folder = mkdtemp(prefix=f"{release}-{asked.holders}-", dir=asked.logs or scratch)
    case = {"holders": asked.holders, "voters": asked.voters, "release": release}
    for scene, figures in lines_from(
        "benchmarks.crowd", vars(asked) | inside, holders_code, folder
    ):
        yield {"scene": scene, **case, **figures}


def lines_of(asked: argparse.Namespace, release: str, scratch: Path) -> Iterator[Figures]:
    """Play all scenes that were asked for, on as few crowds as possible."""
    left = list(asked.scenes)
    while left:
        before = len(left)
        for line in play_apart(asked, left.copy(), release, scratch):
            if line["scene"] == left[0]:
                del left[0]
            yield line
        if len(left) == before:
            yield {"scene": left[0], "release": release, "not_played": left}
            return


def ratios(lines: list[Figures]) -> Iterator[Figures]:
    """The costs of this checkout, divided by those of the last release."""
    case = ("scene", "holders", "voters")
    played = (line for line in lines if not line.keys() & {"not_played", "timed_out"})
    measured = [line for line in played if line["scene"] in COMPARED]
    for ours, theirs in itertools.product(measured, repeat=2):
        is_pair = (ours["release"], theirs["release"]) == ("this", "last")
        if is_pair and all(ours[name] == theirs[name] for name in case):
            found = {name: round(ours[name] / theirs[name], 3) for name in COMPARED[ours["scene"]]}
            yield {name: ours[name] for name in case} | {"release": "this / last"} | found


def show(line: Figures) -> None:
    """Print one line."""
    print(json.dumps({"benchmark": "crowd", **line}), flush=True)


def measure(runs: list[argparse.Namespace], scratch: Path) -> int:
    """Print the lines of all runs. Returns 1 if a scene could not be played."""
    sources = sorted(Path(__file__).with_name("lean").glob("*.go"))
    subprocess.run(["go", "build", "-o", scratch / "lean", *sources], check=True)
    lines = []
    for asked in runs:
        for release in asked.releases:
            for line in lines_of(asked, release, scratch):
                show(line)
                lines.append(line)
    for line in ratios(lines):
        show(line)
    return int(any("not_played" in line for line in lines))


def main() -> int:
    """Read the command line, and play the scenes."""
    known = SCENES | {"idle": idle}
    scenes = [f"  {name:18}{scene.__doc__}" for name, scene in known.items()]
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="\n".join(["scenes:", *scenes, "\nusual runs:", *(f"  {run}" for run in USUAL)]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("scenes", nargs="*", help="played in this order; default: the usual runs")
    parser.add_argument("--holders", type=int, default=3000, help="lean ones")
    parser.add_argument("--real", type=int, default=10, help="real clients beside them")
    parser.add_argument("--voters", type=int, choices=(3, 5, 7), default=3)
    parser.add_argument("--releases", nargs="+", choices=RELEASES, default=["this"])
    parser.add_argument("--one-certificate", action="store_true", help="for all lean holders")
    parser.add_argument("--break-seconds", type=float, default=3)
    parser.add_argument("--wait", type=float, default=240, help="seconds until a wait times out")
    parser.add_argument("--logs", help="an existing folder in which the logs stay")
    parser.add_argument("--inside", type=json.loads, help=argparse.SUPPRESS)
    asked = parser.parse_args()
    if asked.inside:
        for line in play(argparse.Namespace(**asked.inside)):
            print(json.dumps(line), flush=True)
        return 0
    if unknown := [scene for scene in asked.scenes if scene not in known]:
        parser.error(f"there is no scene {unknown[0]!r}. Choose from: {', '.join(known)}")
    if "idle" in asked.scenes and len(asked.scenes) > 1:
        parser.error("the scene idle has no holders, so it needs a run of its own")
    if min(asked.holders, asked.real) < 1:
        parser.error("--holders and --real must be at least 1")
    runs = [asked]
    if not asked.scenes:
        runs = [parser.parse_args([*run.split(), *sys.argv[1:]]) for run in USUAL]
    with TemporaryDirectory() as scratch:
        return measure(runs, Path(scratch))


if __name__ == "__main__":
    sys.exit(main())
