"""Named rings: their rules under every command, their placement, and what is kept of them."""

from __future__ import annotations

import itertools
import random
from collections import Counter

import msgspec
import pytest

from tests.core.metadata.applied import create, log_of, together
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata import plans
from trex_paxos.core.metadata.commands import Reason
from trex_paxos.core.metadata.cost import may_take_long
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.kv.commands import TO_LAST, KvDelete, KvPut
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.nodes.settings import report_after_ms_of
from trex_paxos.core.metadata.queries import ring_key
from trex_paxos.core.metadata.rings import (
    RingSpec,
    changes_of,
    members_of,
    ring,
    ring_name_of,
    ring_of,
    ring_specs,
    specs,
)
from trex_paxos.core.metadata.rings.ring import EMPTY_RING, Ring, key_token
from trex_paxos.core.metadata.state import EMPTY, StateError, state_of, tokens_of
from trex_paxos.voters import do

LAST = "\U0010ffff"


def ranges(placed):
    return list(placed.ranges())


# --- rules


@pytest.mark.parametrize("level", [2, 3, 4])
def test_below_level_5_the_keys_are_rejected_in_the_old_words(level):
    assert log_of(level=level).do(create("a", "a/")) == c.RejectedResult(
        Reason.INVALID,
        "ring/a/prefix: no such setting; there are ring/replication_factor, ring/spread, "
        "ring/tokens_per_weight",
    )


