"""Waits for members whose name several listeners have, or that go down meanwhile."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from msgspec.structs import replace

from tests.client.clients import client_of, wait_long_for_answers
from tests.client.test_plans import Asker
from tests.core.stream.reports import report
from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.client import wait_applied
from trex_paxos.core.request_errors import Behind
from trex_paxos.core.stream import roster
from trex_paxos.core.wire.messages import AppliedWait, LeaseHolder
from trex_paxos.listeners import open_listener
from trex_paxos.voters.server.listener_waits import ListenerWaits

pytestmark = pytest.mark.anyio


@pytest.fixture
async def here(tmp_path, monkeypatch):
    monkeypatch.setattr(roster, "REPORT_MS_MIN", 60)
    wait_long_for_answers(monkeypatch)
    with some_cluster(1) as cluster:
        async with Here(cluster, tmp_path) as voters:
            await voters.start()
            yield voters


@asynccontextmanager
async def listener_a(here):
    async with open_listener(here.cluster, folder(here.cluster, "listener"), name="a") as listener:
        yield listener


async def heard(here, condition):
    """Wait until the voter has a report for which ``condition`` holds."""
    entries = here.running[1]._roster._entries
    await here.until(lambda: any(condition(each.report) for each in entries.values()))


@pytest.mark.parametrize("on_lease", [True, False])
async def test_a_second_listener_does_not_answer_for_a_paused_one(here, monkeypatch, on_lease):
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(client_of(here))
        paused = await stack.enter_async_context(listener_a(here))
        lease = 0
        if on_lease:
            registration = await stack.enter_async_context(client.registered("a", ttl_ms=60_000))
            lease = registration.lease
        else:
            await client.join("a")
        await heard(here, lambda each: each.lease == lease)
        # From now on the listeners behave as those of two processes, of which the first is paused.
        monkeypatch.setattr("trex_paxos.listeners.reports.is_kept", lambda *_: False)
        with monkeypatch.context() as pause:
            pause.setattr(paused._reports, "_report", lambda **_: None)
            slot = (await client.put("key", "value")).slot
            await stack.enter_async_context(listener_a(here))
            await heard(here, lambda each: each.applied >= slot)
            with pytest.raises(Behind, match=r"a has not applied.*paused or killed.*takes 60 s"):
                await client.wait_applied(slot, deadline_s=0)
        await client.wait_applied(slot, deadline_s=SOON_S)


async def test_the_holder_of_the_lease_need_not_wait_for_a_paused_listener(here, monkeypatch):
    async with client_of(here) as client, listener_a(here) as paused:
        await heard(here, lambda each: each.name == "a")
        monkeypatch.setattr(paused._reports, "_report", lambda **_: None)
        async with listener_a(here), client.registered("a", ttl_ms=60_000) as registration:
            await heard(here, lambda each: each.lease == registration.lease)
            await client.wait_applied(registration.slot, deadline_s=0)


async def test_only_the_named_members_are_waited_for(here):
    async with client_of(here) as client:
        await client.join("a")
        slot = (await client.join("b")).slot
        with pytest.raises(Behind) as caught:
            await wait_applied.wait_applied(client, slot, deadline_s=0, only=["b", "gone"])
        assert caught.value.members == ("b",)
        await wait_applied.wait_applied(client, slot, deadline_s=0, only=[])


async def test_a_member_that_goes_down_ends_a_long_request(here, monkeypatch):
    monkeypatch.setattr(wait_applied, "REREAD_S", 0.0)
    asked = []

    async def behind(_voter, _slot, names, *_):
        asked.append(names)
        if len(asked) > 1:
            await client.update("a", state="down")
            await anyio.sleep_forever()
        return names

    async with client_of(here) as client:
        slot = (await client.join("a")).slot
        monkeypatch.setattr(client.driver, "behind", behind)
        with anyio.fail_after(SOON_S):
            await client.wait_applied(slot)
    assert asked == [("a",), ("a",)]


async def test_requests_that_differ_in_their_holders_are_answered_apart():
    waits = ListenerWaits(roster.Roster(), lambda: None)
    for_anybody, for_the_node = Asker(), Asker()
    waits.take(for_anybody, AppliedWait(1, 5, ("a",), 60_000))
    waits.take(for_the_node, AppliedWait(1, 5, ("a",), 60_000, (LeaseHolder(7, True),)))
    waits.heard(report("a", 1))
    assert (for_anybody.answers, for_the_node.answers) == ([()], [])
    waits.heard(replace(report("a", 2), lease=7))
    assert for_the_node.answers == [()]


async def test_a_wait_ends_when_the_listener_that_is_behind_leaves():
    known, asker = roster.Roster(), Asker()
    known.heard(report("a", 1, applied=4), 0)
    known.heard(report("a", 2, applied=5), 0)
    waits = ListenerWaits(known, lambda: None)
    waits.take(asker, AppliedWait(1, 5, ("a",), 60_000))
    assert not asker.answers
    waits.heard(report("a", 1, applied=4, leaving=True))
    assert asker.answers == [()]
