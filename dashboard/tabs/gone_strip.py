"""The panel on the Members tab that shows which members have recently left, when, and why."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Final

from trex_paxos.dashboard.state.event_log import departures, folded
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.widgets.eventlog import event_lines, explain_events
from trex_paxos.dashboard.widgets.explain import Words
from trex_paxos.dashboard.widgets.lines import Line, Lines
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.health.evidence.heard import LogLine
from trex_paxos.health.fmt import plural

GONE_MS: Final = 3_600_000
"""A member that has gone is shown for an hour."""
SCREEN_LINES_PER_EVENT: Final = 14
"""The strip shows one event for this many lines of the screen."""


class GoneStrip(Panel):
    """The members of all rings that have gone and are not back. Hidden while there are none."""

    DEFAULT_CSS = "GoneStrip { height: auto; display: none; }"

    def __init__(self) -> None:
        self._lines: Final = Lines()
        super().__init__("", self._lines)
        self._gone: Sequence[LogLine] = ()
        self._now_ms = 0

    def show(self, view: View, members: Container[str]) -> None:
        """Draw the departures in the log of ``view``, except those of the present ``members``."""
        self._gone = departures(view.log, members, since_ms=view.now_ms - GONE_MS)
        self._now_ms = view.now_ms
        self.display = bool(self._gone)
        width, height = self._lines.size.width or self.app.size.width, self.app.size.height
        # A zone that has died matters more than one member that was stopped afterwards.
        events = sorted(folded(self._gone), key=lambda one: (one.level != "info", len(one.parts)))
        shown = events[-max(1, height // SCREEN_LINES_PER_EVENT) :]
        self.name_as(f"{self._heading} (l lists them)")
        lines: list[Line] = []
        for event in sorted(shown, key=lambda one: one.at_ms):
            lines += event_lines(event, width, chosen=False, now_ms=view.now_ms)
        self._lines.put(lines)

    @property
    def _heading(self) -> str:
        return f"Gone in the last hour: {plural(len(self._gone), 'member')}"

    def open(self) -> None:
        """List each member that has gone in a dialog."""
        text = explain_events(self._heading, self._gone, self._now_ms)
        self.app.push_screen(Words(lambda: text))
