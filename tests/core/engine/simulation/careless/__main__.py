"""Run seeds of each mistake of a careless user, and count the outcomes."""

import argparse
import sys
from collections import Counter

from tests.core.engine.simulation.careless import MISTAKES
from tests.core.engine.simulation.world import simulate

parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
parser.add_argument("--seeds", type=int, default=30, help="how many seeds to run for each mistake")
parser.add_argument("--first", type=int, default=0, help="the first seed")
parser.add_argument("--only", nargs="+", choices=[each.__name__ for each in MISTAKES])
arguments = parser.parse_args()

failures = 0
for mistake in MISTAKES:
    if arguments.only and mistake.__name__ not in arguments.only:
        continue
    print(f"{mistake.__name__}: {mistake.__doc__.splitlines()[0]}", flush=True)
    outcomes: Counter[str] = Counter()
    for seed in range(arguments.first, arguments.first + arguments.seeds):
        try:
            outcomes[simulate(seed, mistake).outcome] += 1
        except AssertionError as error:
            failures += 1
            print(error, flush=True)
    for outcome, times in outcomes.most_common():
        print(f"{times:6} {outcome}", flush=True)
print(f"{failures} seeds failed")
sys.exit(bool(failures))
