"""Whose reports count for a member, and how soon nodes of a store report."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from tests.core.stream.reports import FORGOTTEN_MS, SILENT_MS, report
from tests.helpers.work import Work
from trex_paxos.core.metadata.awaited import awaited
from trex_paxos.core.metadata.commands import Member, NodeState, with_node
from trex_paxos.core.stream.roster import NODE_REPORTS_PER_S, AppliedSlots, Reporter, Roster
from trex_paxos.core.wire.messages import LeaseHolder

NO_LEASE, ON_7, ONLY_7 = LeaseHolder(), LeaseHolder(7), LeaseHolder(7, is_required=True)


def of_a(instance, applied, lease=0):
    return replace(report("a", instance, applied=applied), lease=lease)


CASES = {
    "nobody reports": (NO_LEASE, [], -1),
    "no lease: all count": (NO_LEASE, [(0, 90), (0, 30)], 30),
    "no lease: also who had one": (NO_LEASE, [(0, 90), (5, 30)], 30),
    "the holder is behind": (ON_7, [(7, 30), (0, 90)], 30),
    "the holder is ahead": (ON_7, [(7, 90), (0, 30), (5, 20), (9, 10)], 90),
    "the holder has two listeners": (ON_7, [(7, 90), (7, 30)], 30),
    "sidecars": (ON_7, [(0, 90), (0, 30)], 30),
    "a holder that was paused before it reported its lease": (ON_7, [(0, 90), (5, 30)], 30),
    "only a predecessor": (ON_7, [(5, 90)], -1),
    "a successor": (ON_7, [(0, 90), (9, 30)], 30),
    "a node": (ONLY_7, [(7, 90), (0, 30)], 90),
    "nobody stands in for a node": (ONLY_7, [(0, 90), (5, 90), (9, 90)], -1),
}


@pytest.mark.parametrize("order", [1, -1])
def test_whose_reports_count(order):
    for case, (holder, leases_and_slots, expected) in CASES.items():
        applied = AppliedSlots([report("b", applied=1)])
        for instance, (lease, slot) in enumerate(leases_and_slots[::order]):
            applied.of("a", holder)
            applied.heard(of_a(instance, slot, lease))
        assert applied.of("a", holder) == expected, case


def test_a_silent_listener_counts_until_it_is_forgotten():
    roster = Roster()
    roster.heard(of_a(1, 30), 0)
    for now_ms, expected in ((SILENT_MS + 1, 30), (FORGOTTEN_MS + 1, 90)):
        roster.heard(of_a(2, 90), now_ms)
        roster.size(now_ms)
        assert roster.applied().of("a", NO_LEASE) == expected


def test_a_listener_that_has_left_does_not_count():
    applied = AppliedSlots([of_a(1, 30), of_a(2, 90)])
    assert applied.of("a", NO_LEASE) == 30
    applied.heard(report("a", 1, leaving=True))
    assert applied.of("a", NO_LEASE) == 90
    applied.heard(report("a", 2, leaving=True))
    assert applied.of("a", NO_LEASE) == -1


def test_a_flood_of_one_name_does_not_make_reports_expensive():
    applied = AppliedSlots(of_a(number, 30, number + 10) for number in range(5000))
    assert applied.of("a", ON_7) == 30
    applied.heard(of_a(0, 90))
    assert applied.of("a", ON_7) == 30
    with Work() as work:
        applied.heard(of_a(1, 90))
        applied.of("a", ON_7)
    assert work.lines < 50


def member(name, state, lease, node=None):
    return with_node(Member(name, "", "", 1, state, {}, None, lease, 1, 1), node)


def test_who_is_waited_for():
    node = NodeState(1, 1)
    members = [
        member("plain", "up", 0),
        member("leased", "joining", 7),
        member("down", "down", 7),
        member("current node", "up", 7, node),
        member("returning node", "down", 7, node),
        member("down node", "down", 0, node),
        member("node that died while joining", "joining", 0, node),
        member("node without a listener", "up", 7, replace(node, listens=False)),
    ]
    assert awaited(members) == (
        ("plain", "leased", "current node", "returning node"),
        (NO_LEASE, ON_7, ONLY_7, ONLY_7),
    )


def test_a_node_replaces_a_late_promise_and_keeps_an_early_one():
    reporter = Reporter(0)
    reporter.soon(700, 300, 0.9)
    reporter.soon_as_node(700, 100, 0.5)
    assert reporter.next_ms == 800
    for draw in (0.0, 1.0):
        reporter.soon_as_node(750, 100, draw)
        reporter.soon(750, 300, draw)
    assert not reporter.due(799, 300, 0.5) and reporter.due(800, 300, 0.5)


def test_nodes_report_each_change_in_time_and_keep_their_rate():
    members, seconds, draws = 300, 30, random.Random(1)
    within_ms = members * 1000 // NODE_REPORTS_PER_S
    reporter, sent_ms = Reporter(0), [0]
    for now_ms in range(1, seconds * 1000):
        reporter.soon_as_node(now_ms, members, draws.random())
        if reporter.due(now_ms, members, draws.random()):
            sent_ms.append(now_ms)
        assert now_ms - sent_ms[-1] <= within_ms
    assert (len(sent_ms) - 1) * members <= seconds * NODE_REPORTS_PER_S
