"""`pick` and `ring_changes` in both forms of the listener."""

from __future__ import annotations

import os
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest
from anyio.to_thread import run_sync
from msgspec.structs import replace

from tests.helpers.waiting import until
from tests.helpers.work import Work
from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, following
from tests.listeners.test_memory_reads import commit, threaded
from tests.listeners.workload import cut_snapshot, engine, put
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
    Txn,
)
from trex_paxos.core.metadata.members import tokens
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.listeners import ListenerView, NoRingError, Pick, Reset
from trex_paxos.listeners.following import built_rings
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.listener import replica_of

__all__ = ["backbone"]
KEYS = [str(number) for number in range(200)]


def down(name, why):
    marks = with_marks({}, Marks(grace_ms=1000, down=why))
    return engine(MemberUpdate(name, state="down", attributes=marks))


def picked(routing):
    return "".join(sorted({pick.id for pick in map(routing.pick, KEYS) if pick}))


def told(changes):
    return [(each.kind, each.member, picked(each.before), picked(each.after)) for each in changes]


async def test_a_slow_reader_gets_each_change_with_the_routing_of_its_time(backbone):
    backbone.append(*(engine(MemberJoin(name)) for name in "abc"))
    steps = (
        (engine(MemberLeave("a")), ("left", "a", "abc", "bc")),
        (engine(MemberJoin("a")), ("joined", "a", "bc", "abc")),
        (put("other", "key"), None),
        (engine(MemberUpdate("a", attributes={"load": "1"})), None),
        (down("a", "silent"), ("down", "a", "abc", "bc")),
        (down("b", "failing"), ("down", "b", "bc", "abc")),
        (down("b", "stopped"), ("changed", "b", "abc", "c")),
        (engine(MemberUpdate("a", state="up")), ("up", "a", "c", "ac")),
        (put("ring/tokens_per_weight", "64"), ("changed", "", "ac", "ac")),
    )
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        changes, routed = listener.ring_changes(), []
        for value, expected in steps:
            await listener.wait_applied(commit(backbone, value), DEADLINE_S)
            if expected:
                routed.append(list(map(listener.pick, KEYS)))
    found = [change async for change in changes]
    assert told(found) == [expected for _, expected in steps if expected]
    assert [list(map(change.after.pick, KEYS)) for change in found] == routed


async def test_a_change_has_the_member_as_it_was_then(backbone):
    commands = (
        LevelRaise(2),
        MemberJoin("a", address="h:1"),
        MemberUpdate("a", address="h:2"),
        Txn((), (MemberLeave("a"), MemberJoin("a", address="h:3")), ()),
        MemberLeave("a"),
    )
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        changes = listener.ring_changes()
        slot = commit(backbone, *map(engine, commands), put("ring/tokens_per_weight", "64"))
        await listener.wait_applied(slot, DEADLINE_S)
    found = [change async for change in changes]
    assert [(c.kind, c.old and c.old.address, c.new and c.new.address) for c in found] == [
        ("joined", None, "h:1"),
        ("changed", "h:1", "h:2"),
        ("left", "h:2", None),
        ("joined", None, "h:3"),
        ("left", "h:3", None),
        ("changed", None, None),
    ]
    assert len(set(found)) == len(found)


async def test_missed_changes_are_said(backbone):
    async with following(backbone, options=replace(QUICK, changes_kept_max=2)) as listener:
        changes = listener.ring_changes()
        joins = (engine(MemberJoin(name)) for name in "abc")
        await listener.wait_applied(commit(backbone, *joins), DEADLINE_S)
        assert told(iter(changes.take, None)) == [("missed", "", "", "abc")]
        await listener.wait_applied(commit(backbone, engine(MemberLeave("a"))), DEADLINE_S)
        assert told(iter(changes.take, None)) == [("left", "a", "abc", "bc")]
        # A snapshot without a difference can hide a leave and a return.
        replica_of(listener).kept.add(Reset(listener.applied, listener.applied + 2, ()), 0)
        assert changes.take().kind == "missed"


async def test_a_thread_follows_a_named_ring_until_its_deletion(backbone):
    backbone.append(engine(LevelRaise(5)), put("ring/cache/prefix", "c"))
    async with threaded(backbone) as listener:
        changes = await run_sync(lambda: listener.ring_changes("cache", deadline_s=0))
        assert listener.pick("k", ring="cache") is None
        slot = commit(backbone, engine(MemberJoin("a")), engine(MemberJoin("c", address="h:1")))
        await run_sync(listener.wait_applied, slot, DEADLINE_S)
        only = Pick("c", "h:1", None, surely_serves=True, stands_in=False)
        assert listener.picks("k", ring="cache") == (only,)
        deletion = engine(ConfigDelete("ring/cache/prefix"))
        slot = commit(backbone, engine(MemberLeave("c")), deletion, engine(MemberJoin("c")))
        await run_sync(listener.wait_applied, slot, DEADLINE_S)
        assert told(await run_sync(list, changes)) == [
            ("joined", "c", "", "c"),
            ("left", "c", "c", ""),
            ("changed", "", "", ""),
        ]
        with pytest.raises(NoRingError):
            listener.pick("k", ring="cache")
        with pytest.raises(NoRingError):
            await run_sync(listener.ring_changes, "cache")


