"""Run many seeds, and print how often each case has occurred. The first fault ends the run."""

import argparse
from collections import Counter

from tests.node.simulation.events import simulate

parser = argparse.ArgumentParser(prog="python -m tests.node.simulation", description=__doc__)
parser.add_argument("--seeds", type=int, default=1000, help="how many seeds")
parser.add_argument("--first", type=int, default=0, help="the first seed")
options = parser.parse_args()
seen: Counter[str] = Counter()
for seed in range(options.first, options.first + options.seeds):
    seen += simulate(seed)
for case, times in sorted(seen.items()):
    print(f"{times:>10} {case}")
