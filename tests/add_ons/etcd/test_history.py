"""The history has every event from its first revision on, and no wrong one."""

from __future__ import annotations

import random
from typing import Any

import msgspec
import pytest

from tests.add_ons.etcd.here import PATIENT_S, Here, endpoint_of, open_here
from tests.add_ons.etcd.lagging import refusal
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise, encode_command
from trex_paxos.core.metadata.kv.commands import (
    KvCompact,
    KvDelete,
    KvDone,
    KvGrant,
    KvPut,
    KvRevoke,
    KvTxn,
)
from trex_paxos.core.metadata.kv.keys import entries_in
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.etcd.rpc import RpcCaller, RpcError
from trex_paxos.etcd.store import refill
from trex_paxos.etcd.store.answers import answer_write
from trex_paxos.etcd.store.events import key_value
from trex_paxos.etcd.store.history import KeyHistory
from trex_paxos.etcd.store.slices import Sliced, Slicer
from trex_paxos.etcd.wire import messages
from trex_paxos.listeners.changes import ChangeLog, Reset, SlotChanges, Subscription, Window
from trex_paxos.testing.cluster import open_cluster

KEYS = (b"a", b"b", b"c", b"\xff")


async def whole(work: Sliced[Any]) -> Any:
    return await Slicer(1).run(RpcCaller(None, ""), lambda: work)


class ScriptedFollower:
    """What a history uses of a listener and its replica. It keeps the state after each slot."""

    def __init__(self) -> None:
        self.states = [EMPTY]
        self.state = EMPTY
        self.applied = 0
        self.revisions_from: tuple[int, tuple[str, ...]] = 0, ()
        self.kept = ChangeLog(0, 10, 1 << 20)
        self._replica = self

    def changes(self) -> Subscription:
        return Subscription(Window(self.kept), 0, kind=None, prefix="", progress=False)

    def take(self, commands: list[Any], *, by_snapshot: bool = False) -> None:
        for command in commands:
            before, slot = self.state, len(self.states)
            self.state, _, changes = apply(before, slot, encode_command(command))
            self.states.append(self.state)
            if changes and not by_snapshot:
                self.kept.add(SlotChanges(slot, changes), 0)
            if before.level < self.state.level or by_snapshot:
                self.revisions_from = self.state.revision, self.state.deleted
        if by_snapshot:
            self.kept.add(Reset(self.applied, self.state.slot, ()), 0)
        self.applied = self.kept.applied = self.state.slot


def shown(state: MetadataState) -> dict[bytes, Any]:
    return {key: key_value(state, key, entry) for key, entry in entries_in(state, b"\0", b"\0")}


def a_command(choose: random.Random) -> Any:
    key, other = choose.sample(KEYS, 2)
    lease = choose.choice((900, 901))
    return choose.choice(
        [
            KvPut(key, b"%d" % choose.randrange(9), choose.choice((0, lease))),
            KvTxn((), (KvPut(key, b"\xfe", lease), KvDelete(other))),
            KvDelete(key, choose.choice((b"", b"\0"))),
            ConfigPut("a", "native"),
            ConfigPut("trex/hidden", ""),
            KvGrant(60, lease),
            KvRevoke(lease),
            KvCompact(choose.randrange(30)),
            LevelRaise(4),
        ]
    )


@pytest.mark.parametrize("seed", range(4))
async def test_whatever_is_skipped_the_history_agrees_with_every_state(seed: int) -> None:
    choose, checked = random.Random(seed), 0
    for _ in range(12):
        follower: Any = ScriptedFollower()
        history = KeyHistory(follower, events_max=choose.choice((5, 1000)))
        for _ in range(12):
            for _ in range(choose.randint(1, 2)):
                commands = [a_command(choose) for _ in range(choose.choice((1, 2, 4, 4, 25)))]
                follower.take(commands, by_snapshot=choose.random() < 0.15)
            history.refresh()
            if history.state.level >= 4:
                checked += await check(history, follower.states)
    assert checked > 100


def test_a_large_deletion_neither_pushes_out_its_neighbours_nor_is_pushed_out(monkeypatch) -> None:
    monkeypatch.setattr("trex_paxos.listeners.changes.TXN_ROWS_MAX", 3)
    follower: Any = ScriptedFollower()
    history = KeyHistory(follower, events_max=10)
    for command in (LevelRaise(6), *(KvPut(b"k%d" % n, b"") for n in range(30))):
        follower.take([command])
        history.refresh()
    follower.take([KvPut(b"a", b""), KvDelete(b"k", b"l"), KvPut(b"b", b"")])
    history.refresh()
    assert [len(each.events) for each in history.since(32)] == [1, 30, 1]
    assert history.events == 37


def test_a_snapshot_after_a_large_deletion_lacks_that_revision_and_says_so(monkeypatch) -> None:
    monkeypatch.setattr("trex_paxos.core.metadata.commands.TXN_ROWS_MAX", 3)
    follower: Any = ScriptedFollower()
    history = KeyHistory(follower)
    puts = [KvPut(key, b"") for key in KEYS]
    follower.take([LevelRaise(6), *puts, KvDelete(b"\0", b"\0")], by_snapshot=True)
    history.refresh()
    for each in (history, KeyHistory(follower)):
        assert (each.revision, each.first, each.reaches(6), each.reaches(5)) == (6, 7, True, False)
    follower.take(puts[:1])
    history.refresh()
    assert [(each.revision, each.previous) for each in history.since(0)] == [(7, 6)]


