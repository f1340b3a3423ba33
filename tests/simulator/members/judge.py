"""The rules that are checked at every slot. The judge goes by who has sent a command, so marks that
a tool has damaged do not mislead the judge."""

from __future__ import annotations

from tests.simulator.members.check_rules import judge_write
from tests.simulator.members.programs import Operator, Server, drain, set_draining, set_up, undo
from tests.simulator.members.voters import CONTROLLER, ROUND_S
from trex_paxos.core.metadata.commands import Member, MemberLeave
from trex_paxos.core.metadata.members.marks import marks_of


class Judge:
    """The judge of ``fleet``."""

    def __init__(self, fleet):
        self.holders = {}
        """For each id, the process that has taken the member, while its lease lives."""
        self.drained = set()
        self.taken_out = []
        """The id of each member that was up, and then was not."""
        self.spared = set()
        """The silent members, if the silence is total."""
        self._once_spared = set()
        self._awaited_until_s = {}
        self._fleet = fleet
        self._leases = {}
        self._abandoned_s = {}

    def applied(self, sender, changes):
        for member_id, lease in list(self._leases.items()):
            if lease not in self._fleet.voters.state.leases:
                self._let_go(member_id)
        for change in changes:
            self._fleet.trace(sender, "writes", change.kind, change.key, _shown(change.new))
            if change.kind != "member":
                continue
            if isinstance(sender, Server):
                self._server_wrote(sender, change.key, change.new)
            elif sender == CONTROLLER:
                self._controller_wrote(change.key, change.new)
            self._follow_drain(sender, change.key, change.new)
            if _is_up(change.old) and not _is_up(change.new):
                self.taken_out.append(change.key)
            self._follow_silence(change.key, change.new)

    def proposed(self, step):
        """MS11 is judged when today's leader decides, since the ring may change after that."""
        (write,), now_s = step.then, self._fleet.clock.now_s + ROUND_S
        if not isinstance(write, MemberLeave):
            return
        if write.id in self.spared or now_s < self._awaited_until_s.get(write.id, 0):
            late_s = now_s - self._abandoned_s[write.id] - self._fleet.machines[write.id].grace_s
            assert late_s >= 15 * 60, f"MS11: {write.id} goes {late_s} s after its grace time"

    def _follow_silence(self, member_id, member):
        fleet, members = self._fleet, self._fleet.voters.state.members.values()
        silent = {each.id for each in members if _is_silent(each)}
        is_total = len(silent) >= 3 and not any(map(_serves, members))
        if member is None:
            self._once_spared.discard(member_id)
        if member_id not in silent:
            self._awaited_until_s.pop(member_id, None)
        if is_total:
            fleet.note("a silence is total")
            self._awaited_until_s = {}
        elif member_id in self._once_spared and member_id in self.holders:
            fleet.note("a member returns from a total silence")
            self._awaited_until_s = dict.fromkeys(silent, fleet.clock.now_s + 20)
        self.spared = silent if is_total else set()
        self._once_spared = self._once_spared | silent if is_total else set()

    def has_run(self, _process):
        servers = self._fleet.servers
        sure = [each for each in servers if each.registration and each.registration.joined]
        ids = {server.machine.id for server in sure}
        assert len(ids) == len(sure), f"MS1: all of {sure} believe that they hold their id"

    def has_died(self, process):
        self._fleet.trace(process, "has ended")

    def _let_go(self, member_id):
        del self.holders[member_id], self._leases[member_id]
        self._abandoned_s[member_id] = self._fleet.clock.now_s

    def _server_wrote(self, server, member_id, member):
        holder = self.holders.get(member_id, server)
        assert holder is server, f"MS1: {server} writes the member that {holder} holds"
        if member:
            judge_write(server, member, self._fleet.clock.now_s)
        lease = member and (member.lease or marks_of(member).lease)
        if lease in self._fleet.voters.state.leases:
            self.holders[member_id], self._leases[member_id] = server, lease
        elif member_id in self.holders:
            self._let_go(member_id)

    def _controller_wrote(self, member_id, member):
        fleet, holder = self._fleet, self.holders.get(member_id)
        if member is None:
            fleet.note("a grace time ends")
            assert not holder, f"MS2: the member that {holder} holds is removed"
            absent_s = fleet.clock.now_s - self._abandoned_s[member_id]
            is_early = absent_s < fleet.machines[member_id].grace_s - ROUND_S
            assert not is_early, f"MS2: {member_id} is removed after only {absent_s} s"
        elif (marks := marks_of(member)) and marks.down == "silent" and not marks.lease:
            fleet.note("a member is marked silent")
            assert not holder, f"MS2: the member that {holder} holds is marked silent"

    def _follow_drain(self, sender, member_id, member):
        tool = sender.tool if isinstance(sender, Operator) else None
        is_kept = self._fleet.machines[member_id].grace_s
        if tool in (drain, set_draining) and is_kept:
            self.drained.add(member_id)
        elif tool in (undo, set_up):
            self.drained.discard(member_id)
        if member_id in self.drained:
            is_draining = member and member.state == "draining"
            assert is_draining, f"MS3: {sender} has ended the drain of {member_id}"


def _is_up(member):
    return member is not None and member.state == "up"


def _serves(member):
    return member.state == "up" and "trex.down" not in member.attributes


def _is_silent(member):
    return member.state == "down" and member.attributes.get("trex.down") == "silent"


def _shown(row):
    return (row.address, row.state, row.lease, row.attributes) if isinstance(row, Member) else row
