"""Load shedding: decides which commands a client or an engine should not send during an overload.

In a sustained overload, the oldest queued command is about to time out. If the queue always sent
that command next, the link would be full, and yet no response would arrive in time. So the queue
*leaves out* (never sends) commands that would be answered too late, which frees the link for the
others.

In the rules below, a *miss* is a command that is answered after its deadline. A queue *moves* while
responses keep arriving. A caller's *patience* is its timeout, and the *reserve* is a safety margin.
A wait is *brief* if it is within a limit that the queue's owner sets for ordinary waits.

- OL1. An overload begins only when a command has missed its deadline in a queue that moved all the
  while. Until then, every command is sent. It ends when, for as long as that command took, no
  answer was slow and no command was left out, and at the latest after ``SPANS_MAX`` such times.
- OL2. A pause in the answers, as in a failover or a stall, says nothing about the next command. The
  answers that it has delayed are not measured, and nothing is left out while it lasts.
- OL3. In an overload, a command is left out if its time left is less than the latest answer took,
  plus a reserve. One that would be answered after a brief wait is always sent.
- OL4. A missed deadline says nothing about callers with more patience, which is the time from a
  submission to its deadline. An overload concerns only commands with about as much, or less. The
  misses of less patient callers do not renew it, and a cancellation is no miss.
- OL5. Slow disks make answers late without any queue, and then leaving out helps nobody. So the
  reserve is at most the time that the command has waited to be sent. The exception is a *jam*: all
  answers were too late for more than a brief time, as when the queue is at the leader.

Times are in any one unit: seconds, or ticks.
"""

from __future__ import annotations

from math import inf
from typing import Final

PAUSE_SHARE: Final = 1 / 3
"""A queue has not moved if a command has spent more than this part of its time in one pause."""
SPANS_MAX: Final = 20
"""Answers that are slow but in time would otherwise keep an overload alive for ever."""
TRUSTED_SPANS: Final = 4
"""For this many times as long as a missed command took, its cause is assumed to last. Commands
that are left out cannot show that it has gone."""
SAME_PATIENCE: Final = 1.1
"""Callers with the same timeout differ by up to this factor, since clocks and ticks are inexact."""


class Overload:
    """Judges one queue of commands. Waits of up to ``brief`` are ordinary, and prove nothing.

    There is an overload exactly while ``now < until``, so it ends without any call. Only a miss
    begins one. Slow answers and commands that are left out prolong it, but never beyond
    ``SPANS_MAX`` spans after the latest miss. Within one overload, ``_patience`` only rises.
    """

    def __init__(self, brief: float) -> None:
        self.until = -inf
        """The end of the overload. From then on, callers need not ask :meth:`leaves_out`."""
        self._brief = brief
        self._span = self._missed = 0.0
        """How long the latest command that missed its deadline took, and when it was answered."""
        self._patience = 0.0
        """The most patience of a command that has missed its deadline in this overload."""
        self._late_since = inf
        """The first miss since the latest answer that took no longer than ``_patience``."""
        self._jammed_until = -inf
        self._answered = -inf
        """When the latest answer came."""
        self._took = 0.0
        """The time from that command's submission to its answer."""
        self._resumed = -inf
        """When the latest pause ended."""
        self._recovered = -inf
        """Until when that pause's backlog explains a missed deadline."""
        self._answer_time = 0.0
        """The time from sending to the answer, of the latest command that no pause has delayed.
        Long after a missed deadline, a delayed command may lower it too."""

    def answered(self, now: float, submitted: float, sent: float, deadline: float) -> None:
        """Record the answer to a command. ``deadline`` is infinite if its caller still waits."""
        took = now - submitted
        # OL5: this answer would have been in time for the callers that have missed, so the run of
        # late answers is broken.
        if took < self._patience:
            self._late_since = inf
        if took > self._brief:
            pause = self._pause(now, submitted)
            # The commands that have piled up in a pause make later ones late too. The queue gets as
            # long as the pause took to work them off.
            if pause > max(self._brief, PAUSE_SHARE * took):  # OL2
                self._resumed, self._recovered = now, now + pause
            elif now >= deadline and submitted >= self._recovered:  # OL1
                self._miss(now, took, deadline - submitted)
            if now < self.until:
                self._prolong(now)
        # Only now, since `_pause` compares with the answer before this one.
        self._answered, self._took = now, took
        # The time of a command that was in flight during a pause would predict too long a wait.
        if sent >= self._resumed:  # OL2
            self._answer_time = now - sent
        elif now > self._missed + TRUSTED_SPANS * self._span:
            # On slow disks, each command that is sent alone looks like a pause. Without this, the
            # time of the worst moment would stay, and keep all other commands out.
            self._answer_time = min(self._answer_time, now - sent)

    def _miss(self, now: float, took: float, patience: float) -> None:
        if now >= self.until:  # a new overload
            self._patience, self._late_since = patience, now
        # A caller with a much shorter timeout may miss it even in a healthy queue. Its misses must
        # not keep the overload alive for the more patient callers.
        if SAME_PATIENCE * patience < self._patience:  # OL4
            return
        self._patience = max(self._patience, patience)
        self._span, self._missed, self.until = took, now, now + took
        self._late_since = min(self._late_since, now)
        # Every answer has been too late for a while, so there is a jam beyond this queue.
        if now - self._late_since > self._brief:  # OL5
            self._jammed_until = now + TRUSTED_SPANS * took

    def _prolong(self, since: float) -> None:
        self.until = min(since + self._span, self._missed + SPANS_MAX * self._span)

    def _pause(self, now: float, submitted: float) -> float:
        """The longest that the queue may have stood still before this answer. Between the answers
        of one client it also moves for others, so only a sudden rise of the wait counts."""
        took = now - submitted
        # Nothing was answered while this command waited, so nothing shows that the queue has moved.
        if submitted >= self._answered:
            return took
        return min(now - self._answered, took - self._took)

    def concerns(self, now: float, submitted: float, deadline: float) -> bool:
        """OL1, OL4: true if there is an overload for a command with this deadline."""
        return now < self.until and deadline - submitted <= SAME_PATIENCE * self._patience

    def leaves_out(self, now: float, submitted: float, deadline: float, is_alone: bool) -> bool:
        """True if a command that could be sent now must never be. ``is_alone`` says that no other
        waits or is in flight. Such a command is sent, since only an answer shows a recovery."""
        answer_time = self._answer_time
        if is_alone or not self.concerns(now, submitted, deadline):
            return False
        # The next answer is overdue. This may be a pause, after which `answer_time` no longer
        # holds.
        if now - self._answered > answer_time + self._brief:  # OL2
            return False
        # While answers are brief, a window doubles in each round trip, and so does their time.
        reserve = 2 * min(answer_time, self._brief)
        # Without a jam, only a command's own wait shows a queue that leaving out could shorten.
        if now > self._jammed_until:  # OL5
            reserve = min(reserve, now - submitted)
        if now - submitted + answer_time <= self._brief or deadline - now >= answer_time + reserve:
            return False  # OL3
        # Leaving out makes the answers quick, which must not end the overload. The time counts from
        # the latest answer, so that leaving out alone cannot keep it alive.
        self._prolong(self._answered)
        return True
