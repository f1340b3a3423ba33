"""``client.registered``: a member that comes back after a lost lease, and takes no other's id."""

from __future__ import annotations

import itertools
import queue

import anyio
import pytest
from msgspec.structs import replace

from tests.client.test_locks import LONG_MS, client_of, here  # noqa: F401 - a fixture
from tests.helpers.credentials import issue
from tests.voters.held_clock import HeldClock
from tests.voters.here import SOON_S
from trex_paxos.client.holding import plain
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import LeaseGrant, Txn
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.voters import (
    Fenced,
    NoQuorum,
    NotGranted,
    OutcomeUnknown,
    Rejected,
    Unauthorized,
    connect,
)

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.anyio
ID = "cache/7"
FIELDS = {
    "address": "10.0.0.7:9000", "zone": "a", "weight": 2, "state": "up",
    "attributes": {"rack": "3"}, "tokens": (5, 9),
}  # fmt: skip


def fields_of(member):
    return {name: getattr(member, name) for name in FIELDS}


def events(caplog):
    return [event_of(each) for each in caplog.records if each.name == "trex.client.leases"]


def limited(here):
    folder = issue(here.cluster, Grant("cache", "writer", ("cache/",), ("shared/",)))
    return connect(here.cluster, folder, deadline_s=SOON_S)


async def is_back(kept, losses=0):
    assert await kept.wait_lost(losses, deadline_s=SOON_S) == losses + 1
    await kept.wait_joined(deadline_s=SOON_S)


def signal_of_wait(client, monkeypatch):
    """An event that is set when ``client`` next waits for a change."""
    waits, changed = anyio.Event(), client.driver.changed
    monkeypatch.setattr(client.driver, "changed", lambda *given: waits.set() or changed(*given))
    return waits


@pytest.fixture
def clock(monkeypatch):
    held = HeldClock(monkeypatch)
    monkeypatch.setattr(plain, "clock_s", lambda: held.now_s)
    return held


@pytest.mark.parametrize("opened", [client_of, limited])
async def test_it_joins_again_after_a_lost_lease_and_leaves_at_the_end(here, caplog, opened):
    told = []

    async def lost(kept):
        told.append((kept.joined, await admin.member(ID)))

    async with client_of(here) as admin, opened(here) as client:
        async with client.registered(
            ID, ttl_ms=LONG_MS, on_lost=lost, on_joined=lambda it: told.append(it.lease), **FIELDS
        ) as kept:
            first = kept.lease
            assert kept.joined and await kept.wait_lost(deadline_s=0) == 0
            await admin.revoke(first)
            await is_back(kept)
            member = await admin.member(ID)
            assert fields_of(member) == FIELDS and kept.joined and kept.error is None
            assert (member.lease, member.updated_slot) == (kept.lease, kept.slot)
        assert told == [first, (False, None), kept.lease]
        assert await admin.member(ID) is None and not kept.joined
        with pytest.raises(Fenced, match="has ended"):
            await kept.wait_joined()
    assert events(caplog) == ["client.member.lost", "client.member.joined"]
    assert ID in caplog.text


async def test_its_own_member_moves_from_a_lease_that_only_seemed_lost(here, clock):
    async with client_of(here) as client, client.registered(ID, ttl_ms=LONG_MS) as kept:
        before = await client.member(ID)
        clock.now_s += LONG_MS / 1000
        assert not kept.joined
        await is_back(kept)
        after = await client.member(ID)
        assert after.joined_slot == before.joined_slot and after.lease == kept.lease != before.lease


@pytest.mark.parametrize(
    ("given", "last", "back"),
    [("up", "draining", "draining"), ("joining", "up", "joining"), ("down", "up", "up")],
)
async def test_it_comes_back_as_it_was_but_joins_as_it_began(here, monkeypatch, given, last, back):
    async with client_of(here) as client:
        waits = signal_of_wait(client, monkeypatch)
        async with client.registered(ID, ttl_ms=LONG_MS, state=given) as kept:
            await waits.wait()
            has_seen = signal_of_wait(client, monkeypatch)
            await client.update(ID, state=last, weight=3)
            await has_seen.wait()
            await client.revoke(kept.lease)
            await is_back(kept)
            member = await client.member(ID)
            assert (member.state, member.weight) == (back, 3)


