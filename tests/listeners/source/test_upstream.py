"""The choice of the node to follow: whom a listener asks, in which order, and when."""

from __future__ import annotations

import pytest

from trex_paxos.listeners.source.upstream import ASKED_MAX, PAUSE_S, Upstream, UpstreamChoice

ARCHIVES = [Upstream(voter, "voter", voter) for voter in (1, 2, 3)]
RELAYS = [Upstream(0, "10.0.0.1", port) for port in range(1, 5)]
NAMED = [f"10.0.0.1:{each.port}" for each in RELAYS]


def searched(choice, now_s=0.0, turns_s=0.0, names=lambda _: ()):
    """Whom it asks if all refuse."""
    choice.begin(ARCHIVES, now_s, turns_s)
    asked = []
    while choice.has_next:
        asked.append(place := choice.take())
        choice.refused(place, names(place))
    return asked


def following(place):
    choice = UpstreamChoice(0, lambda: 0.5)
    searched(choice, names=lambda _: NAMED)
    choice.found(place)
    choice.rest()
    return choice


def test_listeners_begin_with_different_archives():
    orders = [[each.voter for each in searched(UpstreamChoice(n, float))] for n in range(3)]
    assert orders == [[1, 2, 3], [2, 3, 1], [3, 1, 2]]


def test_relays_come_before_further_archives_unless_they_are_few():
    choice = UpstreamChoice(0, float)
    assert searched(choice, names=lambda _: NAMED) == [ARCHIVES[0], *RELAYS, *ARCHIVES[1:]]
    assert searched(choice, names=lambda _: [NAMED[0], "nonsense"]) == [*ARCHIVES, RELAYS[0]]


def test_relays_that_name_others_without_end_hide_no_archive():
    ports = iter(range(1, 9999))
    asked = searched(
        UpstreamChoice(0, float), names=lambda _: [f"10.0.0.2:{next(ports)}" for _ in range(4)]
    )
    assert [each for each in asked if each.voter] == ARCHIVES
    assert len(asked) == ASKED_MAX + len(ARCHIVES)


def test_in_a_crowd_it_asks_known_relays_at_once_and_archives_in_its_turn():
    choice = following(RELAYS[0])
    assert searched(choice, 100, 20) == [*RELAYS[1:], RELAYS[0]]
    now_s = 100
    while (now_s := choice.again_s(now_s)) < 110:
        assert not any(each.voter for each in searched(choice, now_s, 20))
    assert now_s == 110
    assert set(ARCHIVES) < set(searched(choice, now_s, 20))


def test_a_listener_whose_poll_found_a_better_voter_waits_for_no_second_turn():
    choice = following(RELAYS[0])
    choice.prefer(3)
    assert [each.voter for each in searched(choice, 100, 20)] == [3, 1, 2]
    assert searched(choice, 101, 20) == []


def test_a_crowd_that_found_no_archive_asks_one_in_each_further_turn():
    choice = following(ARCHIVES[0])
    asked = [[each.voter for each in searched(choice, turns_s=20)] for _ in range(4)]
    assert asked == [[2, 3, 1], [2], [3], [1]]
    choice.rest()
    assert len(searched(choice, turns_s=20)) == len(ARCHIVES)


def test_few_listeners_and_the_followers_of_an_archive_ask_archives_at_once():
    assert searched(following(RELAYS[0]), 100, 0) == ARCHIVES
    assert searched(following(ARCHIVES[0]), 100, 20) == [*ARCHIVES[1:], ARCHIVES[0]]


def test_a_new_listener_that_no_archive_answers_in_time_pauses_long():
    refused, overrun = UpstreamChoice(0, lambda: 0.5), UpstreamChoice(0, lambda: 0.5)
    old = following(ARCHIVES[0])
    for choice in (refused, overrun, old):
        searched(choice)
    assert refused.again_s(0) == old.again_s(5) - 5 == PAUSE_S
    assert overrun.again_s(5) == 17
    for voter in (2, 3, 1):
        assert [each.voter for each in searched(overrun)] == [voter], "one at a time"
        overrun.again_s(5)
    searched(overrun)
    overrun.again_s(0)
    assert len(searched(overrun)) == len(ARCHIVES), "a quick refusal is no overrun"


# --- behind a firewall ----------------------------------------------------------------------


def last_resort(place):
    return place._replace(is_last_resort=True)


def behind_firewall(choice, names=NAMED, reachable=()):
    """Whom it asks if the archives refuse, and of the relays only the ``reachable`` ones answer."""
    asked = []
    while choice.has_next:
        asked.append(place := choice.take())
        if place.voter or place in reachable:
            choice.answered(place)
        choice.refused(place, names if place.voter else ())
    return asked


def begun(instance=0):
    choice = UpstreamChoice(instance, lambda: 0.5)
    choice.begin(ARCHIVES, 0, 0)
    return choice


def test_after_four_silent_relays_the_full_archive_is_the_last_resort():
    assert behind_firewall(begun())[:6] == [ARCHIVES[0], *RELAYS, last_resort(ARCHIVES[0])]


@pytest.mark.parametrize("names", [(), NAMED[:1]])
def test_with_few_relays_all_archives_are_asked_before_the_last_resort(names):
    relays = RELAYS[: len(names)]
    assert behind_firewall(begun(), names) == [*ARCHIVES, *relays, *map(last_resort, ARCHIVES)]


@pytest.mark.parametrize("reachable", RELAYS)
def test_a_relays_refusal_is_an_answer(reachable):
    asked = behind_firewall(begun(), reachable=[reachable])
    assert asked == [ARCHIVES[0], *RELAYS, *ARCHIVES[1:]]


def test_each_search_tries_the_relays_afresh():
    choice = begun()
    behind_firewall(choice)
    choice.found(last_resort(ARCHIVES[0]))
    choice.begin(ARCHIVES, 0, 0)
    assert behind_firewall(choice)[:6] == [ARCHIVES[1], *RELAYS, last_resort(ARCHIVES[1])]


def test_a_tool_asks_as_a_last_resort_at_once_and_searches_if_it_is_refused():
    choice = UpstreamChoice(0, float)
    choice.is_tool = True
    choice.begin(ARCHIVES, 0, 0)
    first, *others = map(last_resort, ARCHIVES)
    assert behind_firewall(choice) == [first, *RELAYS, *others]
    assert choice.overflow_pause_s(0) == 0 < choice.overflow_pause_s(1)


def test_a_search_from_the_overflow_is_short_and_ever_rarer():
    choice = begun()
    choice.found(last_resort(ARCHIVES[2]))
    choice.begin_in_overflow()
    assert behind_firewall(choice, [*NAMED, "10.0.0.2:1"]) == [ARCHIVES[2], *RELAYS]
    pauses = [choice.overflow_pause_s(searches) for searches in (0, 1, 2, 6, 100_000)]
    assert pauses == [10, 20, 40, 640, 640]


def test_the_followers_of_a_lost_archive_spread_over_the_others():
    firsts = []
    for instance in range(0, 30, 3):
        choice = UpstreamChoice(instance, float)
        choice.found(last_resort(ARCHIVES[0]))
        firsts.append(searched(choice)[0].voter)
    assert sorted(firsts) == [2] * 5 + [3] * 5
