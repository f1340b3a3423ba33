"""A voter's record of the members, fed by the real state machine."""

import random

import pytest
from msgspec.structs import astuple, replace

from tests.member_conditions import EVERY_CONDITION, SINCE_MS, WHYS, marked
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigPut,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    NodeMember,
    encode_command,
)
from trex_paxos.core.metadata.members.conditions import Condition, condition_of, withholds_copies
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.core.monitoring import members
from trex_paxos.core.monitoring.members import OFTEN, RECENT_MS, MemberRecord


class Fleet:
    def __init__(self, *commands):
        self.state, self.record, self.now_ms = EMPTY, MemberRecord(), SINCE_MS
        self.do(LevelRaise(5), *commands)

    def do(self, *commands):
        for each in commands:
            self.state, _, changes = apply(self.state, self.state.slot + 1, encode_command(each))
            by_leader = isinstance(each, LeaseExpire)
            self.record.note(self.state, changes, self.now_ms, by_leader=by_leader)

    def register(self, name):
        """Join as a released program does, and return the lease."""
        self.do(LeaseGrant(10_000))
        lease = self.state.slot
        self.do(MemberJoin(name, lease=lease))
        return lease

    def report(self):
        return self.record.report(self.state, self.now_ms)

    def troubles(self):
        return [(each.kind, each.count, each.total) for each in self.report().troubles]


def kept(names):
    return Fleet(*(marked(name, MemberJoin) for name in names))


def test_each_condition_is_counted_and_named():
    fleet = Fleet(*EVERY_CONDITION)
    assert [condition_of(fleet.state.members[name]).why for name in fleet.state.ids] == WHYS
    assert [each.id for each in fleet.state.members.values() if withholds_copies(each)] == ["web-7"]
    report = fleet.report()
    once = dict.fromkeys(["up", "joining", "failing", "silent", "stopped", "drained"], 1)
    assert report.counts == {"": once | {"set down": 3}}
    assert astuple(report.absent[0]) == ("", "web-3", "silent", SINCE_MS)


@pytest.mark.parametrize(
    ("down", "names", "expected"),
    [
        ("silent", "a", []),
        ("silent", "abc", [("many_lost", 3, 6)]),
        ("silent", "abcd", [("health_ignored", 4, 6), ("many_lost", 4, 6)]),
        ("failing", "abcdef", [("health_ignored", 6, 6)]),
        ("stopped", "abcde", []),
        ("stopped", "abcdef", [("none_serves", 6, 6)]),
    ],
)
def test_kept_members_go_down(down, names, expected):
    fleet = kept("abcdef")
    fleet.do(*(marked(name, down=down) for name in names))
    assert fleet.troubles() == expected


def test_lost_members_of_released_programs_are_reported_for_ten_minutes():
    fleet = Fleet()
    fleet.do(*[LeaseExpire(fleet.register(name)) for name in "abcd"])
    fleet.record.start_from(fleet.state)
    assert fleet.troubles() == [("many_lost", 4, 4)]
    for name in "abcd":
        fleet.register(name)
    fleet.now_ms += RECENT_MS
    assert fleet.troubles() == [("many_returned", 4, 4)]
    fleet.now_ms += 1
    assert fleet.troubles() == []


def test_a_clean_stop_after_a_return_is_no_loss():
    fleet = Fleet()
    fleet.do(*[LeaseExpire(fleet.register(name)) for name in "abcd"])
    fleet.do(*[LeaseRevoke(fleet.register(name)) for name in "abcd"])
    assert fleet.troubles() == []


def test_a_rolling_restart_drains_and_a_scale_in_are_no_trouble():
    fleet = kept("abc")
    leases = {name: fleet.register(name) for name in "xyz"}
    for name in "abc":
        fleet.do(marked(name, down="stopped"), marked(name))
    fleet.do(*[marked("a", set_state="draining"), marked("a")] * OFTEN)
    for name in "xyz":
        fleet.do(LeaseRevoke(leases[name]))
        fleet.register(name)
    fleet.do(*map(MemberLeave, "bcxyz"))
    assert fleet.troubles() == []


@pytest.mark.parametrize("end", [LeaseExpire, LeaseRevoke])
def test_a_crash_loop_is_named(end):
    fleet = kept("ab")
    for _ in range(OFTEN):
        assert fleet.troubles() == []
        fleet.now_ms += 1_000
        fleet.do(end(fleet.register("x")))
    assert [(each.kind, each.names) for each in fleet.report().troubles] == [("unsteady", ("x",))]
    fleet.now_ms += RECENT_MS - 1_000
    assert fleet.troubles() == []


def test_each_ring_is_judged_alone():
    fleet = kept("abcdefghi")
    fleet.do(ConfigPut("ring/web/prefix", "web/"))
    fleet.do(*[LeaseExpire(fleet.register(name)) for name in ("web/1", "web/2")])
    assert [(each.ring, each.prefix) for each in fleet.report().troubles] == [("web", "web/")]
    fleet.do(ConfigDelete("ring/web/prefix"))
    assert fleet.troubles() == []


def test_a_ring_of_nodes_is_left_out():
    fleet = Fleet(MemberJoin("n", state="down"))
    node = NodeMember(*astuple(fleet.state.members["n"]), node=object())
    fleet.record.start_from(replace(fleet.state, members=fleet.state.members.set("n", node)))
    assert (fleet.troubles(), condition_of(node)) == ([], Condition())


def test_the_record_and_the_report_are_bounded(monkeypatch):
    monkeypatch.setattr(members, "REMEMBERED_MAX", 12)
    fleet = kept(map(str, range(100)))
    fleet.do(*(marked(str(number), down="silent") for number in range(50)))
    assert fleet.troubles() == [("many_lost", 12, 100)]
    assert len(fleet.report().absent) == members.ABSENT_MAX


@pytest.mark.parametrize("seed", range(5))
def test_following_the_changes_gives_the_counts_of_the_state(seed):
    draw, fleet = random.Random(seed), kept("z")
    for _ in range(200):
        join = draw.choice(EVERY_CONDITION)
        update = marked(join.id, down=draw.choice([None, "silent", "stopped"]))
        fleet.do(draw.choice([join, update, MemberLeave(join.id)]))
        fresh = MemberRecord()
        fresh.start_from(fleet.state)
        assert fleet.report().counts == fresh.report(fleet.state, 0).counts
