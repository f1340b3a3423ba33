"""Which commands a client or an engine does not send during an overload.

A queue that always sends its oldest command sends the one that is about to expire. So in a lasting
overload the link is full, and yet no answer comes in time. These rules give the link to the
commands that can still be answered:

O1  An overload begins only when a command has missed its deadline in a queue that moved all the
    while. Until then, every command is sent. It ends once no command has missed its deadline or
    been left out for as long as that command took.
O2  A pause in the answers, as in a failover or a stall, says nothing about the next command. So
    answers that it has delayed are not measured, and nothing is left out while it lasts.
O3  In an overload, a command is left out if its time is short for the latest answer's.

Times are in any one unit: seconds, or ticks.
"""

from __future__ import annotations

from math import inf
from typing import Final

MARGIN: Final = 3
"""A command needs this many times the latest answer's time. A window may double in a round trip, so
the next answer can take twice as long."""
PAUSE_SHARE: Final = 1 / 3
"""A queue has not moved if a command has spent more than this part of its time in one pause."""


class Overload:
    """Judges one queue of commands. Waits of up to ``brief`` are ordinary, and prove nothing."""

    def __init__(self, brief: float) -> None:
        self.until = -inf
        """The end of the overload. From then on, callers need not ask :meth:`leaves_out`."""
        self._brief = brief
        self._lasts = 0.0
        self._answered = -inf
        """When the latest answer came."""
        self._resumed = -inf
        """When the latest pause ended."""
        self._answer_time = 0.0

    def answered(self, now: float, submitted: float, sent: float, is_missed: bool) -> None:
        """Record the answer to a command. ``is_missed`` says that its caller has given up."""
        took = now - submitted
        if took > self._brief:
            pause = min(took, now - self._answered)
            if pause > max(self._brief, PAUSE_SHARE * took):  # O2
                self._resumed = now
            elif is_missed and submitted >= self._resumed:  # O1
                self._lasts, self.until = took, now + took
        self._answered = now
        if sent >= self._resumed:  # O2
            self._answer_time = now - sent

    def leaves_out(self, now: float, submitted: float, deadline: float, is_alone: bool) -> bool:
        """True if a command that could be sent now must never be. ``is_alone`` says that no other
        waits or is in flight. Such a command is sent, since only an answer can end the overload."""
        answer_time = self._answer_time
        if now >= self.until or is_alone:  # O1
            return False
        if now - self._answered > max(self._brief, answer_time):  # O2
            return False
        if now - submitted + answer_time <= self._brief or deadline - now >= MARGIN * answer_time:
            return False  # O3
        self.until = self._answered + self._lasts
        return True
