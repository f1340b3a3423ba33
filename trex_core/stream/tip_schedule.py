"""Decides when a voter sends a *tip* (the heartbeat of the stream), and who receives it.

Each voter sends tips at a constant rate, so that a dashboard can see an election or a dead voter.
Other listeners need tips only to notice a lost datagram, or that the stream has stopped. So from
feature level QUIET_LEVEL on, an idle cluster marks most tips as *details*, which are delivered only
to *monitors* such as a dashboard.

The tips that all listeners receive follow the variable heartbeat of PGM (RFC 3208). After a change
they are sent at the constant rate, and then the pause between them doubles, up to a limit.

This module is pure: the caller passes in the time, in milliseconds on any monotonic clock.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.pacing import Doubling
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot

LEADER_TIP_MS: Final = 80
"""Interval between the leader's stream heartbeats, in milliseconds (guaranteed: 100)."""
VOTER_TIP_MS: Final = 900
"""Interval between the stream heartbeats of a voter that does not lead (guaranteed: 1000)."""
CHANGE_TIP_MS: Final = 100
"""A voter whose role has changed sends a stream heartbeat at once, but at least this long after the
last one.
"""
LEADER_PAUSE_MS_MAX: Final = 960
"""The longest pause between two stream heartbeats that the leader sends to all listeners."""
FOLLOWER_PAUSE_MS_MAX: Final = 16 * VOTER_TIP_MS
"""The longest pause between two stream heartbeats that a follower sends to all listeners."""


class Standing(NamedTuple):
    """The facts about a voter whose changes all listeners must learn at once.

    ``leader`` is the ballot under which the voter leads or follows; NO_BALLOT during an election.
    """

    is_leading: bool
    leader: Ballot
    slot: int


class TipSchedule:
    """The schedule of one voter's tips (stream heartbeats). Call :meth:`take` for each tip."""

    def __init__(self) -> None:
        self.due_ms = 0
        """When the next tip is due."""
        self._pauses = Doubling(0, 0)
        self.pause_ms = 0
        """The current pause between two tips for all listeners; 0 while the stream is not quiet."""
        self._last_ms = 0
        self._for_all_ms = 0
        """When the next tip for all listeners is due."""
        self._told: Standing | None = None
        """The standing in the last tip for all listeners."""

    def role_changed(self) -> None:
        """Make the next heartbeat of the stream due early, because the voter's role has changed."""
        self.due_ms = min(self.due_ms, self._last_ms + CHANGE_TIP_MS)

    def hurry(self) -> None:
        """Make a heartbeat for all listeners due now, and begin again with the shortest pause."""
        self.due_ms, self._told = 0, None

    def take(self, now_ms: int, standing: Standing, *, is_quiet: bool) -> bool:
        """Record a tip (a heartbeat of the stream) that is sent now.

        Returns True if the tip is for all listeners, and False if the tip is only for monitors,
        such as a dashboard. ``standing`` is the voter's role, leader and slot: any change goes to
        all listeners. ``is_quiet`` is True if the cluster has reached the feature level
        QUIET_LEVEL, below which every tip is for all listeners.
        """
        interval_ms = LEADER_TIP_MS if standing.is_leading else VOTER_TIP_MS
        self._last_ms, self.due_ms = now_ms, now_ms + interval_ms
        if not is_quiet:
            self.pause_ms, self._told = 0, None
            return True
        # Without a leader, only the other voters show that the stream still arrives.
        if standing != self._told or standing.leader == NO_BALLOT:
            longest_ms = LEADER_PAUSE_MS_MAX if standing.is_leading else FOLLOWER_PAUSE_MS_MAX
            self._pauses = Doubling(interval_ms, longest_ms)
        elif now_ms < self._for_all_ms:
            self.due_ms = min(self.due_ms, self._for_all_ms)
            return False
        self.pause_ms = self._pauses.take()
        self._told, self._for_all_ms = standing, now_ms + self.pause_ms
        return True