WRITES = {
    "put": lambda key, value, _: c.ConfigPut(key, value),
    "bytes": lambda key, value, _: c.BytesPut(key, value.encode()),
    "cas": lambda key, value, slot: c.ConfigCas(key, slot, value),
    "bytes cas": lambda key, value, slot: c.BytesCas(key, slot, value.encode()),
    "txn": lambda key, value, _: together(c.ConfigPut("other", ""), c.ConfigPut(key, value)),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_every_write_keeps_the_rules(write):
    log = log_of(create("a", "app/a/"), do.join("old/1", state="joining"))
    for prefix in ("old/", "old/1", "o", "app/", "app/a/", "app/a/b", "", "x" * 257):
        assert log.reason(write("ring/b/prefix", prefix, 0)) == Reason.INVALID, prefix
    assert log.reason(write("ring/a/prefix", "new/", 2)) == Reason.EXISTS
    assert log.reason(write("ring/b/spread", "none", 0)) == Reason.INVALID
    assert isinstance(log.do(write("ring/a/prefix", "app/a/", 2)), c.Done)
    assert isinstance(log.do(write("ring/b/prefix", "old/10", 0)), c.Done)
    assert isinstance(log.do(write("ring/b/spread", "none", 0)), c.Done)
    assert ring_specs(log.state)["b"] == RingSpec("b", "old/10", ring.RingSettings(3, "none", 384))


@pytest.mark.parametrize(
    "delete",
    [
        c.ConfigDelete("ring/a/prefix"),
        c.ConfigCas("ring/a/prefix", 2, None),
        together(c.ConfigDelete("ring/a/prefix")),
        together(c.ConfigDeleteRange("", "")),
        together(c.ConfigDelete("ring/a/prefix"), create("a", "b/")),
    ],
)
def test_no_deletion_takes_a_ring_from_its_members(delete):
    log = log_of(create("a", "a/"), do.join("a/", state="draining", tokens=(1,)), do.join("a0"))
    assert log.reason(delete) == Reason.INVALID
    log.do(c.MemberLeave("a/"))
    assert isinstance(log.do(delete), c.Done)
    assert ring_name_of(ring_specs(log.state), "a/") == ""


def test_no_lease_and_no_client_of_etcd_can_end_a_ring():
    log = log_of(create("a", "a/"), c.LeaseGrant(1000))
    for put in (c.KeyPut("ring/b/prefix", "b/", 3), c.BytesPut("ring/a/prefix", b"a/", 3)):
        assert log.reason(put) == log.reason(together(put)) == Reason.INVALID
    assert log.reason(c.BytesPut("ring/b/prefix", b"\xff")) == Reason.INVALID
    assert log.reason(KvPut(b"ring/b/prefix", b"b/")) == Reason.DENIED
    for command in (KvDelete(b"ring/a/prefix", b""), KvDelete(b"\0", TO_LAST), c.LeaseRevoke(3)):
        log.do(command)
    assert list(ring_specs(log.state)) == ["a"]


def test_a_setting_never_outlives_its_ring():
    setting = c.ConfigPut("ring/a/replication_factor", "1")
    log = log_of(together(setting, create("a", "a/")))
    assert ring_specs(log.state)["a"].settings.replication_factor == 1
    assert log.reason(c.ConfigDelete("ring/a/prefix")) == Reason.INVALID
    log.do(together(c.ConfigDelete("ring/a/prefix"), c.ConfigDelete(setting.key)))
    assert not log.state.config and not ring_specs(log.state)


@pytest.mark.parametrize(
    ("key", "value", "valid"),
    [
        *((f"{name}/prefix", "b/", True) for name in ("B", "0-_.", "x" * 64, "spread")),
        *((f"{name}/prefix", "b/", False) for name in ("", "default", "-", "é", "b\n", "x" * 65)),
        ("b/c/prefix", "b/", False),
        ("b/prefix", "é" * 128, True),
        ("b/prefix", "é" * 129, False),
        ("a/tokens_per_weight", "512", True),
        ("a/tokens_per_weight", "513", False),
        ("tokens_per_weight", "65", False),
        ("a/replication_factor", "16", True),
        ("a/replication_factor", "17", False),
        ("a/spread", "rack", False),
        ("a/", "1", False),
        ("a", "1", False),
    ],
)
def test_names_and_settings_have_limits(key, value, valid):
    result = log_of(create("a", "a/")).do(c.ConfigPut(f"ring/{key}", value))
    assert isinstance(result, c.Done) == valid


@pytest.mark.parametrize("stem", ["ring/", "ring/a/"])
@pytest.mark.parametrize(
    ("part", "value", "fault"),
    [
        ("min_current", "1", ""),
        ("min_current", "16", ""),
        ("min_current", "17", "must be a whole number, 1 to 16"),
        ("remove_after_s", "1", ""),
        ("remove_after_s", "31536000", ""),
        *(
            ("remove_after_s", value, "must be a whole number, 1 to 31536000")
            for value in ("31536001", "0", "", "01", "1.5", "-1", "²")
        ),
        pytest.param(
            "remove_after_s", "9" * 5000, "must be a whole number, 1 to 31536000", id="long"
        ),
        ("spread", "balanced", ""),
        ("spread", "rack", 'must be "zone", "none" or "balanced"'),
        ("replication_factor", "17", "must be a whole number, 1 to 16"),
        ("tokens_per_weight", "64", ""),
    ],
)
def test_the_settings_of_level_7_have_limits(stem, part, value, fault):
    assert specs.key_fault(stem + part, value, 7) == fault


def test_level_7_lists_all_settings():
    assert specs.key_fault("ring/x", "1", 7) == (
        "no such setting; there are ring/replication_factor, ring/spread, ring/tokens_per_weight, "
        "ring/min_current, ring/remove_after_s"
    )
    assert specs.key_fault("ring/a/x", "1", 7) == (
        "no such setting; a named ring has prefix, replication_factor, spread, tokens_per_weight, "
        "min_current, remove_after_s"
    )


def test_below_level_7_its_settings_are_rejected_in_the_old_words():
    for part in specs.NODE_SETTINGS:
        assert specs.key_fault(f"ring/{part}", "1", 6) == (
            "no such setting; there are ring/replication_factor, ring/spread, "
            "ring/tokens_per_weight"
        )
        assert specs.key_fault(f"ring/a/{part}", "1", 6) == (
            "no such setting; a named ring has prefix, replication_factor, spread, "
            "tokens_per_weight"
        )
    for key in ("ring/spread", "ring/a/spread"):
        assert specs.key_fault(key, "balanced", 6) == 'must be "zone" or "none"'


@pytest.mark.parametrize("stem", ["ring/", "ring/a/"])
def test_report_after_ms_has_limits(stem):
    key = stem + "report_after_ms"
    for value in ("100", "600000"):
        assert specs.key_fault(key, value, 8) == ""
    for value in ("99", "600001", "0", "", "0100", "100.5", "-100", "9" * 5000):
        assert specs.key_fault(key, value, 8) == "must be a whole number, 100 to 600000"


@pytest.mark.parametrize("name", ["", "a"])
def test_report_after_ms_begins_at_level_8(name):
    key = specs.key_of(name, "report_after_ms")
    log = log_of(create("a", "a/"), create("b", "b/"), level=7)
    unknown = specs.key_fault(specs.key_of(name, "x"), "500", 7)
    assert log.do(c.ConfigPut(key, "500")) == c.RejectedResult(Reason.INVALID, f"{key}: {unknown}")
    log.do(c.LevelRaise(8))
    assert isinstance(log.do(c.ConfigPut(key, "500")), c.Done)
    config = state_from(b"".join(state_chunks(log.state))).config
    found = {each: report_after_ms_of(config, each) for each in ("", "a", "b")}
    assert found == {"": 2000, "a": 2000, "b": 2000} | {name: 500}


def test_level_8_lists_all_settings():
    for key, last in (("ring/x", "ring/report_after_ms"), ("ring/a/x", "report_after_ms")):
        assert specs.key_fault(key, "1", 8) == f"{specs.key_fault(key, '1', 7)}, {last}"


@pytest.mark.parametrize(("part", "level"), specs.NODE_SETTINGS.items())
def test_a_setting_of_nodes_never_outlives_its_ring(part, level):
    setting = c.ConfigPut(f"ring/a/{part}", "500" if part == "report_after_ms" else "2")
    assert log_of(level=level).reason(setting) == Reason.INVALID
    log = log_of(together(setting, create("a", "a/")), level=level)
    assert ring_specs(log.state)["a"] == RingSpec("a", "a/")
    assert log.reason(c.ConfigDelete("ring/a/prefix")) == Reason.INVALID


def test_the_number_of_rings_has_a_limit():
    log = log_of(together(*(create(f"r{n}", f"{n}/") for n in range(256))))
    assert log.reason(create("more", "more/")) == Reason.QUOTA
    assert isinstance(log.do(c.ConfigPut("ring/r0/spread", "none")), c.Done)


def test_the_quota_counts_each_ring_by_its_own_setting():
    heavy = [do.join(f"a/{n}", weight=128) for n in range(21)]
    log = log_of(create("a", "a/"), c.LeaseGrant(1000), *heavy[:20])
    log.do(together(do.join("b", weight=2), do.join("a/given", tokens=(1, 2, 3))))
    log.do(do.join("a/leased", lease=3))
    assert tokens_of(log.state) == 20 * 128 * 384 + 2 * 8 + 3 + 384
    assert log.reason(heavy[20]) == Reason.QUOTA
    assert log.reason(c.ConfigPut("ring/a/tokens_per_weight", "400")) == Reason.QUOTA
    for command in (c.ConfigPut("ring/a/tokens_per_weight", "100"), heavy[20], c.LeaseRevoke(3)):
        log.do(command)
    assert tokens_of(log.state) == 21 * 128 * 100 + 2 * 8 + 3
    assert log.reason(c.ConfigDelete("ring/a/tokens_per_weight")) == Reason.QUOTA


def test_a_state_with_an_invalid_key_of_a_ring_is_refused():
    with pytest.raises(StateError, match="ring/a/tokens_per_weight: must be"):
        state_of(1, [c.ConfigEntry("ring/a/tokens_per_weight", "many", 1)], 5)


# --- all short histories, and some long ones, against a naive model

STEPS = (
    create("a", "x"),
    create("a", "y"),
    create("b", "x"),
    create("b", "x1"),
    c.ConfigDeleteRange("ring/a/", "ring/a0"),
    c.ConfigDelete("ring/a/prefix"),
    c.ConfigPut("ring/a/tokens_per_weight", "2"),
    c.ConfigDelete("ring/a/tokens_per_weight"),
    do.join("x1"),
    c.MemberLeave("x1"),
)
MORE = (
    create("b", LAST),
    c.ConfigDeleteRange("ring/", "ring0"),
    c.ConfigPut("ring/replication_factor", "1"),
    c.ConfigPut("ring/b/replication_factor", "2"),
    c.ConfigPut("plain", ""),
    c.MemberUpdate("x1", weight=2),
    *(step(name) for name in ("w", "y", LAST) for step in (do.join, c.MemberLeave)),
)


def prefixes_in(config):
    return {key.split("/")[1]: value for key, value in config.items() if key.endswith("/prefix")}


def name_in(config, member):
    return next((name for name, each in prefixes_in(config).items() if member.startswith(each)), "")


def modelled(config, members, steps):
    """The keys and the members' weights after one command; None if it is rejected."""
    config, members = dict(config), dict(members)
    for step in steps:
        before = dict(config)
        if isinstance(step, c.ConfigPut):
            config[step.key] = step.value
        elif isinstance(step, c.ConfigDeleteRange):
            config = {key: config[key] for key in config if not step.start <= key < step.end}
        elif isinstance(step, c.ConfigDelete):
            if config.pop(step.key, None) is None:
                return None
        elif (step.id in members) == isinstance(step, c.MemberJoin):
            return None
        elif isinstance(step, c.MemberLeave):
            del members[step.id]
        else:
            members[step.id] = step.weight
        old, new = prefixes_in(before), prefixes_in(config)
        if (
            any(name_in(before, member) != name_in(config, member) for member in members)
            or any(old.get(name, prefix) != prefix for name, prefix in new.items())
            or any(a.startswith(b) for a, b in itertools.permutations(new.values(), 2))
        ):
            return None
    names = {key.split("/")[1] for key in config if key.count("/") == 2}
    return (config, members) if names == set(prefixes_in(config)) else None


def play(history, looks=lambda: True):
    """Compare the machine with the model. ``looks`` says when to compare the rings too."""
    machine = MetadataMachine(msgspec.structs.replace(EMPTY, level=5))
    config, members, followed, changes = {}, {}, {}, []
    for slot, steps in enumerate(history, 1):
        result = c.decode_result(machine.apply(slot, c.encode_command(together(*steps))))
        expected = modelled(config, members, steps)
        assert isinstance(result, c.Done) == (expected is not None), (history[:slot], result)
        config, members = expected or (config, members)
        changes += machine.changes
        if not looks():
            continue
        state, tokens = machine.state, 0
        loaded = state_from(b"".join(state_chunks(state)))
        assert (loaded.rings, loaded.ring_weights) == (state.rings, state.ring_weights)
        assert list(ring_specs(state)) == sorted(prefixes_in(config))
        followed = {
            name: followed.get(name, EMPTY_RING).with_changes(
                changes_of(state.rings, name, changes)
            )
            for name in ("", *state.rings)
        }
        changes = []
        for name in followed:
            own = [state.members[each] for each in sorted(members) if name_in(config, each) == name]
            keys = f"ring/{name}/" if name else "ring/"
            factor = int(config.get(keys + "replication_factor", 3))
            count = int(config.get(keys + "tokens_per_weight", 3 if name else 8))
            tokens += count * sum(members[each.id] for each in own)
            assert list(members_of(state, name)) == own
            for placed in (ring_of(state, name), machine.ring_named(name), followed[name]):
                assert ranges(placed) == ranges(Ring.of(own, factor, "zone", count)), history[:slot]
        assert tokens_of(state) == tokens
        for name in {"a", "b"} - set(followed):
            with pytest.raises(KeyError):
                machine.ring_named(name)


@pytest.fixture
def few_tokens(monkeypatch):
    monkeypatch.setattr(specs, "NAMED_SETTINGS", ring.RingSettings(tokens_per_weight=3))


@pytest.mark.usefixtures("few_tokens")
@pytest.mark.parametrize("length", [3, pytest.param(5, marks=pytest.mark.long)])
def test_every_short_history_is_as_in_the_model(length):
    for steps in itertools.product(STEPS, repeat=length):
        play([(step,) for step in steps])
        play([steps[:1], steps[1:]])


@pytest.mark.usefixtures("few_tokens")
@pytest.mark.parametrize("seeds", [30, pytest.param(3000, marks=pytest.mark.long)])
def test_any_history_is_as_in_the_model(seeds):
    for seed in range(seeds):
        chance = random.Random(seed)
        history = [chance.choices(STEPS + MORE, k=chance.choice((1, 1, 2, 3))) for _ in range(200)]
        play(history, lambda chance=chance: chance.random() < 0.15)


@pytest.mark.usefixtures("few_tokens")
def test_a_member_leaves_one_ring_and_joins_another_in_one_slot():
    leave, join, delete = c.MemberLeave("x1"), do.join("x1"), STEPS[4]
    play(
        [
            (join, do.join("w")),
            (leave, create("a", "x"), join),
            (leave, delete, create("a", "y"), create("b", "x1"), join),
            (create("c", LAST), do.join(LAST), c.ConfigPut("ring/replication_factor", "1")),
            (leave, c.ConfigDelete("ring/b/prefix"), join, c.ConfigPut("plain", "")),
        ]
    )


# --- placement


def test_the_default_ring_ignores_the_keys_of_named_rings():
    log = log_of(do.join("m1"), do.join("m2"))
    before = ring_of(log.state)
    log.do(together(create("a", "a/"), c.ConfigPut("ring/a/replication_factor", "1")))
    assert before.updated(log.changes) == (before, ring.NO_DELTA)
    log.do(do.join("a/1"))
    assert ranges(ring_of(log.state)) == ranges(before)
    assert repr(ring_specs(log.state)).startswith("RingSpecs([RingSpec(name='a'")


@pytest.mark.parametrize("sets", [100, pytest.param(5000, marks=pytest.mark.long)])
def test_ten_equal_members_stay_within_one_and_a_half_to_one(sets):
    count = ring_specs(log_of(create("a", "a/")).state)["a"].settings.tokens_per_weight
    for number in range(sets):
        names = [f"cache{number}/{each}" for each in range(10)]
        tokens = sorted((each, name) for name in names for each in ring.derived_tokens(name, count))
        shares, last = Counter(), tokens[-1][0] - 2**64
        for token, name in tokens:
            shares[name] += token - last
            last = token
        assert max(shares.values()) <= 1.5 * min(shares.values()), names


def test_questions_name_their_ring():
    joins = (do.join(name) for name in ("a", "b/", "b/1", "b/2", "c"))
    log = log_of(create("b", "b/"), c.ConfigPut("ring/b/replication_factor", "2"), *joins)
    assert log.ask(c.RingList()).rings == (
        c.RingInfo("", "", 3, "zone", 8, 2, {}),
        c.RingInfo(
            "b", "b/", 2, "zone", 384, 3, {"ring/b/prefix": 2, "ring/b/replication_factor": 3}
        ),
    )
    for question, ids, more in (
        (c.RingMembers(""), ["a", "c"], False),
        (c.RingMembers("", "a"), ["c"], False),
        (c.RingMembers("b", "", 2), ["b/", "b/1"], True),
        (c.RingMembers("b", "b/1"), ["b/2"], False),
    ):
        page = log.ask(question)
        assert ([each.id for each in page.members], page.more) == (ids, more)
    expected = c.Placement("k", key_token("k"), ring_of(log.state, "b").replicas("k"))
    assert log.ask(c.NamedOwner("b", "k")) == expected and len(expected.replicas) == 2
    assert set(log.ask(c.RingOwner("k")).replicas) == {"a", "c"}
    assert log.ask(c.NamedOwner("none", "k")) is log.ask(c.RingMembers("none")) is None
    assert ring_key(c.encode_question(c.NamedOwner("b", "k"))) == ("b", "k")
    assert "'none'" in specs.no_ring("none")


def test_a_restored_machine_forgets_its_rings():
    machine = MetadataMachine(log_of(create("a", "a/"), do.join("a/1")).state)
    assert machine.ring_named("a").owner("k") == "a/1"
    machine.restore(b"".join(state_chunks(log_of(create("a", "b/"), do.join("b/1")).state)))
    assert machine.ring_named("a").owner("k") == "b/1"


def test_a_heavy_member_is_placed_in_short_steps(monkeypatch):
    made, block = [0], ring._WORDS

    class Counting:
        def unpack(self, digest):
            made[0] += 8
            return block.unpack(digest)

    machine = MetadataMachine(log_of(create("a", "a/"), do.join("a/1", weight=32)).state)
    kept = machine.kept_rings.named(machine.state, "a")
    monkeypatch.setattr(ring, "_WORDS", Counting())
    while not kept.is_current:
        made[0] = 0
        kept.step(machine.state)
        assert made[0] <= 2 * ring.STEP_TOKENS
    tokens = ring.member_tokens(machine.state.members["a/1"], 384)
    assert [each.end for each in kept.ring.ranges()] == [*sorted(tokens), ring.TOKEN_MAX]


def test_a_walk_that_jumps_to_rare_members_finds_what_a_plain_one_does(monkeypatch):
    for seed in range(6):
        chance = random.Random(seed)
        joins = [do.join(f"a/{n}", weight=2, zone=chance.choice(("y", "z", None))) for n in (0, 1)]
        for n in range(2, 6):
            tokens = (chance.getrandbits(64), chance.choice((0, 5, ring.TOKEN_MAX)))
            joins.append(do.join(f"a/{n}", tokens=tokens, zone=chance.choice(("x", "y", None))))
        factor = c.ConfigPut("ring/a/replication_factor", str(3 + seed))
        placed = ring_of(log_of(create("a", "a/"), factor, *joins).state, "a")
        starts = [placed._entries.find((n << 59, "", None)) for n in range(32)]
        jumped = [placed._walk(*start) for start in starts]
        with monkeypatch.context() as patch:
            patch.setattr(Ring, "_rare", lambda *_: None)
            assert jumped == [placed._walk(*start) for start in starts]


def test_finding_a_light_member_does_not_pass_all_tokens_of_a_heavy_one():
    read = set()

    class Chunks(tuple):
        __slots__ = ()

        def __getitem__(self, at):
            read.add(at)
            return super().__getitem__(at)

    log = log_of(create("a", "a/"), do.join("a/1", weight=64), do.join("a/2", tokens=(5,)))
    placed = ring_of(log.state, "a")
    placed._entries.chunks = Chunks(placed._entries.chunks)
    assert placed._walk(0, 1) == (("a/1", "a/2"), placed.tokens)
    assert len(read) < len(placed._entries.chunks) / 3


def test_a_long_walk_goes_on_while_the_other_members_have_more_tokens():
    joins = (do.join(f"a/{n}", tokens=tuple(range(n * 1000, n * 1000 + 500))) for n in range(3))
    placed = ring_of(log_of(create("a", "a/"), *joins).state, "a")
    assert placed._walk(0, 0) == (("a/0", "a/1", "a/2"), 1001)


def test_a_deleted_ring_is_freed_in_steps():
    machine = MetadataMachine(log_of(create("a", "a/"), do.join("a/1", weight=24)).state)
    machine.ring_named("a")
    left = []
    for slot, command in enumerate(
        (c.MemberLeave("a/1"), together(STEPS[4]), *[do.join("b")] * 3), 9
    ):
        machine.apply(slot, c.encode_command(command))
        left.append(bool(machine.kept_rings._unused))
    assert left[:2] == [False, True] and not left[-1]


def test_many_keys_of_rings_in_one_command_may_take_long():
    for count, is_long in ((4, False), (32, True)):
        command = together(*(create(f"r{n}", f"{n}/") for n in range(count)))
        assert may_take_long(EMPTY, c.encode_command(command)) == is_long


# --- plans


def test_the_plan_of_one_member_fits_its_limit_whatever_the_ids():
    ids = [f"a/{n:0254}" for n in range(21)]
    log = log_of(
        create("a", "a/"),
        c.ConfigPut("ring/a/replication_factor", "9"),
        together(*map(do.join, ids)),
    )
    asked = plans.Plan("leave", "prepared", (), member=ids[0], slot=7, ring="a")
    moves = asked.effect(ring_of(log.state, "a"), log.state.members).moves
    plan = msgspec.structs.replace(asked, moves=moves)
    text = plans.plan_text(plan)
    assert len(moves) > 3000 and len(text) < plans.PLAN_BYTES_MAX
    assert plans.plan_of(c.ConfigEntry(plan.key, text, 7)) == plan


def test_a_packed_plan_is_read_back_or_refused():
    plan = plans.Plan(
        "join", "started", (ring.Move(1, 5, ("a/1",), ("a/2",)),), member="a/2", slot=7, ring="a"
    )
    text = plans.plan_text(plan)
    assert plans.plan_of(c.ConfigEntry(plan.key, text, 7)) == plan
    assert plans.fetched_key(plan, "a/2") == "ring-fetched/a/2@7/a/2"
    with pytest.raises(msgspec.ValidationError):  # as an older version reads it
        msgspec.json.decode(text, type=plans.Plan)
    for position in ("[2]", "[-1]"):
        with pytest.raises(plans.PlanError):
            plans.plan_of(c.ConfigEntry(plan.key, text.replace("[1]", position), 7))


def test_only_a_lack_of_tokens_gets_the_advice_on_tokens():
    assert specs.with_advice("over 9 members") == "over 9 members"
    assert specs.with_advice("over 9 tokens of all members").endswith(specs.FEWER_TOKENS)
