"""Ring plans: what each would move, which plans conflict, and their encoding."""

from __future__ import annotations

import random

import pytest

from tests.core.metadata.applied import member
from tests.core.metadata.ring_changes import change
from trex_paxos.core.metadata.commands import ConfigEntry, ConfigPut, MemberJoin, encode_command
from trex_paxos.core.metadata.plans import (
    KeptPlans,
    Plan,
    PlanError,
    fetched_key,
    member_after,
    plan_of,
    plan_text,
    writers,
)
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, Move, Ring, key_token, moves
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply

LEAVES = Plan("leave", "prepared", (), member="a")


def some_change(chance, members):
    """A member joins, leaves, or gets another weight or zone."""
    name = f"m{chance.randrange(60)}"
    new = member(name, chance.choice("xyz"), chance.randint(1, 3))
    if name not in members:
        return change(None, new)
    return change(members[name], chance.choice((None, new)))


def test_changes_that_do_not_meet_move_the_same_ranges_whichever_is_done_first():
    chance = random.Random(1)
    apart = 0
    for _ in range(300):
        zones = chance.choice(("x", "xy", "xyz"))
        members = {
            name: member(name, chance.choice(zones))
            for name in chance.sample([f"m{n}" for n in range(60)], chance.randint(1, 50))
        }
        ring = Ring.of(members.values(), chance.randint(1, 3), "zone", chance.choice((1, 4)))
        one, other = some_change(chance, members), some_change(chance, members)
        effects = ring.effect([one]), ring.effect([other])
        assert effects[0].moves == moves(ring, ring.with_changes([one]))
        assert effects[0].meets(effects[1]) == effects[1].meets(effects[0])
        for move in effects[0].moves:
            assert effects[0].holders.issuperset((*move.before, *move.after))
        if one.key == other.key or effects[0].meets(effects[1]):
            continue
        apart += any(effects[0].moves) and any(effects[1].moves)
        assert ring.with_changes([one]).effect([other]).moves == effects[1].moves
        assert ring.with_changes([other]).effect([one]).moves == effects[0].moves
    assert apart > 20


def test_what_changes_the_rules_of_the_ring_depends_on_all_of_it():
    ring = Ring.of([member("a"), member("b")], tokens_per_weight=8)
    effect = ring.effect([change(None, member("c"))])
    assert effect.looked_at == ((0, TOKEN_MAX),) and effect.holders == {"a", "b", "c"}
    assert {move.after for move in effect.moves} <= {
        (a, b, c) for a in "abc" for b in "abc" for c in "abc"
    }
    assert all(move.gained == ("c",) for move in effect.moves)


def test_a_walk_may_begin_and_end_anywhere():
    ring = Ring.of(
        [member(name, tokens=(10 * at,)) for at, name in enumerate("abcd")], 2, tokens_per_weight=8
    )
    runs = {row.end: ring._looked_at(row) for row in ring.ranges()}
    assert runs[10] == ((1, 20),)
    assert runs[30] == ((21, TOKEN_MAX), (0, 0))
    assert runs[TOKEN_MAX] == ((31, TOKEN_MAX), (0, 10))


# --- the plan


def test_a_plan_is_json_that_names_every_range():
    """Known answers: others read them, with SQL too."""
    plan = Plan("move", "started", (Move(1, 5, ("a",), ("b",)),), weight=2, member="b", slot=7)
    text = (
        '{"change":"move","step":"started",'
        '"moves":[{"start":1,"end":5,"before":["a"],"after":["b"]}],"weight":2}'
    )
    assert plan_text(plan) == text
    assert plan.key == "ring-plans/b"
    assert plan_of(ConfigEntry("ring-plans/b", text, 7)) == plan
    assert fetched_key(plan, "b") == "ring-fetched/7/b"
    assert plan_text(LEAVES) == '{"change":"leave","step":"prepared","moves":[]}'


@pytest.mark.parametrize("value", ["", "{}", '{"change":"swap","step":"started","moves":[]}'])
def test_a_key_that_holds_no_plan_is_named(value):
    with pytest.raises(PlanError, match=r"'ring-plans/b' holds no plan.*delete the key"):
        plan_of(ConfigEntry("ring-plans/b", value, 7))


def test_each_kind_of_plan_changes_the_ring_as_it_will_when_it_is_finished():
    members = {name: member(name, "x") for name in "abcd"}
    members["e"] = member("e", "y", state="joining")
    ring = Ring.of(members.values(), 2, tokens_per_weight=8)
    joins = Plan("join", "prepared", (), member="e")
    grows = Plan("move", "prepared", (), weight=3, member="b")
    assert {each for move in joins.effect(ring, members).moves for each in move.gained} == {"e"}
    assert {each for move in LEAVES.effect(ring, members).moves for each in move.lost} == {"a"}
    assert {each for move in grows.effect(ring, members).moves for each in move.gained} == {"b"}
    assert Plan("leave", "prepared", (), member="none").effect(ring, members).moves == ()
    with pytest.raises(PlanError, match="weight: must be 1 to 128"):
        Plan("move", "prepared", (), weight=0, member="b").effect(ring, members)


def test_a_member_is_judged_alone_whatever_lease_it_lives_on():
    made = member_after(None, MemberJoin("a", zone="x", state="joining"))
    assert made == member("a", "x", state="joining")


def test_who_gains_a_range_fetches_it_and_gets_what_is_written_meanwhile():
    ring = Ring.of([member(name) for name in "abc"], 2, tokens_per_weight=8)
    holders = ring.replicas("key")
    token = key_token("key")
    moved = Move(token - 5, token, holders, ("d", holders[0]))
    elsewhere = Move(token + 1, token + 5, holders, ("e", "f"))
    plan = Plan("join", "started", (moved, elsewhere), member="d")
    assert plan.gainers == ("d", "e", "f")
    assert plan.fetches("d") == (moved,)
    assert writers("key", ring, ()) == holders
    assert writers("key", ring, [LEAVES, plan]) == (*holders, "d")
    before = Plan("join", "started", (Move(0, token - 1, (), ("e",)),), member="e")
    assert writers("key", ring, [before]) == holders


def test_the_plans_of_a_state_are_read_once():
    state, kept = EMPTY, KeptPlans()
    assert kept.of(state) == ()

    def put(key, value):
        nonlocal state
        state, _, _ = apply(state, state.slot + 1, encode_command(ConfigPut(key, value)))

    put("ring-plans/a", plan_text(LEAVES))
    put("ring-plans/b", "nonsense")
    (plan,) = kept.of(state)
    assert (plan.member, plan.slot) == ("a", 1)
    put("ring-plant", "comes after them")
    assert kept.of(state)[0] is plan
    assert kept.of(state) is kept.of(state)
