"""How late pictures arrive at the terminal: over a slow connection they queue up on the way.

After a picture the terminal is asked for the position of its cursor. Its answer means that it has
drawn everything before the question. Until then nothing new is drawn, so at most one picture is on
its way, and the time that it took is shown.
"""

from __future__ import annotations

from typing import Final

QUESTION: Final = "\x1b[6n"
LOST_S: Final = 60.0
"""An answer that takes longer than this, in seconds, was lost."""
LATE_S: Final = 1.0
"""From this delay on, in seconds, the operator is told of it."""


class Delay:
    """The time between a picture and the terminal's answer. Terminals that never answer are taken
    for quick ones."""

    def __init__(self) -> None:
        self._asked_s: float | None = None
        self._took_s: float | None = None

    def ask(self, now_s: float) -> bool:
        """Whether to ask now; the question counts as sent."""
        if self._asked_s is not None and now_s - self._asked_s < LOST_S:
            return False
        self._asked_s = now_s
        return True

    def answered(self, now_s: float) -> None:
        """The terminal answered."""
        if self._asked_s is not None:
            self._took_s, self._asked_s = now_s - self._asked_s, None

    def busy(self, now_s: float) -> bool:
        """Whether the last picture is still on its way to a terminal that is known to answer."""
        waiting = self._asked_s is not None and now_s - self._asked_s < LOST_S
        return waiting and self._took_s is not None

    @property
    def late_ms(self) -> int:
        """How late the last picture arrived, in milliseconds; 0 if it was in time."""
        took_s = self._took_s or 0.0
        return int(took_s * 1000) if took_s >= LATE_S else 0
