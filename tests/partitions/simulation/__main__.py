"""Run many seeds, and print how often each case has occurred. The first fault ends the run."""

import argparse
from collections import Counter

from tests.partitions.simulation.scenes import simulate

parser = argparse.ArgumentParser(prog="python -m tests.partitions.simulation", description=__doc__)
parser.add_argument("--seeds", type=int, default=1000, help="how many seeds")
parser.add_argument("--first", type=int, default=0, help="the first seed")
parser.add_argument("--trace", action="store_true", help="print all events and changes of keys")
options = parser.parse_args()
seen: Counter[str] = Counter()
for seed in range(options.first, options.first + options.seeds):
    seen += simulate(seed, print if options.trace else None)
for case, times in sorted(seen.items()):
    print(f"{times:>10} {case}")
