"""What a listener hears of the leader and of the other listeners."""

from __future__ import annotations

import math
import time

from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import StreamTip


class ClusterNews:
    """The figures of the newest heartbeats and reports."""

    def __init__(self) -> None:
        self.led_s = -math.inf
        self.commit_wait_ms = 0
        self.roster = Roster()
        """The listeners whose reports arrive here."""
        self._listeners_at_leader = 0
        """The number of listeners that the leader expects. Without multicast, few of their
        reports arrive here."""

    def hear(self, heartbeat: StreamTip) -> None:
        """Take the figures of a voter's heartbeat. A follower tells when it last had a leader."""
        digest = heartbeat.digest
        if heartbeat.leading:
            self._listeners_at_leader = max(digest.listeners.known, digest.listeners.expected)
            self.led_s = time.monotonic()
            self.commit_wait_ms = digest.waits.commit_ms
        elif digest.role == "follower" and digest.quorum_age_ms >= 0:
            self.led_s = max(self.led_s, time.monotonic() - digest.quorum_age_ms / 1000)

    def listeners(self, own: int, now_ms: int) -> int:
        """How many listeners there are, with the ``own`` ones that share this replica."""
        return max(self.roster.expected(now_ms) + own, self._listeners_at_leader)
