"""Decides from the results of a member's health check whether the member is up, and if not, why it
is down.

The process that runs the check and writes the member's state is its *holder*. The holder records a
member that is down in one of two ways:

- A *failing* member may still get requests, if most of its ring looks unhealthy.
- A *stopped* member never gets requests.

A member that is configured as *strict* must never get requests while it is down. The check can keep
a member stopped for one of four reasons:

- *starting*: its check has not passed yet.
- *overdue*: its check has still not passed after OVERDUE_S seconds.
- *on standby*: it is strict, and its check gives a clear negative answer.
- *out of order*: its port is closed, its server has crashed or failed to start, or it is strict and
  its check fails in another way.

The functions here are pure, and follow the rules below. In them, ``failures`` is a setting, and a
*refusal* is a refused connection. The *error* is the text that tells operators why the member is
down. A change to it is *lasting* once several checks in a row have shown it.

- C1. A member comes up after one pass, and goes down after ``failures`` failures in a row.
- C2. Until its process has passed once, a member is starting. After OVERDUE_S it is overdue.
- C3. A *failing* member may still get requests (``serving``, SV2). So a holder that has no doubt
  writes *stopped*: for a strict member, and after ``failures`` refusals of the member's own port.
- C4. A strict member is on standby while its check says no, and out of order after other failures.
  A change between these two takes ``failures`` checks too.
- C5. Otherwise the error changes only after a lasting change, and at most once in REWRITE_S. So an
  error that differs at each check causes no steady writes.
- C6. A server that has crashed or failed to start is out of order until it has answered again. So
  a loop of restarts never looks like an ordinary start.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from trex_paxos.client.marked import CHECK_FAILURES
from trex_paxos.core.metadata.members.marks import Cause, Why
from trex_paxos.core.monitoring.members import OVERDUE_MS

OVERDUE_S: Final = OVERDUE_MS / 1000
REWRITE_S: Final = 60.0
LASTING: Final = 3
"""A change of the error is lasting when so many checks in a row have shown it."""
_SERVER_FAILED: Final = Cause.BROKEN.value + "the server has failed: "


class Outcome(enum.Enum):
    """How one check has ended."""

    PASSED = enum.auto()
    NO = enum.auto()
    """A plain answer: a false result, an HTTP status or an exit code."""
    CLOSED = enum.auto()
    """The port of the member's address has refused the connection."""
    ERROR = enum.auto()
    """Anything else, such as a timeout."""


class Result(NamedTuple):
    """The result of one check."""

    outcome: Outcome
    error: str = ""
    output: str = ""
    """Part of a command's output or of an HTTP answer. It stays on this machine, because it may
    hold secrets, and every listener can read a member's error."""

    @property
    def report(self) -> str:
        """The error with the output."""
        return f"{self.error}. Output: {self.output}" if self.output else self.error


class Rules(NamedTuple):
    """The settings by which results count."""

    failures: int = CHECK_FAILURES
    is_strict: bool = False


class Streak(NamedTuple):
    """The failures since the last pass."""

    began_s: float
    length: int = 0
    recent: tuple[Result, ...] = ()
    is_certain: bool = False
    """True if the last failure was a strict member's no, or another member's closed port."""
    alike: int = 0
    """For how many failures ``is_certain`` has been the same."""

    def after(self, result: Result, rules: Rules) -> Streak:
        """This streak with one more failure."""
        is_certain = result.outcome is (Outcome.NO if rules.is_strict else Outcome.CLOSED)
        return self._replace(
            length=self.length + 1,
            recent=(*self.recent, result)[-LASTING:],
            is_certain=is_certain,
            alike=self.alike + 1 if is_certain == self.is_certain else 1,
        )


class Health(NamedTuple):
    """What the checks of one process have shown. ``down`` and ``error`` are for the marks."""

    down: Why | None = None
    error: str = ""
    cause: Cause | None = None
    error_since_s: float = 0.0
    report: str = ""
    """The failure for the holder's own log. It changes when there is something new to log."""
    streak: Streak | None = None

    @property
    def has_server_failed(self) -> bool:
        """True after :func:`failed_server`, until the server has answered (C6)."""
        return self.error.startswith(_SERVER_FAILED)

    def after(self, result: Result, rules: Rules, now_s: float) -> Health:
        """The health after a check that has ended with ``result`` at ``now_s``."""
        if result.outcome is Outcome.PASSED:
            return Health()
        streak = (self.streak or Streak(now_s)).after(result, rules)
        is_enough = streak.length >= rules.failures
        if self.down is None and not is_enough:  # C1
            return Health(streak=streak)
        cause = self._cause_after(streak, rules, now_s)
        new = self._replace(down="stopped" if cause else "failing", cause=cause, streak=streak)
        is_other = (new.down, new.cause) != (self.down, self.cause)
        prefix = cause.value if cause else ""

        errors = [prefix + each.error for each in streak.recent]
        may_rewrite = now_s - self.error_since_s >= REWRITE_S and not self.has_server_failed
        if self.takes_new_error(new, errors if may_rewrite else ()):
            new = new._replace(error=errors[-1], error_since_s=now_s)

        reports = [prefix + each.report for each in streak.recent]
        if is_enough and (is_other or not self.report or _has_changed(self.report, reports)):
            new = new._replace(report=reports[-1])
        return new

    def takes_new_error(self, new: Health, recent: Sequence[str] = ()) -> bool:
        """True if the error is replaced when the health becomes ``new`` (C5). ``recent`` are the
        errors of the last checks, if they are known and the error may be rewritten."""
        return (new.down, new.cause) != (self.down, self.cause) or _has_changed(self.error, recent)

    def _cause_after(self, streak: Streak, rules: Rules, now_s: float) -> Cause | None:
        """Why the member is stopped after ``streak``; None if it is only failing."""
        is_settled = streak.alike >= rules.failures
        was_ruled_out = self.cause in (Cause.STANDBY, Cause.BROKEN)
        if rules.is_strict and was_ruled_out and not is_settled:  # C4
            return self.cause
        if rules.is_strict and streak.is_certain:  # C4
            return Cause.STANDBY
        if self.has_server_failed:  # C6
            return Cause.BROKEN
        if self.down == "stopped" and not was_ruled_out:
            return cause_before_pass(now_s - streak.began_s)
        if rules.is_strict or (streak.is_certain and is_settled):  # C3
            return Cause.BROKEN
        return None


STOPPED: Final = Health("stopped")


def cause_before_pass(waited_s: float) -> Cause:
    """Why a member is stopped whose check has not passed in its first ``waited_s`` seconds (C2)."""
    return Cause.OVERDUE if waited_s >= OVERDUE_S else Cause.STARTING


def failed_server(how: str) -> Health:
    """The health of a member whose server has crashed or failed to start (C6)."""
    return Health("stopped", _SERVER_FAILED + how, Cause.BROKEN)


def _has_changed(shown: str, recent: Sequence[str]) -> bool:
    """True if the ``recent`` texts agree with each other, and not with ``shown``. They may differ
    in their numbers, such as times and ids."""
    if len(recent) < LASTING:
        return False
    if len(set(recent)) == 1:
        return shown not in recent
    wordings = set(map(_without_numbers, recent))
    return len(wordings) == 1 and _without_numbers(shown) not in wordings


def _without_numbers(text: str) -> str:
    return " ".join(word for word in text.split() if not re.search(r"\d", word))
