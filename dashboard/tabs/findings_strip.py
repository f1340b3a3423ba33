"""The lines at the bottom of the Members tab, with the findings about the displayed ring."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from textual.message import Message

from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.dashboard.placement import NOWHERE, ShownRing, current, pause_after
from trex_paxos.dashboard.tabs.ring_findings import RingExaminer, RingFindings, in_words
from trex_paxos.dashboard.widgets.lines import Line, Lines, Piece, wrap
from trex_paxos.health.fmt import count, one_line
from trex_paxos.runtime.aio.thread_pool import Workers

FINDING_LINES: Final = 2
"""Maximum number of lines for one finding."""


class FindingsStrip(Lines):
    """The lines with a ring's findings.

    The ring is examined in a separate thread, so that the table does not have to wait.
    """

    class Examined(Message):
        """There are new findings."""

    def __init__(self) -> None:
        super().__init__(classes="findings")
        self._examiner: Final = RingExaminer()
        self._thread: Final = Workers("trex-findings")
        self._found: RingFindings | None = None
        self._working = False
        self._next_s = 0.0
        """The monotonic time before which the same ring is not examined again."""

    def on_unmount(self) -> None:
        """Stop the worker thread."""
        self._thread.close()

    def of(self, placement: ShownRing) -> RingFindings | None:
        """The health of the ring ``placement``; None while it is being worked out."""
        found = self._found
        return found if found is not None and found.describes(placement) else None

    def follow(self, placement: ShownRing, newest: MetadataState, now_ms: int) -> None:
        """Start examining the health of the ring ``placement``, if the ring or its planned changes
        in the state ``newest`` may have changed."""
        if self._working or placement is NOWHERE:
            return
        state = newest if current(placement, newest, placement.name) else placement.state
        found = self._found
        if found is not None and found.placement.name == placement.name:
            is_same = found.placement is placement and found.state.config is state.config
            if (is_same and not found.is_outdated(now_ms)) or time.monotonic() < self._next_s:
                return
        self._working = True
        work = self._examine(placement, state, now_ms)
        self.run_worker(work, group="findings", exit_on_error=True)

    async def _examine(self, placement: ShownRing, state: MetadataState, now_ms: int) -> None:
        began_s = time.monotonic()
        try:
            self._found = await self._thread.run(
                self._examiner.examine, placement, state, now_ms, abandon_on_cancel=True
            )
        finally:
            self._next_s = time.monotonic() + pause_after(time.monotonic() - began_s)
            self._working = False
        self.post_message(self.Examined())

    def draw(self, placement: ShownRing, now_ms: int, width: int, lines_max: int) -> None:
        """Show as many findings for ``placement`` as fit."""
        if found := self.of(placement):
            self.put(_fitted(in_words(found, now_ms), width, lines_max))
        elif self.picture:  # hide outdated findings, but keep the height steady
            blank: list[Line] = [()] * (len(self.picture) - 1)
            what = "current copies" if placement.has_nodes else "findings"
            self.put([((f"working out the {what}…", "dim"),), *blank])


def _fitted(findings: Sequence[Piece], width: int, lines_max: int) -> list[Line]:
    lines: list[Line] = []
    for at, (words, style) in enumerate(findings):
        first, *rest = wrap(one_line(words), width - 2, FINDING_LINES)
        left = len(findings) - at
        note_lines = 1 if left > 1 else 0
        if len(lines) + 1 + len(rest) + note_lines > lines_max:
            return [*lines, ((f"  and {count(left)} more: press e to see all", "dim"),)]
        lines += [((text, style),) for text in (first, *(f"  {each}" for each in rest))]
    return lines
