"""Where a key is written and read, and what a node copies and deletes."""

from __future__ import annotations

import pytest

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import copying, layout
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.restoring import restored_key
from trex_paxos.core.metadata.nodes.view import KeptViews, named
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.places import RingPlace
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, key_token

QUARTER = 1 << 62


def ids(rows):
    return "".join(row.id for row in rows)


def copies(log, name, have=(), **failures):
    return copying.copies_of(log.view, log.task(name), TokenRanges(have), failures)


def test_token_ranges_are_merged_and_know_their_keys():
    ranges = TokenRanges([(20, 30), (0, 4), (5, 9), (22, 25)])
    assert list(ranges) == [(0, 9), (20, 30)] and len(ranges) == 2
    assert ranges.covers(20, 30) and not ranges.covers(9, 20)
    assert list(ranges.rest()) == [(10, 19), (31, TOKEN_MAX)]
    assert {ranges.rest().rest()} == {ranges} and repr(ranges) == "TokenRanges([(0, 9), (20, 30)])"
    one = TokenRanges([(key_token("k"), key_token("k"))])
    assert "k" in one and "k" not in one.rest()


def test_a_message_names_a_few_members():
    assert (named("a"), named("abc")) == ("a", "a, b and c")
    assert named("abcdefg") == "a, b, c, d, e and 2 more"


@pytest.mark.parametrize(("replicas", "wanted"), [(1, 1), (2, 1), (3, 2), (4, 3), (5, 3)])
def test_a_write_needs_a_majority_but_one_of_two(replicas, wanted):
    assert NodeLog("", replication_factor=replicas).view.min_current == wanted


def test_a_write_goes_to_live_owners_and_a_read_to_current_ones():
    log = NodeLog()
    key = log.key_of("abc")
    log.expire("a")
    assert ids(log.view.writers(key)) == "bc" and not log.view.why_too_few(key)
    log.start("a")
    assert (ids(log.view.writers(key)), ids(log.view.readers(key))) == ("abc", "bc")
    log.expire("b")
    assert log.view.why_too_few(key).endswith("that a write needs. Not current: a and b")
    assert NodeLog("a").view.why_too_few(key).endswith("Start more nodes")


def test_a_started_plan_adds_writers_and_tells_who_loses():
    log = NodeLog()
    key = log.key_of("abc")
    log.ask("leave", "a")
    assert not log.view.is_losing("a", key_token(key))
    log.step()
    view = log.view
    assert (ids(view.writers(key)), ids(view.readers(key))) == ("abcd", "abc")
    assert view.is_losing("a", key_token(key)) and not view.is_losing("b", key_token(key))


def test_the_runner_is_the_oldest_live_node_with_a_listener():
    log = NodeLog("ab")
    assert log.view.runner == "a"
    log.expire("ab")
    assert log.view.runner is None
    log.start("a", listens=False)
    log.start("b")
    assert log.view.runner == "b"


def test_views_share_a_layout_until_a_place_changes():
    log, kept = NodeLog(), KeptViews()
    log.must(c.ConfigPut("ring/other/prefix", "other/"))
    other = kept.of(log.state, "other", ring_of(log.state, "other"), ())
    ring = ring_of(log.state)
    first = kept.of(log.state, "", ring, ())
    assert kept.of(log.state, "", ring, ()) is first and not other.nodes
    log.must(c.ConfigDelete("ring/other/prefix"))
    log.expire("a")
    later = kept.of(log.state, "", ring.with_changes(log.changes[:1]), ())
    assert later.layout is first.layout and not later.is_current("a")
    assert list(kept._views) == [""]
    assert kept.of(NodeLog("ab").state, "", NodeLog("ab").view.layout.ring, ()).layout.ring != ring


def test_the_stamp_of_a_view_is_the_last_slot_that_concerns_nodes():
    log = NodeLog()
    kept = KeptViews()
    kept.jump(log.state)

    def is_stamped(command):
        slot = log.must(command)
        kept.follow(log.state, log.changes)
        return kept.of(log.state, "", ring_of(log.state), ()).stamp == slot

    for key in ("ring-plans/x", "ring-fetched/x", "ring/min_current"):
        assert is_stamped(c.ConfigPut(key, "1"))
    assert is_stamped(c.LeaseExpire(log.state.members["a"].lease))
    assert not is_stamped(c.ConfigPut("other", "1"))
    assert not is_stamped(c.ConfigPut("ring-fetched/x@wait", "1"))
    assert not is_stamped(c.MemberUpdate("b", attributes={"load": "7"}))