def test_a_listener_that_knows_nothing_yet_picks_nobody():
    assert ListenerView(0, EMPTY, BuiltRings(), confirmed=False).pick("k", ring="cache") is None


@pytest.mark.parametrize(
    ("module", "builder", "read"),
    [(tokens, "_built", picked), (built_rings, "_built", lambda view: view.ring)],
    ids=["pick", "ring"],
)
async def test_threads_build_once_and_then_take_no_lock(
    backbone, monkeypatch, module, builder, read
):
    build, lock, builds, arrived = getattr(module, builder), BuiltRings._lock, [], []

    def slow_build(*arguments):
        builds.append(arguments)
        until(lambda: len(arrived) == 4)
        return build(*arguments)

    monkeypatch.setattr(module, builder, slow_build)
    monkeypatch.setattr(BuiltRings, "_lock", lambda *given: arrived.append(1) or lock(*given))
    backbone.append(engine(MemberJoin("a")))
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        with ThreadPoolExecutor(4) as threads:
            (answer,) = set(threads.map(read, [listener.last_known()] * 4))
        await listener.wait_applied(commit(backbone, put("other", "key")), DEADLINE_S)
        assert read(listener) == answer
    assert (len(builds), len(arrived)) == (1, 4)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_inherits_the_tokens_but_not_a_held_lock(backbone, monkeypatch):
    def fork():
        if child := os.fork():
            return os.waitpid(child, 0)[1]
        try:
            threading.Timer(DEADLINE_S, os._exit, [2]).start()
            listener.wait_ready(DEADLINE_S)
            os._exit(listener.pick("k", ring="cache").id != "c")
        finally:
            os._exit(3)

    backbone.append(engine(LevelRaise(5)), put("ring/cache/prefix", "c"), engine(MemberJoin("c")))
    async with threaded(backbone) as listener:
        listener.pick("k", ring="cache")
        monkeypatch.delattr(tokens, "member_tokens")
        with listener._own_replica().built._lock("routing", "cache"):
            assert await run_sync(fork) == 0


async def test_routing_needs_few_bytes_for_a_token_also_while_it_is_built(backbone):
    backbone.append(*(engine(MemberJoin(str(number), weight=50)) for number in range(50)))
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        tracemalloc.start()
        try:
            kept = listener.ring_changes(), picked(listener)
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak < 30 * (50 * 50 * 8), kept


async def test_a_lost_member_costs_the_same_in_a_larger_ring(backbone):
    async def lines_among(count):
        joins = (engine(MemberJoin(f"{count}/{number}")) for number in range(count))
        await listener.wait_applied(commit(backbone, *joins), DEADLINE_S)
        changes, name = listener.ring_changes(), f"{count}/0"
        slot = commit(backbone, down(name, "silent"), engine(MemberLeave(name)))
        await listener.wait_applied(slot, DEADLINE_S)
        with Work() as work:
            assert [each.kind for each in iter(changes.take, None)] == ["down", "left"]
        return work.lines

    async with following(backbone) as listener:
        assert 1.5 * await lines_among(10) > await lines_among(200)


async def test_a_visit_that_nobody_watched_ends_only_the_stamps_of_its_keys(backbone):
    backbone.append(engine(MemberJoin("a")))
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        stamps, changes = (
            {key: listener.cache_stamp(key, "a") for key in KEYS},
            listener.ring_changes(),
        )
        slot = commit(backbone, engine(MemberJoin("b")), engine(MemberLeave("b")))
        await listener.wait_applied(slot, DEADLINE_S)
        during = changes.take().after
        valid = [key for key in KEYS if listener.cache_stamp(key, "a", "default") == stamps[key]]
        assert valid == [key for key in KEYS if during.pick(key).id == "a"] != KEYS
        with pytest.raises(NoRingError):
            listener.cache_stamp("k", "a", ring="unknown")
    cut_snapshot(backbone)  # which hides the visit
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        assert not any(listener.cache_stamp(key, "a") == stamps[key] for key in KEYS)


async def test_a_program_may_use_the_names_of_newer_properties_for_itself(backbone):
    async with threaded(backbone) as listener:
        assert (listener.name, listener.ready, listener.directory) == ("b", True, None)
        for name in ("name", "ready", "directory", "counters"):
            setattr(listener, name, "own")
            assert getattr(listener, name) == "own"
        assert (listener.status.name, listener.status.ready) == ("b", True)
