"""One worker's judgement of its own failures (W8 to W10). Times are the worker's, in seconds.

A :class:`Streak` says when a partition keeps failing, so that the worker gives the partition up. A
:class:`Pace` says how many partitions that worker may have afterwards.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from trex_paxos.core.pacing import Doubling

PAUSE_S_MIN: Final = 0.1
"""The pause before a function that has failed is called again. Each further pause is twice as
long."""
PAUSE_S_MAX: Final = 30.0
GIVE_UP_S: Final = 10.0
"""A partition that has kept failing for this long is offered to other workers."""
PROOF_S: Final = 10.0
"""A call that has lasted this long has worked, even if the call then fails."""
SLOW_FAILURE_S: Final = 150.0
"""A failure that comes later in a call than this is only briefly shown. Linux gives up a connect
after 127 s."""
REST_S_MIN: Final = 30.0
"""How long a worker takes no more partitions after giving one up. Each further rest is twice as
long."""
REST_S_MAX: Final = 300.0
FORGET_S: Final = 1800.0
"""After this long without giving a partition up, the next rest is the shortest again."""


class Streak(NamedTuple):
    """The failures of one partition at one worker, with no evidence of work between them (W10). The
    last failed call has lasted ``lasted_s``. ``longest_s`` is the duration of the longest call
    between two of the failures. ``time_ms`` is the wall clock's time of the last failure, and is
    only shown."""

    error: str
    failures: int
    since_s: float
    lasted_s: float
    longest_s: float = 0.0
    is_given_up: bool = False
    is_stall: bool = False
    time_ms: int = 0

    @property
    def pause_s(self) -> float:
        """The pause before the next call."""
        return min(math.ldexp(PAUSE_S_MIN, min(self.failures - 1, 64)), PAUSE_S_MAX)

    @property
    def counts(self) -> bool:
        """True if the streak speaks against the worker. A single error is only shown."""
        return self.failures > 1 or self.is_stall

    @property
    def shown_s(self) -> float:
        """How far into the next call the failure is still shown, if that call gives no signs of
        progress. A call that waits for a timeout looks like work, and should not look healthy."""
        return 0.0 if self.counts or self.lasted_s > SLOW_FAILURE_S else 2 * self.lasted_s


def after_failure(before: Streak | None, error: str, lasted_s: float, now_s: float) -> Streak:
    """A partition's record of consecutive failures, after a call of the worker's function that has
    failed with ``error``, and has lasted ``lasted_s``. ``before`` is the record so far; None at the
    first failure. Failures that go on for GIVE_UP_S mark the partition as given up."""
    if before is None:
        return Streak(error, 1, now_s, lasted_s)
    # Two brief troubles with one good call between them are not one long trouble.
    longest_s = max(before.longest_s, lasted_s)
    keeps_failing = before.is_given_up or now_s - before.since_s - longest_s >= GIVE_UP_S  # W8
    return Streak(error, before.failures + 1, before.since_s, lasted_s, longest_s, keeps_failing)


def after_stall(progress_s: float, lasted_s: float, now_s: float) -> Streak:
    """A partition's record of failures after the worker's function has given no sign of progress
    for ``progress_s`` seconds, in a call of ``lasted_s``. That counts as a failure (W9), and
    the worker gives the partition up at once."""
    error = f"no sign of progress for {progress_s:g} s"
    return Streak(error, 1, now_s, lasted_s, is_given_up=True, is_stall=True)


class Pace:
    """How a worker that has given up partitions gets its share back: a rest, then steps (W8).

    ``limit`` is the number of partitions beyond which the worker takes no more; None: no limit.
    ``kept`` always counts the worker's partitions without those that the worker has given up."""

    def __init__(self) -> None:
        self.limit: int | None = None
        self._rest = Doubling(REST_S_MIN, REST_S_MAX)
        self._is_resting = False
        self._gave_up_s = -math.inf
        self._step_at_s = 0.0

    @property
    def rests_until_s(self) -> float:
        """When the present rest ends; 0 if there is none."""
        return self._step_at_s if self._is_resting else 0.0

    def gave_up(self, kept: int, now_s: float) -> None:
        """Record that the worker has given up partitions. The worker is then limited to the
        ``kept`` partitions that it still has, for a rest that doubles if this happens again
        soon."""
        if not self._is_resting:  # partitions that fail together lengthen the rest only once
            if now_s - self._gave_up_s >= FORGET_S:
                self._rest.reset()
            self._is_resting, self._step_at_s = True, now_s + self._rest.take()
        self.limit, self._gave_up_s = kept, now_s

    def step(self, kept: int, working: int, now_s: float) -> None:
        """Raise the limit on the worker's partitions to twice ``kept`` if that is due, or lift the
        limit once the worker has its full share. ``working`` counts the kept partitions that surely
        work."""
        if self.limit is None or now_s < self._step_at_s or 2 * working < kept:
            return
        has_its_share = kept < self.limit and not self._is_resting
        self.limit = None if has_its_share else max(1, 2 * kept)
        self._is_resting, self._step_at_s = False, now_s + PROOF_S
