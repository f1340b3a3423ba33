"""The engine beside PySyncObj and the engines of earlier releases, as JSON lines.

    just bench-engine [--seconds 2] [--rounds 3]     # all systems in turns, and their ratios
    just bench-engine --only engine --callers 64     # one system at one load
    just bench-engine --only default 0.9.0 blocking 0.9.0-blocking    # the default settings
    just bench-engine --only default 0.14.0          # beside the last release
    just bench-engine --only engine 0.14.0-engine --figure processor_us    # CPU time of a commit
    just bench-engine --only waiters 0.9.0 blocking-waiters 0.9.0-blocking    # with 100 waiters
    just bench-engine --settings 1ms                 # do not look for PySyncObj's best setting
    just bench-engine --only arrivals                # independent callers, at half of the capacity
    just bench-engine --only growth [--commands 1000000]
    just bench-engine --only catch-up [--state-mib 100]
    just bench-engine --only deploy [--state-mib 100]    # close all voters, and start them again

`engine` has TcpNetwork, FileStorage and append_in_loop, and `default` lacks the last. `0.7.0` has
SqliteStorage and plain TCP. `blocking` is open_engine_blocking with its defaults. The files go to
the temporary directory. Set TMPDIR if that is not on a real disk.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from unittest.mock import patch

from benchmarks.engine import size, syncobj, voter
from benchmarks.engine.group import Program
from benchmarks.engine.speed import Figures, turn_of_arrivals, turn_of_library
from benchmarks.engine.work import CALLERS
from tests.helpers.releases import VERSIONS, check_out

ENGINES = ("engine", "default", "0.7.0")
SYSTEMS = (*ENGINES, "pysyncobj")
"""What runs unless ``--only`` is given."""
RELEASES = {
    "0.7.0": VERSIONS["0.7.0"],
    "0.8.0": VERSIONS["0.8.0"],
    "0.8.0-blocking": VERSIONS["0.8.0"],
    "0.9.0": VERSIONS["0.9.0"],
    "0.9.0-blocking": VERSIONS["0.9.0"],
    "0.13.0": VERSIONS["0.13.0"],
    "0.14.0": VERSIONS["0.14.0"],
    "0.14.0-engine": VERSIONS["0.14.0"],
}
BEFORE = {
    "default": "0.9.0",
    "waiters": "0.9.0",
    "blocking": "0.9.0-blocking",
    "blocking-waiters": "0.9.0-blocking",
}
"""The same settings in the earlier release."""
Turn = Callable[[Program], Figures]


def report(what: str, found: Mapping[str, object]) -> None:
    """Print one line."""
    print(json.dumps({"what": what, **found}), flush=True)


def turn_of_engine(setting: str, turn: Turn, old_code: Path) -> Figures:
    """A turn of an engine. Its processes take their search path from this one."""
    path = []
    if setting in RELEASES:
        folder = old_code / RELEASES[setting]
        if not folder.exists():
            check_out(RELEASES[setting], folder)
        path = [str(folder / "src")]
    with patch.object(sys, "path", path + sys.path):
        return turn(partial(voter.run, setting=setting))


def best_setting(settings: list[str], callers: int, seconds: float) -> str:
    """The setting with which PySyncObj commits most for this number of callers."""
    if len(settings) == 1:
        return settings[0]
    rates = {}
    for setting in settings:
        found = turn_of_library(partial(syncobj.run, syncobj.SETTINGS[setting]), callers, seconds)
        report("pysyncobj trial", {"setting": setting, "callers": callers} | found)
        rates[setting] = found["commits_per_s"]
    return max(settings, key=lambda setting: rates[setting])


def take_turns(
    turns: dict[str, Callable[[], Figures]], load: Figures, rounds: int, figure: str
) -> None:
    """Report each turn, the medians, and the ratios of ``figure`` to that of the same settings
    in the earlier release, if that takes part, and else to that of the last system."""
    found: dict[str, list[Figures]] = {name: [] for name in turns}
    for _ in range(rounds):
        for name, turn in turns.items():
            found[name].append(turn())
            report(name, load | found[name][-1])
    for name, each in found.items():
        last = BEFORE[name] if BEFORE.get(name) in turns else list(turns)[-1]
        medians = {key: median(figures[key] for figures in each) for key in each[0]}
        pairs = zip(each, found[last], strict=True)
        ratios = [round(ours[figure] / theirs[figure], 2) for ours, theirs in pairs]
        report(f"{name} / {last}", load | medians | {"ratio": median(ratios), "rounds": ratios})


def compare(asked: argparse.Namespace, callers: int, old_code: Path) -> None:
    """Let the systems take turns with this number of callers."""
    turn = partial(turn_of_library, callers=callers, seconds=asked.seconds)
    engines = [name for name in voter.SETTINGS if name in asked.only]
    turns = {name: partial(turn_of_engine, name, turn, old_code) for name in engines}
    if "pysyncobj" in asked.only:
        setting = best_setting(asked.settings, callers, asked.seconds / 2)
        program = partial(syncobj.run, syncobj.SETTINGS[setting])
        turns[f"pysyncobj {setting}"] = partial(turn, program)
    if turns:
        take_turns(turns, {"callers": callers}, asked.rounds, asked.figure)


def compare_arrivals(asked: argparse.Namespace, old_code: Path) -> None:
    """Compare the p99 of independent callers, at half of what 0.7.0 commits for CALLERS."""
    full = partial(turn_of_library, callers=CALLERS, seconds=asked.seconds)
    per_s = round(turn_of_engine("0.7.0", full, old_code)["commits_per_s"] / 2)
    turn = partial(turn_of_arrivals, per_s=per_s, seconds=asked.seconds)
    turns = {name: partial(turn_of_engine, name, turn, old_code) for name in ENGINES}
    take_turns(turns, {"arrivals_per_s": per_s}, asked.rounds, "p99_ms")


def main() -> None:
    """Measure what was asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parts = [*voter.SETTINGS, "pysyncobj", "arrivals", "growth", "catch-up", "deploy"]
    settings = list(syncobj.SETTINGS)
    parser.add_argument("--only", nargs="+", choices=parts, default=SYSTEMS)
    parser.add_argument("--callers", nargs="+", type=int, default=[1, CALLERS, 512])
    parser.add_argument("--seconds", type=float, default=2.0, help="of full load in a turn")
    parser.add_argument("--rounds", type=int, default=3)
    figures = ["commits_per_s", "processor_us"]
    parser.add_argument("--figure", choices=figures, default=figures[0], help="for the ratios")
    parser.add_argument("--settings", nargs="+", choices=settings, default=settings)
    parser.add_argument("--commands", type=int, default=1_000_000)
    parser.add_argument("--state-mib", type=int, default=100)
    asked = parser.parse_args()
    if min(asked.seconds, asked.rounds, asked.commands, asked.state_mib, *asked.callers) <= 0:
        parser.error("All numbers must be greater than 0")
    with TemporaryDirectory() as old_code:
        for callers in asked.callers:
            compare(asked, callers, Path(old_code))
        if "arrivals" in asked.only:
            compare_arrivals(asked, Path(old_code))
    if "growth" in asked.only:
        for found in size.growth(asked.commands):
            report("growth", found)
    if "catch-up" in asked.only:
        report("catch-up", size.catch_up(asked.state_mib, asked.seconds))
    if "deploy" in asked.only:
        report("deploy", size.deploy(asked.state_mib))


if __name__ == "__main__":
    main()
