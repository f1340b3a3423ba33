"""Whether the guide's store serves on during a fault, as JSON lines.

    python -m benchmarks.availability [--only FAULT ...] [--old] [--seconds 60]

Nine processes of examples/ring_store.py run in three zones, with three voters. Each fault gets a
new store. The load is open: reads and writes are sent at a fixed rate, whether or not earlier ones
were answered, and never again. They go to the nodes that the fault leaves usable.

A request is held if it takes over 0.5 s. A hold lasts while any such request waits, and ``holds``
has the start and end of each, in seconds after the fault. ``held_later_percent`` is their share of
the time after the first. ``copies`` counts the requests to sources.

``no-fault`` runs this version and 0.3.0 in alternating turns. Its ratios are this version's median
time by that of 0.3.0: the median, lowest and highest of all turns. It needs the git history.
"""

from __future__ import annotations

import argparse
import json
import time
from statistics import median

from benchmarks.availability.faults import FAULTS, Trial
from benchmarks.availability.load import Sample, open_load
from benchmarks.availability.store import Store, open_store

NO_FAULT = "no-fault"
TURNS = 10


def show(case: str, figures: dict[str, object]) -> None:
    """Print one line of results."""
    rounded = {
        name: round(value, 2) if isinstance(value, float) else value
        for name, value in figures.items()
    }
    print(json.dumps({"benchmark": "availability", "case": case} | rounded), flush=True)


def measure_fault(case: str, asked: argparse.Namespace) -> None:
    """Print the line of one fault."""
    with open_store(asked.ttl_ms, is_old=asked.old, has_detours=True) as store:
        trial = Trial(store, asked.seconds, asked.rate)
        FAULTS[case](trial)
    show(case, {"old": asked.old} | trial.figures)


def take_turn(store: Store, asked: argparse.Namespace) -> list[Sample]:
    """The requests of one turn without a fault."""
    with open_load(store.ports_without(()), asked.rate) as samples:
        time.sleep(asked.seconds / TURNS / 2)
    if errors := [each.error for each in samples if each.error]:
        raise RuntimeError(f"A request has failed without a fault: {errors[0]}")
    return samples


def median_ms(samples: list[Sample], method: str) -> float:
    """The median time of the requests with ``method``."""
    return 1000 * median(each.took_s for each in samples if each.method == method)


def measure_pair(asked: argparse.Namespace) -> None:
    """Print the times of this version and of 0.3.0. Both run all the time, and one has load."""
    with (
        open_store(asked.ttl_ms, is_old=False, has_detours=False) as new,
        open_store(asked.ttl_ms, is_old=True, has_detours=False) as old,
    ):
        turns: dict[Store, list[list[Sample]]] = {new: [], old: []}
        for store in turns:
            store.start_all()
        for number in range(TURNS):
            for store in (new, old) if number % 2 else (old, new):
                turns[store].append(take_turn(store, asked))
    figures: dict[str, object] = {}
    for method, name in (("GET", "read"), ("PUT", "write")):
        new_ms, old_ms = ([median_ms(turn, method) for turn in turns[each]] for each in (new, old))
        ratios = [ours / theirs for ours, theirs in zip(new_ms, old_ms, strict=True)]
        figures |= {f"{name}_ms": median(new_ms), f"old_{name}_ms": median(old_ms)}
        figures[f"{name}_ratio"] = median(ratios)
        figures[f"{name}_ratios"] = [round(min(ratios), 2), round(max(ratios), 2)]
    show(NO_FAULT, figures)


def main() -> None:
    """Measure the cases that were asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    cases = [*FAULTS, NO_FAULT]
    parser.add_argument("--only", nargs="+", choices=cases, default=cases)
    parser.add_argument("--old", action="store_true", help="let 0.3.0 suffer the faults")
    parser.add_argument("--seconds", type=float, default=60.0, help="of each fault")
    parser.add_argument("--rate", type=float, default=20.0, help="requests a second; half write")
    parser.add_argument("--ttl-ms", type=int, default=10_000, help="of each node's lease")
    asked = parser.parse_args()
    for case in asked.only:
        if case == NO_FAULT:
            measure_pair(asked)
        else:
            measure_fault(case, asked)


if __name__ == "__main__":
    main()
