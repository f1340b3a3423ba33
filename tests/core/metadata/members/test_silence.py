"""Total silence delays the removal of members."""

import itertools

import pytest

from tests.core.metadata.members.controlled import GRACE_MS, Controlled, joining, kept, marking
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.members.memory import MarkMemory

QUARTER_HOUR_MS = 900_000
SILENT = kept(down="silent")


@pytest.fixture
def world():
    """Four members that have been silent for two grace times."""
    world = Controlled()
    world.apply(*[c.LeaseExpire(world.hold(name)) for name in "abcd"])
    world.run(2 * GRACE_MS)
    return world


def come_back(world, name, **marks):
    lease = world.grant()
    world.apply(marking(name, kept(lease, **marks)))
    return lease


def check_removal(world, names, after_ms):
    world.run(after_ms - 500)
    assert set(names) <= set(world.state.members)
    world.run(500)
    assert not set(names) & set(world.state.members)


def test_in_every_small_ring_only_total_silence_delays_a_removal():
    kinds = ("up", "plain", "failing", "stopped", "drained", "silent")
    for ring in itertools.combinations_with_replacement(kinds, 5):
        world = Controlled()
        lease = world.grant()
        marks = {
            "up": kept(lease),
            "failing": kept(lease, down="failing"),
            "stopped": kept(down="stopped"),
            "drained": kept(down="silent", set_state="draining"),
            "silent": SILENT,
        }
        for number, kind in enumerate(ring):
            name = f"{kind}{number}"
            world.apply(c.MemberJoin(name) if kind == "plain" else joining(name, marks[kind]))
        world.run(GRACE_MS)
        is_total = ring.count("silent") >= 3 and not {"up", "plain"} & set(ring)
        removed = ("stopped",) if is_total else ("stopped", "silent")
        left = sorted(name[:-1] for name in world.state.members)
        assert left == sorted(kind for kind in ring if kind not in removed), ring


@pytest.mark.parametrize("returns", [False, True])
def test_no_removal_waits_for_more_than_15_minutes(world, returns):
    assert world.run(QUARTER_HOUR_MS - 2 * GRACE_MS) == 0
    if returns:
        come_back(world, "a")
    check_removal(world, "bcd", GRACE_MS)


def test_after_the_first_return_the_others_get_20_s(world):
    come_back(world, "a")
    world.run(5000)
    come_back(world, "b")
    world.apply(c.MemberJoin("new"), c.MemberUpdate("c", weight=2))
    check_removal(world, "cd", 15_000)


def test_a_return_does_not_shorten_a_grace_time(world):
    world.apply(joining("e", kept(down="silent", grace_ms=60_000)))
    come_back(world, "a")
    check_removal(world, "e", 60_000)


def test_a_restarted_member_has_returned_when_it_is_up(world):
    lease = come_back(world, "a", down="stopped")
    world.run(60_000)
    world.apply(marking("a", kept(lease)))
    check_removal(world, "bcd", 20_000)


def test_the_last_two_are_awaited_while_the_others_start(world):
    come_back(world, "a", down="stopped")
    come_back(world, "b", down="stopped")
    check_removal(world, "cd", 20_000)


def test_each_silence_has_its_own_20_s(world):
    lease = come_back(world, "a")
    world.run(5000)
    world.apply(c.LeaseExpire(lease))
    world.run(60_000)
    come_back(world, "b")
    check_removal(world, "acd", 20_000)


def test_a_member_that_has_followed_is_awaited_no_longer(world):
    come_back(world, "a")
    world.apply(c.LeaseExpire(come_back(world, "b")))
    check_removal(world, "b", GRACE_MS)


def test_a_new_member_ends_the_wait_when_it_is_up(world):
    lease = world.hold("new", down="stopped")
    assert world.run(GRACE_MS) == 0
    world.apply(marking("new", kept(lease)))
    world.settle()
    assert set(world.state.members) == {"new"}


def test_a_new_leader_knows_who_is_overdue(world):
    world.apply(joining("recent", SILENT))
    world.apply(c.LeaseExpire(come_back(world, "a", down="silent", error=world.marks().error)))
    world.memory = MarkMemory(world.state)
    world.elect()
    world.apply(c.MemberJoin("new"))
    world.settle()
    assert set(world.state.members) == {"a", "recent", "new"}


def test_a_new_leader_knows_who_is_awaited(world):
    come_back(world, "a")
    world.elect()
    check_removal(world, "bcd", 20_000)


def test_a_snapshot_shows_a_total_silence(world):
    world.memory = MarkMemory(world.state)
    world.elect()
    check_removal(world, "abcd", QUARTER_HOUR_MS)


def test_damage_does_not_end_a_total_silence(world):
    world.apply(c.MemberUpdate("a", state="up"), *(c.MemberUpdate(n, attributes={}) for n in "bc"))
    world.run(60_000)
    assert set(world.state.members) == set("abcd")


def test_each_ring_has_its_own_silence(world):
    world.apply(c.Txn(then=(c.ConfigPut("ring/web/prefix", "web/"), c.MemberUpdate("a", weight=2))))
    world.apply(joining("web/1", SILENT), c.MemberJoin("web/2"))
    check_removal(world, ["web/1"], GRACE_MS)
    world.apply(c.Txn(then=(c.MemberLeave("web/2"), c.ConfigDelete("ring/web/prefix"))))
    world.run(GRACE_MS)
    assert set(world.state.members) == set("abcd")


def test_a_member_may_leave_in_the_slot_that_gives_its_id_to_a_ring(world):
    world.apply(c.MemberJoin("web/1"))
    world.apply(c.Txn(then=(c.MemberLeave("web/1"), c.ConfigPut("ring/web/prefix", "web/"))))
    world.run(GRACE_MS)
    assert set(world.state.members) == set("abcd")
