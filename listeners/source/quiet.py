"""Decides when a listener can stop receiving monitoring traffic that it does not need.

A listener that is up to date becomes *quiet*. It stops receiving the other listeners' reports and
the voters' *details*, which are extra heartbeats for monitoring
(``trex_core.stream.tip_schedule``). A *monitor*, such as a dashboard, needs both, and never becomes
quiet.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.stream.roster import (
    helper_in,
)
from trex_paxos.core.wire.messages import (
    ListenerReport,
    StreamTip,
)

DETAILS_S: Final = 0.5
"""A monitor (a listener that wants every heartbeat) that has had no multicast from the leader for
this many seconds is missing the extra heartbeats on the repair port."""


class Quiet:
    """Decides whether the listener ``instance`` is quiet."""

    def __init__(self, instance: int) -> None:
        self._instance = instance
        self.is_monitor = False
        """True if the listener always needs reports and details. The listener sets this."""
        self.is_settled = False
        """True if the listener can do without reports and details now. The listener sets this."""
        self.is_quiet = False
        """True if reports and details are left out now."""
        self.has_details = False
        """True if the leader sends details, so that other listeners may be quiet."""
        self._leader_s = 0.0
        """When the leader's last tip came by multicast."""

    def choose(self, *, is_needed: bool) -> bool:
        """Update and return :attr:`is_quiet`. With ``is_needed``, the source needs details."""
        self.is_quiet = self.has_details and self.is_settled and not (self.is_monitor or is_needed)
        return self.is_quiet

    def helper_in(self, tip: StreamTip) -> ListenerReport | None:
        """The report, repeated in the leader's heartbeat ``tip``, of another listener that can
        serve catch-up. None if there is none, or if this listener receives the others' reports
        directly."""
        if not (self.is_quiet and tip.leading):
            return None
        return helper_in(tip.digest.listeners, self._instance, turn=tip.digest.uptime_s)

    def proves_multicast(self, tip: StreamTip, now_s: float) -> bool:
        """True if the heartbeat ``tip``, which came by multicast, shows that this way works. A
        firewall may close just one of the two ports. So an extra heartbeat on the repair port
        proves nothing alone, and a listener that wants every heartbeat needs both ports."""
        digest, lacks_details = tip.digest, False
        if tip.leading:
            before_s, self._leader_s = self._leader_s, now_s
            is_slow = digest.pause_ms / 1000 > DETAILS_S
            lacks_details = self.is_monitor and is_slow and self._leader_s - before_s > DETAILS_S
        return not (digest.is_detail or lacks_details)
