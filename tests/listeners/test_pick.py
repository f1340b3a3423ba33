"""`pick` and `ring_changes` in both forms of the listener."""

from __future__ import annotations

import pytest
from anyio.to_thread import run_sync
from msgspec.structs import replace

from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, following
from tests.listeners.test_memory_reads import commit, threaded
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    LevelRaise,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.listeners import ListenerView, NoRingError, Pick, Reset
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
