"""Unicast mode: the same guarantees, a self-healing tree of relays, and the return to multicast."""

from __future__ import annotations

import inspect
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from msgspec.structs import replace

import tests.listeners.backbone
import trex_paxos.core.stream.learner
import trex_paxos.core.stream.roster
import trex_paxos.listeners.source.echo
import trex_paxos.listeners.source.forwarding
import trex_paxos.listeners.source.mode
import trex_paxos.listeners.source.receiver
import trex_paxos.listeners.source.unicast
import trex_paxos.listeners.source.upstream
from tests.listeners import test_listener as told
from tests.listeners.backbone import following
from tests.listeners.carrier import Carrier, source_of
from tests.listeners.test_listener import take_until
from tests.listeners.workload import put
from trex_paxos.core.wire.messages import VOTER_ID_MAX, ListenerDigest
from trex_paxos.listeners import SlotChanges
from trex_paxos.listeners.source.unicast import UnicastSubscriber

DEADLINE_S = 40


@asynccontextmanager
async def carrying(**options):
    made = Carrier(**options)
    try:
        async with made.serving(heartbeat_s=0.03):
            yield made
    finally:
        made.close()


@pytest.fixture
async def backbone():
    async with carrying() as made:
        yield made


async def until(backbone: Carrier, condition) -> None:
    """Looked at after each heartbeat."""
    await backbone.until(condition, DEADLINE_S)


def write(backbone: Carrier, text: str = "") -> int:
    """Fix one more slot and say so."""
    slot = backbone.append(put("a", text or str(backbone.tip)))
    backbone.stream(slot, slot)
    return slot


# --- guarantees -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "test",
    [
        told.test_each_slot_is_applied_told_and_shown,
        told.test_cold_and_far_behind_it_catches_up_over_tcp_from_whoever_answers,
        told.test_a_run_of_another_history_is_counted_and_never_applied,
        told.test_two_listeners_at_one_slot_hold_the_same_bytes,
        told.test_a_cold_listener_starts_from_a_snapshot,
        told.test_a_restart_goes_on_from_the_store_without_anybodys_help,
        told.test_a_stop_stores_what_is_applied,
        told.test_voters_that_contradict_each_other_stop_it_and_the_evidence_is_kept,
    ],
    ids=lambda test: test.__name__,
)
async def test_what_a_listener_guarantees_holds_by_unicast(backbone, tmp_path, test):
    given = {"backbone": backbone, "tmp_path": tmp_path}
    await test(*(given[name] for name in inspect.signature(test).parameters))


async def test_it_says_who_carries_the_stream_and_voters_hear_its_reports_to_the_last(backbone):
    async with following(backbone) as listener:
        assert listener.status.stream == "catch-up only: looking for somebody to follow"
        await until(backbone, lambda: backbone.followers)
        await until(backbone, lambda: listener.status.stream.startswith("unicast through voter"))
        await until(backbone, lambda: backbone.reports)
        assert listener.counters["datagrams"] == 0
    await until(backbone, lambda: backbone.reports[-1].leaving)
    await until(backbone, lambda: not backbone.followers)


async def test_with_voters_that_carry_nothing_it_lives_by_catch_up(backbone, monkeypatch):
    """As those of an older version, which hang up at a message that they do not know."""

    async def hang_up(*_):
        raise ConnectionError

    for fanout in backbone.fanouts.values():
        monkeypatch.setattr(fanout, "serve", hang_up)
    async with following(backbone) as listener:
        await listener.wait_applied(write(backbone), DEADLINE_S)
        await until(backbone, lambda: "voter 3: " in listener.status.stream)
        assert listener.status.stream.startswith("catch-up only: voter ")
        await listener.wait_applied(write(backbone), DEADLINE_S)
        assert listener.counters["carried"] == 0


async def test_a_voter_that_does_not_answer_is_not_waited_for(backbone, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.unicast, "SLOW_S", 0.05)
    ask, asked = UnicastSubscriber._ask, []

    async def hang(self, place, revoked):
        asked.append(place.voter)
        if len(asked) <= 2:
            await anyio.sleep_forever()
        return await ask(self, place, revoked)

    monkeypatch.setattr(UnicastSubscriber, "_ask", hang)
    async with following(backbone) as listener:
        await until(backbone, lambda: backbone.followers)
        assert sorted(asked) == [1, 2, 3]
        await listener.wait_applied(write(backbone), DEADLINE_S)


