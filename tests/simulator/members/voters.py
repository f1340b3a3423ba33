"""Voters whose leader runs today's controller of members, that of 0.6.0, or none, as in 0.5.0."""

from __future__ import annotations

from functools import partial

from tests.add_ons.partitions.simulation.voters import LEADER, Voters
from trex_paxos.core.metadata.commands import decode_command
from trex_paxos.core.metadata.members.controller import MemberController
from trex_paxos.core.metadata.members.memory import MarkMemory

CONTROLLER = "the controller"
ROUND_S = 0.25


class ControllingVoters(Voters):
    """The voters of ``fleet``."""

    def __init__(self, fleet):
        super().__init__(fleet.clock, self._applied)
        self.step_delay_s = fleet.delay_s
        self._fleet = fleet
        self._memory = MarkMemory()
        self._controller = None
        self.elect()
        self._round()

    @property
    def is_leader_old(self):
        return not isinstance(self._controller, MemberController)

    @property
    def _now_ms(self):
        return int(self._clock.now_s * 1000)

    def elect(self, *, is_old=False):
        super().elect()
        is_old = is_old or self._fleet.by_chance(0.3, "an old voter leads")
        if is_old:
            self._controller = None
        else:
            self._controller = MemberController(self._memory, self._now_ms)

    def apply(self, sender, command):
        if sender == LEADER:
            self._propose(expiring=[decode_command(command).lease])
        return super().apply(sender, command)

    def _applied(self, sender, _command, changes):
        self._fleet.judge.applied(sender, changes)
        concerned = self._memory.note(changes, self.state)
        if self._controller:
            self._controller.changed(self.state, concerned)
            self._propose()

    def _round(self):
        if self.has_leader and self._controller:
            self._controller.advance(self._now_ms)
            self._propose()
        self._clock.after(ROUND_S, self._round)

    def _propose(self, expiring=()):
        """A step takes time, so commands that the controller has not seen come before the step."""
        if self._controller:
            for step in self._controller.steps(self.state, self._now_ms, expiring):
                if not self.is_leader_old:
                    self._fleet.judge.proposed(decode_command(step))
                commit = partial(self._commit, self._controller, step)
                self._clock.after(self.step_delay_s(), commit)

    def _commit(self, controller, step):
        if self.has_leader and controller is self._controller:
            self.apply(CONTROLLER, step)
