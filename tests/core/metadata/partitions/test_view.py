"""A group as operators and routers see it, at one moment and over time."""

import pytest

from tests.core.metadata.partitions.records import (
    ASSIGNED_MS,
    CREATED_MS,
    OWNED_MS,
    assigned,
    below,
    entries,
    group,
    state_of,
    working,
)
from trex_paxos.cli.keyfiles.group_keys import groups_among
from trex_paxos.core.metadata.partitions.layout import Mark, Owner, Presence, Troubles
from trex_paxos.partitions.core.observer import GroupObserver, may_have_groups
from trex_paxos.partitions.core.view import (
    PartitionInfo,
    Route,
    WorkerInfo,
    info_of,
    partition_of,
    route_of,
    why_no_route,
)


def test_the_hash_is_the_documented_one():
    # By FIPS 180, SHA-256 of "abc" begins with ba7816bf.
    assert partition_of("abc", 10_000) == partition_of(b"abc", 10_000) == 0xBA7816BF % 10_000
    assert partition_of("é", 16_384) == partition_of(b"\xc3\xa9", 16_384)
    with pytest.raises(ValueError, match="count must be 1 or more"):
        partition_of("abc", 0)


def test_a_key_is_routed_by_its_hash_or_by_its_name():
    values = group("n", 4) | working("n", "w", "3", address="w:1")
    values |= group("t", names="ab") | working("t", "w", "a") | {"partitions/x/group": "mine"}
    config = state_of(values).config
    assert route_of(config, "n", "abc") == Route("n", "3", "w", "w:1", 7)
    assert route_of(config, "t", b"a") == Route("t", "a", "w", None, 7)
    assert route_of(config, "t", "b") == Route("t", "b", None, None, 0)
    for name, key, why in (("t", b"\xff", "has no partition"), ("x", "a", "no group 'x'")):
        assert route_of(config, name, key) is None
        assert why in why_no_route(config, name, key)


def test_other_keys_are_no_group():
    others = {"partitions/x/group": "mine", "partitions/y/a": "1", "partitions/z": "1", "a": "1"}
    assert groups_among(entries(others | group("g", 1))) == {"g"}
    assert info_of("x", entries(others)) is None


def test_each_state_of_a_partition_and_of_a_worker():
    troubles = Troubles(overdue=("1",), overdue_count=1)
    values = group("g", 6, changed=Mark(5)) | working("g", "a", "0", address="a:1")
    values |= working("g", "b") | assigned("g", "b", "1", "2")
    values |= assigned("g", "away", "3", is_away=True) | assigned("g", "dead", "4")
    leaving = Presence(2, "", 3, 0, 0, 0, is_leaving=True)
    more = {"owners/1": Owner("l", "", 9), "workers/l": leaving, "troubles/l": troubles}
    info = info_of("g", entries(values | below("g", more | {"drained/d": Mark(1)})))
    assert info.partitions == (
        PartitionInfo("0", "owned", "a", "a:1", 7, "a", OWNED_MS),
        PartitionInfo("1", "moving", "l", None, 7, "b", 9),
        PartitionInfo("2", "unowned", None, None, 0, "b", ASSIGNED_MS),
        PartitionInfo("3", "kept", None, None, 0, "away", ASSIGNED_MS),
        PartitionInfo("4", "unowned", None, None, 0, "dead", ASSIGNED_MS, is_since_exact=False),
        PartitionInfo("5", "unowned", None, None, 0, None, 5, is_since_exact=False),
    )
    assert info.workers == (
        WorkerInfo("a", "working", True, "a:1", 1, 1, 1, Troubles()),
        WorkerInfo("away", "away", False, None, 1, 0, 1, Troubles()),
        WorkerInfo("b", "working", True, None, 1, 0, 2, Troubles()),
        WorkerInfo("d", "drained", False, None, 0, 0, 0, Troubles()),
        WorkerInfo("dead", "gone", False, None, 1, 0, 1, Troubles()),
        WorkerInfo("l", "leaving", True, None, 3, 1, 0, troubles),
    )


def test_a_removed_name_is_listed_until_it_is_released():
    values = group("g", names="b") | below("g", {"owners/a": Owner("w", "", 9)})
    assert info_of("g", entries(values)).partitions == (
        PartitionInfo("a", "moving", "w", None, 7, None, 9),
        PartitionInfo("b", "unowned", None, None, 0, None, CREATED_MS),
    )


def test_an_observer_knows_when_the_last_worker_died():
    def times(observer, values, now_ms):
        (info,) = observer.look(state_of(values), now_ms)
        return [(each.since_ms, each.is_since_exact) for each in info.partitions]

    observer, dead = GroupObserver(), group("g", 2) | assigned("g", "w", "0", "1")
    assert (
        times(observer, group("g", 2) | working("g", "w", "0", "1"), 10) == [(OWNED_MS, True)] * 2
    )
    assert times(observer, dead, 20) == times(observer, dead, 30) == [(20, True)] * 2
    half = dead | working("g", "v", "0")
    assert times(observer, half, 40) == [(OWNED_MS, True), (20, True)]
    assert times(observer, dead, 50) == [(50, True), (20, True)]
    late = GroupObserver()
    assert times(late, dead, 60)[1] == times(late, half, 70)[1] == (ASSIGNED_MS, False)


def test_an_observer_decodes_only_groups_that_have_changed():
    others = {"partitions/a": "1", "partitions/b/c": "1", "z": "1"}
    observer, values = GroupObserver(), group("a", 1) | group("a-b", 1) | others
    first = observer.look(state_of(values), 1)
    second = observer.look(state_of(values | working("a", "w", "0")), 2)
    assert [each.name for each in first] == ["a", "a-b"]
    assert second[0] != first[0] and second[1] is first[1]
    assert observer.look(state_of(others), 3) == ()
    assert may_have_groups(state_of(values)) and not may_have_groups(state_of({"z": "1"}))
