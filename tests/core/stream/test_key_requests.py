"""When a listener asks for the stream key, also under a flood of forged datagrams."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from trex_paxos.core.stream.key_requests import HEARD_S, PAUSE_S, PAUSE_S_MAX, KeyRequests, ring_of
from trex_paxos.core.wire.keys import KEY_BYTES, Key, KeyRing


def key(epoch: int, byte: int = 0) -> Key:
    return Key(epoch, bytes([byte]) * KEY_BYTES)


def test_a_ring_has_the_epochs_of_the_heartbeat_in_their_order():
    ring = ring_of((2, 1), [key(1), key(2), key(3), key(2, byte=7)])
    assert ring == KeyRing((key(2, byte=7), key(1)))
    assert ring.epochs == (2, 1)
    for epochs in ((), (1, 1), (1, 4)):
        assert ring_of(epochs, [key(1), key(2)]) is None


def test_a_missing_key_is_asked_for_in_turn_and_later_signs_do_not_put_that_off():
    requests = KeyRequests(lambda: 0.5)
    assert requests.due_s is None
    requests.heard(10, spread_s=4, lacks_key=True)
    requests.heard(11, spread_s=4, lacks_key=True)
    assert requests.due_s == 12
    requests.asked(12, has_failed=False)
    assert requests.due_s is None


def test_a_failed_request_is_repeated_after_a_pause_that_grows_until_the_keys_work():
    requests, pauses_s = KeyRequests(lambda: 0.5), []
    for _ in range(9):
        requests.asked(0, has_failed=True)
        pauses_s.append(requests.due_s)
    assert pauses_s == [0.25, 0.5, 1, 2, 4, 8, 16, PAUSE_S_MAX, PAUSE_S_MAX]
    requests.heard(30, spread_s=0, lacks_key=False)
    assert requests.due_s is None
    requests.asked(30, has_failed=True)
    assert requests.due_s == 30 + PAUSE_S


def test_a_datagram_that_cannot_be_decrypted_counts_only_once_the_leader_is_silent():
    requests = KeyRequests(lambda: 0.5)
    requests.heard(10, spread_s=4, lacks_key=False)
    requests.undecrypted(9 + HEARD_S, spread_s=4)
    assert requests.due_s is None
    requests.undecrypted(10 + HEARD_S, spread_s=4)
    assert requests.due_s == 12 + HEARD_S


def flooded(seed: int, *, leader_until_s: float, seconds: float = 300) -> list[float]:
    """The times of a listener's requests while 50 forged datagrams arrive each second. Until
    ``leader_until_s``, one heartbeat of the leader arrives each second too."""
    chance = Random(seed)
    requests = KeyRequests(chance.random)
    asked_s, now_s, heartbeat_s = [], 0.0, 0.0
    while now_s < seconds:
        if heartbeat_s <= now_s < leader_until_s:
            requests.heard(now_s, spread_s=1, lacks_key=False)
            heartbeat_s += 1
        requests.undecrypted(now_s, spread_s=chance.choice((0, 1)))
        if requests.due_s is not None and requests.due_s <= now_s:
            asked_s.append(now_s)
            requests.asked(now_s, has_failed=chance.random() < 0.5)
        now_s += chance.expovariate(50)
    return asked_s


@pytest.mark.parametrize("seed", range(5))
def test_a_flood_causes_no_request_while_the_leader_is_heard(seed):
    assert flooded(seed, leader_until_s=300) == []


@pytest.mark.parametrize("seed", range(5))
def test_a_flood_without_a_leader_causes_few_requests_but_never_none(seed):
    asked_s = flooded(seed, leader_until_s=10)
    assert 9 + HEARD_S <= asked_s[0] < 9 + HEARD_S + 2
    pauses_s = [later - earlier for earlier, later in pairwise(asked_s)]
    assert all(PAUSE_S_MAX / 2 <= each <= 1.5 * PAUSE_S_MAX + 2 for each in pauses_s[7:])
    assert 7 + 240 / 32 < len(asked_s) <= 8 + 300 / 10
