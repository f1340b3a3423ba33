"""Clients that write in a loop share a batch, and no other client waits for them."""

from __future__ import annotations

import pytest

from trex_paxos.voters.net.write_batching import CLIENT_S, WAIT_S_MAX, WriteBatcher

TOOK_S = 0.004


def answered(clients, *, think_s=0.0, took_s=TOOK_S):
    """After some rounds of these clients; the last commit was answered at time 0."""
    gathering = WriteBatcher()
    for _ in range(4):
        for client in clients:
            gathering.came(client, think_s)
        gathering.taken(some_left=False)
        gathering.answered(clients, 0.0, took_s)
    return gathering


def waits(gathering, clients):
    return [gathering.came(client, 0.0) or gathering.wait_s(0.0) for client in clients]


def test_the_last_regular_that_comes_back_ends_the_wait():
    assert waits(answered("abc"), "aabc") == [TOOK_S + 3 * CLIENT_S] * 3 + [0]


def test_one_connection_never_waits():
    assert waits(answered("a"), "aaa") == [0, 0, 0]


@pytest.mark.parametrize(
    ("before", "now", "is_alone"),
    [
        ("a", "a", True),
        ("a", "xa", False),
        ("a", "x", False),
        ("ab", "a", False),
        ("ab", "ba", False),
    ],
)
def test_a_client_is_alone_if_it_was_and_nobody_else_came(before, now, is_alone):
    gathering = answered(before)
    gathering.wait_s(1.0)  # nobody is waited for any more
    waits(gathering, now)
    assert gathering.is_alone(now[-1]) == is_alone


def test_any_other_client_ends_the_wait():
    assert waits(answered("abc"), "axb") == [TOOK_S + 3 * CLIENT_S, 0, 0]


def test_clients_that_pause_between_writes_are_not_waited_for():
    assert waits(answered("abc", think_s=2 * TOOK_S), "abc") == [0, 0, 0]


@pytest.mark.parametrize(("took_s", "wait_s"), [(TOOK_S, TOOK_S + 2 * CLIENT_S), (60, WAIT_S_MAX)])
def test_a_regular_that_stays_away_is_waited_for_once(took_s, wait_s):
    gathering = answered("ab", took_s=took_s)
    assert waits(gathering, "a") == [wait_s]
    assert gathering.wait_s(wait_s) == 0
    gathering.taken(some_left=False)
    gathering.answered("a", 0.0, took_s)
    assert waits(gathering, "a") == [0]


def test_what_did_not_fit_the_window_does_not_wait_again():
    gathering = answered("ab")
    waits(gathering, "ab")
    gathering.taken(some_left=True)
    assert gathering.wait_s(0.0) == 0


def test_a_closed_connection_is_forgotten():
    gathering = answered("ab")
    gathering.gone("b")
    assert waits(gathering, "a") == [0]
    assert "'b'" not in repr(vars(gathering))
