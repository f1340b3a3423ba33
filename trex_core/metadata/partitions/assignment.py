"""Which worker should have which partitions: even (rule 3), and with the fewest moves (rule 4).

The result depends on the order of no argument, except that of each worker's own partitions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import TypeAlias

Assignment: TypeAlias = dict[str, tuple[str, ...]]
"""The partitions of each worker, in the order in which it got them."""


def assign(
    partitions: Iterable[str],
    weights: Mapping[str, int],
    before: Mapping[str, Sequence[str]],
    away: Collection[str] = (),
) -> Assignment:
    """The assignment of ``partitions`` to the workers in ``weights`` that follows ``before``.

    Workers that are ``away`` keep their share, but get nothing new, since it would lie idle
    (rule 5). ``before`` may name other workers and partitions, or a partition twice.
    """
    wanted = frozenset(partitions)
    held = _held(wanted, weights, before)
    even = _evened(wanted, weights, held)
    if all(len(even[worker]) <= len(held[worker]) for worker in away):
        return even
    kept = {worker: held[worker] for worker in away}
    present = {worker: weight for worker, weight in weights.items() if worker not in away}
    return _evened(wanted.difference(*kept.values()), present, held) | kept


def _held(
    partitions: frozenset[str], workers: Iterable[str], before: Mapping[str, Sequence[str]]
) -> Assignment:
    """What each of ``workers`` has had of ``partitions``. A planner that died between two
    transactions may have left a partition with two workers: it counts for the first."""
    left = set(partitions)
    held = {}
    for worker in sorted(workers):
        own = tuple(each for each in dict.fromkeys(before.get(worker, ())) if each in left)
        left.difference_update(own)
        held[worker] = own
    return held


def _evened(partitions: frozenset[str], weights: Mapping[str, int], held: Assignment) -> Assignment:
    shares = _shares(len(partitions), weights, held)
    # A worker gives up what it got last, which it may not even have begun.
    kept = {worker: held[worker][:share] for worker, share in shares.items()}
    free = iter(sorted(partitions.difference(*kept.values())))
    return {
        worker: own + tuple(islice(free, shares[worker] - len(own))) for worker, own in kept.items()
    }


def _shares(count: int, weights: Mapping[str, int], held: Assignment) -> dict[str, int]:
    """How many of ``count`` partitions each worker gets, sorted by worker."""
    total = sum(weights.values())
    shares, remainders = {}, {}
    for worker in sorted(weights):
        shares[worker], remainders[worker] = divmod(count * weights[worker], total)

    def rank(worker: str) -> tuple[bool, int, str]:
        # Rule 4: rounding up saves a move only at a worker that has that partition already.
        saves_no_move = len(held[worker]) <= shares[worker]
        return saves_no_move, -remainders[worker], worker

    may_round_up = sorted((worker for worker in shares if remainders[worker]), key=rank)
    for worker in may_round_up[: count - sum(shares.values())]:
        shares[worker] += 1
    return shares
