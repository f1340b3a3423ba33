"""A flexible quorum system, with which tests check that the algorithm needs no majorities."""

from collections.abc import Collection

from trex_paxos.core.quorum import Weighted


class EvenFlexible(Weighted):
    """The even-node rule of FPaxos: of N voters N/2 + 1 promise, and N/2 accept when N is even
    (a majority when it is odd)."""

    def __init__(self, voters: Collection[int]) -> None:
        n = len(voters)
        super().__init__(dict.fromkeys(voters, 1), n // 2 + 1, (n + 1) // 2)
