"""What ``trex snapshot restore`` changes and leaves, judged by the real state machine."""

import random

import pytest

from tests.helpers.work import Work
from trex_paxos.cli.keyfiles import bulk, rollback
from trex_paxos.client import do
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import (
    TXN_COMPARES_MAX,
    ConfigEntry,
    NodeHold,
    RejectedResult,
    Txn,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.state import state_of
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX

GROUP = '{"count": 4, "created_ms": 1}'
PLAN = '{"change": "leave", "step": "prepared", "moves": []}'
MARKED = {"trex.grace_ms": "1000"}


def attempt(state, *operations, compare=()):
    command = encode_command(Txn(tuple(compare), operations, ()))
    assert len(command) <= COMMAND_BYTES_MAX
    after, result, _ = apply(state, state.slot + 1, command)
    return after, decode_result(result)


def then(state, *operations, compare=()):
    after, result = attempt(state, *operations, compare=compare)
    assert not isinstance(result, RejectedResult) and result.held, result
    return after


LEASE = 1
START = then(state_of(0, (), STAMPS_LEVEL), do.grant(60_000))


def restore(old, now, prefix="", *, members=True):
    """The state after the restore, and what it has named as left."""
    found = rollback.difference(old, now, prefix, with_members=members)
    for edit in found.keys:
        now = then(now, do.delete(edit.key) if edit.value is None else do.put(edit.key, edit.value))
    for steps in rollback.ring_transactions(found):
        compare = [each for step in steps for each in step.compare]
        assert len(compare) < TXN_COMPARES_MAX, "one more guards against new plans"
        now = then(now, *(each for step in steps for each in step.then), compare=compare)
    return now, found.left


def contents(state):
    members = {name: rollback.fields_of(each) for name, each in state.members.items()}
    return {key: each.raw for key, each in state.config.items()}, members


def test_keys_come_back_and_newer_ones_go():
    old = then(START, do.put("changed", "1"), do.put("gone", b"\xff"), do.put("empty", ""))
    now = then(old, do.put("changed", "2"), *map(do.delete, ("gone", "empty")), do.put("new", ""))
    found = rollback.difference(old, now, "", with_members=False)
    assert [edit.kind for edit in found.keys] == ["removed", "changed", "added", "added"]
    assert contents(restore(old, now)[0]) == contents(old)


@pytest.mark.parametrize("way", [1, -1], ids=["since", "in the backup"])
@pytest.mark.parametrize(
    "write",
    [
        do.put("key", "leased", lease=LEASE),
        do.put("trex/shut-out/alice", "1"),
        do.put("ring-fetched/a", ""),
        do.update("a", lease=LEASE, weight=2),
        do.update("a", attributes=MARKED),
        NodeHold("store/1", LEASE, has_data=False, listens=True),
    ],
    ids=["leased key", "revocation", "record", "leased member", "marked member", "node"],
)
def test_what_a_process_holds_and_the_clusters_records_stay(write, way):
    before = then(START, do.put("key", "1"), do.join("a"), do.put("ring/store/prefix", "store/"))
    old, now = (before, then(before, write))[::way]
    assert restore(old, now) == (now, ())


@pytest.mark.parametrize("way", [1, -1], ids=["created", "deleted"])
def test_a_group_of_workers_is_named_and_left(way):
    keys = {"group": GROUP, "assigned/w": "[0]", "mine": "an ordinary key"}
    group = then(START, *(do.put(f"partitions/jobs/{key}", value) for key, value in keys.items()))
    old, now = (START, group)[::way]
    found = rollback.difference(old, now, "", with_members=True)
    assert [edit.key for edit in found.keys] == ["partitions/jobs/mine"]
    assert found.left == ("the group of workers 'jobs'",)


def test_members_and_ring_settings_need_the_option():
    old = then(START, do.join("a", address="h:1", zone="z", tokens=(5,)), do.join("b"))
    old = then(old, do.put("ring/web/prefix", "web/"), do.join("web/1", attributes={"v": "1"}))
    now = then(old, do.update("a", address="", zone="", tokens=()), do.update("b", zone="z"))
    now = then(now, do.leave("web/1"), do.delete("ring/web/prefix"), do.join("web/2"))
    now = then(now, do.put("ring/replication_factor", "2"))
    left = ("members or ring settings, which need --members",)
    assert restore(old, now, members=False) == (now, left)
    restored, left = restore(old, now)
    assert (contents(restored), left) == (contents(old), ())
    assert contents(restore(now, restored)[0]) == contents(now)


def test_a_drain_never_ends():
    old = then(START, do.join("a"))
    restored, left = restore(old, then(old, do.update("a", state="draining", weight=3)))
    assert (restored.members["a"].state, restored.members["a"].weight) == ("draining", 1)
    assert left == ("the state of member 'a', which is draining",)


def test_a_ring_with_a_plan_is_named_and_left():
    old = then(START, do.join("a"), do.join("b"), do.put("ring/web/prefix", "web/"))
    now = then(old, do.leave("b"), do.put("ring/spread", "zone"), do.put("ring-plans/a", PLAN))
    restored, left = restore(old, then(now, do.join("web/1")))
    assert (contents(restored), left) == (contents(now), ("the ring 'default', which has a plan",))


def test_a_ring_with_a_store_is_named_and_left():
    old = then(START, do.put("ring/db/prefix", "db/"), do.join("db/plain"))
    now = then(old, do.leave("db/plain"), do.put("ring/db/min_current", "1"))
    now = then(now, NodeHold("db/1", LEASE, has_data=False, listens=True))
    assert restore(old, now) == (now, ("the ring 'db', which has a store",))


def test_a_newer_ring_stays_while_a_process_holds_one_of_its_members():
    now = then(START, do.put("ring/web/prefix", "web/"), do.join("web/1", lease=LEASE))
    left = ("the ring 'web', whose prefix matches members that stay",)
    assert restore(START, now) == (now, left)


def test_a_prefix_narrows_keys_and_members_but_puts_no_member_into_another_ring():
    old = then(START, do.put("ring/web/prefix", "a/web/"), do.join("a/web/1"))
    old = then(old, do.put("a/k", "1"), do.put("b/k", "1"), do.join("a/1"), do.join("b/1"))
    restored, left = restore(old, START, "a/")
    assert (list(restored.config), list(restored.members)) == (["a/k"], ["a/1"])
    assert left == ("the members of the ring 'web', which would join another",)


def changed_at_random(state, rng):
    for _ in range(25):
        ring, member = rng.choice("xy"), rng.choice(["a/1", "a/b/1", "b/1", "c"])
        writes = rng.choice(
            [
                [do.put(f"ring/{ring}/prefix", rng.choice(["a/", "a/b/", "b/"]))],
                [do.put(f"ring/{ring}/replication_factor", rng.choice("12"))],
                [do.delete_all(f"ring/{ring}/")],
                [do.join(member, lease=rng.choice([0, 0, 0, LEASE]))],
                [do.update(member, weight=rng.randint(1, 3))],
                [do.leave(member)],
                [do.leave(member)],
            ]
        )
        state = attempt(state, *writes)[0]
    return state


def test_the_voters_accept_any_restore_and_it_names_what_it_leaves():
    whole = 0
    for seed in range(150):
        rng = random.Random(seed)
        old = changed_at_random(START, rng)
        restored, left = restore(old, changed_at_random(old, rng))
        held = {each.id for s in (old, restored) for each in s.members.values() if each.lease}
        if not (left or held):
            whole += 1
            assert contents(restored) == contents(old), seed
    assert whole > 30


@pytest.mark.full
@pytest.mark.parametrize(("count", "size"), [(4100, 0), (150, 16_000)], ids=["many", "large"])
def test_members_are_written_in_transactions_that_fit(count, size):
    old = START
    for number in range(count):
        old = then(old, do.join(f"m{number}", attributes={"a": "x" * size}))
    assert contents(restore(old, START)[0]) == contents(old)


def test_the_work_grows_in_proportion_to_the_keys():
    def work(keys):
        old, now = (
            state_of(1, (ConfigEntry(f"k{n}", value, 1) for n in range(keys)), STAMPS_LEVEL)
            for value in "ab"
        )
        with Work() as done:
            bulk.commands_for(rollback.difference(old, now, "", with_members=True).keys)
        return done.lines

    assert work(2000) < 6 * work(500), "a larger map is a little deeper, but a square would be 16"
