"""Decides when a leader may serve a linearizable read. The voter and the engine share these rules.

A leader may have been replaced without knowing it, and its state would then be stale. It therefore
checks with numbered rounds of heartbeats. An *accept quorum* is a set of voters that can commit a
slot, by default any majority. A new leader *recovers* the slots that earlier leaders may have left
unfinished, by proposing them again.

A leader may serve a read when three conditions hold:

L1  An accept quorum has acknowledged a heartbeat round that began after the read arrived. So no
    later leader had committed anything by then.
L2  All slots that this leader recovered are applied. Earlier leaders may have committed them.
L3  All slots that were committed when the read arrived are applied.

Source: Raft dissertation §6.4 (read index).
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.paxos.state import Leader, State

ROUNDS_IN_FLIGHT_MAX: Final = 2
"""Maximum number of unacknowledged heartbeat rounds for reads. Later reads share the next round."""


class ReadIndex(msgspec.Struct, frozen=True, gc=False):
    """What one read waits for: a heartbeat round after ``after_beat``, and ``slot``. It is valid
    only under the ballot of the leader that took the read."""

    after_beat: int
    slot: int

    def is_reached(self, beat_acked: int, applied: int) -> bool:
        """True if the read may be served (L1 to L3)."""
        return self.after_beat < beat_acked and self.slot <= applied

    def needs_round(self, role: Leader) -> bool:
        """True if the leader should begin a heartbeat round for this read now."""
        return self.after_beat == role.beat and role.beat - role.beat_acked < ROUNDS_IN_FLIGHT_MAX


def last_recovered(role: Leader) -> int:
    """The last slot that a new leader has recovered (L2). Ask before it proposes commands."""
    return max(role.barrier, role.next_slot - 1)


def read_index(state: State, role: Leader, recovered: int) -> ReadIndex:
    """The index of a read that arrives now. ``recovered`` is from :func:`last_recovered`."""
    return ReadIndex(role.beat, max(state.fixed, recovered))
