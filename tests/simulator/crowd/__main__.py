"""Thousands of simulated listeners: ``python -m tests.simulator.crowd``.

Five voters commit 200 bytes ten times a second. A run lasts 10 s, or until every listener has the
stream and is up to date. It fails if a listener starves. All runs take a few minutes of one core.

Each cell of the table shows the worst second at the busiest voter with its archive, and the whole
run in brackets. It counts what arrives, even if that is then dropped. "Connects" are SYN packets,
and a "depth" of 1 means that there are no relays. "Last listener" is the longest time from a
commit, or from the start, until all listeners have the slot.

``--listeners 10000 --rate 1 --scenario isolated dead majority all`` loses voters, including the
leader. The "oldest ring" is then the highest age at any listener, without the time in which no
majority could be reached.

- Shipped code runs the learner, the age of the ring, the publisher with its repair cache, the
  roster, the schedule of reports, the choice of mode and of relays, referrals, and the archives'
  bandwidth. All limits have their shipped values.
- The network is modelled. A hop takes 0.5 ms, and an election 1 s. TCP has a backlog, repeats a SYN
  after 1 s, and turns a loss into 200 ms of delay.
- Admission to archives and relays, their responses, and the loop that searches for a relay are
  imitated. New listeners start within 1 s, and load a snapshot of 256 KiB and 100 slots. Relays die
  without closing their connections. With multicast, a tenth of all listeners die, at 1 % loss.
- To save time, the listeners that have missed nothing share one learner and one age. Voters,
  archives and multicast listeners share one roster.
- The simulation leaves out cryptography, CPU time, the capacity of links, the quiet stream, traffic
  between archives, and listeners that do not relay or report. A listener's HTTP service and etcd
  endpoint are therefore not simulated, and each counts as a further listener.

``benchmarks.listeners.simulated`` compares the simulation with real processes.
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
    parser = argparse.ArgumentParser(
        "python -m tests.simulator.crowd",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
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
