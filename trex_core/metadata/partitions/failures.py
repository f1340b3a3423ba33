"""One worker's judgement of its own failures (rules 8 to 10). Times are the worker's, in seconds.

A :class:`Streak` says when a partition keeps failing, so that the worker gives the partition up. A
:class:`Pace` says how many partitions that worker may have afterwards.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

PAUSE_S_MIN: Final = 0.1
"""The pause before a function that has failed is called again. Each further pause is twice as
long."""
PAUSE_S_MAX: Final = 30.0
GIVE_UP_S: Final = 10.0
"""A partition that still fails this long after its first failure is offered to other workers."""
PROOF_S_MIN: Final = 10.0
"""A call must last at least this long to count as work, unless it gives signs of progress."""
SLOW_FAILURE_S: Final = 150.0
"""A call that fails later than this is taken to have worked until then. Linux gives up a connect
after 127 s."""
REST_S_MIN: Final = 30.0
"""How long a worker takes no more partitions after giving one up. Each further rest is twice as
long."""
REST_S_MAX: Final = 300.0
FORGET_S: Final = 1800.0
"""After this long without giving a partition up, the next rest is the shortest again."""


def proof_s(lasted_s: float) -> float:
    """How long a call of a worker's function must last to show that the partition works, after
    failed calls that lasted ``lasted_s``."""
    return max(PROOF_S_MIN, 2 * lasted_s)


class Streak(NamedTuple):
    """The failures of one partition at one worker, with no evidence of work between them (rule
    10). ``lasted_s`` is the duration of the longest failed call."""

    error: str
    failures: int
    since_s: float
    lasted_s: float
    is_given_up: bool = False
    is_stall: bool = False

    @property
    def pause_s(self) -> float:
        """The pause before the next call."""
        return min(math.ldexp(PAUSE_S_MIN, min(self.failures - 1, 64)), PAUSE_S_MAX)


def after_failure(before: Streak | None, error: str, lasted_s: float, now_s: float) -> Streak:
    """A partition's record of consecutive failures, after a call of the worker's function that has
    failed with ``error``, and has lasted ``lasted_s``. ``before`` is the record so far; None at the
    first failure. Failures that go on for GIVE_UP_S mark the partition as given up."""
    if before is None:
        return Streak(error, 1, now_s, lasted_s if lasted_s <= SLOW_FAILURE_S else 0.0)
    keeps_failing = before.is_given_up or now_s - before.since_s >= GIVE_UP_S  # rule 8
    longest_s = max(before.lasted_s, lasted_s)
    return Streak(error, before.failures + 1, before.since_s, longest_s, keeps_failing)


def after_stall(progress_s: float, now_s: float) -> Streak:
    """A partition's record of failures after the worker's function has given no sign of progress
    for ``progress_s`` seconds. That counts as a failure (rule 9), and the worker gives the
    partition up at once."""
    error = f"no sign of progress for {progress_s:g} s"
    return Streak(error, 1, now_s, progress_s, is_given_up=True, is_stall=True)


class Pace:
    """How a worker that has given up partitions gets its share back: a rest, then steps (rule 8).

    ``limit`` is the number of partitions beyond which the worker takes no more; None: no limit.
    ``kept`` always counts the worker's partitions without those that the worker has given up."""

    def __init__(self) -> None:
        self.limit: int | None = None
        self.lasted_s = 0.0
        """The duration of the failed calls that have caused the limit."""
        self._rest_s = 0.0
        self._is_resting = False
        self._gave_up_s = -math.inf
        self._step_at_s = 0.0

    def gave_up(self, kept: int, lasted_s: float, now_s: float) -> None:
        """Record that the worker has given up partitions whose calls lasted ``lasted_s``. The
        worker is then limited to the ``kept`` partitions that it still has, for a rest that doubles
        if this happens again soon."""
        if not self._is_resting:  # partitions that fail together lengthen the rest only once
            is_repeated = now_s - self._gave_up_s < FORGET_S
            self._rest_s = min(2 * self._rest_s, REST_S_MAX) if is_repeated else REST_S_MIN
            self._is_resting, self._step_at_s = True, now_s + self._rest_s
        self.limit, self.lasted_s, self._gave_up_s = kept, lasted_s, now_s

    def step(self, kept: int, working: int, now_s: float) -> None:
        """Raise the limit on the worker's partitions to twice ``kept`` if that is due, or lift the
        limit once the worker has its full share. ``working`` counts the kept partitions that surely
        work."""
        if self.limit is None or now_s < self._step_at_s or 2 * working < kept:
            return
        has_its_share = kept < self.limit and not self._is_resting
        self.limit = None if has_its_share else max(1, 2 * kept)
        self._is_resting, self._step_at_s = False, now_s + PROOF_S_MIN
