"""The verdict on a ring of nodes, and the dashboard's first line with it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.health.evidence import asked
from tests.listeners.nodes import NodeFeed
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.nodes import faults, health
from trex_paxos.core.metadata.rings import members_of, settings_in
from trex_paxos.health.evidence import ring_verdict
from trex_paxos.health.evidence.ring_verdict import RingJudge, RingVerdict, RingVerdicts
from trex_paxos.health.show.status_report import status_words


def store(zones, down=""):
    feed = NodeFeed()
    for name, zone in zip(feed.form(zones), zones, strict=True):
        if zone in down:
            feed.down(name)
    return feed


def verdict(feed, judge=None):
    state = feed.metadata
    ring = "s", state.rings, settings_in(state, "s"), list(members_of(state, "s"))
    return (judge or RingJudge()).verdict(*ring, state.config)


@pytest.mark.parametrize(
    ("zones", "down", "state", "why"),
    [
        ("abc", "", "healthy", ""),
        ("ab", "", "degraded", "only 2 nodes for 3 copies"),
        ("abc", "a", "degraded", "1 of 3 nodes not current"),
        ("abcabc", "a", "degraded", "2 of 6 nodes not current"),
        ("a", "", "unwritable", "100% of the keys cannot be written (only 1 node for 3 copies)"),
        ("abc", "ab", "unwritable", "100% of the keys cannot be written (2 of 3 nodes not"),
        ("abc", "abc", "unreadable", "100% of the keys cannot be read or written (3 of 3 nodes"),
    ],
)
def test_a_ring_is_judged_by_its_current_copies(zones, down, state, why):
    found = verdict(store(zones, down))
    assert found.state == state and found.why.startswith(why)


def test_counting_never_hides_what_the_ranges_show():
    feed = store("-----")
    feed.accepted(ConfigPut("ring/s/min_current", "3"))
    states = []
    for member in feed.view().nodes:
        feed.down(member.id)
        short = health.short_shares(feed.view())
        states.append(verdict(feed).state)
        assert states[-1] == ("unreadable" if short.unreadable else "unwritable")
    assert len(set(states)) == 2


def test_a_ring_whose_nodes_all_join_does_not_work():
    feed = NodeFeed()
    feed.hold("s/a")
    assert verdict(feed).stops_requests


def test_a_reported_node_that_writes_need_stops_them():
    feed = store("abc")
    row = feed.view().members["s/b1"]
    feed.accepted(faults.reporting(feed.view(), row, faults.Fault("x", "full", row.lease)))
    assert verdict(feed) == RingVerdict("s", "degraded", "1 node reported")
    feed.down("s/a0")
    assert verdict(feed).why.startswith("writes of 100% of the keys need a node that fails")


def test_a_ring_is_laid_out_only_if_counting_is_not_enough_and_only_once(monkeypatch):
    built, sizes, judge = ring_verdict.built, [], RingJudge()
    monkeypatch.setattr(
        ring_verdict, "built", lambda *given: sizes.append(len(given[1])) or built(*given)
    )
    feed = store("abcabc")
    for name, laid_out in (("s/a0", []), ("s/b1", [6]), ("s/c2", [6])):
        feed.down(name)
        verdict(feed, judge)
        assert [each for each in sizes if each] == laid_out


def test_rings_that_the_voters_do_not_send_are_not_called_fine():
    assert RingVerdicts(None, "no answer", has_failed=True).is_bad
    without_rights = RingVerdicts(None, "not allowed")
    assert not without_rights.is_bad and without_rights.as_json() is None
    known = replace(asked({}), stores=without_rights)
    assert "The rings were not checked: not allowed." in status_words(known)
