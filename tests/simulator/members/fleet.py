"""The machines, voters and judge of one simulation, and the rules of a fleet at rest."""

from __future__ import annotations

from tests.add_ons.partitions.simulation.network import Network
from tests.simulator.members.check_rules import OVERDUE_S, judge_rest
from tests.simulator.members.judge import Judge
from tests.simulator.members.programs import Machine, Server
from tests.simulator.members.voters import ControllingVoters
from trex_paxos.core.metadata.members.conditions import cause_of
from trex_paxos.core.metadata.members.marks import Cause

GRACE_S_MAX = 20
FAULT_S_MAX = 25
SETTLE_S = 75
"""Enough for a lease to end, a waiting process to come and go, and a grace time. Or for a member to
go down, and a minute later for its error to follow."""
QUIET_S = 15


class Fleet(Network):
    """Three machines: with a check and a grace time, and with only one of the two."""

    def __init__(self, seed, tell):
        super().__init__(seed, tell)
        self.judge = Judge(self)
        self.voters = ControllingVoters(self)
        ttl_ms = self.chance.choice((3000, 10_000))
        grace_s = self.chance.choice((2, GRACE_S_MAX))
        machines = (
            Machine("both", ttl_ms, grace_s, has_check=True),
            Machine("kept", ttl_ms, grace_s, has_check=False),
            Machine("checked", ttl_ms, None, has_check=True),
        )
        self.machines = {machine.id: machine for machine in machines}

    @property
    def servers(self):
        return [each for each in self.processes if isinstance(each, Server) and each.is_alive]

    def enlarge(self):
        """Add enough kept members for a total silence, and checks with settings."""
        ttl_ms, grace_s = self.machines["kept"].ttl_ms, self.machines["kept"].grace_s
        patient = {"check_interval_s": 2.5, "check_timeout_s": 3, "check_failures": 5}
        strict = {"strict": True, "check_interval_s": 2, "check_failures": 1}
        for machine in (
            Machine("spare", ttl_ms, grace_s, has_check=False),
            Machine("patient", ttl_ms, grace_s, has_check=True, settings=patient),
            Machine("strict", ttl_ms, None, has_check=True, settings=strict),
        ):
            self.machines[machine.id] = machine

    def settle(self):
        """End the faults, and check the rules of rest. A check that fails goes on failing."""
        self.is_stormy = False
        self.clock.run(FAULT_S_MAX)
        if self.voters.is_leader_old:
            self.lose_leader(0)
        self.clock.run(SETTLE_S)
        if Cause.STARTING in map(cause_of, self.voters.state.members.values()):
            self.clock.run(OVERDUE_S)
        self._check_members()
        slot = self.voters.state.slot
        self.clock.run(QUIET_S)
        assert self.voters.state.slot == slot, "MS5: the log grows at rest"

    def lose_all_voters(self, seconds):
        """Check MS6 on a fleet at rest."""
        self.note("all voters are away")
        self.judge.taken_out.clear()
        losses = self._losses()
        self.lose_leader(seconds)
        self.clock.run(seconds + QUIET_S)
        assert not self.judge.taken_out, f"MS6: {self.judge.taken_out} were taken out"
        assert self._losses() == losses, f"MS6: the losses {losses} are now {self._losses()}"
        self._check_members()

    def _losses(self):
        return {holder: holder.registration.losses for holder in self.judge.holders.values()}

    def _check_members(self):
        for machine in self.machines.values():
            member = self.voters.state.members.get(machine.id)
            servers = [server.name for server in self.servers if server.machine is machine]
            if machine.id in self.judge.drained:
                expected = "draining"
            elif not servers:
                expected = "down" if machine.id in self.judge.spared else "gone"
            else:
                expected = "up" if machine.passes else "down"
            found = member.state if member else "gone"
            assert found == expected, f"MS4: {machine.id} is {found}, not {expected}: {member}"
            assert not servers or member.address in servers, f"MS4: {servers} have {member}"
            self.note(f"at rest, a member is {found}")
            if servers:
                judge_rest(self.judge.holders[machine.id], member)
                self.note(f"at rest, the cause is {cause_of(member)}")
