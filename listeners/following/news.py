"""Records what heartbeats and reports tell a listener about the rest of the cluster.

This includes when the cluster last had a leader, and how many listeners there are.
"""

from __future__ import annotations

import math
import time

from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import StreamTip, Waits


class ClusterNews:
    """The figures of the newest heartbeats and reports."""

    def __init__(self) -> None:
        self._led_until_s = -math.inf
        """Until when the cluster counts as having a leader: in a quiet stream, until the next tip
        is due.
        """
        self.waits = Waits()
        """What the leader waited for at its last heartbeat."""
        self.roster = Roster()
        """The listeners whose reports arrive here."""
        self._listeners_at_leader = 0
        """The number of listeners that the leader expects. Without multicast, few of their
        reports arrive here."""

    @property
    def led_s(self) -> float:
        """When the cluster was last known to have a leader, by ``time.monotonic``."""
        return min(self._led_until_s, time.monotonic())

    def hear(self, heartbeat: StreamTip) -> None:
        """Record what the leader's heartbeat says about the listeners and the wait for commits, and
        that there is a leader. A follower's heartbeat says when a leader was last heard."""
        digest = heartbeat.digest
        if heartbeat.leading:
            self._listeners_at_leader = max(digest.listeners.known, digest.listeners.expected)
            self._led_until_s = time.monotonic() + digest.pause_ms / 1000
            self.waits = digest.waits
        elif digest.role == "follower" and digest.quorum_age_ms >= 0:
            heard_s = time.monotonic() - digest.quorum_age_ms / 1000
            self._led_until_s = max(self._led_until_s, heard_s)

    def listeners(self, own: int, now_ms: int, *, is_quiet: bool) -> int:
        """How many listeners there are, including the ``own`` listeners that share this replica.
        With ``is_quiet``, this replica does not receive the others' reports, so only the leader's
        count of them is used."""
        here = 0 if is_quiet else self.roster.expected(now_ms)
        return max(here + own, self._listeners_at_leader)
