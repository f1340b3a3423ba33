"""Which worker should have which partitions: even (W3), and with the fewest moves (W4).

The result does not depend on the order of any argument, except the order of each worker's own
partitions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final, TypeAlias

Assignment: TypeAlias = dict[str, tuple[str, ...]]
"""The partitions of each worker, in the order in which the worker got them."""
NO_LIMITS: Final[Mapping[str, int]] = frozendict()


def assign(
    partitions: Iterable[str],
    weights: Mapping[str, int],
    before: Mapping[str, Sequence[str]],
    away: Collection[str] = (),
    limits: Mapping[str, int] = NO_LIMITS,
) -> Assignment:
    """The assignment of ``partitions`` to the workers in ``weights`` that follows ``before``.

    Workers that are ``away`` keep their share, but get no new partition, which would lie idle (W5).
    ``before`` may name other workers and partitions, or a partition twice. A worker gets no
    partitions beyond its number in ``limits``, even if some partitions are then left out.
    """
    wanted = frozenset(partitions)
    held = held_by(wanted, weights, before)
    even = _evened(wanted, weights, held, limits)
    if all(len(even[worker]) <= len(held[worker]) for worker in away):
        return even
    kept = {worker: held[worker] for worker in away}
    present = {worker: weight for worker, weight in weights.items() if worker not in away}
    return _evened(wanted.difference(*kept.values()), present, held, limits) | kept


def held_by(
    partitions: frozenset[str], workers: Iterable[str], before: Mapping[str, Sequence[str]]
) -> Assignment:
    """Which of ``partitions`` each of ``workers`` had in ``before``. A planner that died between
    two transactions may have left a partition with two workers. Such a partition counts for the
    first worker by name."""
    left = set(partitions)
    held = {}
    for worker in sorted(workers):
        own = tuple(each for each in dict.fromkeys(before.get(worker, ())) if each in left)
        left.difference_update(own)
        held[worker] = own
    return held


def _evened(
    partitions: frozenset[str],
    weights: Mapping[str, int],
    held: Assignment,
    limits: Mapping[str, int],
) -> Assignment:
    shares = _limited_shares(len(partitions), weights, held, limits)
    # A worker gives up the partitions that came last, on which work may not even have begun.
    kept = {worker: held[worker][:share] for worker, share in shares.items()}
    free = iter(sorted(partitions.difference(*kept.values())))
    return {
        worker: own + tuple(islice(free, shares[worker] - len(own))) for worker, own in kept.items()
    }


def _limited_shares(
    count: int, weights: Mapping[str, int], held: Assignment, limits: Mapping[str, int]
) -> dict[str, int]:
    """How many of ``count`` partitions each worker gets, by weight. What exceeds a worker's limit
    in ``limits`` is shared by the others. ``held`` has the partitions that each worker has now. A
    limit is never below that number."""
    most = {worker: max(limit, len(held[worker])) for worker, limit in limits.items()}
    full: dict[str, int] = {}
    while True:
        others = {worker: weight for worker, weight in weights.items() if worker not in full}
        shares = _shares(count - sum(full.values()), others, held)
        over = {
            worker: most[worker] for worker in shares if shares[worker] > most.get(worker, count)
        }
        if not over:
            return dict(sorted((shares | full).items()))
        full |= over


def _shares(count: int, weights: Mapping[str, int], held: Assignment) -> dict[str, int]:
    """How many of ``count`` partitions each worker gets by weight, sorted by worker. ``held`` has
    the partitions that each worker has now; shares are rounded so that few of them move."""
    total = sum(weights.values())
    shares, remainders = {}, {}
    for worker in sorted(weights):
        shares[worker], remainders[worker] = divmod(count * weights[worker], total)

    def rank(worker: str) -> tuple[bool, int, str]:
        # W4: rounding up saves a move only at a worker that has that partition already.
        saves_no_move = len(held[worker]) <= shares[worker]
        return saves_no_move, -remainders[worker], worker

    may_round_up = sorted((worker for worker in shares if remainders[worker]), key=rank)
    for worker in may_round_up[: count - sum(shares.values())]:
        shares[worker] += 1
    return shares
