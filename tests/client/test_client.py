"""The driver and the metadata client over real TCP to scripted voters."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import AsyncExitStack, closing
from types import SimpleNamespace

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.helpers.stream_server import StreamServer
from tests.voters.fake_gateway import CLUSTER_ID, Do, FakeCluster
from tests.voters.held_clock import HeldClock
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.client import (
    Compacted,
    Failed,
    Fenced,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unavailable,
    connect,
    connect_blocking,
    open_driver,
)
from trex_paxos.client import leases as keeper
from trex_paxos.client.driver import connection as link_module
from trex_paxos.client.driver.connection import _Link, _LinkLost
from trex_paxos.client.driver.driver import PAUSE_S_MAX, QUERY_BYTES_MAX, Driver
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire.frames import Channel, Identity, encode_body, frame
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    RENEW_LEASES_MAX,
    Answer,
    Kind,
    OutcomeStatus,
    Refusal,
    RefusalReason,
    SessionQuery,
    StatusRequest,
)
from trex_paxos.voters import do

pytestmark = pytest.mark.anyio


def put(key: str) -> bytes:
    return encode_command(ConfigPut(key, key))


def silence_s(driver: Driver) -> float:
    return driver._dispatcher._pacing.silence_s


def connection(driver: Driver):
    return driver._dispatcher._connection


async def submit_all(driver: Driver, keys: list[str]) -> list[int]:
    """Submit puts of ``keys`` at once; the slots of their outcomes, in the order of ``keys``."""
    tickets = [await driver.begin(put(key)) for key in keys]
    return [(await driver.finish(ticket)).slot for ticket in tickets]


async def test_finds_the_leader_whoever_it_is():
    async with FakeCluster(5) as fake:
        for leader in (1, 3, 5):
            fake.leader = leader
            async with connect(fake.config, folder(fake.config)) as client:
                slot = (await client.put("k", "v")).slot
                entry = await client.get("k")
            assert entry is not None and (entry.value, entry.slot) == ("v", slot)
            assert {voter for voter, _ in fake.seen} == {leader}, "nothing is proposed to find out"
            fake.seen.clear()


async def test_pipelines_in_order_and_closes_its_session():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            slots = await submit_all(driver, [str(n) for n in range(1000)])
        assert slots == list(range(2, 1002))
        assert [s.sequence for s in fake.commands()] == list(range(1, 1001))
        assert fake.log[-1].kind == Kind.CLOSE and len(fake.sessions.open) == 0


async def test_a_client_that_stood_still_asks_before_it_calls_the_leader_silent():
    async with (
        FakeCluster() as fake,
        open_driver(fake.config, folder(fake.config)) as driver,
    ):
        await driver.submit(put("first"))
        ticket = await driver.begin(put("second"))
        while driver._pipeline.unsent:
            await anyio.lowlevel.checkpoint()
        assert len(fake.seen) == 2, "it is on its way"
        time.sleep(1.5 * silence_s(driver))  # noqa: ASYNC251 - the whole process stands still
        await driver.finish(ticket)
        assert [submit.sequence for _, submit in fake.seen] == [0, 1, 2], "nothing was sent again"


@pytest.mark.parametrize("busy_s", [0.2, 0.4])
async def test_a_client_that_is_always_late_leaves_a_mute_leader_for_the_next(busy_s):
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("first"))
        fake.silent, fake.leader = {1}, 2
        ticket = await driver.begin(put("second"))
        time.sleep(2 * silence_s(driver))  # noqa: ASYNC251 - and before it is sent
        with anyio.fail_after(20 * silence_s(driver)):
            while not ticket.done.is_set():
                time.sleep(busy_s)  # noqa: ASYNC251 - no timer is on time
                for _ in range(20):
                    await anyio.lowlevel.checkpoint()
        assert driver.leader == 2
        assert (await driver.finish(ticket)).status == OutcomeStatus.APPLIED


@pytest.mark.parametrize("share", [0.2, 0.8])
async def test_who_asks_with_short_deadlines_leaves_a_mute_leader(share):
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("first"))
        fake.silent, fake.leader = {1}, 2
        with anyio.fail_after(20 * silence_s(driver)):
            while True:
                try:
                    assert await driver.next_sequence(1, deadline_s=share * silence_s(driver)) == 2
                except NoQuorum, Unavailable:
                    continue
                break
        assert driver.leader == 2


async def test_at_most_so_many_commands_are_under_way():
    async with (
        FakeCluster() as fake,
        open_driver(fake.config, folder(fake.config), in_flight_max=8) as driver,
    ):
        fake.script = lambda _voter, _submit: Do.MUTE
        fake.script = lambda _, s: Do.APPLY if s.kind == Kind.OPEN else Do.MUTE
        tickets = [await driver.begin(put(str(n))) for n in range(8)]
        await fake.until(lambda: len(fake.seen) == 9)
        with pytest.raises(NoQuorum):
            await driver.begin(b"one more", deadline_s=0.05)
        assert len(fake.seen) == 9
        fake.script = lambda _voter, _submit: Do.APPLY
        fake.cut(1)
        for ticket in tickets:
            await driver.finish(ticket)
        await driver.submit(put("now there is room"))


async def test_follows_the_leader_and_nothing_is_done_twice():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            await driver.submit(put("first"))
            lost = {4: Do.APPLY_MUTE, 5: Do.MUTE, 6: Do.APPLY_CUT}

            def script(_: int, submit) -> str:
                action = lost.pop(submit.sequence, Do.APPLY)
                if action == Do.APPLY_CUT:
                    fake.leader = 2
                return action

            fake.script = script
            await submit_all(driver, [str(n) for n in range(2, 20)])
        keys = fake.machine.state.config
        assert len(keys) == 19
        order = sorted((entry.slot, key) for key, entry in keys.items())
        assert [key for _, key in order][1:] == [str(n) for n in range(2, 20)]
        assert {voter for voter, _ in fake.seen} == {1, 2}


@pytest.mark.parametrize(
    "reason",
    [
        RefusalReason.BUSY,
        RefusalReason.DISK_FULL,
        RefusalReason.NO_QUORUM,
        RefusalReason.NOT_LEADER,
        RefusalReason.LEADERSHIP_LOST,
    ],
)
async def test_a_refused_command_is_sent_again_in_order(reason):
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            await driver.submit(put("first"))
            times = [3]

            def script(_: int, submit) -> str | int:
                if submit.sequence == 4 and times[0]:
                    times[0] -= 1
                    return reason
                return Do.APPLY

            fake.script = script
            await submit_all(driver, [str(n) for n in range(2, 40)])
        order = sorted((e.slot, key) for key, e in fake.machine.state.config.items())
        assert [key for _, key in order][1:] == [str(n) for n in range(2, 40)]


async def test_the_dead_leader_is_left_for_the_next():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("a"))
        await fake.stop(1)
        with anyio.move_on_after(5) as scope:
            async with anyio.create_task_group() as group:
                group.start_soon(driver.submit, put("b"))
                fake.leader = 3
        assert not scope.cancelled_caught
        assert driver.leader == 3


async def test_a_silent_leader_is_left_for_the_next():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("a"))
        fake.silent = {1}
        async with anyio.create_task_group() as group:
            group.start_soon(driver.submit, put("b"))
            fake.leader = 2
        assert driver.leader == 2


async def test_a_slow_leader_is_asked_and_kept():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("a"))
        fake.script = lambda _voter, _submit: Do.MUTE
        with pytest.raises(OutcomeUnknown) as caught:
            await driver.submit(put("b"), deadline_s=1.2)
        assert len(fake.seen) == 3, "it answered the status, so nothing was sent again"
        fake.script = lambda _voter, _submit: Do.APPLY
        fake.cut(1)
        assert (await driver.resolve(caught.value)).slot == 3


async def test_nobody_there_is_unavailable():
    async with FakeCluster() as fake:
        config = fake.config
    async with open_driver(config, folder(config), deadline_s=0.3) as driver:
        with pytest.raises(Unavailable, match="no voter could be reached") as caught:
            await driver.submit(put("a"))
        assert caught.value.retry_safe
        with pytest.raises(Unavailable):
            await driver.query(b"?")
        with pytest.raises(Unavailable, match=r"voter 2 at 127\.0\.0\.1"):
            await driver.status(2)


async def test_voters_without_a_leader_are_no_quorum():
    async with FakeCluster() as fake:
        fake.leader = 0
        async with open_driver(fake.config, folder(fake.config), deadline_s=1) as driver:
            with pytest.raises(NoQuorum, match="definitely was not proposed") as caught:
                await driver.submit(put("a"))
            assert caught.value.retry_safe
            with pytest.raises(NoQuorum):
                await driver.query(b"?")
            with pytest.raises(NoQuorum):
                await driver.find_leader()
            fake.leader = 2
            assert (await driver.submit(put("b"), deadline_s=50)).slot == 2
        assert [s.command for s in fake.commands()] == [put("b")]


async def test_refusals_that_trickle_in_stop_nothing_else():
    """Each is a reason to pause, but not to prolong a pause: what it refuses was sent before."""
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("first"))
        asked, answer, voter = [], fake._answer, Identity(CLUSTER_ID, sender=1)
        over, late = anyio.Event(), 0

        def answered(number, request):
            if isinstance(request, SessionQuery):
                asked.append(request.id)
                return None
            return answer(number, request)

        async def refuse():
            for each in asked[:]:
                reply = Refusal(each, RefusalReason.BUSY, 1, "late")
                for writer in fake._writers[1]:
                    writer.write(frame(voter, Channel.CLIENT, encode_body(reply)))
                await anyio.sleep(0.004)  # less than the shortest pause
            over.set()

        fake._answer = answered
        async with anyio.create_task_group() as group:
            for _ in range(250):
                group.start_soon(driver.next_sequence, 1)
            await fake.until(lambda: len(asked) == 250)
            group.start_soon(refuse)
            while not over.is_set():
                try:
                    await driver.submit(put("k"), deadline_s=0.6)
                except NoQuorum:
                    late += 1
                await anyio.sleep(0.01)  # so many a second, at most
            group.cancel_scope.cancel()
        assert late == 0


async def test_what_nobody_waits_for_any_more_is_forgotten():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:

        async def given_up():
            for _ in range(20):
                with pytest.raises((NoQuorum, Unavailable)):
                    await driver.renew((1,), deadline_s=0.02)

        await driver.submit(put("first"))
        fake.alive = lambda _: None
        await given_up()
        assert len(fake.renewals) > 0
        assert not connection(driver).in_flight(), "sent, and not answered"
        fake.leader = 0
        fake.cut(1)
        ticket = await driver.begin(put("waits for a leader"))
        await given_up()
        with anyio.fail_after(20 * silence_s(driver)):
            while driver._dispatcher._queue:  # not sent
                await anyio.lowlevel.checkpoint()
        fake.leader = 1
        await driver.finish(ticket)


async def test_a_read_that_is_answered_ends_the_growth_of_pauses():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("first"))
        calm_s = connection(driver).backoff_s
        fake.refuse_reads = RefusalReason.BUSY
        with pytest.raises(NoQuorum):
            await driver.next_sequence(2, deadline_s=0.2)
        assert connection(driver).backoff_s > calm_s
        fake.refuse_reads = 0
        await driver.next_sequence(2)
        assert connection(driver).backoff_s == calm_s


async def test_given_up_after_refusals_it_is_filled_and_later_ones_go_on():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            await driver.submit(put("a"))
            fake.script = lambda _, s: RefusalReason.BUSY if s.kind == Kind.COMMAND else Do.APPLY
            ticket = await driver.begin(put("b"))
            while connection(driver).backoff_s < PAUSE_S_MAX or driver._pipeline.in_flight:
                await anyio.lowlevel.checkpoint()
            with pytest.raises(NoQuorum):
                await driver.finish(ticket, 0.0)
            fake.script = lambda _voter, _submit: Do.APPLY
            await driver.submit(put("c"))
        assert [s.command for s in fake.commands()] == [put("a"), put("c")]
        assert [s.sequence for s in fake.log if s.kind == Kind.SKIP] == [2]


async def test_an_unknown_outcome_is_resolved_with_its_first_result():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        fake.script = lambda _voter, _submit: Do.APPLY_MUTE
        with pytest.raises(OutcomeUnknown) as caught:
            await client.put("a", "2", deadline_s=0.1)
        assert not caught.value.retry_safe
        with pytest.raises(OutcomeUnknown):
            await client.resolve(caught.value, deadline_s=0.05)
        fake.script = lambda _voter, _submit: Do.APPLY
        fake.leader = 3
        fake.cut(1)
        assert (await client.resolve(caught.value)).slot == 3
        assert (await client.resolve(caught.value)).slot == 3, "as often as one likes"
        entry = await client.get("a")
        assert entry is not None and (entry.value, entry.slot) == ("2", 3)


async def test_a_cancelled_command_that_was_sent_does_not_block_later_ones():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config), in_flight_max=2) as driver:
            await driver.submit(put("a"))
            fake.script = lambda _voter, _submit: Do.MUTE
            async with anyio.create_task_group() as group:
                group.start_soon(driver.submit, put("b"))
                await fake.until(lambda: len(fake.seen) == 3)
                group.cancel_scope.cancel()
            fake.script = lambda _voter, _submit: Do.APPLY
            fake.cut(1)
            await driver.submit(put("c"))
        assert [s.command for s in fake.commands()] == [put("a"), put("b"), put("c")]


async def test_an_expired_session_is_replaced_unseen_for_a_fresh_command():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            await driver.submit(put("a"))
            fake.expire_sessions()
            await submit_all(driver, ["b", "c", "d"])
        assert sorted(fake.machine.state.config) == ["a", "b", "c", "d"]
        order = sorted((e.slot, key) for key, e in fake.machine.state.config.items())
        assert [key for _, key in order] == ["a", "b", "c", "d"]


async def test_an_expired_session_makes_a_retried_command_unknown_for_ever():
    async with FakeCluster() as fake:
        async with open_driver(fake.config, folder(fake.config)) as driver:
            await driver.submit(put("a"))

            def script(_: int, submit) -> str:
                if submit.kind == Kind.COMMAND and submit.sequence == 2:
                    fake.apply(submit)
                    fake.expire_sessions()
                    fake.script = lambda _voter, _submit: Do.APPLY
                    return Do.CUT
                return Do.APPLY

            fake.script = script
            with pytest.raises(OutcomeUnknown, match="expired") as caught:
                await driver.submit(put("b"))
            with pytest.raises(OutcomeUnknown):
                await driver.resolve(caught.value)
            await driver.submit(put("c"))
        assert [s.command for s in fake.commands()].count(put("b")) == 2
        assert fake.machine.state.config["c"].slot > fake.machine.state.config["b"].slot


async def test_leaving_the_driver_ends_everything_that_waits():
    async with FakeCluster() as fake:
        fake.script = lambda _, s: Do.APPLY if s.kind == Kind.OPEN else Do.MUTE
        async with open_driver(fake.config, folder(fake.config)) as driver:
            ticket = await driver.begin(put("a"))
            await fake.until(lambda: len(fake.seen) == 2)
        with pytest.raises(OutcomeUnknown):
            await driver.finish(ticket)
        with pytest.raises(Unavailable, match="closed"):
            await driver.submit(put("b"))


async def test_what_the_block_raises_leaves_it_as_it_is():
    async with FakeCluster() as fake:
        with pytest.raises(KeyError):  # noqa: PT012 - from inside the block
            async with connect(fake.config, folder(fake.config)) as client:
                await client.put("a", "b")
                raise KeyError("mine")
        with pytest.raises(Rejected) as caught:
            async with connect(fake.config, folder(fake.config)) as client:
                await client.delete("nothing")
        assert caught.value.reason == "not_found"


async def test_too_large_is_told_at_the_client():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        with pytest.raises(TooLarge, match=str(COMMAND_BYTES_MAX)):
            await driver.submit(bytes(COMMAND_BYTES_MAX + 1))
        assert fake.seen == []
        await driver.submit(put("x" * (COMMAND_BYTES_MAX // 4)))


NAN = float("nan")


@pytest.mark.parametrize(
    ("call", "error", "why"),
    [
        (lambda c: c.driver.submit("2"), TypeError, "command must be bytes, not str"),
        (lambda c: c.driver.query("2"), TypeError, "query must be bytes, not str"),
        (lambda c: c.driver.query(bytes(QUERY_BYTES_MAX + 1)), TooLarge, "limit is 2097152"),
        (lambda c: c.driver.close_session("2"), TypeError, "session must be a whole number"),
        (lambda c: c.put("a", 5), TypeError, "value must be str, not 5"),
        (lambda c: c.get(None), TypeError, "key must be str, not None"),
        (lambda c: c.join(7), TypeError, "member must be str, not 7"),
        (lambda c: c.join("a", tokens=["b"]), TypeError, r"tokens must be tuple\[int, ...\]"),
        (lambda c: c.renew(("2",)), TypeError, "lease must be a whole number, not '2'"),
        (lambda c: c.grant(10**30), OverflowError, "ttl_ms is out of range"),
        (lambda c: c.txn(then=[do.revoke(-(10**5000))]), OverflowError, "lease is out of range"),
        (lambda c: c.lease_info(10**30), OverflowError, "lease is out of range"),
        (lambda c: c.renew((1 << 70,)), OverflowError, "more than 63 bits"),
        (lambda c: c.put("a", "b", deadline_s=NAN), ValueError, "deadline_s is not a number"),
        (lambda c: c.get("a", deadline_s="5"), TypeError, "deadline_s must be a number"),
        (lambda c: c.put("a", "b", deadline_s=0), Unavailable, "Nothing was proposed"),
        (lambda c: c.get("a", deadline_s=-1), Unavailable, "Nothing was proposed"),
    ],
)
async def test_a_call_that_no_voter_could_read_fails_at_once_and_disturbs_no_other(
    call, error, why
):
    fake = FakeCluster(1, patient=True)
    async with fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("before", "")
        with pytest.raises(error, match=why):
            await call(client)
        await client.put("after", "")
        assert fake.connections == 1
        assert [submit.sequence for submit in fake.commands()] == [1, 2], "nothing else was sent"


async def test_bytes_of_any_kind_are_a_command():
    async with FakeCluster(1) as fake, open_driver(fake.config, folder(fake.config)) as driver:
        buffer = bytearray(put("a"))
        ticket = await driver.begin(buffer)
        buffer.clear()
        await driver.finish(ticket)
        await driver.submit(memoryview(put("b")))
        assert sorted(fake.machine.state.config) == ["a", "b"]


@pytest.mark.parametrize("wrong", [{"deadline_s": 0}, {"deadline_s": NAN}, {"in_flight_max": 0}])
async def test_a_client_that_could_do_nothing_is_refused(wrong):
    async with FakeCluster(1) as fake:
        with pytest.raises(ValueError, match=next(iter(wrong))):
            async with connect(fake.config, folder(fake.config), **wrong):
                pass


async def test_failed_refused_and_forgotten_have_their_names(monkeypatch):
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.submit(put("a"))
        real = fake.apply
        for status, error, why in (
            (OutcomeStatus.FAILED, Failed, "raised IndexError in slot 3. Its state is as before"),
            (OutcomeStatus.FORGOTTEN, Compacted, "no longer kept"),
        ):

            def changed(submit, status=status):
                outcome = real(submit)
                return type(outcome)(outcome.id, outcome.slot, status, b"IndexError")

            monkeypatch.setattr(fake, "apply", changed)
            with pytest.raises(error, match=why):
                await driver.submit(put("b"))
        monkeypatch.setattr(fake, "apply", real)
        fake.script = lambda _, s: RefusalReason.MALFORMED if s.kind == Kind.COMMAND else Do.APPLY
        with pytest.raises(Rejected, match="scripted"):
            await driver.submit(put("c"))
        fake.script = lambda _voter, _submit: Do.APPLY
        await driver.submit(put("d"))


async def test_reads_follow_the_leader_too_and_local_ones_ask_anybody():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")
        fake.leader = 2
        fake.cut(1)
        assert await client.get("a") is not None
        fake.leader = 0
        entry = await client.get("a", linearizable=False)
        assert entry is not None
        with pytest.raises(NoQuorum):
            await client.get("a", deadline_s=0.2)


async def test_metadata_verbs():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        first = await client.cas("k", 0, "1")
        with pytest.raises(Rejected) as caught:
            await client.cas("k", 0, "2")
        assert (caught.value.reason, caught.value.slot) == ("cas_failed", first.slot)
        await client.cas("k", first.slot, None)
        assert await client.get("k") is None
        for number in range(2500):
            await client.driver.begin(put(f"list/{number:04}"))
        listed = await client.list("list/")
        assert [entry.key for entry in listed] == [f"list/{n:04}" for n in range(2500)]

        lease = await client.grant(10_000)
        await client.join("m1", address="a:1", zone="z", attributes={"x": ""}, lease=lease.slot)
        await client.update("m1", state="draining")
        member = await client.member("m1")
        assert member is not None and member.state == "draining" and member.attributes == {"x": ""}
        await client.join("m2")
        assert (await client.owner("key")).replicas == ("m2",)
        assert [m.id for m in await client.members()] == ["m1", "m2"]
        assert [each.id for each in await client.leases()] == [lease.slot]
        await client.revoke(lease.slot)
        assert [m.id for m in await client.members()] == ["m2"]
        await client.leave("m2")
        with pytest.raises(Rejected):
            await client.leave("m2")


async def test_administration():
    async with FakeCluster(5) as fake, open_driver(fake.config, folder(fake.config)) as driver:
        fake.vote(1, 2, 3, 4, 5)
        await fake.stop(4)
        found = await driver.statuses(1.0)
        assert list(found) == [1, 2, 3, 4, 5] and isinstance(found[4], Unavailable)
        assert await driver.hand_over(3) == 3 == fake.leader
        assert await driver.hand_over(3) == 3
        await driver.submit(put("a"))
        assert await driver.snapshot_now(2) == fake.slot
        session = await driver.open_session()
        assert await driver.next_sequence(session) == 1
        await driver.close_session(session)
        assert await driver.next_sequence(session) == 0


async def test_a_refused_handover_says_why():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        fake.vote(1, 2, 3)
        fake.keeps_leadership = True
        for to in (3, 0):
            with pytest.raises(Rejected, match=r"voter 1 still leads. Nobody took over. `trex doc"):
                await driver.hand_over(to)


async def test_a_real_leader_explains_why_a_handover_failed(tmp_path):
    with some_cluster() as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader = (await here.leader()).config.voter
            stopped = leader % 3 + 1
            await here.stop(stopped)
            why = f"voter {leader} still leads. No other voter took over: voter {stopped} has not"
            with pytest.raises(Rejected, match=f"{why} been heard from"):
                await Driver(cluster, folder(cluster), SOON_S).hand_over(stopped)


async def test_a_client_used_in_another_event_loop_says_so_at_once():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "b")

        def elsewhere():
            with pytest.raises(Unavailable, match="opened in another event loop"):
                anyio.run(client.get, "a")

        await anyio.to_thread.run_sync(elsewhere)


def test_a_client_says_so_too_if_the_other_event_loop_is_in_the_same_thread():
    opened, asked = AsyncExitStack(), threading.Event()

    async def open_and_use():
        fake = await opened.enter_async_context(FakeCluster())
        client = await opened.enter_async_context(connect(fake.config, folder(fake.config)))
        await client.put("a", "b")
        return client

    with closing(asyncio.new_event_loop()) as own, closing(asyncio.new_event_loop()) as other:
        client = own.run_until_complete(open_and_use())
        try:
            with pytest.raises(Unavailable, match="opened in another event loop"):
                other.run_until_complete(client.put("a", "c"))
            moved, runs = threading.Thread(target=own.run_forever), threading.Event()
            moved.start()
            try:
                own.call_soon_threadsafe(lambda: (runs.set(), asked.wait(30)))
                assert runs.wait(30)
                with pytest.raises(Unavailable, match="opened in another event loop"):
                    other.run_until_complete(client.put("a", "d"))
            finally:
                asked.set()
                own.call_soon_threadsafe(own.stop)
                moved.join()
        finally:
            own.run_until_complete(opened.aclose())


async def test_a_cancelled_command_may_be_applied_or_surely_not():
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        fake.leader = 0
        with anyio.move_on_after(0.05):
            await driver.submit(put("never sent"))
        assert not driver.uncertain
        fake.leader = 1
        await driver.submit(put("a"))
        fake.script = lambda _voter, _submit: Do.MUTE
        async with anyio.create_task_group() as group:
            seen = len(fake.seen)
            group.start_soon(driver.submit, put("sent"))
            await fake.until(lambda: len(fake.seen) > seen)
            group.cancel_scope.cancel()
        assert driver.uncertain
        fake.script = lambda _voter, _submit: Do.APPLY
        fake.cut(1)


@pytest.mark.parametrize(
    ("ask", "uncertain"),
    [
        (lambda driver: driver.change_seats((), (3,), 0), True),
        (lambda driver: driver.renew((7,)), True),
        (lambda driver: driver.snapshot_now(1), True),
        (lambda driver: driver.query(b"unread"), False),
        (lambda driver: driver.status(1), False),
    ],
)
async def test_what_a_cancelled_request_asked_for_may_still_be_done(monkeypatch, ask, uncertain):
    async with FakeCluster() as fake, open_driver(fake.config, folder(fake.config)) as driver:
        await driver.settled_slot()
        sent, answer = anyio.Event(), fake._answer

        def mute(voter, request):
            if isinstance(request, StatusRequest) and uncertain:
                return answer(voter, request)
            sent.set()
            return None

        monkeypatch.setattr(fake, "_answer", mute)
        async with anyio.create_task_group() as group:
            group.start_soon(ask, driver)
            await sent.wait()
            group.cancel_scope.cancel()
        assert driver.uncertain is uncertain
        fake.cut(1)


# --- leases ---------------------------------------------------------------------------------


async def test_one_renewal_covers_all_leases_of_a_client(monkeypatch):
    clock = HeldClock(monkeypatch)
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        async with client.lease(90_000) as one, client.lease(60_000) as two:
            clock.now_s += 21  # the shorter is due
            await fake.until(lambda: (one.id, two.id) in fake.renewals)
            assert one.ensure() == one.id and two.held
        assert len(fake.machine.state.leases) == 0


async def test_more_leases_than_one_request_may_name_are_renewed_in_several():
    many = tuple(range(1, RENEW_LEASES_MAX + 3))
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        fake.alive = lambda leases: leases[1:]
        assert await client.renew(many + many) == many[1:RENEW_LEASES_MAX] + many[-1:]
        assert fake.renewals == [many[:RENEW_LEASES_MAX], many[RENEW_LEASES_MAX:]]


async def test_a_lease_the_cluster_dropped_is_lost_at_once(monkeypatch):
    clock = HeldClock(monkeypatch)
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "b")
        async with client.lease(60_000) as lease:
            fake.alive = lambda _: ()
            clock.now_s += 21
            await lease.lost.wait()
            with pytest.raises(Fenced):
                lease.ensure()


@pytest.mark.parametrize("is_silent", [True, False])
async def test_a_lease_nobody_renews_is_lost_before_its_time(monkeypatch, is_silent):
    """On a clock that goes on only while the keeper waits, or a renewal does."""
    slept_s, clock = keeper.SLEPT_S, HeldClock(monkeypatch)
    began_s = clock.now_s = 100.0

    def waiting(wait_s):
        clock.now_s += wait_s
        return anyio.move_on_after(0)

    async def renew(_leases, deadline_s):
        waiting(deadline_s if is_silent else 0)
        raise Unavailable("no answer")

    monkeypatch.setattr(keeper, "SLEPT_S", slept_s)
    timed = SimpleNamespace(Event=anyio.Event, CancelScope=anyio.CancelScope, move_on_after=waiting)
    monkeypatch.setattr(keeper, "anyio", timed)
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        monkeypatch.setattr(client.driver, "renew", renew)
        async with client.lease(1000) as lease:
            await lease.lost.wait()
            assert not lease.held
        assert clock.now_s - began_s == pytest.approx(1 - fake.config.timing.lease_drift_ms / 1000)


async def test_a_lease_shorter_than_the_drift_is_refused():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        with pytest.raises(ValueError, match="lease_drift_ms"):
            async with client.lease(400):
                pytest.fail("it could never be relied on")


# --- threads --------------------------------------------------------------------------------


async def test_the_blocking_client_serves_threads_and_leaves_none():
    async with FakeCluster() as fake:
        before = threading.active_count()

        def work() -> tuple[int, int]:
            with connect_blocking(fake.config, folder(fake.config)) as client:
                threads = [
                    threading.Thread(target=client.put, args=(f"k{n}", "v")) for n in range(8)
                ]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
                with client.lease(60_000) as lease:
                    assert lease.ensure() == lease.id
                with pytest.raises(Rejected):
                    client.delete("nothing")
                return len(client.list()), client.members().slot

        count, slot = await anyio.to_thread.run_sync(work)
        assert count == 8 and slot > 8
        assert threading.active_count() <= before + 1, "the worker of this test itself"


async def test_a_blocking_client_is_closed_with_its_last_reference_or_by_hand():
    async with FakeCluster() as fake:

        def work():
            for close in (True, False):
                client = connect_blocking(fake.config, str(folder(fake.config)))
                client.put("a", "b")
                (thread,) = (each for each in threading.enumerate() if each.name == "trex-client")
                if close:
                    client.close()
                    client.close()
                    with pytest.raises(Unavailable, match="is closed"):
                        client.get("a")
                del client
                thread.join(10)
                assert not thread.is_alive()

        await anyio.to_thread.run_sync(work)
        assert [submit.kind for submit in fake.log].count(Kind.CLOSE) == 2


async def test_nothing_that_runs_on_the_loop_of_a_blocking_client_ends_it():
    async with FakeCluster() as fake:

        def work():
            with connect_blocking(fake.config, folder(fake.config)) as client:

                async def leave():
                    raise SystemExit(3)

                async def wait_for_itself():
                    client.put("a", "b")

                with pytest.raises(SystemExit):
                    client.run(leave)
                with pytest.raises(RuntimeError, match="would deadlock"):
                    client.run(wait_for_itself)
                return client.put("a", "b").slot

        assert await anyio.to_thread.run_sync(work) == 2


async def test_calls_under_way_end_when_a_blocking_client_is_closed():
    async with FakeCluster() as fake:
        fake.script = lambda _, submit: Do.APPLY if submit.kind == Kind.OPEN else Do.MUTE
        ended = []

        def call(work, *arguments):
            try:
                work(*arguments)
            except TrexError as error:
                ended.append(type(error))

        def use():
            client = connect_blocking(fake.config, folder(fake.config), deadline_s=600)
            calls = [
                threading.Thread(target=call, args=(client.put, "a", "b")),
                threading.Thread(target=call, args=(client.run, anyio.sleep_forever)),
            ]
            for each in calls:
                each.start()
            anyio.from_thread.run(fake.until, lambda: len(fake.seen) == 2)
            client.close()
            for each in calls:
                each.join(10)

        await anyio.to_thread.run_sync(use)
        assert sorted(each.__name__ for each in ended) == ["CallBrokenOffError", "OutcomeUnknown"]


async def test_garbage_from_a_voter_is_survived():
    async with FakeCluster() as fake:

        async def rubbish(_reader, writer) -> None:
            writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n" * 10)

        async with StreamServer(rubbish) as garbage:
            await fake.stop(1)
            fake._ports[1] = garbage.port
            fake.leader = 2
            async with open_driver(fake.config, folder(fake.config)) as driver:
                for _ in range(5):
                    await driver.submit(put("a"))
                with pytest.raises(Unavailable, match="does not speak"):
                    await driver.status(1)


class Wire:
    """What a link writes to, without a network."""

    def __init__(self, link):
        self.written = []
        self.aborted = False
        link.connection_made(self)

    def get_extra_info(self, name):
        """It has no socket."""

    def write(self, data):
        self.written.append(data)

    def abort(self):
        self.aborted = True

    def is_closing(self):
        return self.aborted


async def test_a_caller_that_is_cancelled_just_when_it_is_connected_leaves_no_connection(
    monkeypatch,
):
    wires = []

    async def connect_and_wait(link, *_, **__):
        wires.append(Wire(link()))
        await anyio.sleep_forever()

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", connect_and_wait)
    monkeypatch.setattr(link_module, "look_at", lambda _: None)
    entry = VoterEntry(1, "127.0.0.1", 1, 2, 3, "")
    credentials = SimpleNamespace(client=None, holder=None, why_unanswered="")
    with pytest.raises(_LinkLost, match="no connection in 0 s"):
        async with link_module._linked(entry, CLUSTER_ID, credentials, 0):
            pytest.fail("nobody is there")
    assert wires[0].aborted


async def test_part_of_a_reply_is_a_sign_of_life_and_silence_is_none():
    link = _Link(CLUSTER_ID)
    Wire(link)
    page = Answer(7, 3, b"x" * 1000)
    data = frame(Identity(CLUSTER_ID), Channel.CLIENT, encode_body(page))
    link.data_received(data[:500])
    assert await link.receive(0.0) is None, "nothing came since it was asked"
    async with anyio.create_task_group() as group:
        heard = []

        async def hear() -> None:
            heard.append(await link.receive())
            heard.append(await link.receive())

        group.start_soon(hear)
        await anyio.wait_all_tasks_blocked()
        link.data_received(data[500:700])
        await anyio.wait_all_tasks_blocked()
        assert heard == [[]]
        link.data_received(data[700:] + data)
    assert heard == [[], [page, page]]


async def test_a_link_whose_other_end_does_not_read_sends_no_more_until_it_does():
    link = _Link(CLUSTER_ID)
    wire = Wire(link)
    await link.send([StatusRequest(1), StatusRequest(2)])
    assert len(wire.written) == 1, "what is sent at once is one write"
    link.pause_writing()
    async with anyio.create_task_group() as group:
        group.start_soon(link.send, [StatusRequest(3)])
        await anyio.wait_all_tasks_blocked()
        assert len(wire.written) == 1
        link.resume_writing()
    assert len(wire.written) == 2


async def test_a_link_that_is_lost_lets_both_sides_know_and_gives_what_it_heard_before():
    link = _Link(CLUSTER_ID)
    wire = Wire(link)
    link.pause_writing()
    last = Answer(7, 3, b"")
    lost = []

    async def send() -> None:
        with pytest.raises(_LinkLost, match="closed the connection"):
            await link.send([StatusRequest(1)])
        lost.append("send")

    async with anyio.create_task_group() as group:
        group.start_soon(send)
        await anyio.wait_all_tasks_blocked()
        link.data_received(frame(Identity(CLUSTER_ID), Channel.CLIENT, encode_body(last)))
        link.connection_lost(None)
    assert lost == ["send"] and wire.written == []
    assert await link.receive() == [last]
    with pytest.raises(_LinkLost, match="closed the connection"):
        await link.receive()


async def test_a_link_that_speaks_of_something_else_is_cut():
    link = _Link(CLUSTER_ID)
    wire = Wire(link)
    link.data_received(frame(Identity(bytes(16)), Channel.CLIENT, b""))
    assert wire.aborted
    with pytest.raises(_LinkLost, match="does not speak the protocol of this cluster"):
        await link.receive()
