"""Thousands of simulated listeners: ``python -m tests.simulator.crowd``.

benchmarks/README.md says what is shipped code, and what is modelled.
"""

from __future__ import annotations

import argparse
import json
from dataclasses import MISSING, fields
from itertools import product
from pathlib import Path

from tests.simulator.crowd import report
from tests.simulator.crowd.world import MORE_SCENARIOS, SCENARIOS, WAYS, Options, simulate

HELP = {
    "rate": "commits a second",
    "seconds": "the least simulated time; the fault comes after 1 s",
    "seconds_max": "when to give up on listeners that are behind",
    "loss": "the share of datagrams that each listener loses in 'loss'",
    "history": "slots before the run; from 16,384 on, new listeners load a snapshot",
    "start_s": "the time over which listeners start in 'start'",
    "closed": "the share of listeners whose firewall lets no other listener connect",
}


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser("python -m tests.simulator.crowd", description=__doc__)
    parser.add_argument("--listeners", type=int, nargs="+", default=[100, 1000, 10_000])
    parser.add_argument("--way", nargs="+", choices=WAYS, default=WAYS)
    scenarios = [*SCENARIOS, *MORE_SCENARIOS]
    parser.add_argument("--scenario", nargs="+", choices=scenarios, default=list(SCENARIOS))
    settings = [each for each in fields(Options) if each.default is not MISSING]
    for each in settings:
        parser.add_argument(
            "--" + each.name.replace("_", "-"),
            type=int if each.type == "int" else float,
            default=each.default,
            help=f"{HELP.get(each.name, '')} (default {each.default})",
        )
    parser.add_argument("--json", action="store_true", help="print a JSON object for each run")
    parser.add_argument("--plot", type=Path, metavar="SVG", help="also write a plot")
    given = parser.parse_args(arguments)
    if min(*given.listeners, given.voters, given.rate) < 1 or not 0 <= given.loss < 1:
        parser.error("--listeners, --voters and --rate must be at least 1, and --loss below 1")
    same = {each.name: getattr(given, each.name) for each in settings}
    rows = []
    if not given.json:
        print(report.HEAD)
    for way, scenario, listeners in product(given.way, given.scenario, given.listeners):
        rows.append(row := simulate(Options(listeners, way, scenario, **same)))
        print(json.dumps(row) if given.json else report.line(row), flush=True)
    if given.plot:
        given.plot.write_text(report.plot(rows))
    return int(any(row["starved"] for row in rows))


if __name__ == "__main__":
    raise SystemExit(main())
