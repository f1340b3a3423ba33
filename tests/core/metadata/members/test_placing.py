"""Owners from the routing's index against a ``Ring``, and what a change of that index costs."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.core.metadata.members.test_routing import CONDITIONS, EDGES, KEYS, member
from tests.helpers.work import Work
from trex_paxos.core.metadata.members import tokens
from trex_paxos.core.metadata.members.placing import Placing
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.ring import SPREAD_TOKENS_MAX, Ring, RingSettings, key_token


def check(members, table=EMPTY_TABLE, keys=KEYS, **ring_settings):
    ring = Ring.of(members, **{"tokens_per_weight": 8} | ring_settings)
    table = finished(table.with_only(members, ring.settings.tokens_per_weight))
    exact = finished(table.without_former())
    assert list(exact.tokens.index.clockwise(0)) == [each[:2] for each in ring.entries]
    assert exact.tokens.size == ring.tokens
    placing = Placing(exact, ring.settings)
    assert list(map(placing.replicas, keys)) == list(map(ring.replicas, keys))
    return table, exact


def changed(table, joined=(), left=(), per_weight=64):
    rows = {str(n): member(str(n)) for n in joined} | dict.fromkeys(map(str, left))
    return finished(table.with_rows(rows, per_weight))


ROWS = st.tuples(
    st.just("up") | st.sampled_from(CONDITIONS),
    st.sampled_from([None, "a", "a", "b", "c"]),
    st.sampled_from([1, 1, 2, 8]),
    st.none() | st.lists(EDGES, min_size=1, unique=True).map(tuple),
)


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.dictionaries(st.sampled_from("abcdefghij"), st.none() | ROWS), max_size=4),
    st.integers(1, 6),
    st.sampled_from(["zone", "none"]),
    st.integers(1, 48),
)
def test_owners_are_those_of_a_ring(steps, copies, spread, per_weight):
    rows, table = {}, EMPTY_TABLE
    for step in steps:
        rows |= step
        members = [member(name, *row) for name, row in rows.items() if row]
        table, _ = check(
            members, table, replication_factor=copies, spread=spread, tokens_per_weight=per_weight
        )


def test_owners_stay_those_of_a_ring_while_it_grows_and_shrinks():
    chance, members, tables = random.Random(1), {}, [EMPTY_TABLE]
    for step in range(150):
        name = str(chance.randrange(40))
        if step > 70 and members and chance.random() < 0.8:
            del members[chance.choice(list(members))]
        else:
            explicit = chance.choice((None, None, (0, 2**63 - 1, 2**63, key_token(KEYS[0]))))
            zone = chance.choice(("a", "a", "b", None))
            members[name] = member(name, "up", zone, chance.randint(1, 2), explicit)
        tables = check(list(members.values()), chance.choice(tables), tokens_per_weight=16)


@pytest.mark.parametrize(("before", "second"), [(-1, "far"), (0, "near")])
def test_a_walk_gives_up_on_a_zone_at_the_same_token(before, second):
    start, count = key_token("k"), SPREAD_TOKENS_MAX + before
    members = [
        member("first", zone="a", tokens=(start,)),
        member("near", zone="a", tokens=tuple(range(start + 1, start + count))),
        member("far", zone="b", tokens=(start + count,)),
    ]
    _, table = check(members, keys=["k"], replication_factor=2)
    assert Placing(table, RingSettings(2)).replicas("k") == ("first", second)


def test_light_members_are_found_without_passing_all_tokens_of_a_heavy_one():
    light = [member(f"light/{n}", zone="ab"[n % 2], tokens=(n << 62,)) for n in range(4)]
    _, table = check([member("heavy", zone="a", weight=32), *light], tokens_per_weight=384)
    with Work() as work:
        list(map(Placing(table, RingSettings()).replicas, KEYS))
    assert work.lines < 2000 * len(KEYS)


def test_a_long_walk_goes_on_while_the_other_members_have_more_tokens():
    start = key_token("k")
    runs = [range(start + (n << 62), start + ((n + 1) << 62), 1 << 54) for n in range(3)]
    members = [member(str(n), tokens=tuple(t % 2**64 for t in run)) for n, run in enumerate(runs)]
    check(members, keys=["k"])


def test_replacing_growing_and_shrinking_build_no_new_index(monkeypatch):
    table = changed(EMPTY_TABLE, range(10))
    builds = []
    build = tokens._built
    monkeypatch.setattr(tokens, "_built", lambda *given: builds.append(given) or build(*given))
    for number in range(50):
        table = changed(changed(table, left=[number]), [number + 10])
    assert table.tokens.size == 10 * 64
    for number in range(60, 150):
        table = changed(table, [number])
    assert table.tokens.size / len(table.tokens.index.buckets) <= 2 * tokens.BUCKET_TOKENS
    for number in range(50, 146):
        table = finished(changed(table, left=[number]).without_former())
    assert table.tokens.size / len(table.tokens.index.buckets) >= tokens.BUCKET_TOKENS / 8
    assert not builds


def test_a_leave_and_a_return_touch_no_token():
    table = changed(EMPTY_TABLE, range(10))
    returned = changed(changed(table, left=[3]), [3])
    assert finished(returned.without_former()).tokens.index is table.tokens.index


def test_after_most_members_have_left_a_join_drops_their_tokens():
    table = changed(changed(changed(EMPTY_TABLE, range(40)), left=range(30)), [40])
    assert table.tokens.size == 11 * 64
