"""The persistent map, against a dict."""

from __future__ import annotations

import random

import pytest

from trex_paxos.core.maps import Map

SAME_HASH = 2**61 - 1
"""Integers that differ by it have the same hash."""


@pytest.mark.parametrize(
    "keys",
    [
        [f"key/{number}" for number in range(3000)],
        list(range(-1500, 1500)),
        [number << 20 for number in range(300)],
        [number * SAME_HASH for number in range(100)],
    ],
    ids=["texts", "integers", "integers with equal low bits", "equal hashes"],
)
def test_it_does_what_a_dict_does_and_no_version_ever_changes(keys):
    chance = random.Random(1)
    held, expected = Map(), {}
    versions = [(held, {})]
    for share_deleted in (0.1, 0.9):  # it grows, then shrinks
        for turn in range(3 * len(keys)):
            key = chance.choice(keys)
            if key not in expected:
                with pytest.raises(KeyError):
                    held.delete(key)
            if key in expected and chance.random() < share_deleted:
                held = held.delete(key)
                del expected[key]
            elif key in expected or share_deleted < 0.5:
                held = held.set(key, turn)
                expected[key] = turn
            if turn % (len(keys) // 10) == 0:
                versions.append((held, expected.copy()))
    sizes = [len(expected) for _, expected in versions]
    assert max(sizes) > len(keys) // 2 > 2 * sizes[-1]
    for held, expected in versions:
        assert len(held) == len(expected)
        assert dict(held) == dict(held.items()) == expected
        assert sorted(held) == sorted(held.keys()) == sorted(expected)
        assert sorted(held.values()) == sorted(expected.values())
        for key in keys:
            assert held.get(key) == expected.get(key)
            assert held.get(key, "none") == expected.get(key, "none")
            assert (key in held) == (key in expected)


def test_maps_are_equal_if_their_entries_are_however_they_came_about():
    entries = {f"key/{number}": number for number in range(500)}
    at_once = Map(entries)
    one_by_one = Map({"other": 0})
    for key, value in reversed(entries.items()):
        one_by_one = one_by_one.set(key, value)
    assert one_by_one != at_once
    one_by_one = one_by_one.delete("other")
    assert one_by_one == at_once == Map(entries.items())
    assert one_by_one.set("key/7", 8) != at_once
    assert one_by_one.delete("key/7") != at_once


def test_a_key_that_is_missing_is_an_error_and_repr_shows_the_entries():
    held = Map({"a": 1})
    with pytest.raises(KeyError):
        held["b"]
    assert "Map({'a': 1})" in repr(held)
