"""Detects when a voter's disk has stalled, or its TCP links to other voters have stopped
delivering.

This module only measures and reports these faults. ``core.paxos.resigning`` decides when a leader
resigns because of them.
"""

from __future__ import annotations

import logging
from typing import Final

from trex_paxos.core.paxos.resigning import Resigning, Symptoms, has_stalled
from trex_paxos.core.paxos.state import StartHandOver
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.peers import Transport
from trex_paxos.voters.server.status import StatusReporter
from trex_paxos.voters.storage.journal import Journal

STILL_MS: Final = 4_000
"""A link to a running voter is reported once it has stood still for this long. That is longer than
RUNNING_MS, so the link to a voter that has ended is never reported."""


class Sickness:
    """Watches the disk and the links of one voter, whose ticks last ``tick_ms``."""

    def __init__(
        self,
        gate: VoteGate,
        tick_ms: int,
        journal: Journal,
        transport: Transport,
        report: StatusReporter,
    ) -> None:
        self._gate = gate
        self._config = gate.config
        self._tick_ms = tick_ms
        self._journal = journal
        self._transport = transport
        self._report = report
        self._resigning = Resigning(gate.config)
        self._still_ms: dict[int, int] = {}

    @property
    def is_stalled(self) -> bool:
        """True if this voter's disk has stalled."""
        return has_stalled(self._config, self._sync_ticks())

    def tick(self, now_s: float) -> StartHandOver | None:
        """Count a tick. Returns the event that starts a hand-over, if this voter resigns now."""
        still = self._transport.still_links()
        self._note_links(still, now_s)
        slow = self._gate.sender.slow_voters(self._gate.state.tick)
        symptoms = Symptoms(self._sync_ticks(), self._gate.has_backlog, still, slow)
        resignation = self._resigning.tick(self._gate.state, symptoms)
        if resignation is None:
            return None
        if resignation.reason == "disk":
            why = f"its disk has not finished a sync for {self._journal.sync_wait_s:.1f} s"
        else:
            voters = ", ".join(map(str, still))
            why = f"its proposals are not reaching these voters over TCP (peer_port): {voters}"
        me, successor = self._config.voter, resignation.event.to
        log(logging.WARNING, "voter.leader.resigns", voter=me, to=successor, why=why)
        return resignation.event

    def _sync_ticks(self) -> int:
        return int(self._journal.sync_wait_s * 1000 / self._tick_ms)

    def _note_links(self, still: list[int], now_s: float) -> None:
        self._still_ms = {
            voter: self._still_ms.get(voter, 0) + self._tick_ms
            for voter in still
            if self._report.is_running(voter, now_s)
        }
        lasting = (voter for voter, still_ms in self._still_ms.items() if still_ms >= STILL_MS)
        self._report.still_links = tuple(lasting)
