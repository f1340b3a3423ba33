"""A voter's record of the members, fed by the real state machine."""

import random

import pytest
from msgspec.structs import astuple, replace

from tests.helpers.member_conditions import (
    BROKEN,
    EVERY_CONDITION,
    OVERDUE,
    SINCE_MS,
    STANDBY,
    STARTING,
    WHYS,
    marked,
)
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
from trex_paxos.core.monitoring.members import OFTEN, OUTAGE_MS, OVERDUE_MS, RECENT_MS, MemberRecord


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
    once = dict.fromkeys(["up", "joining", "silent", "stopped", "standby"], 1)
    assert report.counts == {"": once | {"set down": 3, "failing": 2, "starting": 2, "drained": 2}}
    assert astuple(report.absent[0]) == ("", "web-3", "silent", SINCE_MS)


@pytest.mark.parametrize(
    ("down", "names", "expected"),
    [
        ("silent", "a", []),
        ("silent", "abc", [("many_lost", 3, 6)]),
        ("silent", "abcd", [("health_ignored", 4, 6), ("many_lost", 4, 6)]),
        ("failing", "abcdef", [("health_ignored", 6, 6)]),
        ("stopped", "abcde", []),
        ("stopped", "abcdef", [("idle", 6, 6)]),
    ],
)
def test_kept_members_go_down(down, names, expected):
    fleet = kept("abcdef")
    fleet.do(*(marked(name, down=down) for name in names))
    assert fleet.troubles() == expected


@pytest.mark.parametrize(
    ("marks", "two_of_three", "all_three"),
    [
        (STARTING, ["starting"], ["starting"]),
        (OVERDUE, ["never_up"], ["none_serves", "never_up"]),
        (BROKEN, ["out_of_order"], ["none_serves", "out_of_order"]),
        (STANDBY, [], ["none_serves"]),
        (OVERDUE | {"set_state": "draining"}, [], ["idle"]),
    ],
)
def test_members_are_known_not_to_serve(marks, two_of_three, all_three):
    fleet = kept("abc")
    fleet.do(marked("a", **marks), marked("b", **marks))
    assert fleet.troubles() == [(kind, 2, 3) for kind in two_of_three]
    assert all(each.error == marks["error"] for each in fleet.report().troubles)
    fleet.do(marked("c", **marks))
    assert fleet.troubles() == [(kind, 3, 3) for kind in all_three]


@pytest.mark.parametrize("marks", [{"down": "silent"}, {"down": "failing"}, BROKEN, OVERDUE])
def test_the_loss_of_the_last_member_is_reported_for_a_day(marks):
    fleet = kept("a")
    fleet.do(marked("a", **marks), MemberLeave("a"))
    fleet.record.start_from(fleet.state)
    fleet.now_ms += OUTAGE_MS
    assert fleet.troubles() == [("none_serves", 1, 0)]
    fleet.now_ms += 1
    assert fleet.troubles() == []


@pytest.mark.parametrize(
    ("commands", "kinds"),
    [
        ([marked("web/2", MemberJoin, **STARTING)], ["none_serves", "starting"]),
        ([MemberJoin("other")], ["none_serves"]),
        ([MemberJoin("web/2"), MemberLeave("web/2")], []),
        ([ConfigDelete("ring/web/prefix")], []),
    ],
)
def test_what_ends_the_trouble_of_an_emptied_ring(commands, kinds):
    fleet = Fleet(ConfigPut("ring/web/prefix", "web/"))
    fleet.do(LeaseExpire(fleet.register("web/1")), *commands)
    assert [each.kind for each in fleet.report().troubles] == kinds


def test_a_scaling_to_zero_after_an_earlier_loss_is_no_trouble():
    fleet = kept("ab")
    fleet.do(marked("a", down="silent"), MemberLeave("a"))
    fleet.do(marked("b", down="stopped"), MemberLeave("b"))
    assert fleet.troubles() == []


def test_draining_the_last_failing_member_makes_the_ring_idle():
    fleet = kept("a")
    fleet.do(marked("a", **BROKEN), marked("a", **BROKEN, set_state="draining"))
    assert fleet.troubles() == [("idle", 1, 1)]


