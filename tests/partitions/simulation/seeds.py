"""Run many seeds, and print how often each case has occurred. The first fault ends the run."""

import argparse
from collections import Counter


def main(package, simulate):
    """The command ``python -m package``."""
    parser = argparse.ArgumentParser(prog=f"python -m {package}", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1000, help="how many seeds")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--trace", action="store_true", help="print all events and changes")
    options = parser.parse_args()
    seen: Counter[str] = Counter()
    for seed in range(options.first, options.first + options.seeds):
        seen += simulate(seed, print if options.trace else None)
    for case, times in sorted(seen.items()):
        print(f"{times:>10} {case}")
