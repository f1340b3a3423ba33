"""Lengthens an engine's election timeout while large values are waiting to be committed.

A new leader must resend the values that were already accepted (rule R3 in ``paxos.algorithm``). On
a network that delivers in order, its heartbeats queue behind those values. With a fixed timeout,
the followers would give up on each new leader before its heartbeats arrived.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from trex_paxos.core.paxos.algorithm import RESIGNED_TIMEOUTS, backoff_ticks
from trex_paxos.core.paxos.state import State, above
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.wire.messages import NO_BALLOT

LARGE_BYTES: Final = 8 << 10
"""Values of this size allow one doubling, and each doubling of their size one more."""
DOUBLINGS_MAX: Final = 6


def _last_committed(state: State) -> int:
    """The last slot that the cluster is known to have committed. While an engine downloads, its own
    ``fixed`` stands still, and it keeps accepted values that no leader will send again."""
    # A goal of only the next slot may be a question (E7), which proves no commit.
    if state.chase is not None and state.chase.goal > state.fixed + 1:
        return state.chase.goal
    return state.fixed


class Patience:
    """Doubles the timeout of ``gate`` with each election, until the cluster's next commit.

    ``_elections`` counts the ticks with a new promise since the cluster last committed or was idle.
    The gate's timeouts are always derived from ``_usual``, so they return to it exactly.
    """

    def __init__(self, gate: VoteGate) -> None:
        self._gate = gate
        self._usual = gate.config
        self._committed, self._promised = gate.state.fixed, gate.state.promised
        self._elections = 0

    def hold_back(self) -> None:
        """R13: let the others stand first for a while, after this engine has needed a snapshot.
        Its link is probably slow. As the leader, it would have to fetch the uncommitted values over
        that link, and send them back."""
        state = self._gate.state
        until = state.tick + RESIGNED_TIMEOUTS * self._usual.election_ticks_max
        self._gate.state = replace(state, resigned_until=until)

    def tick(self) -> None:
        """Set the timeout for the next tick."""
        gate, state = self._gate, self._gate.state
        committed = _last_committed(state)
        # An idle cluster has no commit to end the back-off, and its elections would add up.
        is_idle = state.leader != NO_BALLOT and state.last_accepted <= committed
        if is_idle or committed > self._committed:
            self._elections = 0
        elif state.promised != self._promised:
            self._elections += 1
        self._committed, self._promised = committed, state.promised
        doublings = min(self._elections, DOUBLINGS_MAX)
        # Only large values explain a late heartbeat. Elections that fail for another reason must
        # not slow the next failover.
        if doublings:
            waiting = above(state.accepted, committed)
            size = sum(len(value) for run in waiting for value in run.values)
            doublings = min(doublings, (size // LARGE_BYTES).bit_length())
        shortest = self._usual.election_ticks_min << doublings
        # Only at a change, or each tick would put off the deadline, and no election would begin.
        if shortest != gate.config.election_ticks_min:
            longest = shortest + self._usual.election_ticks_max - self._usual.election_ticks_min
            gate.config = replace(
                self._usual, election_ticks_min=shortest, election_ticks_max=longest
            )
            # The wait that is running was drawn from the old timeout.
            gate.state = replace(state, deadline=state.tick + backoff_ticks(gate.config, 0))
