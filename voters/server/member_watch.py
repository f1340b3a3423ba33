"""Tracks changes to the members as a voter applies slots, and reports statistics and problems.

The bookkeeping itself is in ``core.monitoring.members``.
"""

from __future__ import annotations

import time
from typing import Final

from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.members import MemberRecord
from trex_paxos.core.monitoring.vitals import MemberVitals
from trex_paxos.core.wire.messages import Kind, Value

FRESH_S: Final = 0.5
"""For how long a report is used again. Every client polls the status."""


class MemberWatch:
    """Follows the members of ``machine``. None stands for a user's own machine."""

    def __init__(self, machine: MetadataMachine | None) -> None:
        self._machine = machine
        self._record = MemberRecord()
        self._report = MemberVitals()
        self._fresh_until_s = 0.0
        self.restored()

    def restored(self) -> None:
        """Call this after the machine's whole state was replaced."""
        if self._machine is not None:
            self._record.start_from(self._machine.state)

    def applied(self, value: Value) -> None:
        """Call this after each slot that may have changed a member."""
        machine = self._machine
        if machine is None:
            return
        # By the slot's time, old slots are no news to a voter that restarts or catches up.
        at_ms = min(value.time_ms, int(time.time() * 1000))
        by_leader = value.kind == Kind.ENGINE
        self._record.note(machine.state, machine.changes, at_ms, by_leader=by_leader)

    def report(self) -> MemberVitals:
        """The figures and troubles of all rings, at most FRESH_S old."""
        if self._machine is not None and time.monotonic() >= self._fresh_until_s:
            self._report = self._record.report(self._machine.state, int(time.time() * 1000))
            self._fresh_until_s = time.monotonic() + FRESH_S
        return self._report
