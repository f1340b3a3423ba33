"""The engine beside PySyncObj and five ordinary voters, as JSON lines.

    just bench-engine [--seconds 2] [--rounds 3]     # the three systems in turns, and their ratios
    just bench-engine --only engine --rounds 1       # one system
    just bench-engine --settings 1ms                 # do not look for PySyncObj's best setting
    just bench-engine --only growth [--commands 1000000]
    just bench-engine --only catch-up [--state-mib 100]

The files go to the temporary directory. Set TMPDIR if that is not on a real disk.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable, Mapping
from functools import partial
from statistics import median

from benchmarks.engine import size, syncobj, voter
from benchmarks.engine.speed import Figures, turn_of_library, turn_of_voters

SYSTEMS = ("engine", "pysyncobj", "voters")


def report(what: str, found: Mapping[str, object]) -> None:
    """Print one line."""
    print(json.dumps({"what": what, **found}), flush=True)


def turn_of_syncobj(setting: str, seconds: float) -> Figures:
    """A turn of PySyncObj with the setting of this name."""
    return turn_of_library(partial(syncobj.run, syncobj.SETTINGS[setting]), seconds)


def best_setting(settings: list[str], seconds: float) -> str:
    """The setting with which PySyncObj commits most."""
    if len(settings) == 1:
        return settings[0]
    rates = {}
    for setting in settings:
        found = turn_of_syncobj(setting, seconds)
        report("pysyncobj trial", {"setting": setting} | found)
        rates[setting] = found["commits_per_s"]
    return max(settings, key=lambda setting: rates[setting])


def compare(asked: argparse.Namespace) -> None:
    """Let the systems take turns. A ratio is the median of those of the rounds."""
    turns: dict[str, Callable[[float], Figures]] = {}
    if "engine" in asked.only:
        turns["engine"] = partial(turn_of_library, voter.run)
    if "pysyncobj" in asked.only:
        setting = best_setting(asked.settings, asked.seconds / 2)
        turns[f"pysyncobj {setting}"] = partial(turn_of_syncobj, setting)
    if "voters" in asked.only:
        turns["voters"] = turn_of_voters

    rates: dict[str, list[float]] = {name: [] for name in turns}
    for _ in range(asked.rounds):
        for name, turn in turns.items():
            found = turn(asked.seconds)
            report(name, found)
            rates[name].append(found["commits_per_s"])
    if ours := rates.pop("engine", None):
        for name, theirs in rates.items():
            ratios = [round(our / their, 2) for our, their in zip(ours, theirs, strict=True)]
            report(f"engine / {name}", {"ratio": round(median(ratios), 2), "rounds": ratios})


def main() -> None:
    """Measure what was asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parts = [*SYSTEMS, "growth", "catch-up"]
    settings = list(syncobj.SETTINGS)
    parser.add_argument("--only", nargs="+", choices=parts, default=SYSTEMS)
    parser.add_argument("--seconds", type=float, default=2.0, help="of full load in a turn")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--settings", nargs="+", choices=settings, default=settings)
    parser.add_argument("--commands", type=int, default=1_000_000)
    parser.add_argument("--state-mib", type=int, default=100)
    asked = parser.parse_args()
    if min(asked.seconds, asked.rounds, asked.commands, asked.state_mib) <= 0:
        parser.error("--seconds, --rounds, --commands and --state-mib must be greater than 0")
    compare(asked)
    if "growth" in asked.only:
        for found in size.growth(asked.commands):
            report("growth", found)
    if "catch-up" in asked.only:
        report("catch-up", size.catch_up(asked.state_mib, asked.seconds))


if __name__ == "__main__":
    main()
