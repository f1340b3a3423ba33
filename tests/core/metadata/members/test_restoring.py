"""Members after a restore: their marks, what the leader writes, and what a voter reports."""

import itertools

import pytest

from tests.core.metadata.members.controlled import (
    GRACE_MS,
    TIME_MS,
    Controlled,
    joining,
    kept,
    marking,
)
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.members.memory import MarkMemory
from trex_paxos.core.metadata.members.restoring import MISSED_MS, is_missed, without_holders
from trex_paxos.core.monitoring.members import RESTORED, MemberRecord

WARNED, IDLE = [("none_serves", RESTORED)], [("idle", "")]


class World(Controlled):
    def __init__(self):
        self.record = MemberRecord()
        super().__init__()

    def apply(self, *commands):
        for command in commands:
            before = self.state.members
            super().apply(command)
            after = self.state.members
            rows = [c.Change("member", n, before.get(n), after.get(n)) for n in {*before, *after}]
            changes = [each for each in rows if each.old != each.new]
            self.record.note(self.state, changes, TIME_MS, by_leader=False)
        return self.state.slot

    def restore(self):
        self.state = restored = without_holders(self.state, TIME_MS)
        self.restart()
        assert (self.state.row_bytes, self.state.held) == (restored.row_bytes, restored.held)

    def restart(self):
        self.state = state_from(b"".join(state_chunks(self.state)))
        self.memory, self.record = MarkMemory(self.state), MemberRecord()
        self.record.start_from(self.state)
        self.elect()

    def troubles(self):
        return [(t.kind, t.error) for t in self.record.report(self.state, TIME_MS).troubles]


def restored(names):
    world = World()
    for name in names:
        world.hold(name)
    world.restore()
    assert world.settle() == 0
    return world


def test_only_a_member_that_served_is_missed_also_after_a_second_restore():
    for grace_ms, down, set_state, others in itertools.product(
        (0, GRACE_MS, MISSED_MS),
        (None, "stopped", "silent", "failing"),
        ("", "draining"),
        ("", "b"),
    ):
        world = World()
        lease = world.grant()
        marks = kept(grace_ms and lease, grace_ms=grace_ms, down=down, set_state=set_state)
        world.apply(joining("a", marks, {"own": "x"}, lease=0 if grace_ms else lease))
        world.apply(*map(c.MemberJoin, others))
        assert not is_missed(world.state.members["a"])
        served = not set_state and (down is None or (down != "stopped" and not others))
        for _ in range(2):
            world.restore()
            member = world.state.members["a"]
            assert (member.state, member.attributes["own"]) == (set_state or "down", "x")
            assert is_missed(member) == served
            assert (world.troubles() == WARNED) == (served and not others)


def test_the_members_that_served_are_missed_for_a_day():
    world = World()
    lease = world.hold()
    world.hold("stopped", down="stopped")
    world.hold("drained", set_state="draining")
    world.apply(joining("checked", kept(grace_ms=0), lease=lease))
    world.restore()
    assert world.marks() == kept(grace_ms=MISSED_MS, down="stopped", since_ms=TIME_MS)
    world.apply(c.LeaseExpire(lease))
    world.run(MISSED_MS - 1000, round_ms=1000)
    assert (list(world.state.ids), world.troubles()) == (["a", "checked", "drained"], WARNED)
    world.run(1000)
    assert (list(world.state.ids), world.troubles()) == (["drained"], IDLE)


@pytest.mark.parametrize("between", ["settle", "elect", "restart"])
def test_a_ring_that_is_back_can_be_stopped_on_purpose(between):
    world = restored("ab")
    world.apply(marking("a", kept(world.grant())))
    getattr(world, between)()
    assert world.troubles() == []
    world.apply(c.MemberLeave("a"))
    world.run(2 * GRACE_MS)
    assert world.troubles() == IDLE
    world.restart()
    assert (world.settle(), world.troubles()) == (0, IDLE)


def test_a_plain_member_of_the_backup_is_not_back():
    world = World()
    lease = world.hold()
    world.apply(c.MemberJoin("plain", lease=lease))
    world.restore()
    world.settle()
    world.apply(c.LeaseExpire(lease))
    assert world.troubles() == WARNED


def test_each_ring_comes_back_by_itself():
    world = World()
    world.apply(c.ConfigPut("ring/web/prefix", "web/"))
    world.hold("web/1")
    world.restore()
    world.hold("other")
    assert (world.settle(), world.troubles()) == (0, WARNED)


def test_a_member_that_is_starting_is_not_back():
    world = restored("a")
    lease = world.grant()
    world.apply(marking("a", kept(lease, down="stopped", since_ms=TIME_MS)))
    assert world.troubles() == WARNED
    world.apply(marking("a", kept(lease, down="stopped", since_ms=TIME_MS + 1, error="no")))
    assert world.troubles() == [*WARNED, ("starting", "no")]


def test_removing_or_draining_all_members_ends_the_warning():
    world = restored("ab")
    world.apply(c.MemberLeave("a"))
    assert world.troubles() == WARNED
    world.apply(c.MemberUpdate("b", state="draining"))
    assert world.troubles() == IDLE
    world.apply(c.MemberLeave("b"))
    assert world.troubles() == []
