"""The state machine's part: the rows of nodes, what it rejects, and the comparisons of level 7."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.cost import QUICK_ROWS, may_take_long
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.notes import answers_questions
from trex_paxos.core.metadata.nodes.restoring import why_not_deleting, without_sources
from trex_paxos.core.metadata.nodes.status import changes_node
from trex_paxos.core.metadata.rings.places import digest_of, places_unchanged


def test_a_node_keeps_its_place_through_all_its_statuses():
    log = NodeLog()
    ranges = list(log.view.layout.ring.ranges())
    log.expire("a")
    down = log.state.slot
    assert log.status("a") == "down" and list(log.view.layout.ring.ranges()) == ranges
    log.start("a", address="new:1", zone="other")
    row = log.state.members["a"]
    assert (log.status("a"), row.address, row.zone) == ("returning", "new:1", None)
    assert row.node.epoch == log.state.slot
    log.event("a", "down")
    assert log.state.members["a"].node.current_until == down, "it was not current meanwhile"
    log.start("a")
    log.report("a")
    assert log.status("a") == "current" and list(log.view.layout.ring.ranges()) == ranges


def test_a_joining_node_leaves_only_with_its_process():
    log = NodeLog()
    log.start("ef")
    assert "when you stop its program" in log.why_not(c.MemberLeave("e"))
    log.expire("e")
    log.event("f", "down")
    assert list(log.state.nodes) == list("abcd") == list(log.state.ids)


def test_lost_data_stay_lost_until_the_node_is_current():
    log = NodeLog()
    log.expire("a")
    log.start("a", has_data=False)
    log.expire("a")
    log.start("a")
    assert not log.state.members["a"].node.has_data
    log.report("a")
    assert log.state.members["a"].node.has_data


@pytest.mark.parametrize(
    ("starts", "has_data"),
    [
        ([(False, "old"), (True, "old")], True),
        ([(False, "old"), (True, ""), (True, "old")], True),
        ([(False, "old"), (False, "new"), (True, "old")], False),
        ([(False, "old"), (False, ""), (True, "old")], False),
        ([(False, "old"), (False, "new"), (True, "old"), (True, "new")], False),
    ],
)
def test_a_disk_that_another_has_followed_is_no_source(starts, has_data):
    log = NodeLog()
    for says_so, disk in starts:
        log.expire("a")
        log.start("a", has_data=says_so, disk=disk)
        counted = log.state.members["a"].node.has_data
        log.report("a")
    assert counted is has_data


def test_the_id_of_a_disk_has_a_limit():
    log = NodeLog()
    assert "disk" in log.why_not(c.NodeHold("e", log.grant(), False, True, disk="x" * 1000))


def test_a_consent_to_a_loss_is_for_one_return():
    log = NodeLog()
    log.expire("a")
    assert "the node is down" in log.why_not(c.NodeUpdate("a", "accept_loss"))
    log.start("a")
    log.event("a", "accept_loss")
    assert log.state.members["a"].node.accepts_loss
    log.expire("a")
    log.start("a")
    assert not log.state.members["a"].node.accepts_loss


def test_a_return_needs_a_node_that_is_down_and_a_new_lease():
    log = NodeLog()
    log.must(c.MemberJoin("plain", state="joining"))
    assert "on another lease" in log.why_not(c.NodeHold("a", log.grant(), True, True))
    assert "not a node" in log.why_not(c.NodeHold("plain", log.grant(), True, True))
    assert "not a node" in log.why_not(c.NodeUpdate("plain", "current"))
    lease = log.state.members["a"].lease
    log.event("a", "down")
    assert "must be newer" in log.why_not(c.NodeHold("a", lease, True, True))


@pytest.mark.parametrize(
    ("operation", "why"),
    [
        (c.MemberLeave("a"), "use a plan"),
        (c.MemberUpdate("a", weight=2), "use a plan"),
        (c.MemberUpdate("a", state="down"), "cannot be set"),
        (c.MemberUpdate("a", lease=0), "cannot be set"),
        (c.MemberJoin("plain"), "only such nodes may own"),
        (c.ConfigPut("ring/replication_factor", "2"), "copy the data to a new ring"),
    ],
)
def test_only_a_plan_gives_keys_to_other_members(operation, why):
    assert why in NodeLog().why_not(operation)


def test_nodes_and_other_members_have_rings_of_their_own():
    log = NodeLog("")
    log.must(c.MemberJoin("plain"))
    assert "a ring of their own" in log.why_not(c.NodeHold("a", log.grant(), True, True))
    log.must(c.ConfigPut("ring/store/prefix", "store/"))
    log.start(["store/a"])
    log.must(c.ConfigPut("ring/store/replication_factor", "2"))  # no node owns anything yet
    log.must(c.ConfigPut("ring/cache/prefix", "cache/"))
    log.must(c.MemberJoin("cache/a"))


def test_nobody_revokes_a_lease_on_which_a_node_relies():
    log = NodeLog()
    assert "relies on this lease" in log.why_not(c.LeaseRevoke(log.state.members["a"].lease))
    log.expire("a")
    log.start("a", listens=False)
    log.must(c.LeaseRevoke(log.state.members["a"].lease))
    assert log.status("a") == "down"


def test_min_current_rises_only_while_all_are_current():
    log = NodeLog()
    log.expire("a")
    assert "only while all nodes are current" in log.why_not(c.ConfigPut("ring/min_current", "3"))
    log.must(c.ConfigPut("ring/min_current", "1"))
    log.start("a")
    log.report("a")
    log.must(c.ConfigPut("ring/min_current", "3"))


def test_comparisons_see_only_what_a_plan_depends_on():
    log = NodeLog()
    (places,) = places_unchanged(log.view.own_members, log.state.rings, "")
    nodes = c.NodesCompare(("a", "b"), log.state.slot)

    def holds(compare):
        return log.do(c.Txn((compare,))).held

    log.must(c.MemberUpdate("a", address="new:1", attributes={"load": "1"}))
    assert not any(map(changes_node, log.changes))
    log.expire("c")
    log.start("e")
    assert holds(places) and holds(nodes)
    log.event("b", "new_epoch")
    assert all(map(changes_node, log.changes))
    assert holds(places) and not holds(nodes)
    assert not holds(replace(nodes, ids=("c",))) and not holds(replace(nodes, ids=("absent",)))
    log.step()
    log.finish()
    assert not holds(places)


def test_the_digest_of_places_never_changes():
    """It is in the log."""
    assert (
        digest_of(NodeLog("ab", "xy").view.own_members).hex() == "26ec19fc84b428cebf72ba304e078221"
    )


def test_the_parts_of_level_7_need_it_and_name_what_they_touch():
    log = NodeLog("")
    log.state = replace(log.state, level=6)
    for part in (c.NodeHold("a", 1, True, True), c.NodeUpdate("a", "down")):
        assert log.reason(c.Txn((), (part,))) == c.Reason.LEVEL
        changed = c.what_changes(c.encode_command(c.Txn((), (part,))))
        assert changed == c.what_changes(c.encode_command(c.Txn((), (c.MemberLeave("a"),))))
    for names, is_long in ((1, False), (QUICK_ROWS, True)):
        command = c.encode_command(c.Txn((c.NodesCompare(("a",) * names, 1),)))
        assert may_take_long(log.state, command) == is_long


def test_a_new_status_gets_the_time_of_its_slot():
    log, machine = NodeLog(), MetadataMachine()
    machine.state, machine.slot_time_ms = log.state, lambda: 1234
    expiry = c.LeaseExpire(log.state.members["a"].lease)
    machine.apply(log.state.slot + 1, c.encode_command(expiry))
    members = machine.state.members
    assert (members["a"].node.since_ms, members["b"].node.since_ms) == (1234, 0)
    assert members["a"] in [change.new for change in machine.changes]


def test_after_a_restore_no_node_is_live_or_a_source():
    log = NodeLog()
    log.start("e")
    log.step()
    log.state = without_sources(log.state, 1234)
    view = log.view
    assert [(log.status(each.id), each.node.since_ms) for each in view.nodes] == [
        ("down", 1234)
    ] * 4
    assert not view.plans and not view.sources("abc")
    assert "trex config delete 'ring-fetched/@restored'" in why_not_deleting(view)
    assert without_sources(log.state, 1234).row_bytes == log.state.row_bytes


@pytest.mark.parametrize("listens", [False, True])
def test_an_older_node_without_stamps_is_asked_to_show_work_only_if_it_has_no_listener(listens):
    log = NodeLog()
    log.expire("a")
    log.start("a", listens=listens)
    assert answers_questions(log.view, log.state.members["a"]) is not listens
