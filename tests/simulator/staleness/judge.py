"""The two rules, judged by the true times of the commits."""

from __future__ import annotations

from tests.simulator.staleness.network import DRIFT_MAX, HOP_S_MAX
from trex_paxos.core.stream.freshness import NEVER

OLD_S = 10
"""What the manual promises."""
DELAY_S = 4 * HOP_S_MAX
"""A datagram's longest way: through two archives and a relay."""


class Judge:
    def __init__(self, clock):
        self._clock = clock
        self._commits_s = []
        """When each slot was first committed by any voter."""
        self._excused_s = {}
        """When each listener was last unable to reach a majority."""
        self.formatted_s = None
        """When all voters were formatted again. Every listener's ring is out of date since then."""
        self.oldest_s = 0.0
        self.too_low_s = 0.0

    @property
    def slot(self):
        return len(self._commits_s)

    def committed(self, slot):
        self._commits_s += [self._clock.now_s] * (slot - self.slot)

    def excuse(self, listener):
        self._excused_s[listener] = self._clock.now_s

    def check(self, listener):
        now_s, slot = self._clock.now_s, listener.learning.state.slot
        true_s = now_s - self._commits_s[slot] if slot < self.slot else 0
        reported_s = listener.freshness.unconfirmed_ms(listener.local.now_ms) / 1000
        if self.formatted_s is not None:
            true_s = max(true_s, now_s - self.formatted_s)
            self.excuse(listener)

        # At rest no ring is out of date, but the listener must also know that.
        able_s = now_s - self._excused_s.setdefault(listener, now_s)
        old_s = min(max(true_s, reported_s), able_s)
        self.oldest_s = max(self.oldest_s, old_s)
        assert old_s <= OLD_S, f"{listener.name} can reach a majority, but has an old ring"

        if listener.freshness.age_ms(listener.local.now_ms) != NEVER:
            too_low_s = true_s * (1 - DRIFT_MAX) - reported_s
            self.too_low_s = max(self.too_low_s, too_low_s)
            assert too_low_s <= DELAY_S, (
                f"{listener.name} reports {reported_s:.3f} s for a ring that is {true_s:.3f} s old"
            )
