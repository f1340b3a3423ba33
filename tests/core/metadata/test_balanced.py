"""The spread "balanced", compared with a naive model that walks entry by entry."""

from __future__ import annotations

import itertools
import random
from collections import Counter

import msgspec
import pytest

from tests.core.metadata.applied import member
from tests.core.metadata.ring_changes import change, dumb_moves, setting
from trex_paxos.core.metadata import ordered
from trex_paxos.core.metadata.rings import balanced, ring
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, Range, Ring, member_tokens


def zone_of(each):
    return each.zone if each.zone is not None else ("alone", each.id)


def model_ranges(members, factor, per_weight):
    owning = {each.id: each for each in members if each.state in ("up", "down")}
    sizes = Counter(map(zone_of, owning.values())).values()
    want = min(factor, len(owning))
    cap = next(c for c in itertools.count(1) if sum(min(c, size) for size in sizes) >= want)
    extra = want - sum(min(cap - 1, size) for size in sizes)
    entries = sorted(
        (t, each.id) for each in owning.values() for t in member_tokens(each, per_weight)
    )
    rows, start = [], 0
    for end in sorted({token for token, _ in entries} | {TOKEN_MAX}):
        walk = [name for token, name in entries if token >= end]
        walk += [name for token, name in entries if token < end]
        chosen, copies = [], Counter()
        for name in dict.fromkeys(walk):
            zone = zone_of(owning[name])
            has_extra = list(copies.values()).count(cap) < extra
            if copies[zone] < cap - 1 or (copies[zone] == cap - 1 and has_extra):
                chosen.append(name)
                copies[zone] += 1
        assert len(chosen) == want
        rows.append(Range(start, end, tuple(chosen)))
        start = end + 1
    return rows


def in_zones(*sizes):
    """Members named as a0, a1, b0, where the letter is the zone."""
    zones = zip("abcdef", sizes, strict=False)
    return [member(f"{zone}{n}", zone) for zone, size in zones for n in range(size)]


# --- placement


def test_known_answers_of_explicit_tokens():
    names = ("a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2")
    members = [member(name, name[0], tokens=(10 * at,)) for at, name in enumerate(names)]
    assert [Ring.of(members, factor, "balanced", 8).replicas_at(0) for factor in range(1, 8)] == [
        ("a1",),
        ("a1", "b1"),
        ("a1", "b1", "c1"),
        ("a1", "a2", "b1", "c1"),
        ("a1", "a2", "b1", "b2", "c1"),
        ("a1", "a2", "b1", "b2", "c1", "c2"),
        ("a1", "a2", "a3", "b1", "b2", "c1", "c2"),
    ]
    assert Ring.of(members, 4, "balanced", 8).replicas_at(61) == ("c2", "a1", "a2", "b1")


def test_known_answers_of_derived_tokens():
    held = Ring.of([*in_zones(4, 3, 1), member("alone")], 5, "balanced", 8)
    assert [held.replicas(f"users/{n}") for n in range(3)] == [
        ("a2", "b0", "a0", "c0", "alone"),
        ("a0", "c0", "a1", "b1", "alone"),
        ("c0", "b2", "a1", "a0", "alone"),
    ]


@pytest.mark.parametrize(
    ("sizes", "factor", "copies"),
    [
        ((6, 6, 6), 5, [1, 2, 2]),
        ((6, 6, 6), 4, [1, 1, 2]),
        ((6, 6, 6), 2, [1, 1]),
        ((60, 1), 3, [1, 2]),
        ((9, 9, 1), 7, [1, 3, 3]),
        ((9,), 3, [3]),
        ((2, 1), 16, [1, 2]),
    ],
)
def test_no_zone_holds_more_copies_than_it_must(sizes, factor, copies):
    for row in Ring.of(in_zones(*sizes), factor, "balanced", 8).ranges():
        assert sorted(Counter(name[0] for name in row.replicas).values()) == copies


# --- changes


def drawn(chance, name):
    tokens = None
    if chance.random() < 0.5:
        places = (0, 1, 2, 3, TOKEN_MAX - 1, TOKEN_MAX, chance.getrandbits(64))
        tokens = tuple(sorted(chance.sample(places, chance.randint(1, 3))))
    zone = chance.choice(("a", "a", "a", "a", "b", "b", "c", None))
    state = chance.choice(("up", "up", "up", "up", "down", "joining"))
    return member(name, zone, chance.choice((1, 1, 2, 15)), state, tokens)


