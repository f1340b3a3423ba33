"""What an operator is told of a ring of nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.metadata.applied import member
from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults, health, notes
from trex_paxos.core.metadata.nodes.health import ShortShares
from trex_paxos.core.metadata.owners import Owner, as_owner
from trex_paxos.core.metadata.plans import Plan, failure_key, fetched_key, probe_key
from trex_paxos.core.metadata.rings.ring import Move


def plan_waits(log):
    return [(each.members, each.why, each.is_stuck) for each in health.plan_waits(log.view)]


def node_waits(log):
    waits = health.node_waits(log.view, health.plan_waits(log.view))
    return {each.id: (each.status, each.why, each.is_stuck) for each in waits}


def test_the_shares_that_lack_copies():
    log = NodeLog()
    assert health.short_shares(log.view) == health.short_shares(NodeLog("").view) == ShortShares()
    log.expire("a")
    assert health.short_shares(log.view) == ShortShares(0.75, 0, 0)
    assert health.short_shares(log.view, "bc") == ShortShares(1, 1, 0.25)
    assert health.short_shares(NodeLog("ab").view) == ShortShares(1, 0, 0)


def test_the_share_that_each_node_stores():
    log = NodeLog()
    log.start("e")
    assert health.stored_shares(log.view) == dict.fromkeys("abcd", 0.75)


def test_a_node_that_runs_in_another_zone_is_named_until_it_has_moved_there():
    log = NodeLog("abcd", "xxyz")
    log.must(notes.zone_step(log.state.members["a"], "y"))
    assert health.other_zones(log.view) == {"a": "y"}
    log.begin("move", "a", zone="y")
    log.finish()
    assert health.other_zones(log.view) == {}


def test_an_owner_is_described_with_its_status():
    log = NodeLog("abc", "xyz")
    log.expire("bc")
    log.start("c", address="10.0.0.3:80")
    assert [as_owner(log.state.members[name]) for name in "abc"] == [
        Owner("a", None, "x", "current", is_current=True),
        Owner("b", None, "y", "down", is_current=False),
        Owner("c", "10.0.0.3:80", "z", "returning", is_current=False),
    ]


def test_what_the_loss_of_each_zone_would_cost():
    log = NodeLog("abcde", "xxyz")
    log.expire("d")
    zones = {"x": "ab", "y": "c", "z": "d"}
    wanted = {zone: health.short_shares(log.view, names) for zone, names in zones.items()}
    assert health.zone_losses(log.view) == wanted and len(set(wanted.values())) == 3
    assert health.zone_losses(NodeLog().view) == {}


@pytest.mark.parametrize("spread", ["zone", "none", "balanced"])
@pytest.mark.parametrize(
    "zones",
    [["x", "y", "y", None], ["x", "y", "y", None] * 20, "xyz" * 20, "wxyz" * 20, "xy" * 40 + "z"],
    ids=["small", "no zone", "three", "four", "a rare zone"],
)
def test_the_shares_of_a_ring_without_nodes_are_those_of_its_ranges(spread, zones):
    log = NodeLog("", spread=spread)
    for at, zone in enumerate(zones):
        log.must(c.MemberJoin(str(at), zone=zone, tokens=(0, 7, 2**64 - 1) if at < 2 else None))
    log.must(c.MemberUpdate("1", state="down"))
    view = log.view

    def without(zone):
        up = {m.id for m in view.own_members if m.state == "up" and m.zone != zone}
        sizes = [
            (len(up.intersection(row.replicas)), row.end - row.start + 1)
            for row in view.layout.ring.ranges()
        ]
        return ShortShares(
            *(
                sum(size for copies, size in sizes if copies < least) / health.ALL_TOKENS
                for least in (3, view.min_current, 1)
            )
        )

    assert health.short_shares(view) == without("nowhere")
    assert health.zone_losses(view) == {zone: without(zone) for zone in {*zones} - {None}}
    in_y = [m.id for m in view.own_members if m.zone == "y"]
    assert health.short_shares(view, in_y) == without("y")
    assert ("shares" in vars(view.layout)) == (len(zones) == 4), "only few sets are kept"


def test_a_zone_is_crowded_only_if_it_holds_more_than_it_must():
    assert health.crowded_share(NodeLog("abcd", "xxyz").view) == 0.5
    assert health.crowded_share(NodeLog("abcd", "xxyy").view) == 0
    assert health.crowded_share(NodeLog("abcd", "xxxy").view) == 0.25


def test_nodes_may_stop_while_each_of_their_keys_can_be_written():
    log = NodeLog()
    assert not health.why_not_stop(log.view, "a")
    assert health.why_not_stop(log.view, "ab").endswith("Stop fewer nodes at once, or start more")
    assert health.why_not_stop(log.view, "a", silent="c").endswith("Wait for c")
    log.expire("b")
    assert log.view.relied_on("a") == {"c", "d"}
    assert health.why_not_stop(log.view, "a").endswith("Wait for b")


def test_ordinary_members_are_told_nothing_of_writes():
    log = NodeLog("")
    for name in "abc":
        log.must(c.MemberJoin(name))
    assert not health.why_not_stop(log.view, "a")
    assert health.why_not_stop(log.view, "ab") == (
        "Some keys would have too few owners that are up: each needs 2. "
        "Stop fewer members at once, or start more"
    )


def test_each_plan_says_whom_it_waits_for():
    log = NodeLog()
    log.ask("leave", "a")
    assert plan_waits(log) == [((), "Waiting for its turn", False)]
    log.step()
    log.start("e")
    log.report("bc")
    assert plan_waits(log) == [
        (("d",), "Waiting for d to copy", False),
        (("a",), "Waiting for its turn", False),
    ]
    assert node_waits(log) == {"e": ("joining", "Waiting for its turn", False)}
    log.must(c.ConfigPut(probe_key("d"), ""))
    assert not plan_waits(log)[0][2]
    log.must(c.ConfigPut(failure_key("d"), "disk full"))
    assert plan_waits(log)[0] == (("d",), "d fails to copy: disk full", True)
    log.report("d")
    assert plan_waits(log)[0] == ((), "Waiting for all nodes to see it", False)
    log.expire("abcde")
    ((members, why, is_stuck),) = plan_waits(log)
    assert members == tuple("bcd") and "too few current owners" in why and is_stuck
    log.ask("leave", "a", accepts_loss=True)
    assert plan_waits(log) == [
        ((), "No node is running. Start them, or use `trex ring run a`", True)
    ]


def test_a_started_plan_is_described_although_its_joining_node_is_gone():
    log = NodeLog("abc", min_current=3)
    log.start("e")
    log.step()
    log.expire("eabc")
    ((members, _, is_stuck),) = plan_waits(log)
    assert members and "e" not in members and is_stuck


def test_each_node_that_is_not_current_says_why():
    log = NodeLog("abc")
    log.expire("abc")
    log.start("a")
    no_source = "Some ranges have no source. Their newest writes are at b and c"
    down = "down", "", False
    assert node_waits(log) == {"a": ("returning", no_source, True), "b": down, "c": down}
    log.event("a", "accept_loss")
    assert node_waits(log)["a"] == ("returning", "Copying its ranges", False)
    log.must(c.ConfigPut(failure_key("a"), "disk full"))
    assert node_waits(log)["a"] == ("returning", "a fails to copy: disk full", True)


def test_a_plan_repeats_why_its_node_has_not_copied_yet():
    log = NodeLog()
    log.start("e")
    log.step()
    log.must(notes.wait_step(log.state.members["e"], notes.WaitNote("b is busy", ("b",))))
    assert plan_waits(log) == [(("e",), "Waiting for e to copy. e: b is busy", False)]


def test_a_returning_node_names_the_members_that_it_waits_for_unless_its_copy_fails():
    log = NodeLog()
    log.expire("a")
    log.start("a")
    log.must(notes.wait_step(log.state.members["a"], notes.WaitNote("b is busy", ("b", "gone"))))
    (wait,) = health.node_waits(log.view, ())
    assert (wait.members, wait.why, wait.is_stuck) == (("b",), "b is busy", False)
    log.must(c.ConfigPut(failure_key("a"), "disk full"))
    assert node_waits(log) == {"a": ("returning", "a fails to copy: disk full", True)}


def test_dead_nodes_whose_removal_is_due_are_grouped_by_why_they_are_kept():
    log = NodeLog(remove_after_s=60)
    log.expire("ac")
    assert health.kept_nodes(log.view, 59_999) == {}
    why = "More than a quarter of the nodes are not current: 2 of 4"
    assert health.kept_nodes(log.view, 60_000) == {why: ["a", "c"]}


def test_whom_a_plan_of_ordinary_members_waits_for():
    moves = Move(0, 9, ("a", "b"), ("a", "c")), Move(10, 19, ("b", "d"), ("d", "b"))
    plan = Plan("move", "started", moves, member="c")

    def wait(plan, names="abcd", down="", keys=()):
        members = {each: member(each, state="down" if each in down else "up") for each in names}
        found = health.ordinary_wait(plan, members, keys)
        return found.members, found.why, found.is_stuck

    copying = ("c",), "Waiting for c to copy", False
    assert wait(replace(plan, step="prepared")) == ((), "Waiting to be started", False)
    assert wait(plan) == wait(plan, down="bd") == copying
    assert wait(plan, keys={fetched_key(plan, "c")}) == ((), "Waiting to be finished", False)
    lost = "Some ranges have no source. All their owners are down: a and b"
    assert wait(plan, down="ab") == (("a", "b"), lost, True)
    assert wait(replace(plan, accepts_loss=True), down="ab") == copying
    assert wait(plan, names="abd") == ((), "Its member is gone", True)


def report(log, name, why="disk full", **fields):
    row = log.view.members[name]
    fault = faults.Fault("d", why, row.lease, **fields)
    log.must(faults.reporting(log.view, row, fault))


def reports(log):
    waits = (each for each in health.node_waits(log.view, ()) if each.report)
    return [health.report_words(log.view, each) for each in waits]


def test_a_reported_node_is_named_until_it_is_current_again():
    log, said = NodeLog(), "d has reported a: disk full"
    report(log, "a")
    costs = "Writes of its keys may fail or wait"
    assert reports(log) == [f"a has not stepped down yet. {costs}. {said}"]
    assert health.why_not_stop(log.view, "b").endswith("Wait for a")
    assert not health.why_not_stop(log.view, "a")
    log.expire("b")
    assert reports(log) == [f"a stays current, because writes need it. {costs}. {said}"]
    log.start("b")
    log.report("b")
    log.expire("a")
    assert reports(log) == [f"a is down. {said}"]
    log.start("a")
    assert reports(log) == [f"a is returning. {said}"]
    log.report("a")
    assert faults.fault_of(log.view, "a") and node_waits(log) == {}, "it is only on probation"
    assert not health.why_not_stop(log.view, "b")


def test_a_hold_counts_on_any_lease_and_holds_up_no_write():
    log = NodeLog()
    log.must(c.ConfigPut(faults.fault_key("a"), '{"by": "op", "why": "fan", "is_held": true}'))
    (words,) = reports(log)
    assert words.startswith("a has not stepped down yet. An operator holds a out: fan")
    assert health.why_not_stop(log.view, "b").endswith("Wait for a")


def test_a_join_that_was_cut_short_is_shown_while_its_report_is_recent_or_a_hold():
    def failed(now_ms):
        names = health.reported_in_state(log.state)
        return {each.id: each for each in health.failed_joins(log.view, names, now_ms)}

    log = NodeLog()
    log.must(c.ConfigPut("ring/s/prefix", "s/"))
    log.must(c.ConfigPut("z@fault", ""))
    log.must(c.ConfigPut(failure_key("y"), ""))
    log.start(["e", "f", "s/g"])
    report(log, "e", "x" * 1000, time_ms=1000)
    report(log, "f", time_ms=10**400, is_held=True)
    report(log, "s/g", time_ms=1000)
    assert health.reported_in_state(log.state) == ["e", "f", "s/g"]
    assert failed(1000) == {} and reports(log)[0].startswith("e is joining. d has reported e")
    log.expire(["e", "f", "s/g"])
    recent = failed(999 + health.RECENT_MS)
    assert health.report_words(log.view, recent["e"]) == (
        f"e was taken out while it was joining. d has reported e: {'x' * faults.TEXT_CHARS_MAX}"
    )
    assert [each.since_ms for each in recent.values()] == [1000, 999 + health.RECENT_MS]
    assert list(failed(1000 + health.RECENT_MS)) == ["f"]
