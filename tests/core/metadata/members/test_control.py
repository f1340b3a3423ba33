"""The leader's controller of members, with the memory of marks, on the real state machine."""

import itertools

import pytest
from msgspec.structs import replace

from tests.core.metadata.members.controlled import (
    GRACE_MS,
    TIME_MS,
    Controlled,
    joining,
    kept,
    marking,
)
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.members.controller import LOOKS_PER_TURN, RETRY_MS
from trex_paxos.core.metadata.members.marks import (
    DOWN,
    GRACE,
    LEASE,
    SET_STATE,
    SINCE,
    Marks,
    marks_of,
    own_attributes,
    with_marks,
)
from trex_paxos.core.metadata.members.memory import MarkMemory

WHYS = (None, "stopped", "silent", "failing")
SET_STATES = ("", "joining", "draining", "down")
OWN = {"rack": "r1"}
SILENT = kept(down="silent", since_ms=TIME_MS)
DAMAGES = {
    "none": lambda attributes: c.MemberUpdate("a", attributes=attributes),
    "erased": lambda _: c.MemberUpdate("a", attributes=OWN),
    "set up": lambda _: c.MemberUpdate("a", state="up"),
    "garbled": lambda attributes: c.MemberUpdate("a", attributes=attributes | {LEASE: "x"}),
    "no grace": lambda attributes: c.MemberUpdate("a", attributes=attributes | {GRACE: "0"}),
    "old lease": lambda attributes: c.MemberUpdate("a", attributes=attributes | {LEASE: "1"}),
}


@pytest.fixture
def world():
    return Controlled()


@pytest.mark.parametrize("damage", DAMAGES)
def test_every_kept_member_becomes_what_it_should_be(damage):
    for down, set_state, dies, is_new in itertools.product(WHYS, SET_STATES, (0, 1), (0, 1)):
        world = Controlled()
        lease = world.hold(own=OWN, down=down, set_state=set_state, since_ms=7 if down else 0)
        lasting = "" if damage == "set up" else set_state
        expected = replace(world.marks(), set_state=lasting)
        world.apply(DAMAGES[damage](world.state.members["a"].attributes))
        if dies:
            world.apply(c.LeaseExpire(lease))
        if dies and down != "stopped":
            expected = kept(down="silent", set_state=lasting, since_ms=7 if down else TIME_MS)
        if is_new:
            world.elect()
        assert world.run(GRACE_MS - 500) <= 1
        member = world.state.members["a"]
        assert (member.state, member.attributes) == (expected.state, with_marks(OWN, expected))
        is_removed = dies and lasting in ("", "joining")
        assert world.run(500) == is_removed == ("a" not in world.state.members)
        assert world.run(GRACE_MS) == 0


def test_no_order_of_events_harms_a_held_member_or_leaves_a_dead_one():
    """Steps are decided at one time, and applied at any later time."""
    events = ("decide", "commit", "expire", "take", "erase", "wait")
    for order in itertools.product(events, repeat=4):
        world, decided = Controlled(), []
        lease = world.hold(grace_ms=1000)
        for event in (*order, "commit"):
            if event == "decide":
                decided += world.steps(lease)  # that expiry may be lost
            elif event == "commit":
                world.apply(*decided)
            elif event == "expire":
                world.apply(c.LeaseExpire(lease))
            elif event == "erase":
                world.apply(c.MemberUpdate("a", attributes={}))
            elif event == "wait":
                world.now_ms += 1000
                world.controller.advance(world.now_ms)
                decided += world.steps()
            elif lease not in world.state.leases:
                lease = world.grant()
                marks = kept(lease, grace_ms=1000)
                world.apply(joining("a", marks), marking("a", marks))
            if lease in world.state.leases:
                assert [each.state for each in world.state.members.values()] == ["up"], order
        world.run(2000, round_ms=1000)
        held = [kept(lease, grace_ms=1000)] if lease in world.state.leases else []
        assert list(map(marks_of, world.state.members.values())) == held, order


def test_the_step_goes_with_the_expiry_and_before_other_work(world):
    leases = [world.hold(f"m{number}") for number in range(3 * LOOKS_PER_TURN)]
    (step,) = world.steps(leases[-1])
    world.apply(c.LeaseExpire(leases[-1]))
    assert world.settle() == 0, "the step is on its way"
    world.apply(step)
    assert world.marks(f"m{len(leases) - 1}") == SILENT
    world.apply(*map(c.LeaseExpire, leases))
    assert len(world.steps()) <= LOOKS_PER_TURN and world.controller.has_work


def test_a_snapshot_does_not_bring_back_a_drain_that_an_old_client_has_ended(world):
    lease = world.hold(set_state="draining", set_at_ms=7)
    world.apply(c.MemberUpdate("a", state="up"))
    world.memory = MarkMemory(world.state)
    world.elect()
    assert world.settle() == 1 and world.marks() == kept(lease)


