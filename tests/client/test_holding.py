"""``client.registered`` with a check or a grace time."""

from __future__ import annotations

import itertools
import socket

import anyio
import pytest
from msgspec.structs import replace

from tests.client.test_locks import LONG_MS, client_of, here  # noqa: F401 - a fixture
from tests.client.test_registration import ID, limited
from tests.helpers.waiting import until_async
from tests.voters.held_clock import HeldClock
from tests.voters.here import SOON_S
from trex_paxos.client.holding import holder
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.voters import Rejected, do

# ruff: noqa: F811 - the fixture
pytestmark = pytest.mark.anyio
KEPT = {"ttl_ms": LONG_MS, "grace_s": 600, "linger_s": 0}
FAST = {"check_interval_s": 0.005, "check_timeout_s": SOON_S}


class Application:
    def __init__(self):
        self.is_well = False
        self.calls = itertools.count()
        self.was_checked = anyio.Event()

    async def check(self):
        self.was_checked.set()
        if not self.is_well:
            raise OSError(f"error {next(self.calls)}")

    async def rounds(self, count):
        for _ in range(count):
            self.was_checked = anyio.Event()
            await self.was_checked.wait()


async def shown_as(client, why):
    with anyio.fail_after(SOON_S):
        while True:
            found = await client.member(ID)
            if found and marks_of(found) and (condition_of(found).why or "up") == why:
                return found
            await client.wait_changed(ID, found.updated_slot if found else 0, table="member")


@pytest.mark.parametrize(("opened", "grace_s"), [(client_of, None), (limited, 600)])
async def test_member_follows_its_check_and_rests(here, opened, grace_s):
    app, cleared = Application(), anyio.Event()
    options = KEPT | {"grace_s": grace_s, "check": app.check, "on_lost": lambda _: cleared.wait()}
    options |= FAST
    reasons = {}
    options["_on_event"] = reasons.setdefault
    async with opened(here) as client:
        async with client.registered(ID, **options) as kept:
            await app.rounds(5)
            await shown_as(client, "starting")
            app.is_well = True
            await shown_as(client, "up")
            assert kept.losses == 0
            app.is_well = False
            failing = await shown_as(client, "failing")
            assert marks_of(failing).error.startswith("OSError: error")
            await app.rounds(10)
            app.is_well = True
            await app.rounds(10)
            assert await client.member(ID) == failing, "on_lost has not returned"
            cleared.set()
            await shown_as(client, "up")
            assert reasons["client.member.check_failed"].startswith("OSError: error")
            assert reasons["client.member.check_passed"] == "the check passes"
            assert reasons["client.member.lost"] == f"member {ID!r} is failing"
            await kept.unlist()
            await shown_as(client, "stopped")
        assert (kept.losses, kept.error) == (1, None)
        assert (await client.member(ID) is None) == (grace_s is None)
        assert await client.lease_info(kept.lease) is None


@pytest.mark.parametrize("state", ["draining", "down"])
async def test_set_state_lasts_through_updates_and_a_restart(here, state):
    async with limited(here) as client:
        async with client.registered(ID, address="old:1", **KEPT) as first:
            await client.update(ID, state=state)
            await client.update(ID, attributes={"rack": "3"})
        async with client.registered(ID, address="new:1", **KEPT):
            found = await client.member(ID)
            assert (found.state, found.address, found.joined_slot) == (state, "new:1", first.slot)
            await client.drain(ID, undo=True)
            assert (await client.member(ID)).state == ("down" if state == "down" else "up")
        await client.update(ID, state="up")
        assert (await client.member(ID)).state == "down"


async def test_second_process_waits_for_the_lease_of_the_first(here):
    async with limited(here) as client, limited(here) as other:
        never = {"on_lost": lambda _: anyio.sleep_forever()}
        async with client.registered(ID, **never, **KEPT) as first:
            with pytest.raises(Rejected, match=f"lease {first.lease} of another process"):
                await other.registered(ID, deadline_s=5, **KEPT).__aenter__()
            async with other.registered(ID, wait=False, **KEPT) as second:
                await other.revoke(first.lease)
                await second.wait_joined(deadline_s=SOON_S)
                assert await first.wait_lost(deadline_s=SOON_S) == 1
                assert marks_of(await shown_as(other, "up")).lease == second.lease
                assert not first.joined


async def test_member_returns_after_its_grace_time_but_not_after_a_removal(here):
    is_gone = anyio.Event()
    options = KEPT | {"grace_s": 0.01, "on_lost": lambda _: is_gone.wait()}
    async with client_of(here) as client, client.registered(ID, **options) as kept:
        await client.revoke(kept.lease)
        with anyio.fail_after(SOON_S):
            while found := await client.member(ID):
                await client.wait_changed(ID, found.updated_slot, table="member")
        is_gone.set()
        await kept.wait_joined(deadline_s=SOON_S)
        await client.leave(ID)
        assert await kept.wait_lost(1, deadline_s=SOON_S) == 2
        assert kept.is_removed


