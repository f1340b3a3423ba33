"""`pick` against a model, and the names of changes."""

import random
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.change_kinds import kinds_of
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.members.routing import Pick, Routing, TableRouting
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.ring import SPREADS, Ring, key_token, member_tokens

MARKS = {
    "silent": Marks(grace_ms=1, down="silent"),
    "failing": Marks(grace_ms=0, down="failing"),
    "stopped": Marks(grace_ms=1, down="stopped"),
    "drained": Marks(grace_ms=1, down="silent", set_state="draining"),
    "set down": Marks(grace_ms=1, down="silent", set_state="down"),
}
CONDITIONS = ("up", "down", "joining", *MARKS)
KEYS = [str(number) for number in range(8)]


def member(name, condition="up", zone=None, weight=1, tokens=None):
    """The address names the condition, so that the model need not read marks."""
    marks = MARKS.get(condition)
    state, attributes = (marks.state, with_marks({}, marks)) if marks else (condition, {})
    return Member(name, condition, zone, weight, state, attributes, tokens, 0, 1, 1)


def model(members, tokens_per_weight, key):
    def distance(each):
        return min((at - start) % 2**64 for at in member_tokens(each, tokens_per_weight)), each.id

    start = key_token(key)
    clockwise = sorted(members, key=distance)
    up = [each for each in clockwise if each.address == "up"]
    suspect = [each for each in clockwise if each.address in ("silent", "failing")]
    serving = up + suspect if 3 * len(suspect) >= 2 * len(up + suspect) else up
    first = sorted(serving, key=distance)[:1]
    return first + [each for each in serving if each not in first]


def check(members, table=EMPTY_TABLE, **ring_settings):
    ring = Ring.of(members, **{"tokens_per_weight": 8} | ring_settings)
    table = finished(table.with_only(members, ring.settings.tokens_per_weight))
    routings = Routing(ring, members), TableRouting(table)
    for key in KEYS:
        expected = tuple(
            Pick(each.id, each.address, each.zone, each.address == "up", each.id != ring.owner(key))
            for each in model(members, ring.settings.tokens_per_weight, key)
        )
        for routing, count in product(routings, (1, 2, 99)):
            assert routing.pick(key) == next(iter(expected), None)
            assert routing.picks(key, count) == expected[:count]
    return table


EDGES = st.sampled_from([0, 2**64 - 1, *map(key_token, KEYS[:2])])
ROWS = st.tuples(
    st.just("up") | st.sampled_from(CONDITIONS),
    st.sampled_from([None, "a", "b"]),
    st.integers(1, 2),
    st.none() | st.tuples(EDGES),
)


@settings(max_examples=100, deadline=None)
@given(st.lists(ROWS, max_size=9), st.integers(1, 5), st.sampled_from(SPREADS), st.integers(1, 96))
def test_picks_are_those_of_the_model(rows, copies, spread, tokens):
    members = [member(f"m{number}", *row) for number, row in enumerate(rows)]
    check(members, replication_factor=copies, spread=spread, tokens_per_weight=tokens)


@pytest.mark.parametrize("seed", range(3))
def test_a_table_gives_the_same_picks_after_any_changes(seed):
    chance, members, tables = random.Random(seed), {}, [EMPTY_TABLE]
    for step in range(80):
        name, condition = chance.choice("abcdefgh"), chance.choice(("up", "up", *CONDITIONS))
        tokens = chance.choice((None, None, (0, key_token(KEYS[0]))))
        members[name] = member(name, condition, None, chance.randint(1, 2), tokens)
        if chance.random() < 0.3:
            del members[name]
        earlier = chance.choice(tables[-2:])
        tables.append(check(list(members.values()), earlier, tokens_per_weight=32 + step // 50))


def test_the_tokens_of_former_members_do_not_pile_up():
    table = EMPTY_TABLE
    for number in range(50):
        table = finished(table.with_only([member(str(number))], 1))
    assert len(list(table.tokens.index.clockwise(0))) <= 3


def test_every_ring_of_three():
    for conditions in product(CONDITIONS, repeat=3):
        check(list(map(member, "abc", conditions, strict=False)), tokens_per_weight=1)


def test_single_tokens_are_found_among_many_stopped_ones():
    small = [member(key, tokens=(key_token(key),)) for key in KEYS[:3]]
    check([member("large", "stopped"), *small], tokens_per_weight=512)


def test_a_count_below_one_is_refused():
    with pytest.raises(ValueError, match="1 or more"):
        Routing(Ring.of(tokens_per_weight=8), ()).picks("key", 0)


def test_an_earlier_routing_changes_no_answer():
    members = [member("a"), member("b")]
    ring = Ring.of(members, tokens_per_weight=8)
    earlier = Routing(ring, members)
    assert {earlier.pick(key).id for key in KEYS} == {"a", "b"}
    for now in (
        (ring, [member("a", "down"), member("b")]),
        (Ring.of(members[1:], tokens_per_weight=8), members[1:]),
    ):
        assert list(map(Routing(*now, earlier).pick, KEYS)) == list(map(Routing(*now).pick, KEYS))


def test_each_change_has_its_name():
    up, silent = member("a"), member("a", "silent")
    for old, new, kinds in (
        (None, None, ()),
        (None, up, ("joined",)),
        (up, None, ("left",)),
        (up, replace(up, joined_slot=2), ("left", "joined")),
        (up, member("a", "drained"), ("down",)),
        (silent, up, ("up",)),
        (silent, replace(silent, attributes={}), ("changed",)),
        (up, replace(up, weight=2), ("changed",)),
        (up, replace(up, address="new"), ("changed",)),
        (up, replace(up, attributes={"load": "1"}), ()),
    ):
        assert kinds_of(old, new) == kinds
