"""Detects a flaky health check: one that fails often, even if too few times in a row to mark its
member as down.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.client.holding.health import Health
from trex_paxos.core.metadata.members.marks import Cause

TRIES: Final = 30
FLAKY_ABOVE: Final = TRIES // 3
STEADY_AT: Final = TRIES // 10
"""Far below FLAKY_ABOVE, so that a check near that threshold does not flood the log."""
OUTAGE_FAILURES: Final = 3
"""The most failures that one outage counts for. Only repeated outages make a check flaky."""


class Flakiness(NamedTuple):
    """The last TRIES tries of a check. ``failed`` has a bit for each, the newest one lowest."""

    failed: int = 0
    is_flaky: bool = False
    last_failure: str = ""

    def after_pass(self, before: Health) -> Flakiness:
        """Count a pass, and the failures that led to ``before``. They count only now, because until
        now they might have been an outage."""
        failures, last_failure = 0, self.last_failure
        if before.streak:
            failures = min(before.streak.length, TRIES)
            if before.streak.recent:  # a reload drops them
                last_failure = before.streak.recent[-1].report
        if before.down:
            was_ruled_out = before.cause in (Cause.STANDBY, Cause.BROKEN)
            has_started = before.down == "stopped" and not was_ruled_out
            if has_started or failures == TRIES:  # older tries say nothing about this server
                return Flakiness()
            failures = min(failures, OUTAGE_FAILURES)
        failed = (self.failed << failures) | (2**failures - 1)
        failed = (failed << 1) % 2**TRIES
        limit = STEADY_AT if self.is_flaky else FLAKY_ABOVE
        return Flakiness(failed, failed.bit_count() > limit, last_failure)

    @property
    def report(self) -> str:
        """How often and why a flaky check fails; "" for any other."""
        if not self.is_flaky:
            return ""
        text = f"the check has failed in {self.failed.bit_count()} of its last {TRIES} tries"
        return f"{text}. Last failure: {self.last_failure}" if self.last_failure else text
