"""Lets the leader test the voters' disks before it makes a change that depends on them.

Heartbeats cannot show which disks work. In an idle cluster, a stalled disk has no sync in progress,
so its voter reports no stall. A slow disk is reported as stalled during every sync, even though it
works. So the leader runs a *trial*: it proposes a no-op, and sees which voters finish syncing it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.state import Leader, Propose, State
from trex_paxos.core.wire.messages import Kind, Value, encode_value
from trex_paxos.voters.server.stalls import REPEAT_MS, StallWatch

TRIAL_MS: Final = 4_500
"""How long a trial lasts at most. A disk whose syncs take 2 s may need two of them for its vote.
The refusal still reaches a client within the default deadline of 5 s."""


class DiskTrial:
    """One trial, which begins at ``state``. Only what ``stalls`` sees after that counts."""

    def __init__(self, stalls: StallWatch, state: State) -> None:
        self._stalls = stalls
        self._syncs_before = stalls.syncs.copy()
        self.began_tick: Final = state.tick
        self._next_ms = 0

    def unproven(self, voters: Iterable[int]) -> list[int]:
        """The ``voters`` whose disks have not been seen to work yet."""
        return [each for each in voters if self._stalls.syncs[each] == self._syncs_before[each]]

    def is_over(self, state: State) -> bool:
        """True if the disks have had their time."""
        return self._age_ms(state) >= TRIAL_MS

    def proposal(self, state: State, role: Leader) -> Propose | None:
        """The next no-op, if one is due. One may not be enough: a follower that misses it fetches
        the committed slot, and never votes."""
        if self._age_ms(state) < self._next_ms or not window_left(state)[0]:
            return None
        if self._next_ms and role.flights:
            return None  # more work for slow disks would delay the change
        self._next_ms = 2 * self._age_ms(state) + REPEAT_MS
        return Propose((encode_value(Value(Kind.NOOP, role.ballot)),))

    def _age_ms(self, state: State) -> int:
        return (state.tick - self.began_tick) * self._stalls.tick_ms


def why_unproven(voters: list[int]) -> str:
    """The refusal for ``voters`` that are needed, and have failed a trial."""
    names = " or ".join(f"voter {voter}" for voter in voters)
    return (
        f"No test write was stored by {names} in {TRIAL_MS / 1000:g} s, so too few voters could "
        "vote. A disk has stalled or is full, or a link is broken. Repair that first"
    )