async def test_who_brings_nothing_that_voters_say_is_left_for_another(backbone, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.unicast, "UNFED_S", 0.3)
    monkeypatch.setattr(trex_paxos.listeners.source.upstream, "PAUSE_S", 0.05)
    async with following(backbone):
        await until(backbone, lambda: backbone.followers == 1)
        (first,) = [each for each in backbone.fanouts.values() if each.followers]
        carry = first.carry
        monkeypatch.setattr(first, "carry", lambda *_, **own: carry((b"x" * 99,), **own))
        await until(backbone, lambda: backbone.followers == 1 and not first.followers)


async def test_who_gets_the_stream_through_this_listener_is_left_for_another(backbone):
    async with following(backbone) as listener:
        await until(backbone, lambda: backbone.followers)
        (first,) = [voter for voter, each in backbone.fanouts.items() if each.followers]
        backbone.fanouts[first]._path = lambda: (first, source_of(listener).instance, 9)
        backbone.fanouts[first].moved()
        await until(backbone, lambda: not backbone.fanouts[first].followers and backbone.followers)
        await listener.wait_applied(write(backbone), DEADLINE_S)


async def test_the_leader_says_how_large_the_crowd_is(backbone, monkeypatch):
    digest = replace(tests.listeners.backbone.DIGEST, listeners=ListenerDigest(900, expected=1200))
    monkeypatch.setattr(tests.listeners.backbone, "DIGEST", digest)
    async with following(backbone) as listener:
        await until(backbone, lambda: listener._replica._learning.state.crowd)
        assert listener.status.listeners_known == 1200
        assert source_of(listener)._following.crowd == 900


# --- auto -----------------------------------------------------------------------------------


async def test_multicast_that_stops_is_replaced_and_used_again_when_it_is_back(monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.mode, "STEADY_S", 0.3)
    async with carrying(mode="auto") as backbone, following(backbone) as listener:
        changes = listener.changes(since=0, progress=True)
        await until(backbone, lambda: listener.ready)
        assert listener.status.stream == "multicast"
        assert backbone.followers == 0
        backbone.multicasts = False
        await until(backbone, lambda: backbone.followers)
        await until(backbone, lambda: "unicast through voter" in listener.status.stream)
        assert listener.status.stream.endswith(": no multicast arrived for 2 s")
        for _ in range(20):
            last = write(backbone)
        await listener.wait_applied(last, DEADLINE_S)
        backbone.multicasts = True
        await until(backbone, lambda: listener.status.stream == "multicast")
        await until(backbone, lambda: not backbone.followers)
        last = write(backbone)
        got = await take_until(changes, last)
        assert [each.slot for each in got if isinstance(each, SlotChanges)] == list(
            range(2, last + 1)
        )
        assert listener.counters["dropped_replay"] <= 2, "but for the last it knew that both come"


async def test_a_listener_whose_multicast_is_not_heard_reports_by_unicast(monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.echo, "REPORTS_MIN", 1)
    monkeypatch.setattr(trex_paxos.listeners.source.echo, "UNHEARD_S", 0)
    monkeypatch.setattr(
        trex_paxos.listeners.source.receiver.MulticastGroup, "send", lambda *_: None
    )
    async with carrying(mode="auto") as backbone, following(backbone) as listener:
        await until(backbone, lambda: backbone.reports)
        source = source_of(listener)
        await until(backbone, lambda: "does not hear this listener" in listener.status.stream)
        await until(backbone, lambda: listener.status.stream.startswith("unicast through voter"))
        fed_s = source._following._fed_s
        await until(backbone, lambda: source._following._fed_s > fed_s)  # by copies of multicasts
        await listener.wait_applied(write(backbone), DEADLINE_S)


# --- relays ---------------------------------------------------------------------------------