def test_a_lost_step_is_made_again(world):
    world.apply(c.LeaseRevoke(world.hold()))
    assert world.steps()
    assert world.run(RETRY_MS) == 1 and world.marks() == SILENT


def test_members_at_rest_are_not_looked_at(world):
    world.hold()
    world.apply(joining("drained", kept(down="stopped", set_state="draining")))
    assert world.settle() == 0
    world.apply(c.ConfigPut("k", ""), c.MemberJoin("plain"), c.MemberLeave("plain"))
    for now_ms in range(0, 2 * GRACE_MS, 500):
        world.controller.advance(now_ms)
    assert not world.controller.has_work


def test_the_grace_time_does_not_run_without_a_leader(world):
    world.apply(c.LeaseExpire(world.hold()))
    world.run(100 * GRACE_MS, round_ms=100 * GRACE_MS)
    world.now_ms += 100 * GRACE_MS
    world.elect()
    world.run(GRACE_MS - 500)
    assert "a" in world.state.members


def test_each_holder_begins_the_grace_time_anew(world):
    world.apply(c.LeaseExpire(world.hold()))
    for _ in range(30):
        world.run(500)
        lease = world.grant()
        world.apply(marking("a", kept(lease)), c.LeaseRevoke(lease))
        world.apply(marking("a", kept(down="stopped")))
    assert len(world.controller._queue) <= 3
    assert world.run(GRACE_MS - 500) == 0 and "a" in world.state.members
    assert world.run(500) == 1 and not world.memory.ids


def test_one_lease_holds_several_members(world):
    lease = world.hold()
    world.apply(joining("b", kept(lease)), c.LeaseExpire(lease))
    assert world.settle() == 2 and world.marks("a") == world.marks("b") == SILENT


@pytest.mark.parametrize("own", [62, 63, 64])
def test_a_member_without_room_for_marks_goes_down_and_is_removed(world, own):
    leases = world.hold("a"), world.hold("b")
    attributes = {str(number): "" for number in range(own)}
    world.apply(c.MemberUpdate("a", attributes=attributes), *map(c.LeaseExpire, leases))
    assert world.run(GRACE_MS - 500) == 2
    member = world.state.members["a"]
    assert (member.state, own_attributes(member.attributes)) == ("down", attributes)
    assert world.marks("a") == (kept(down="silent") if own == 62 else None)
    assert world.marks("b") == SILENT
    assert world.run(500) == 2 and not world.state.members


def test_in_a_full_state_a_member_goes_down_and_gets_its_marks_later(world):
    world.apply(c.LeaseExpire(world.hold()))
    size, world.state = world.state.row_bytes, replace(world.state, row_bytes=c.STATE_BYTES_MAX)
    assert world.run(2 * RETRY_MS) == 1 and world.state.members["a"].state == "down"
    world.state = replace(world.state, row_bytes=size)
    assert world.run(RETRY_MS) == 1 and world.marks() == SILENT


def test_without_transactions_a_dead_member_goes_down():
    world = Controlled(level=1)
    world.apply(c.LeaseExpire(world.hold()))
    assert world.run(2 * GRACE_MS) == 1 and world.state.members["a"].state == "down"


def test_a_member_with_only_a_check_gets_its_marks_back_and_ends_with_its_lease(world):
    lease, failing = world.grant(), Marks(grace_ms=0, down="failing", error="refused")
    world.apply(joining("a", Marks(grace_ms=0), lease=lease), marking("a", failing))
    world.apply(c.MemberUpdate("a", attributes={}))
    assert world.run(GRACE_MS) == 1 and world.marks() == failing
    world.apply(c.LeaseExpire(lease))
    assert world.settle() == 0 and not world.memory.ids


def test_a_plain_member_in_the_place_of_a_kept_one_is_left_alone(world):
    world.apply(joining("a", SILENT), joining("b", SILENT))
    world.apply(c.Txn(then=(c.MemberLeave("a"), c.MemberJoin("a"))))
    world.apply(c.MemberUpdate("b", state="up", attributes={}, lease=world.grant()))
    assert world.run(2 * GRACE_MS) == 0


def test_all_marks_are_read_as_they_were_written(world):
    world.hold()
    for down, set_state, number in itertools.product(WHYS, SET_STATES, (0, 12)):
        marks = kept(number, down=down, set_state=set_state, since_ms=number, error="e" * number)
        world.apply(marking("a", marks))
        assert world.marks() == marks
        assert (marks.state == "up") == (not down and not set_state)


@pytest.mark.parametrize("text", ["", "-1", "1.5", "²", "9" * 19, "up"])
def test_a_mark_that_cannot_be_read_counts_as_missing(world, text):
    attributes = dict.fromkeys((GRACE, LEASE, DOWN, SINCE, SET_STATE), text)
    world.apply(c.MemberJoin("a", attributes=attributes))
    assert world.marks() == Marks(grace_ms=0)
    assert world.run(GRACE_MS) == 1