async def test_a_member_that_was_removed_stays_out(here):
    async with limited(here) as client:
        async with client.registered(ID, ttl_ms=LONG_MS) as kept:
            await client.leave(ID)
            assert await kept.wait_lost(deadline_s=SOON_S) == 1 and not kept.joined
            for wait in (kept.wait_joined, lambda: kept.wait_lost(1)):
                with pytest.raises(Fenced, match="was removed"):
                    await wait()
            await client.join(ID)
        assert await client.member(ID) is not None


@pytest.mark.parametrize("has_left", [False, True])
async def test_a_member_without_a_lease_keeps_a_stalled_process_out(here, monkeypatch, has_left):
    monkeypatch.setattr(plain.Registrar, "_watch", lambda *_: anyio.sleep_forever())
    async with (
        client_of(here) as admin,
        client_of(here) as client,
        client.registered(ID, ttl_ms=LONG_MS) as kept,
    ):
        if not has_left:
            await admin.update(ID, state="down", lease=0)
        await admin.revoke(kept.lease)
        if has_left:
            await admin.join(ID, state="down")
        waits = signal_of_wait(client, monkeypatch)
        kept._held.lost.set()  # it goes on
        with anyio.fail_after(SOON_S):
            await waits.wait()
        assert not kept.joined and (await admin.member(ID)).state == "down"
        await admin.leave(ID)
        await is_back(kept)


@pytest.mark.parametrize("level", [3, 4])
async def test_a_limited_writer_leaves_at_a_level_that_keeps_its_lease(here, level):
    async with client_of(here) as admin, limited(here) as client:
        await admin.put("ready", "")
        for each in here.running.values():
            machine = each.replica.machine
            machine.state = replace(machine.state, level=level)
        async with client.registered(ID, ttl_ms=LONG_MS) as kept, client.lock(ID, ttl_ms=LONG_MS):
            with pytest.raises(Unauthorized, match="level 5 if it holds members"):
                await client.revoke(kept.lease)
        assert await admin.member(ID) is None and not await admin.locks()


async def test_a_restart_waits_for_the_lease_of_the_earlier_process(here, monkeypatch):
    async with client_of(here) as client, anyio.create_task_group() as group:
        old = (await client.grant(LONG_MS)).slot
        await client.join(ID, address="old", lease=old)
        waits = signal_of_wait(client, monkeypatch)

        async def expire():
            await waits.wait()
            assert (await client.member(ID)).lease == old
            await client.revoke(old)

        group.start_soon(expire)
        async with client.registered(ID, ttl_ms=LONG_MS, address="new"):
            assert (await client.member(ID)).address == "new"


async def test_the_id_of_another_is_never_taken(here, monkeypatch):
    monkeypatch.setattr(plain, "EXPIRY_S", -LONG_MS / 1000)
    async with client_of(here) as client, client.registered(ID, ttl_ms=LONG_MS) as first:
        await client.join("for-good")
        for member, why in ((ID, "of another process"), ("for-good", "without a lease")):
            with pytest.raises(Rejected, match=why) as refused:
                async with client.registered(member, ttl_ms=LONG_MS):
                    pass
            assert refused.value.reason == "exists"
        assert first.joined and (await client.member(ID)).updated_slot == first.slot


