"""Which commands a client or an engine does not send during an overload.

A queue that always sends its oldest command sends the one that is about to expire. So in a lasting
overload the link is full, and yet no answer comes in time. These rules give the link to the
commands that can still be answered:

- OL1. An overload begins only when a command has missed its deadline in a queue that moved all the
  while. Until then, every command is sent. It ends when, for as long as that command took, no
  answer was slow and no command was left out, and at the latest after ``SPANS_MAX`` such times.
- OL2. A pause in the answers, as in a failover or a stall, says nothing about the next command. The
  answers that it has delayed are not measured, and nothing is left out while it lasts.
- OL3. In an overload, a command is left out if its time left is less than the latest answer took,
  plus a reserve. One that would be answered after a brief wait is always sent.

Times are in any one unit: seconds, or ticks.
"""

from __future__ import annotations

from math import inf
from typing import Final

PAUSE_SHARE: Final = 1 / 3
"""A queue has not moved if a command has spent more than this part of its time in one pause."""
SPANS_MAX: Final = 20
"""Answers that are slow but in time would otherwise keep an overload alive for ever."""


class Overload:
    """Judges one queue of commands. Waits of up to ``brief`` are ordinary, and prove nothing."""

    def __init__(self, brief: float) -> None:
        self.until = -inf
        """The end of the overload. From then on, callers need not ask :meth:`leaves_out`."""
        self._brief = brief
        self._span = self._missed = 0.0
        """How long the latest command that missed its deadline took, and when it was answered."""
        self._answered = -inf
        """When the latest answer came."""
        self._took = 0.0
        """The time from that command's submission to its answer."""
        self._resumed = -inf
        """When the latest pause ended."""
        self._recovered = -inf
        """Until when that pause's backlog explains a missed deadline."""
        self._answer_time = 0.0
        """The time from sending to the answer, of the latest command that no pause has delayed."""

    def answered(self, now: float, submitted: float, sent: float, is_missed: bool) -> None:
        """Record the answer to a command. ``is_missed`` says that its caller has given up."""
        took = now - submitted
        if took > self._brief:
            pause = self._pause(now, submitted)
            if pause > max(self._brief, PAUSE_SHARE * took):  # OL2
                self._resumed, self._recovered = now, now + pause
            elif is_missed and submitted >= self._recovered:  # OL1
                self._span, self._missed, self.until = took, now, now + took
            if now < self.until:
                self._prolong(now)
        self._answered, self._took = now, took
        if sent >= self._resumed:  # OL2
            self._answer_time = now - sent

    def _prolong(self, since: float) -> None:
        self.until = min(since + self._span, self._missed + SPANS_MAX * self._span)

    def _pause(self, now: float, submitted: float) -> float:
        """The longest that the queue may have stood still before this answer. Between the answers
        of one client it also moves for others, so only a sudden rise of the wait counts."""
        took = now - submitted
        if submitted >= self._answered:
            return took
        return min(now - self._answered, took - self._took)

    def leaves_out(self, now: float, submitted: float, deadline: float, is_alone: bool) -> bool:
        """True if a command that could be sent now must never be. ``is_alone`` says that no other
        waits or is in flight. Such a command is sent, since only an answer shows a recovery."""
        answer_time = self._answer_time
        if now >= self.until or is_alone:  # OL1
            return False
        if now - self._answered > answer_time + self._brief:  # OL2
            return False
        # While answers are brief, a window doubles in each round trip, and so does their time.
        reserve = 2 * min(answer_time, self._brief)
        if now - submitted + answer_time <= self._brief or deadline - now >= answer_time + reserve:
            return False  # OL3
        self._prolong(self._answered)
        return True
