"""The clock by which clients count their leases, in the hand of a test."""

from __future__ import annotations

from trex_paxos.voters import client, keeper, locks, states


class HeldClock:
    """It stands still until the test changes ``now_s``. So no lease is lost because a busy machine
    paused the test, and none is renewed unasked."""

    def __init__(self, monkeypatch):
        self.now_s = states.clock_s()
        for module in (client, keeper, locks, states):
            monkeypatch.setattr(module, "clock_s", lambda: self.now_s)
        monkeypatch.setattr(keeper, "SLEPT_S", 0.01)
