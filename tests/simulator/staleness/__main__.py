"""Judge the age of listeners' rings under random faults. Exit code 1: a seed has broken a rule."""

from __future__ import annotations

import argparse
import sys

from tests.simulator.staleness.world import play


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.simulator.staleness", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to play")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    args = parser.parse_args()
    failed, oldest_s, too_low_s = 0, 0.0, 0.0
    for seed in range(args.first, args.first + args.seeds):
        try:
            judge = play(seed)
        except AssertionError as error:
            failed += 1
            print(error, flush=True)
        else:
            oldest_s, too_low_s = max(oldest_s, judge.oldest_s), max(too_low_s, judge.too_low_s)
    print(
        f"{failed} of {args.seeds} seeds failed. In the others, the oldest ring was "
        f"{oldest_s:.1f} s old, and no age was more than {1000 * too_low_s:.0f} ms too low"
    )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
