"""Search all states of small clusters, from the command line.

``python -m tests.search --ballots 3 --slots 2`` searches every order in which three voters can own
three ballots. ``--order AB --next BD --lag none`` also replaces the third voter with a fourth. The
exit code is 0 if no rule was violated. Otherwise it is 1, and the shortest failing schedule is
printed.
"""

from __future__ import annotations

import argparse
import sys

from tests.search.explore import explore
from tests.search.model import Bounds, Model, orders


def main() -> int:
    """Parse, search, print one line per order."""
    parser = argparse.ArgumentParser(prog="python -m tests.search", description=__doc__)
    parser.add_argument("--ballots", type=int, default=3, help="ballots, the first leader's too")
    parser.add_argument("--slots", type=int, default=2, help="slots that are decided")
    parser.add_argument("--order", default="", help="only this order of owners, e.g. ABC")
    parser.add_argument("--blank", action="store_true", help="start from formatted disks")
    parser.add_argument(
        "--lag", choices=("none", "leader", "all"), default="leader", help="see model.py"
    )
    parser.add_argument("--pairs", action="store_true", help="leaders propose runs of two too")
    parser.add_argument("--commands", type=int, default=0, help="only ballots up to this propose")
    parser.add_argument(
        "--next", default="", help="change a voter; owners of ballots then, e.g. BD"
    )
    parser.add_argument("--era-slots", type=int, default=1, help="how many slots after the change")
    parser.add_argument("--depth", type=int, default=0, help="most actions in a row (0: all)")
    parser.add_argument("--cpu-s", type=float, default=0, help="most seconds of CPU for an order")
    args = parser.parse_args()
    chosen = tuple("ABC".index(name) + 1 for name in args.order)
    for owners in (chosen,) if chosen else orders(args.ballots):
        bounds = Bounds(
            owners,
            args.slots,
            not args.blank,
            args.lag,
            args.pairs,
            args.commands,
            tuple("ABCD".index(name) + 1 for name in args.next),
            args.era_slots if args.next else 0,
        )
        report = explore(
            Model(bounds),
            depth_max=args.depth,
            cpu_s_max=args.cpu_s,
            progress=lambda line, bounds=bounds: print(
                f"\r\033[K{bounds}: {line}", end="", file=sys.stderr, flush=True
            ),
        )
        print("\r\033[K", end="", file=sys.stderr)
        print(report.story() if report.violation else report, flush=True)
        if report.violation:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