def test_switchovers_are_no_trouble_but_a_port_that_keeps_closing_is():
    fleet = kept("ab")
    fleet.do(*[marked("a", **STANDBY), marked("a")] * OFTEN)
    assert fleet.troubles() == []
    fleet.do(*[marked("a", **BROKEN), marked("a")] * OFTEN)
    assert fleet.troubles() == [("unsteady", 1, 2)]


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


@pytest.mark.parametrize(("end", "kind"), [(LeaseExpire, "unsteady"), (LeaseRevoke, "restarting")])
def test_a_crash_loop_is_named(end, kind):
    fleet = kept("ab")
    for _ in range(OFTEN):
        assert fleet.troubles() == []
        fleet.now_ms += 1_000
        fleet.do(end(fleet.register("x")))
    assert [(each.kind, each.names) for each in fleet.report().troubles] == [(kind, ("x",))]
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


def start_for(fleet, spent_ms, *, ends):
    """One life of the holder of "a", whose check never passes. Returns the troubles at its end."""
    write = (
        marked("a", **STARTING)
        if "a" in fleet.state.members
        else marked("a", MemberJoin, **STARTING)
    )
    fleet.do(write)
    fleet.now_ms += spent_ms
    kinds = [each.kind for each in fleet.report().troubles]
    fleet.do(*ends)
    return kinds


STOP = marked("a", down="stopped")


@pytest.mark.parametrize("end", [STOP, MemberLeave("a"), marked("a", **STARTING)])
def test_the_starts_of_a_member_add_up_however_often_its_holder_restarts(end):
    fleet = kept("b")
    lives = [start_for(fleet, OVERDUE_MS // 4, ends=[end]) for _ in range(5)]
    assert lives == [["starting"]] * 3 + [["never_up"]] * 2
    fleet.do(MemberLeave("a"), marked("a", MemberJoin))
    assert (fleet.troubles(), fleet.report().counts) == ([], {"": {"up": 2}})


@pytest.mark.parametrize(
    ("between", "pause_ms", "rest_ms"),
    [
        ([STOP], RECENT_MS, 1),
        ([marked("a", **BROKEN)], RECENT_MS, 1),
        ([STOP], RECENT_MS + 1, OVERDUE_MS),
        ([marked("a"), STOP], 0, OVERDUE_MS),
        ([marked("a", **STANDBY), STOP], 0, OVERDUE_MS),
        ([marked("a", set_state="draining"), STOP], 0, OVERDUE_MS),
    ],
)
def test_only_recent_time_spent_starting_counts(between, pause_ms, rest_ms):
    fleet = kept("b")
    start_for(fleet, OVERDUE_MS - 1, ends=between)
    fleet.now_ms += pause_ms
    assert start_for(fleet, rest_ms - 1, ends=[]) == ["starting"]
    fleet.now_ms += 1
    assert fleet.troubles() == [("never_up", 1, 2)]


def test_a_loop_of_starts_is_also_reported_between_two_starts():
    fleet = Fleet()
    assert start_for(fleet, OVERDUE_MS, ends=[STOP]) == ["none_serves", "never_up"]
    assert fleet.troubles() == [("none_serves", 1, 1)]
    fleet.do(marked("b", MemberJoin))
    for _ in range(OFTEN - 1):
        assert fleet.troubles() == []
        start_for(fleet, 1_000, ends=[STOP])
    assert fleet.troubles() == [("unsteady", 1, 2)]


def test_a_server_that_is_often_found_dead_after_its_unlisting_is_unsteady():
    fleet = kept("ab")
    fleet.do(*[STOP, marked("a", **BROKEN), marked("a")] * OFTEN)
    assert fleet.troubles() == [("unsteady", 1, 2)]


def test_after_a_snapshot_a_start_counts_from_the_first_report():
    fleet = kept("b")
    start_for(fleet, OVERDUE_MS, ends=[])
    fleet.record.start_from(fleet.state)
    assert fleet.troubles() == [("starting", 1, 2)]
    fleet.now_ms += OVERDUE_MS
    assert fleet.troubles() == [("never_up", 1, 2)]


def test_the_oldest_starts_are_forgotten(monkeypatch):
    monkeypatch.setattr(members, "REMEMBERED_MAX", 1)
    fleet = kept("b")
    start_for(fleet, OVERDUE_MS, ends=[STOP, marked("b", **STARTING), marked("b")])
    assert start_for(fleet, 1, ends=[]) == ["starting"]
