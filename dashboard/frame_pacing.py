"""Keeps frames from queuing up when the connection to the terminal is slow.

After each frame the terminal is asked for the cursor position. The answer shows that the terminal
has drawn everything before the query. Nothing new is drawn until then, so at most one frame is in
flight. The measured delay is shown to the operator.
"""

from __future__ import annotations

from typing import Final

QUESTION: Final = "\x1b[6n"
LOST_S: Final = 60.0
"""An answer that takes longer than this, in seconds, counts as lost."""
LATE_S: Final = 1.0
"""Delays from this length on, in seconds, are shown to the operator."""


class Delay:
    """Measures the time between a frame and the terminal's answer. A terminal that never answers is
    treated as fast."""

    def __init__(self) -> None:
        self._asked_s: float | None = None
        self._took_s: float | None = None

    def ask(self, now_s: float) -> bool:
        """True if a query should be sent now. The query is then recorded as sent."""
        if self._asked_s is not None and now_s - self._asked_s < LOST_S:
            return False
        self._asked_s = now_s
        return True

    def answered(self, now_s: float) -> None:
        """Record the terminal's answer."""
        if self._asked_s is not None:
            self._took_s, self._asked_s = now_s - self._asked_s, None

    def busy(self, now_s: float) -> bool:
        """True if the last frame is still in flight to a terminal that is known to answer."""
        waiting = self._asked_s is not None and now_s - self._asked_s < LOST_S
        return waiting and self._took_s is not None

    @property
    def late_ms(self) -> int:
        """How late the last frame arrived, in milliseconds; 0 if the frame was on time."""
        took_s = self._took_s or 0.0
        return int(took_s * 1000) if took_s >= LATE_S else 0
