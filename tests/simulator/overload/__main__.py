"""Put voters or engines through the overloads of many seeds, and print the judges' figures."""

import argparse
import sys
from functools import partial

from tests.core.engine.simulation.loaded import overload_engines, try_engines
from tests.simulator.overload.scene import draw
from tests.simulator.overload.voters import overload_voters, try_voters

parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
parser.add_argument("--seed", type=int, default=0, help="the seed, or the first of them")
parser.add_argument("--seeds", type=int, default=1, help="how many seeds")
parser.add_argument("--engines", action="store_true", help="engines in place of voters")
parser.add_argument("--faults", action="store_true", help="only the faults, without the overload")
parser.add_argument("--lasting", action="store_true", help="a lasting overload, with deadlines")
parser.add_argument("--clients", type=int, default=1, help="how many clients of voters cause it")
arguments = parser.parse_args()

if not arguments.lasting:
    play = partial(try_engines if arguments.engines else try_voters, overloads=not arguments.faults)
elif arguments.engines:
    play = partial(overload_engines)
else:
    play = partial(overload_voters, clients=arguments.clients)
failed = 0
for seed in range(arguments.seed, arguments.seed + arguments.seeds):
    scene = draw(seed)
    try:
        trial = play(scene)
    except AssertionError as error:
        problems = [str(error)]
    else:
        problems = list(trial.failures.values())
        print(seed, trial.figures, flush=True)
    if problems:
        failed += 1
        print(f"FAILED {scene}", *problems, sep="\n    ", flush=True)
print(f"{failed} of {arguments.seeds} seeds failed")
sys.exit(bool(failed))