async def test_drain_by_a_tool_that_knows_no_marks_lasts(here):
    async with client_of(here) as client:
        async with client.registered(ID, **KEPT):
            await client.execute(do.update(ID, attributes={}))
            await shown_as(client, "up")
            await client.execute(do.update(ID, state="draining"))
        assert marks_of(await client.member(ID)).set_state == "draining"


async def test_old_voter_is_named(here, monkeypatch):
    async with limited(here) as client:
        status = await client.driver.find_leader()

        async def statuses(*_):
            return {1: status, 2: replace(status, keeps_members=False)}

        monkeypatch.setattr(client.driver, "statuses", statuses)
        with pytest.raises(Rejected, match="voter 2 is too old"):
            await client.registered(ID, **KEPT).__aenter__()
        assert await client.member(ID) is None


async def test_lease_that_could_not_be_renewed_in_time_is_no_loss(here, monkeypatch):
    clock, app = HeldClock(monkeypatch), Application()
    monkeypatch.setattr(holder, "clock_s", lambda: clock.now_s)
    app.is_well = True
    options = KEPT | FAST | {"check": app.check}
    async with client_of(here) as client, client.registered(ID, **options) as kept:
        before = await shown_as(client, "up")
        clock.now_s += LONG_MS / 1000
        assert not kept.joined
        with anyio.fail_after(SOON_S):
            while not kept.joined:
                await app.rounds(1)
        assert (kept.losses, await client.member(ID)) == (0, before)


async def test_member_with_a_closed_port_is_not_suspect(here):
    async with client_of(here) as client:
        with socket.create_server(("127.0.0.1", 0), backlog=4096) as port:
            address = f"127.0.0.1:{port.getsockname()[1]}"
            options = KEPT | FAST | {"address": address, "check": f"tcp://{address}"}
            async with client.registered(ID, **options):
                await shown_as(client, "up")
                port.shutdown(socket.SHUT_RDWR)
                with anyio.fail_after(SOON_S):  # a check may have been reset before the refusals
                    while is_suspect(found := await shown_as(client, "failing")):
                        await client.wait_changed(ID, found.updated_slot, table="member")
                assert marks_of(found).error.startswith("out of order: ConnectionRefusedError")


async def test_strict_member_stands_by_and_an_unclear_result_is_reported_once(here):
    answers, events = ["primary"], []
    options = KEPT | FAST | {"grace_s": None, "strict": True, "check": lambda: answers[-1]}
    options["_on_event"] = lambda *event: events.append(event)
    async with client_of(here) as client, client.registered(ID, **options) as kept:
        await shown_as(client, "up")
        answers.append("")
        assert not is_suspect(await shown_as(client, "standby"))
        await until_async(lambda: kept.losses)
    assert [name for name, _ in events].count("client.member.check_unclear") == 1
    assert ("client.member.lost", f"member {ID!r} is standby") in events


async def test_strict_member_is_marked_and_has_room_for_as_many_attributes(here):
    answers, attributes = [True], {f"a{number}": "1" for number in range(57)}
    options = KEPT | FAST | {"grace_s": None, "strict": True, "check": lambda: answers[-1]}
    async with client_of(here) as client, client.registered(ID, attributes=attributes, **options):
        assert marks_of(await shown_as(client, "up")).strict
        answers.append(False)
        await shown_as(client, "standby")
        await client.update(ID, state="draining")
        assert len((await client.member(ID)).attributes) == 64


async def test_up_by_a_tool_that_knows_no_marks_ends_any_set_state(here):
    async with client_of(here) as client, client.registered(ID, **KEPT):
        for state in ("draining", "down", "joining"):
            await client.update(ID, state=state)
            done = await client.execute(do.update(ID, state="up"))
            await client.wait_changed(ID, done.slot, table="member", deadline_s=SOON_S)
            found = await client.member(ID)
            assert (found.state, marks_of(found).set_state) == ("up", "")


async def test_wrong_settings_of_a_check_are_refused(here):
    async with client_of(here) as client:
        for wrong in (
            {"check_interval_s": 0},
            {"check_timeout_s": float("nan")},
            {"check_failures": 0},
            {"check_failures": 1.5},
            {"strict": True, "grace_s": 5},
            {"strict": True, "check": None},
        ):
            with pytest.raises(ValueError, match=next(iter(wrong))):
                client.registered(ID, **{"check": bool} | wrong)
        with pytest.raises(ValueError, match="cannot be checked"):
            client.registered(ID, check="true")
