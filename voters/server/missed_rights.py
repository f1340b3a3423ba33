"""Detects when a disk problem may have caused a follower to miss a certificate's revocation.

Revocations, and bans on names from external CAs, arrive through the log. A follower whose disk is
full or has a backlog takes no new slots, so it would keep serving a revoked certificate for as long
as the problem lasts. To prevent that, it rejects local reads, and its clients move on to the next
voter.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.stream.freshness import Confirmation

MAY_HAVE_MISSED: Final = "it is behind because of its disk, so it may have missed a revocation"


class MissedRights:
    """Watches the voter of ``gate``."""

    def __init__(self, gate: VoteGate) -> None:
        self._gate = gate
        self._blocked_ms: int | None = None
        """When the voter was last seen to take no slots; None once it has made up for that."""

    def is_possible(self) -> bool:
        """True from the time at which the disk holds up the log, until the voter has caught up."""
        return self._blocked_ms is not None or self._is_blocked()

    def followed(self) -> int:
        """The leader, if this voter keeps up with one and so has its rules; otherwise 0."""
        state = self._gate.state
        return 0 if state.chase or self.is_possible() else state.leader.voter

    def note(self, enforced: int, confirmed: Confirmation | None, now_ms: int) -> None:
        """Call this each second, when the rights of the slot ``enforced`` are in force.
        ``confirmed`` says which slot was the newest at what time."""
        blocked_ms = self._blocked_ms
        if self._is_blocked():
            self._blocked_ms = now_ms
        elif confirmed and confirmed.at_ms >= (blocked_ms or 0) and confirmed.slot <= enforced:
            self._blocked_ms = None

    def _is_blocked(self) -> bool:
        state = self._gate.state
        if isinstance(state.role, Leader):
            return False  # it learns each commit, also without its disk
        return self._gate.has_backlog or (not state.has_room and state.chase is not None)
