"""Whether the leader hears a listener's multicast. A network may forward it in one direction only.

The leader's heartbeats take turns to repeat the newest report of each listener, with its age. A
listener is not heard if it has reported several times, and whole turns then pass without any of
these reports.

Pure: the caller reports what is sent and what arrives, and passes the time.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.stream.roster import LISTENERS_MAX
from trex_paxos.core.wire.messages import StreamTip
from trex_paxos.listeners.source.mode import LOST_S

REPORTS_MIN: Final = 3
"""So many reports in a row must be missing. Single ones are lost on any network."""
UNHEARD_S: Final = 5.0
"""They must be missing for so many seconds, because early reports can follow each other closely."""
TIPS_MIN: Final = 10
"""So many heartbeats must then arrive, which gives the leader time to read the last report."""
TURNS_MIN: Final = 2
"""They must have repeated so many reports for each listener that the leader knows."""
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
        self._tips = self._rows = 0
        """The heartbeats, and the reports in them, since an echo became overdue."""

    def sent(self, now_s: float) -> None:
        """Record that a report was multicast."""
        if not self._missing:
            self._first_s = now_s
        self._missing += 1

    def is_missing(self, tip: StreamTip, now_s: float) -> bool:
        """Take a heartbeat of the leader. Returns True if it completes the evidence that the leader
        does not hear this listener. Counting then begins again."""
        listeners = tip.digest.listeners
        leader = (tip.signer, tip.digest.boot)
        was_listening = leader == self._leader and now_s - self._tip_s < LOST_S
        self._leader, self._tip_s = leader, now_s
        is_echoed = any(
            row.report.instance == self._instance
            and now_s - row.age_ms / 1000 >= self._first_s - _ROUNDING_S
            for row in listeners.rows
        )
        is_full = listeners.known >= LISTENERS_MAX  # it ignores further listeners
        if is_echoed or is_full or not was_listening:
            self._begin()
        if self._missing < REPORTS_MIN or now_s - self._first_s < UNHEARD_S:
            return False
        self._tips += 1
        self._rows += len(listeners.rows)
        if self._tips < TIPS_MIN or self._rows < TURNS_MIN * listeners.known:
            return False
        self._begin()
        return True

    def _begin(self) -> None:
        self._missing = self._tips = self._rows = 0
