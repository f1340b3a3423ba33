"""When a census says that all listeners have a slot, and the roster's pages that it reads."""

from __future__ import annotations

import random
from itertools import permutations

import pytest
from msgspec.structs import replace

from tests.core.stream.reports import FORGOTTEN_MS, SILENT_MS, report
from trex_paxos.core.stream.census import Census, Counted, Doubt, Listening, VoterList
from trex_paxos.core.stream.freshness import NEVER, OLD_MS
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import ListenerPage, ListenerRow

SLOT = 10
FIRST = ("", 0)
SURE = ListenerPage(
    rows=(),
    is_last=True,
    listened_ms=2 * FORGOTTEN_MS,
    has_gap=False,
    has_heard_all=True,
    is_full=False,
    is_limited=False,
)


def row(name, instance=1, *, age_ms=0, is_silent=False, **fields):
    return ListenerRow(age_ms, report(name, instance, **fields), is_silent)


def listed(*rows, at_ms=1000, is_first_run=False, **fields):
    return VoterList(at_ms, [replace(SURE, rows=rows, **fields)], is_first_run)


def census_of(*lists):
    census = Census(began_ms=0)
    census.take(lists, voters=3)
    return census


def all_rows(roster, now_ms):
    return roster.rows(FIRST, ("",), 100, now_ms)


def test_each_process_that_any_voter_knows_counts():
    for lists in permutations([listed(row("a", 1)), listed(row("a", 2, applied=9, age_ms=500))]):
        assert census_of(*lists).all_have(9)
        assert not census_of(*lists).all_have(SLOT)


def test_the_newest_report_of_a_process_counts():
    for lists in permutations([listed(row("a")), listed(row("a", applied=9, age_ms=500))]):
        assert census_of(*lists).all_have(SLOT)


def test_an_old_report_is_no_yes():
    assert not census_of(listed(row("a", age_ms=1001))).all_have(SLOT)
    assert not census_of(listed(row("a", is_silent=True))).all_have(SLOT)


@pytest.mark.parametrize("applied", [9, SLOT])
def test_a_forgotten_listener_counts_until_it_leaves(applied):
    census = census_of(listed(row("a"), row("b", applied=applied)))
    census.take([listed(row("a"))], voters=3)
    assert not census.all_have(SLOT)
    assert [each.is_silent for each in census.listeners()] == [False, True]
    census.take([listed(row("a"), row("b", applied=9, leaving=True))], voters=3)
    assert census.all_have(SLOT)


YOUNG = listed(row("a"), listened_ms=FORGOTTEN_MS - 1)
FOUNDER = YOUNG._replace(is_first_run=True)
PAUSED = listed(row("a"), listened_ms=SILENT_MS, has_gap=True, is_first_run=True)


@pytest.mark.parametrize(
    ("lists", "doubts"),
    [
        ([], [Doubt.NO_LIST]),
        ([listed()], [Doubt.NOBODY]),
        ([listed(row("a"), has_heard_all=False)], [Doubt.NOT_HEARD_ALL]),
        ([YOUNG, YOUNG, FOUNDER], [Doubt.SHORT_MEMORY]),
        ([FOUNDER, PAUSED], [Doubt.SHORT_MEMORY]),
        ([VoterList(1000, [SURE, *YOUNG.pages])], [Doubt.SHORT_MEMORY]),
        ([listed(row("a"), at_ms=2 * FORGOTTEN_MS)], [Doubt.SHORT_MEMORY]),  # waiting is no cure
        ([YOUNG, listed(has_heard_all=False)], [Doubt.NOT_HEARD_ALL]),
        ([FOUNDER, FOUNDER], []),
        ([YOUNG, listed()], []),
        ([YOUNG, listed(is_full=True)], [Doubt.FULL]),
        ([listed(row("a"), is_limited=True)], [Doubt.HIDDEN]),
    ],
)
def test_a_doubt_is_no_yes(lists, doubts):
    census = census_of(*lists)
    assert census.doubts == doubts
    assert census.all_have(SLOT) == (not doubts)


def test_a_gap_starts_the_listening_again():
    listening = Listening()
    assert listening.length_ms(0) == 0
    listening.in_touch(OLD_MS)
    listening.in_touch(2 * OLD_MS)
    assert (listening.length_ms(3 * OLD_MS), listening.has_gap) == (OLD_MS, False)
    assert listening.length_ms(3 * OLD_MS + 1) == 0
    listening.in_touch(4 * OLD_MS)
    assert (listening.length_ms(4 * OLD_MS), listening.has_gap) == (0, True)


@pytest.mark.parametrize(("reported", "shown"), [(None, None), (NEVER, None), (200, 4200)])
def test_the_age_of_a_ring_includes_that_of_the_report(reported, shown):
    listener = Counted(replace(report(), age_ms=reported), heard_ms=1000, is_silent=False)
    assert listener.ring_age_ms(5000) == shown


def test_the_roster_lists_who_has_left_for_a_time_and_up_to_a_limit(monkeypatch):
    monkeypatch.setattr("trex_paxos.core.stream.roster.LISTENERS_MAX", 2)
    roster = Roster()
    for name in "abc":
        roster.heard(report(name), 0)
        roster.heard(report(name, leaving=True), 0)
    roster.heard(report("a"), 0)
    assert all_rows(roster, 5) == (row("a", age_ms=5), row("b", age_ms=5, leaving=True))
    assert all_rows(roster, SILENT_MS + 1)[0].is_silent
    assert all_rows(roster, FORGOTTEN_MS + 1) == ()


@pytest.mark.parametrize("seed", range(20))
def test_pages_miss_nobody_while_reports_arrive(seed):
    chance = random.Random(seed)
    keys = [(chance.choice(["a/1", "a/2", "b"]), instance) for instance in range(40)]
    roster, found = Roster(), [FIRST]
    for now_ms in range(len(keys)):
        for key in chance.sample(keys, len(keys)):
            roster.heard(report(*key), now_ms)
        rows = roster.rows(found[-1], ("a/",), 3, now_ms)
        assert len(rows) <= 3
        found += [(each.report.name, each.report.instance) for each in rows]
    assert found[1:] == sorted(key for key in keys if key[0] != "b")