async def test_it_waits_while_another_has_its_id_and_does_not_remove_that_one(here):
    async with client_of(here) as admin, limited(here) as client:
        async with client.registered(ID, ttl_ms=LONG_MS) as kept:
            await client.update(ID, lease=0)
            await kept.wait_lost(deadline_s=SOON_S)
            with pytest.raises(NotGranted, match="keeps trying"):
                await kept.wait_joined(deadline_s=0.05)
            await client.leave(ID)
            await kept.wait_joined(deadline_s=SOON_S)
            await admin.join("other/1", lease=kept.lease)
            with pytest.raises(Unauthorized):  # so at its end it has to remove the member by name
                await client.revoke(kept.lease)
            await client.update(ID, lease=0)
        assert [each.lease for each in await admin.members() if each.id == ID] == [0]


async def test_a_member_that_changes_hands_during_the_move_is_left_alone(here, monkeypatch, clock):
    async with client_of(here) as client, client.registered(ID, ttl_ms=LONG_MS) as kept:
        grant, waits = client.grant, anyio.Event()

        async def late(*given, **more):
            await client.update(ID, lease=0)
            return await grant(*given, **more)

        monkeypatch.setattr(client, "grant", late)
        taken = plain._taken
        monkeypatch.setattr(plain, "_taken", lambda found: waits.set() or taken(found))
        clock.now_s += LONG_MS / 1000
        with anyio.fail_after(SOON_S):
            while not (waits.is_set() or (kept.losses and kept.joined)):
                await client.members()
        assert (await client.member(ID)).lease == 0


@pytest.mark.parametrize("kind", [LeaseGrant, Txn])
@pytest.mark.parametrize("is_applied", [False, True])
async def test_it_joins_again_through_failures(here, monkeypatch, caplog, kind, is_applied):
    monkeypatch.setattr(plain, "PAUSE_S_MIN", 0.001)
    async with limited(here) as client, client_of(here) as admin:
        execute, failures = client.execute, [3]

        async def failing(command, **more):
            if not isinstance(command, kind) or not failures[0]:
                return await execute(command, **more)
            failures[0] -= 1
            if not is_applied:
                raise NoQuorum("no leader")
            await execute(command, **more)
            raise OutcomeUnknown("no answer", None, "")

        async with client.registered(ID, ttl_ms=LONG_MS, on_lost=lambda _: 1 / 0) as kept:
            monkeypatch.setattr(client, "execute", failing)
            await admin.revoke(kept.lease)
            await is_back(kept)
            assert (await admin.member(ID)).lease == kept.lease and failures == [0]
    said = [event.removeprefix("client.member.") for event in events(caplog)]
    assert said == ["lost", "callback_failed", "waiting", "joined"]


async def test_a_first_join_of_unknown_outcome_leaves_no_member(here, monkeypatch):
    monkeypatch.setattr(plain, "RELEASE_S", SOON_S)
    async with client_of(here) as client:
        txn = client.txn

        async def unanswered(**given):
            await txn(**given)
            raise OutcomeUnknown("no answer", None, "")

        monkeypatch.setattr(client, "txn", unanswered)
        with pytest.raises(OutcomeUnknown):
            async with client.registered(ID, ttl_ms=LONG_MS):
                pass
        assert await client.member(ID) is None


async def test_a_lease_that_ends_before_the_first_join_is_replaced(here, monkeypatch):
    async with client_of(here) as client:
        grant = client.grant

        async def lapsed(*given, **more):
            monkeypatch.setattr(client, "grant", grant)
            done = await grant(*given, **more)
            await client.revoke(done.slot)
            return done

        monkeypatch.setattr(client, "grant", lapsed)
        async with client.registered(ID, ttl_ms=LONG_MS) as kept:
            assert kept.joined and not kept.losses


async def test_a_refused_certificate_is_reported_to_a_program_that_waits(here, monkeypatch):
    async def refused(*_, **__):
        raise Unauthorized("revoked")

    async with client_of(here) as client, client.registered(ID, ttl_ms=LONG_MS) as kept:
        monkeypatch.setattr(client, "grant", refused)
        await client.revoke(kept.lease)
        with pytest.raises(Unauthorized, match="revoked"):
            await is_back(kept)


