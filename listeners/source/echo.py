"""Detects whether the leader receives a listener's multicast datagrams.

A network may forward multicast in only one direction, so a listener that receives the stream cannot
assume that its own status reports arrive. To let it check, the leader *echoes* the reports: its
heartbeats cycle through all listeners, and repeat each one's newest report together with that
report's age.

A listener concludes that the leader is not receiving its datagrams if it has sent several reports,
and whole cycles then pass without an echo of any of them.

This module does no I/O: the caller tells it what is sent and received, and passes in the time.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.stream.roster import LISTENERS_MAX
from trex_paxos.core.stream.tip_schedule import LEADER_TIP_MS
from trex_paxos.core.wire.messages import StreamTip
from trex_paxos.listeners.source.mode import LOST_S

REPORTS_MIN: Final = 3
"""Minimum number of reports in a row that must be missing. Any network loses single reports."""
UNHEARD_S: Final = 5.0
"""Minimum time for which the reports must be missing, in seconds, because early reports can follow
each other closely.
"""
TIPS_MIN: Final = 10
"""Minimum number of heartbeats that must arrive after an echo became overdue, which gives the
leader time to read the last report. A slow heartbeat of a quiet stream counts as up to half of this
number."""
TURNS_MIN: Final = 2
"""Minimum number of reports that those heartbeats must repeat, per listener that the leader
knows.
"""
_ROUNDING_S: Final = 0.01


class ReportEcho:
    """Looks for the reports of the listener ``instance`` in the leader's heartbeats."""

    def __init__(self, instance: int) -> None:
        self._instance = instance
        self._leader = (0, 0)
        """The voter and boot number of the latest heartbeat, which came at ``_tip_s``."""
        self._tip_s = 0.0
        self._missing = 0
        """The number of reports since the last echo. The first was sent at ``_first_s``."""
        self._first_s = 0.0
        self._tips = 0
        """The heartbeats since an echo became overdue."""
        self._rows = {False: 0, True: 0}
        """The reports in these heartbeats, by ``is_detail``: details take their own turns."""
        self._is_judged = False
        """True once the listener has found out whether the leader hears this listener."""

    @property
    def awaits_first(self) -> bool:
        """True if a report was sent, and whether the leader hears this listener is not yet
        known.
        """
        return self._missing > 0 and not self._is_judged

    def sent(self, now_s: float) -> None:
        """Record that a report was multicast."""
        if not self._missing:
            self._first_s = now_s
        self._missing += 1

    def is_missing(self, tip: StreamTip, now_s: float) -> bool:
        """Check whether the leader's heartbeat ``tip`` repeats a recent report of this listener.
        Returns True if the heartbeat completes the evidence that the leader does not hear this
        listener. Counting then begins again."""
        listeners = tip.digest.listeners
        leader = (tip.signer, tip.digest.boot)
        was_listening = leader == self._leader and now_s - self._tip_s < LOST_S
        self._leader, self._tip_s = leader, now_s
        is_echoed = any(
            row.report.instance == self._instance
            and now_s - row.age_ms / 1000 >= self._first_s - _ROUNDING_S
            for row in listeners.rows
        )
        is_full = listeners.known >= LISTENERS_MAX  # the leader ignores further listeners
        self._is_judged |= is_echoed or is_full
        if is_echoed or is_full or not was_listening:
            self._begin()
        if self._missing < REPORTS_MIN or now_s - self._first_s < UNHEARD_S:
            return False
        is_detail = tip.digest.is_detail
        if is_detail and self._is_judged:
            return False  # details arrive only at times, so their turns may be incomplete
        self._tips += max(1, min(tip.digest.pause_ms // LEADER_TIP_MS, TIPS_MIN // 2))
        self._rows[is_detail] += len(listeners.rows)
        if self._tips < TIPS_MIN or self._rows[is_detail] < TURNS_MIN * listeners.known:
            return False
        self._is_judged = True
        self._begin()
        return True

    def _begin(self) -> None:
        self._missing = self._tips = 0
        self._rows = {False: 0, True: 0}
