"""Counts votes, and decides which sets of voters are large enough to act.

A *promise quorum* is a set of voters whose promises elect a leader. An *accept quorum* is a set of
voters whose acceptance commits a slot. By default, each is any majority. Paxos is safe only if
every promise quorum shares a voter with every accept quorum, so the classes here reject any other
configuration. All votes are counted here.

Sources: Lamport, "Paxos Made Simple" §2.2 (P2c); flexible quorums: Howard, Malkhi, Spiegelman 2016.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum
from typing import TypeAlias


class Tally(Enum):
    """Result of a vote so far."""

    WIN = "win"
    LOSE = "lose"
    WAIT = "wait"


def tally(
    weights: Mapping[int, int], needed: int, yes: Collection[int], no: Collection[int]
) -> Tally:
    """Count weighted votes.

    WIN if the yes votes weigh at least ``needed``; LOSE if they can no longer reach that weight
    (which includes a finished, split vote); otherwise WAIT. Voters that are not in ``weights``
    count as 0.
    """
    for_it = undecided = 0
    for voter, weight in weights.items():
        if voter in yes:
            for_it += weight
        elif voter not in no:
            undecided += weight
    if for_it >= needed:
        return Tally.WIN
    return Tally.WAIT if for_it + undecided >= needed else Tally.LOSE


class Weighted:
    """Weighted flexible quorums: a promise quorum has at least ``promise_weight``, an accept quorum
    at least ``accept_weight``. Raises ``ValueError`` unless the two always intersect."""

    def __init__(self, weights: Mapping[int, int], promise_weight: int, accept_weight: int) -> None:
        total = sum(weights.values())
        if not weights or any(w < 0 for w in weights.values()) or total == 0:
            raise ValueError("a quorum system needs voters with weights of 0 or more, some above 0")
        if promise_weight + accept_weight <= total:
            raise ValueError(
                f"promise weight {promise_weight} + accept weight {accept_weight} must exceed the "
                f"total weight {total}: quorums must intersect"
            )
        if not (0 < promise_weight <= total and 0 < accept_weight <= total):
            raise ValueError("quorum weights must lie between 1 and the total weight")
        self.weights = dict(weights)
        self.promise_weight = promise_weight
        self.accept_weight = accept_weight

    def promise(self, yes: Collection[int], no: Collection[int] = ()) -> Tally:
        """Tally the votes ``yes`` and ``no``: WIN if ``yes`` is a promise quorum."""
        return tally(self.weights, self.promise_weight, yes, no)

    def accept(self, yes: Collection[int], no: Collection[int] = ()) -> Tally:
        """Tally the votes ``yes`` and ``no``: WIN if ``yes`` is an accept quorum."""
        return tally(self.weights, self.accept_weight, yes, no)


class Majority(Weighted):
    """Simple majorities: each voter has weight 1, and both quorums need more than half."""

    def __init__(self, voters: Collection[int]) -> None:
        needed = len(voters) // 2 + 1
        super().__init__(dict.fromkeys(voters, 1), needed, needed)


QuorumSystem: TypeAlias = Weighted