@pytest.mark.parametrize("opened", [client_of, limited])
async def test_no_member_is_left_behind_wherever_it_is_cancelled(here, monkeypatch, opened):
    monkeypatch.setattr(plain, "RELEASE_S", SOON_S)
    async with opened(here) as client:
        steps = {"left": 0}

        def counted(call):
            async def step(*given, **more):
                count()
                result = await call(*given, **more)
                count()
                await anyio.lowlevel.checkpoint()
                return result

            return step

        def count():
            steps["left"] -= 1
            if not steps["left"]:
                scope.cancel()

        for name in ("begin", "_finish", "query"):
            monkeypatch.setattr(client.driver, name, counted(getattr(client.driver, name)))
        for at in itertools.count(1):
            steps["left"] = at
            with anyio.CancelScope() as scope:
                async with client.registered(ID, ttl_ms=LONG_MS):
                    pass
            steps["left"] = -1
            assert await client.member(ID) is None, at
            if not scope.cancel_called:
                break
        assert at > 12


async def test_bad_input_is_refused_and_an_error_in_the_block_leaves(here):
    async with limited(here) as client:
        for error, member, given in (
            (ValueError, ID, {"ttl_ms": 750}),
            (TypeError, ID, {"weight": "2"}),
            (Rejected, ID, {"weight": 0}),
            (Unauthorized, "billing/1", {}),
            (ZeroDivisionError, ID, {}),
        ):
            with pytest.raises(error):
                async with client.registered(member, **{"ttl_ms": LONG_MS} | given):
                    _ = 1 / 0
        assert not await client.members()


async def test_a_joining_member_whose_callback_fails_shows_that_and_tries_again(here, monkeypatch):
    monkeypatch.setattr(plain, "AGAIN_S_MAX", 0.01)
    is_mended, has_fetched = False, anyio.Event()

    def fetch(_kept):
        if not is_mended:
            raise OSError("the disk is full")
        has_fetched.set()

    async with (
        client_of(here) as client,
        client.registered(ID, ttl_ms=LONG_MS, state="joining", on_joined=fetch) as kept,
    ):
        version = await client.wait_changed(failure_key(ID), 0, deadline_s=SOON_S)
        assert (await client.get(failure_key(ID))).value == "OSError: the disk is full"
        assert isinstance(kept.failure, OSError)
        is_mended = True
        with anyio.fail_after(SOON_S):
            await has_fetched.wait()
        await client.wait_changed(failure_key(ID), version, deadline_s=SOON_S)
        assert await client.get(failure_key(ID)) is None and kept.failure is None


async def test_a_plain_lease_logs_its_loss_and_nothing_else(here, caplog, clock):
    async with client_of(here) as client:
        async with client.lease(LONG_MS):
            pass
        assert not events(caplog)
        async with client.lease(LONG_MS) as held:
            clock.now_s += LONG_MS / 1000
    assert events(caplog) == ["client.lease.lost"] and f"lease={held.id}" in caplog.text


def test_a_program_with_threads_may_call_its_client_in_a_callback(trex_cluster, trex_client):
    told = queue.Queue()

    def tell(kept):
        told.put((kept.joined, trex_client.member(ID) is not None))

    block = trex_client.registered(ID, ttl_ms=LONG_MS, on_joined=tell, on_lost=tell, **FIELDS)
    with block as kept:
        assert told.get(timeout=SOON_S) == (True, True)
        trex_cluster.end_lease(kept.lease)
        assert kept.wait_lost(deadline_s=SOON_S) == kept.losses == 1
        kept.wait_joined(deadline_s=SOON_S)
        assert [told.get(timeout=SOON_S) for _ in "12"] == [(False, False), (True, True)]
        member = trex_client.member(kept.member)
        assert fields_of(member) == FIELDS and member.updated_slot == kept.slot
    assert trex_client.member(ID) is None and kept.error is None