class Tree:
    """Listeners of a backbone with room for few: the others follow them."""

    def __init__(self, backbone: Carrier, stack: AsyncExitStack) -> None:
        self.backbone = backbone
        self.stack = stack
        self.listeners = {}
        self.ends = {}

    async def grow(self, name: str) -> None:
        """One more, which follows somebody."""
        self.ends[name] = end = AsyncExitStack()
        await self.stack.enter_async_context(end)
        listener = await end.enter_async_context(following(self.backbone, name))
        self.listeners[name] = listener
        await until(self.backbone, lambda: self.path(name))
        reports = self.backbone.reports
        await until(
            self.backbone, lambda: any(each.name == name for each in reports)
        )  # voters name it

    def path(self, name: str) -> tuple[int, ...]:
        feed = source_of(self.listeners[name])._following.feed
        return feed.path if feed is not None else ()

    async def all_apply(self, slot: int) -> None:
        for listener in self.listeners.values():
            await listener.wait_applied(slot, DEADLINE_S)


@pytest.fixture
async def tree(monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.forwarding, "FOLLOWERS_MAX", 2)
    monkeypatch.setattr(trex_paxos.listeners.source.upstream, "PAUSE_S", 0.1)
    monkeypatch.setattr(trex_paxos.core.stream.roster, "REPORT_MS_MIN", 50)
    async with carrying(followers_max=1) as backbone, AsyncExitStack() as stack:
        made = Tree(backbone, stack)
        for number in range(7):
            await made.grow(f"n{number}")
        yield made


async def test_who_finds_no_room_at_a_voter_follows_a_listener_and_a_dead_relay_is_replaced(tree):
    changes = {name: each.changes(since=0, progress=True) for name, each in tree.listeners.items()}
    relays = {source_of(each).instance: name for name, each in tree.listeners.items()}
    behind = {name: tree.path(name) for name in tree.listeners if len(tree.path(name)) > 1}
    assert len(behind) == 4
    assert all(path[-1] <= VOTER_ID_MAX for path in behind.values())
    await tree.all_apply(write(tree.backbone))
    dead = relays[next(iter(behind.values()))[0]]
    del tree.listeners[dead], changes[dead]
    await tree.ends[dead].aclose()
    for _ in range(20):
        last = write(tree.backbone)
    await tree.all_apply(last)
    await until(tree.backbone, lambda: all(tree.path(name) for name in tree.listeners))
    for name, followed in changes.items():
        got = await take_until(followed, last)
        slots = [each.slot for each in got if isinstance(each, SlotChanges)]
        assert slots == list(range(2, last + 1)), name


async def test_a_relay_that_is_held_up_holds_up_nobody_else(tree, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.receiver, "CARRIED_MAX", 10)
    relays = {source_of(each).instance: name for name, each in tree.listeners.items()}
    slow = relays[next(tree.path(name)[0] for name in tree.listeners if len(tree.path(name)) > 1)]
    held = tree.listeners.pop(slow)
    source = source_of(held)
    released, wait = anyio.Event(), source.wait

    async def waits(until_s):
        await released.wait()
        await wait(until_s)

    monkeypatch.setattr(source, "wait", waits)
    await until(tree.backbone, lambda: len(source._inbox) == 10)
    before, heard, passed_on = held.applied, held.counters["carried"], []
    carry = source.forwarding.fanout.carry

    def carries(datagrams, *, own):
        passed_on.extend(datagrams)
        carry(datagrams, own=own)

    monkeypatch.setattr(source.forwarding.fanout, "carry", carries)
    for _ in range(20):
        last = write(tree.backbone)
        await tree.all_apply(last)
    # The others would also get these slots later, by catch-up or from another relay.
    assert len(passed_on) >= held.counters["carried"] - heard > 0
    assert held.applied <= before + 10
    assert held.counters["dropped_inbox_full"]
    assert source.forwarding.fanout.followers, "nobody left it for that"
    released.set()
    await held.wait_applied(last, DEADLINE_S)


async def test_in_a_crowd_a_listener_gets_what_it_missed_from_the_relay_that_it_follows(
    tree, monkeypatch
):
    await tree.all_apply(write(tree.backbone))
    monkeypatch.setattr(trex_paxos.core.stream.learner, "turns_ms", lambda *_: 1 << 50)
    relays = [tree.listeners[name] for name in tree.listeners if len(tree.path(name)) == 1]
    named = {fanout.relays()[0] for fanout in tree.backbone.fanouts.values() if fanout.followers}
    assert named == {source_of(each).helps for each in relays}, "the first is its own follower"
    await tree.all_apply(tree.backbone.append(put("a", "never streamed")))
    assert sum(each.counters["relay_slots"] for each in tree.listeners.values())
