"""The product's comparison of replicas, in a simulated voter. Any alarm is a violation.

Its reports are lost, delayed and reordered by a random source of their own. So they change no
history, and every seed still shows what it was chosen for.
"""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING

from tests.core.monitoring.hashes import state_hash
from tests.simulator.observer import Violation
from tests.simulator.replica import SPAN_SLOTS
from trex_paxos.core.monitoring.alarms import divergence_words
from trex_paxos.core.monitoring.comparison import ListenerComparison
from trex_paxos.core.paxos.state import Receive
from trex_paxos.core.wire.frames import decode_peer, encode_body
from trex_paxos.core.wire.messages import ChainReport
from trex_paxos.voters.server.admin.divergence import DivergenceWatch

if TYPE_CHECKING:
    from tests.simulator.voter import Voter

TELL_TICKS = 32
LOST = 0.2
LATE = 0.3
SKIPPED = 0.3
"""The share of states that a voter does not hash."""


class Comparing:
    """The comparison of one voter, from one start to its crash."""

    def __init__(self, voter: Voter) -> None:
        self.voter = voter
        self.random = Random(f"compare {voter.world.seed} {voter.address} {voter.life}").random
        self.report = SimpleNamespace(divergence=None, agreed=None)
        self.watch = DivergenceWatch(voter.config, voter.replica, self.report, self._send_to_all)
        self.inbox: list[Receive] = []
        self.has_news = False

    def on_applied(self, slot: int) -> None:
        """At the end of a span, hash the state as the product does."""
        if slot % SPAN_SLOTS:
            return
        self.has_news = True
        if self.random() >= SKIPPED:
            capture = self.voter.replica.capture()
            self.voter.replica.hashes.add_state(slot, state_hash(capture.sessions, capture.machine))

    def on_tick(self) -> None:
        """Read reports, send one if it is due, and look for an alarm."""
        voter = self.voter
        arrived, self.inbox = self.inbox, []
        for event in arrived:
            if self.random() < LATE:
                self.inbox.append(event)
            else:
                self.watch.hear(voter.state, event, event.message)
        if self.has_news or voter.state.tick % TELL_TICKS == 0:
            self.has_news = False
            self.watch.tell(voter.state)
            self._check_listeners()
        if self.report.divergence is not None:
            raise Violation(f"alarm: {voter} {divergence_words(self.report.divergence)}")

    def _check_listeners(self) -> None:
        world, agreed = self.voter.world, self.report.agreed
        world.counts["spans_agreed"] += bool(agreed.results)
        world.counts["states_agreed"] += bool(agreed.states)
        for listener in world.listeners:
            if listener.up:
                comparison = ListenerComparison(listener.replica.hashes)
                comparison.hear(agreed)
                if comparison.differs_since:
                    raise Violation(f"alarm: {listener} has diverged from {self.voter}")

    def _send_to_all(self, report: ChainReport) -> None:
        me = self.voter
        event = Receive(me.address, me.incarnation, me.boot, decode_peer(encode_body(report)))
        for other in me.world.voters.values():
            if other is not me and other.up and self.random() >= LOST:
                other.comparing.inbox.append(event)
