"""A clock for clients' leases that the test controls."""

from __future__ import annotations

from trex_paxos.client import base, leases, locks
from trex_paxos.client.driver import connection_state


class HeldClock:
    """A clock that stands still until the test changes ``now_s``. So no lease is lost because a
    busy machine paused the test, and none is renewed unexpectedly."""

    def __init__(self, monkeypatch):
        self.now_s = connection_state.clock_s()
        for module in (base, leases, locks, connection_state):
            monkeypatch.setattr(module, "clock_s", lambda: self.now_s)
        monkeypatch.setattr(leases, "SLEPT_S", 0.01)