def check_history(seed):
    chance = random.Random(seed)
    factor = chance.choice((1, 2, 3, 3, 4, 5, 7, 16))
    names = [f"m{n}" for n in range(chance.choice((3, 8, 14)))]
    live = {name: drawn(chance, name) for name in names[2:]}
    held = Ring.of(live.values(), factor, "balanced", 1)
    rows = model_ranges(live.values(), factor, 1)
    for _ in range(10):
        changes = []
        for name in chance.sample(names, chance.choice((1, 1, 3))):
            old = live.pop(name, None)
            if old is None or chance.random() < 0.5:
                live[name] = drawn(chance, name)
            changes.append(change(old, live.get(name)))
        expected = model_ranges(live.values(), factor, 1)
        assert list(held.effect(changes).moves) == dumb_moves(rows, expected)
        held, delta = held.updated(changes)
        assert list(held.ranges()) == expected
        assert list(delta.put) == [row for row in expected if row not in rows]
        assert set(delta.removed) == {row.end for row in rows} - {row.end for row in expected}
        for name in names:
            assert held.ranges_of(name) == [row for row in expected if name in row.replicas]
        rows = expected


@pytest.mark.computes
@pytest.mark.parametrize("jumps", [False, True])
@pytest.mark.parametrize("seeds", [12, 200])
def test_any_history_is_as_in_the_model(monkeypatch, seeds, jumps):
    monkeypatch.setattr(ring, "TOUCHED_SHARE", 0)  # never compare the whole ring for its size
    monkeypatch.setattr(ordered, "CHUNK_MAX", 4)
    monkeypatch.setattr(ordered, "CHUNK_FILL", 3)
    if jumps:
        monkeypatch.setattr(balanced, "PLAIN_TOKENS", 1)
        monkeypatch.setattr(balanced, "MEMBER_COST", 0)
    for seed in range(seeds):
        check_history(seed)


@pytest.mark.parametrize(("old", "new"), list(itertools.permutations(ring.SPREADS, 2)))
def test_a_change_of_the_spread_gives_the_ranges_that_differ(old, new):
    before, after = (Ring.of(in_zones(4, 4), 4, spread, 8) for spread in (old, new))
    _, delta = before.updated([setting("ring/spread", new)])
    assert delta.put and set(delta.put) == set(after.ranges()) - set(before.ranges())


def test_an_empty_ring_has_no_replicas():
    assert list(Ring.of([], 3, "balanced", 8).ranges()) == [Range(0, TOKEN_MAX, ())]


def test_any_two_changes_meet():
    """Each leave alone keeps the rules, but both together leave zone b without a member."""
    members = in_zones(20, 2)
    held = Ring.of(members, 2, "balanced", 8)
    first, second = (held.effect([change(each, None)]) for each in members[-2:])
    assert first.looked_at == ((0, TOKEN_MAX),) and first.meets(second)


# --- costs


def chunks_read(held, token):
    read = set()

    class Chunks(tuple):
        __slots__ = ()

        def __getitem__(self, at):
            read.add(at)
            return super().__getitem__(at)

    start = held._entries.find((token, "", None))
    held._entries.chunks = Chunks(held._entries.chunks)
    return held._walk(*start)[0], len(read)


@pytest.mark.parametrize(
    ("many", "zone"),
    [
        (in_zones(1000), "b"),
        (in_zones(1000), None),
        ([member("a0", "a", weight=4000), member("a1", "a", weight=4000)], "a"),
    ],
    ids=["small zone", "no zone", "light member"],
)
def test_a_walk_jumps_to_a_rare_member(many, zone):
    held = Ring.of([*many, member("rare", zone, tokens=(5,))], 3, "balanced", 8)
    replicas, chunks = chunks_read(held, 6)
    assert replicas[2] == "rare" and chunks <= 3


@pytest.mark.parametrize(
    "others", [in_zones(100), [member("a0", "a", weight=2000)]], ids=["many", "heavy"]
)
def test_a_walk_does_not_jump_while_that_costs_more(others):
    held = Ring.of([*others, member("run", "b", tokens=tuple(range(200)))], 2, "balanced", 8)
    assert held.replicas_at(0)[0] == "run"
    assert not held._balanced._index._sorted


def test_a_change_that_places_no_data_keeps_the_index():
    members = in_zones(3, 1)
    held = Ring.of(members, 3, "balanced", 8)
    down = msgspec.structs.replace(members[0], state="down")
    assert held.with_changes([change(members[0], down)])._balanced is held._balanced