def test_a_layout_keeps_a_limited_number_of_outcomes(monkeypatch):
    monkeypatch.setattr(layout, "OUTCOMES_MAX", 2)
    kept = NodeLog().view.layout
    places = [(RingPlace(name, None, 1, None),) for name in "xyz"]
    plans = [Plan("join", "started", (), places=each) for each in places]
    first = kept.outcome(plans[0])
    assert kept.outcome(plans[0]) is first and first.gains("x") is first.gains("x")
    assert [kept.outcome(plan).gainers for plan in plans] == [("x",), ("y",), ("z",)]
    assert kept.outcome(plans[0]) is not first


def test_the_sources_are_those_that_were_current_last_and_have_their_data():
    log = NodeLog("abc")
    assert ids(log.view.sources("abc")) == "abc"
    log.expire("abc")
    assert ids(log.view.sources("abc")) == "bc"
    log.start("c", has_data=False)
    assert ids(log.view.sources("abc")) == "b"


def test_after_a_failure_of_all_the_nodes_return_in_order():
    log = NodeLog("abc")
    log.expire("abc")
    log.start("a")
    found, obstacle = copies(log, "a")
    assert not found and obstacle.members == ("b", "c") and "are at b and c" in obstacle.why
    log.start("b")
    assert copies(log, "b") == ({}, None)
    assert copies(log, "a") == ({"b": TokenRanges().rest()}, None)
    log.start("c")
    assert copies(log, "c") == ({}, None)


def test_a_node_copies_what_it_lacks_and_tries_other_sources():
    log = NodeLog()
    assert log.task("a") is None
    log.expire("a")
    log.start("a")
    assert log.task("a").ticket == (log.state.slot, 0)
    have = [(QUARTER, TOKEN_MAX)]
    assert copies(log, "a", have) == ({"b": TokenRanges(have).rest()}, None)
    assert copies(log, "a", have, b=1) == ({"c": TokenRanges(have).rest()}, None)
    assert copies(log, "a", have, b=1, c=2) == ({"b": TokenRanges(have).rest()}, None)


def test_with_consent_a_node_saves_what_is_left():
    log = NodeLog("abc", min_current=1)
    log.expire("abc")
    log.start("abc", has_data=False)
    found, obstacle = copies(log, "a")
    assert not found and "have lost their data" in obstacle.why
    log.event("a", "accept_loss")
    assert copies(log, "a") == (dict.fromkeys("bc", TokenRanges().rest()), None)


def test_the_first_node_has_nothing_to_copy():
    log = NodeLog("")
    log.start("a")
    log.step()
    assert copies(log, "a") == ({}, None)


def test_a_report_counts_only_in_its_epoch_and_on_its_lease():
    log = NodeLog()
    log.begin("leave", "a")
    early = log.task("d")
    assert early.plan == log.view.started and log.task("a") is None
    log.must(copying.new_epoch(early.member))
    assert log.task("d").ticket > early.ticket and not log.do(copying.report_of(early)).held
    log.report("d")
    assert log.task("d") is None
    log.expire("d")
    log.start("d")
    late = log.task("d")
    log.expire("d")
    log.start("d")
    assert not log.do(copying.report_of(late)).held
    log.report("d")
    assert log.task("d") is not None, "it has missed writes since it fetched"


def test_a_report_from_before_a_return_does_not_count_although_its_lease_lasts():
    log = NodeLog()
    log.begin("leave", "a")
    log.fetch()
    log.event("d", "down")
    log.start("d")
    log.report("d")
    assert log.next() is None and log.task("d").plan == log.view.started


def test_a_node_deletes_only_what_nobody_may_still_copy():
    log = NodeLog()
    others = TokenRanges([(QUARTER, 2 * QUARTER - 1)])
    before = log.state.slot
    log.expire("b")
    log.start("b")
    assert copying.deletable(log.view, "a", before) == others
    assert copying.deletable(log.view, "a", log.state.slot) is None
    assert copying.deletable(log.view, "b", before) is None
    log.begin("leave", "d")
    assert copying.deletable(log.view, "a", before) is None


def test_nothing_is_deleted_after_a_restore_until_an_operator_ends_that():
    log = NodeLog()
    others, key = copying.deletable(log.view, "a", 0), restored_key(log.state.rings, "")
    log.must(c.ConfigPut(key, ""))
    assert others is not None and copying.deletable(log.view, "a", 0) is None
    log.must(c.ConfigDelete(key))
    assert copying.deletable(log.view, "a", 0) == others