async def check(history: KeyHistory, states: list[MetadataState]) -> int:
    assert history.first <= history.revision, "a watcher can start at the revision of a read"
    kept = {each.revision: each for each in history.since(0)}
    assert min(kept, default=history.first) >= history.first
    for slot in range(max(1, history.first), len(states)):
        before, after = shown(states[slot - 1]), shown(states[slot])
        wanted = {key for key in KEYS if before.get(key) != after.get(key)}
        events = kept[slot].events if slot in kept else ()
        assert sorted(event.key for event in events) == sorted(wanted)
        for event in events:
            message = messages.Event.FromString(history.encoded(event, True))
            gone = messages.KeyValue(key=event.key, mod_revision=slot)
            assert (message.type, message.kv) == (
                event.key not in after,
                after.get(event.key, gone),
            )
            if history.reaches(slot - 1):
                assert message.prev_kv == before.get(event.key, messages.KeyValue())
        if events and history.reaches(slot - 1):
            assert states[slot - 1].revision <= kept[slot].previous < slot
        assert shown(await whole(history.state_at(slot))) == after
    if history.first > 2:
        with pytest.raises(RpcError, match="compacted"):
            await whole(history.state_at(history.first - 2))
    return len(kept)


def test_it_keeps_the_newest_within_its_size_and_encodes_its_events() -> None:
    follower: Any = ScriptedFollower()
    history = KeyHistory(follower, bytes_max=7000)
    told: list[int] = []
    history.on_change.append(lambda: told.append(len([*history.since(0)])))
    follower.take([LevelRaise(4), *[KvPut(b"a", bytes(1000))] * 9])
    history.refresh()
    assert told == [9], "watchers that keep up get all"
    assert [each.revision for each in history.since(0)] == [8, 9, 10], "old values count too"
    follower.take([KvCompact(9)])
    history.refresh()
    assert (history.first, history.oldest) == (8, 9)
    event = next(history.since(10)).events[0]
    both = messages.Event.FromString(history.encoded(event, True))
    assert (both.kv.mod_revision, both.prev_kv.mod_revision) == (10, 9)
    assert not messages.Event.FromString(history.encoded(event, False)).HasField("prev_kv")


def test_a_restored_cluster_has_nothing_before_its_mark() -> None:
    follower: Any = ScriptedFollower()
    history = KeyHistory(follower)
    follower.take([LevelRaise(4), KvPut(b"a", b""), KvGrant(60)], by_snapshot=True)
    follower.state = msgspec.structs.replace(follower.state, revision=3, compacted=3)
    follower.revisions_from = 3, ()
    history.refresh()
    assert (history.oldest, [*history.since(0)]) == (3, [])


@pytest.mark.parametrize("later", [0, 1])
async def test_a_write_whose_slot_a_snapshot_skipped_has_timed_out(later: int) -> None:
    follower: Any = ScriptedFollower()
    history, put = KeyHistory(follower), KvPut(b"a", b"")
    follower.take([LevelRaise(4), put])
    history.refresh()
    follower.take([put] * (1 + later), by_snapshot=True)
    history.refresh()
    work = answer_write(
        history, messages.PutRequest(key=b"a", prev_kv=True), put, KvDone(3, 3), None
    )
    assert await refusal(whole(work)) == (14, "request timed out")


def events_of(here: Here) -> list[tuple[int, bytes, bool, bool]]:
    return [
        (event.revision, event.key, event.old is not None, event.new is not None)
        for each in here.history.since(0)
        for event in each.events
    ]


@pytest.mark.compatibility
async def test_after_a_start_from_a_snapshot_its_last_revision_has_events(monkeypatch) -> None:
    monkeypatch.setattr(refill, "REPLAY_SLOTS_MAX", 0)  # as if the log were too long
    async with open_here() as here:
        first = await here.put(b"a")
        steps = [{"request_put": {"key": b"b"}}, {"request_delete_range": {"key": b"a"}}]
        last = (await here.call("Txn", success=steps)).header.revision
        await (await here.cluster.driver()).snapshot_now(1, PATIENT_S)
        later = await here.put(b"b")
        async with endpoint_of(here.cluster) as new:
            await new.keyspace.linearizable()
            assert new.listener.counters["resets"] == 1
            assert new.history.oldest == last
            assert events_of(new) == [
                (last, b"a", False, False),
                (last, b"b", False, True),
                (later, b"b", True, True),
            ]
            assert (await new.call("Range", key=b"b", revision=last)).kvs[0].version == 1
            assert (await refusal(new.call("Range", key=b"a", revision=first)))[0] == 11


async def test_a_new_endpoint_of_a_young_cluster_has_all_revisions() -> None:
    async with open_here() as here:
        first = await here.put(b"a")
        async with endpoint_of(here.cluster) as new:
            await new.keyspace.linearizable()
            assert (new.history.oldest, events_of(new)) == (0, [(first, b"a", False, True)])
            assert not (await new.call("Range", key=b"a", revision=1)).count


@pytest.mark.compatibility
async def test_below_level_4_it_names_the_raise_and_its_history_begins_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(MetadataMachine, "level_known", 3)
    async with open_cluster() as cluster, endpoint_of(cluster) as here:
        monkeypatch.undo()
        old = await (await cluster.client()).put("old", "")
        for call in (here.put(b"a"), here.call("Range", key=b"old", serializable=True)):
            code, text = await refusal(call)
            assert (code, "trex upgrade raise" in text) == (14, True)
        # The admin's request would wait seconds for the reports of listeners.
        await cluster._propose(await cluster._leader(), encode_command(LevelRaise(4)))
        raised = (await here.call("Range", key=b"old", serializable=True)).header.revision
        new = await here.put(b"new")
        async with endpoint_of(cluster) as late:
            for each in (here, late):
                await each.keyspace.linearizable()
                assert (each.history.oldest, events_of(each)) == (
                    raised,
                    [(new, b"new", False, True)],
                )
                assert (await refusal(each.call("Range", key=b"old", revision=old.slot)))[0] == 11
