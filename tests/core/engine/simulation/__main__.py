"""Run many seeds of the simulation of engines."""

import argparse
import sys
from collections import Counter

import pytest

from tests.core.engine.simulation.mixed import MixedWorld
from tests.core.engine.simulation.world import World, simulate

parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
parser.add_argument("--first", type=int, default=0, help="the first seed")
arguments = parser.parse_args()

seen: Counter[str] = Counter()
failures = 0
for seed in range(arguments.first, arguments.first + arguments.seeds):
    try:
        seen += simulate(seed, MixedWorld if seed % 3 == 2 else World).seen
    except AssertionError as error:
        failures += 1
        print(error, flush=True)
    except pytest.skip.Exception as skipped:
        seen[f"seeds skipped, since {skipped}"] += 1
for name, times in sorted(seen.items()):
    print(f"{times:10,} {name}")
print(f"{failures} of {arguments.seeds} seeds failed")
sys.exit(bool(failures))
