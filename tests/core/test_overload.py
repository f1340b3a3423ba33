"""OL1 to OL5: one queue before a link that carries ten commands a second, of which five fit."""

from collections import deque
from math import inf

import pytest

from trex_paxos.core.overload import SPANS_MAX, TRUSTED_SPANS, Overload

SECOND = 100
"""All times are in hundredths of a second."""
DEADLINE = 5 * SECOND


def play(arrivals, stalls=(), *, has_rule=True, window=5):
    """When each command is answered in time, given the moments of their submission."""
    overload, in_time = Overload(SECOND), []
    arrivals, queue, flying, worked = deque(arrivals), deque(), deque(), 0
    for now in range(arrivals[-1] + DEADLINE + 1):
        while arrivals and arrivals[0] == now:
            queue.append(arrivals.popleft())
        worked += bool(flying) and not any(now in stall for stall in stalls)
        if worked == SECOND // 10:
            (submitted, sent), worked = flying.popleft(), 0
            overload.answered(now, submitted, sent, submitted + DEADLINE)
            in_time += [now] * (now <= submitted + DEADLINE)
        while queue and len(flying) < window:
            submitted = queue.popleft()
            ends, is_alone = submitted + DEADLINE, not (queue or flying)
            if ends > now and not (
                has_rule and overload.leaves_out(now, submitted, ends, is_alone)
            ):
                flying.append((submitted, now))
    return in_time


def overloaded():
    """A jam at 6 s, in which the latest answer has taken 2 s."""
    overload = Overload(SECOND)
    for now, submitted in ((10, 0), (100, 0), (200, 0), (300, 0), (400, 0)):
        overload.answered(now, submitted, submitted, inf)
    overload.answered(490, 0, 0, 480)
    overload.answered(600, 0, 400, DEADLINE)
    return overload


@pytest.mark.parametrize("every", [8, 5, 1])
def test_a_lasting_overload_answers_what_the_link_carries(every):
    arrivals = range(0, 60 * SECOND, every)
    last = range(50 * SECOND, 60 * SECOND)
    assert sum(now in last for now in play(arrivals, has_rule=False)) == 0
    assert sum(now in last for now in play(arrivals)) >= 95


@pytest.mark.parametrize("window", [1, 5, 25])
@pytest.mark.parametrize("every", [13, 20, 70])
@pytest.mark.parametrize("length", [50, 200, 400, 499, 520, 700, 2000])
def test_stalls_fail_no_more_commands_than_without_the_rule(length, every, window):
    arrivals = range(0, 70 * SECOND, every)
    stalls = [range(start, start + length) for start in (300, 4000)]
    without = play(arrivals, stalls, has_rule=False, window=window)
    assert len(play(arrivals, stalls, window=window)) >= len(without)


def test_a_burst_that_fits_its_deadline_is_sent_whole_even_after_an_overload():
    arrivals = [*range(0, 20 * SECOND, 5), *[35 * SECOND] * 49]
    assert sum(now > 35 * SECOND for now in play(arrivals)) == 49


def test_a_command_is_left_out_only_if_its_known_time_is_short():
    assert overloaded().leaves_out(600, 600, 999, False)
    assert not overloaded().leaves_out(600, 600, 1000, False)
    assert not overloaded().leaves_out(600, 0, inf, False)


def test_a_command_that_is_alone_is_sent():
    assert not overloaded().leaves_out(600, 600, 700, True)


def test_nothing_is_left_out_while_an_answer_is_overdue():
    assert overloaded().leaves_out(900, 900, 1000, False)
    assert not overloaded().leaves_out(901, 901, 1001, False)


def test_a_stall_during_an_overload_is_not_measured():
    overload = overloaded()
    overload.answered(1100, 100, 500, 600)
    overload.answered(1100, 150, 550, 650)
    assert not overload.leaves_out(1100, 1100, 1500, False)


def test_a_stall_is_one_even_if_the_command_before_was_as_slow():
    overload = Overload(SECOND)
    overload.answered(600, 0, 0, 500)
    overload.answered(1300, 700, 700, 1200)
    assert overload.until == -inf


def test_short_deadlines_do_not_keep_an_overload_alive():
    overload = overloaded()
    overload.answered(610, 605, 605, inf)
    assert not overload.leaves_out(610, 610, 620, False)


def test_answers_that_are_slow_but_in_time_keep_an_overload_only_for_a_while():
    overload = overloaded()
    end = 600 + SPANS_MAX * 600
    for now in range(700, 2 * end, 100):
        overload.answered(now, now - 400, now - 400, inf)
        assert overload.leaves_out(now, now - 200, now + 300, False) == (now < end)


def play_slow_disks(patiences, least=lambda _now: 240):
    """Answers come in batches, and take at least ``least``, whatever the load. Callers take the
    ``patiences`` in turn. Returns when a command was left out that would have been in time."""
    overload, flying, wronged = Overload(SECOND), deque(), []
    for number, now in enumerate(range(0, 100 * SECOND, 10)):
        while flying and flying[0][0] <= now:
            _, submitted, deadline = flying.popleft()
            overload.answered(now, submitted, submitted, deadline)
        deadline = now + patiences[number % len(patiences)]
        due = now + least(now) + -now % 60
        if not overload.leaves_out(now, now, deadline, not flying):
            flying.append((due, now, deadline))
        elif due < deadline:
            wronged.append(now)
    return wronged


@pytest.mark.parametrize(
    "patiences", [(100, *[430] * 48), (100, 100, 100, 100, 295), (275,), (50, 150, 230, 300, 500)]
)
def test_slow_disks_cost_no_command_that_would_be_in_time(patiences):
    assert play_slow_disks(patiences) == []


@pytest.mark.parametrize("patiences", [(430,), (100, 430, 430)])
def test_shedding_ends_soon_after_the_disks_were_too_slow_for_all(patiences):
    wronged = play_slow_disks(patiences, lambda now: 480 if now < 20 * SECOND else 240)
    assert wronged and max(wronged) < 20 * SECOND + (TRUSTED_SPANS + 1) * 540


def test_a_cancellation_begins_no_overload():
    overload = Overload(SECOND)
    for now in range(100, DEADLINE, 100):
        overload.answered(now, 0, 0, DEADLINE)
    assert overload.until == -inf


def test_an_overload_concerns_no_caller_with_more_patience():
    assert overloaded().leaves_out(600, 200, 700, False)
    assert not overloaded().leaves_out(600, 0, 700, False)


def test_an_impatient_caller_neither_narrows_nor_renews_an_overload():
    overload = overloaded()
    end = 600 + SPANS_MAX * 600
    for now in range(700, 2 * end, 100):
        overload.answered(now, now - 400, now - 400, now - 300)
        assert overload.concerns(now, now, now + DEADLINE) == (now < end)
