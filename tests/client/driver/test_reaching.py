"""Reaching voters that are far away, slow or silent, or that refuse the certificate."""

from __future__ import annotations

import asyncio
import gc
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import anyio
import msgspec
import pytest

from tests.helpers.credentials import folder
from tests.helpers.stream_server import StreamServer
from tests.voters.fake_gateway import CLUSTER_ID, Do, FakeCluster
from trex_paxos.client.driver import admin
from trex_paxos.client.driver.connection import _Link, _LinkLost
from trex_paxos.client.driver.dialer import Dialer
from trex_paxos.core.wire.messages import Era, Eras, Seat, Status, StatusRequest
from trex_paxos.voters import OutcomeUnknown, Unauthorized, Unavailable, connect

pytestmark = pytest.mark.anyio
NEVER_S = 3600
"""A deadline that no test reaches."""
ONE_WAY_S = 0.3
"""A round trip takes longer than the half second after which clients leave a fake voter."""


@asynccontextmanager
async def from_afar(config, voters):
    """``config``, with a slow network in front of ``voters``."""
    loop = asyncio.get_running_loop()

    async def carry(reader, writer):
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                loop.call_later(
                    ONE_WAY_S, lambda data=data: writer.is_closing() or writer.write(data)
                )
        loop.call_later(2 * ONE_WAY_S, writer.close)

    async def serve(port, reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))
        finally:
            far_writer.transport.abort()

    async with AsyncExitStack() as stack:
        entries = []
        for entry in config.voters:
            port = entry.client_port
            if entry.id in voters:
                server = await stack.enter_async_context(StreamServer(partial(serve, port)))
                port = server.port
            entries.append(msgspec.structs.replace(entry, client_port=port))
        yield msgspec.structs.replace(config, voters=tuple(entries))


@pytest.mark.parametrize("far", [{1, 2, 3}, {1}], ids=["all", "the leader"])
async def test_distant_voters_need_only_a_longer_deadline(far):
    async with (
        FakeCluster() as fake,
        from_afar(fake.config, far) as config,
        connect(config, folder(fake.config), deadline_s=40) as client,
    ):
        fake.eras = Eras(Era(0, 1, 0, tuple(Seat(voter, voter) for voter in (1, 2, 3))))
        _, leader, _ = await asyncio.gather(
            client.put("a", "1"), client.driver.find_leader(), client.get("a", read="local")
        )
        assert leader.voter == 1 and len(fake.applied) == 1


async def test_the_wait_grows_for_a_command_that_takes_long_to_arrive():
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        fake.lag_s = 0.7
        await client.put("a", "1", deadline_s=40)
        fake.lag_s = 0


async def test_a_slow_attempt_goes_on_and_at_most_two_run_for_a_voter(monkeypatch):
    monkeypatch.setattr("trex_paxos.client.driver.dialer.AGAIN_SILENCES_MAX", 0)
    running, answer = [], anyio.Event()

    async def greet(place):
        running.append(mine := len(started))
        started.append(place)
        try:
            await (answer.wait() if mine == 0 else anyio.sleep_forever())
            return _Link(CLUSTER_ID), "status"
        finally:
            running.remove(mine)

    started = []
    async with anyio.create_task_group() as group:
        dialer = Dialer(group, greet, 0.001)
        for _ in range(5):
            with pytest.raises(_LinkLost, match="does not answer"), await dialer.dial("slow"):
                pytest.fail("it has not answered")
        await anyio.wait_all_tasks_blocked()
        assert running == [0, 4]
        dialer._silence_s = NEVER_S
        answer.set()
        attempt = await dialer.dial("next")
        with attempt as (_, status):
            assert (attempt.place, status) == ("slow", "status")
        dialer.cancel()
        await anyio.wait_all_tasks_blocked()
        assert running == []
        group.cancel_scope.cancel()


async def test_a_silent_minority_does_not_take_the_whole_deadline(monkeypatch):
    monkeypatch.setattr(admin, "POLL_S", 0.001)  # too short for any voter: it must grow
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        fake.vote(1, 2, 3)
        fake.silent = {3}
        found = await client.driver.statuses(NEVER_S, 0)
        assert [type(each) for each in found.values()] == [Status, Status, Unavailable]
        assert (await client.driver.find_leader(30)).voter == 1


@pytest.mark.parametrize("down", ["none", "stopped", "silent"])
async def test_a_revoked_certificate_is_reported_at_once(down):
    async with (
        FakeCluster() as fake,
        connect(fake.config, folder(fake.config), deadline_s=NEVER_S) as client,
    ):
        fake.revoked, fake.silent = True, {2} if down == "silent" else set()
        if down == "stopped":
            await fake.stop(2)

        async def refused(call):
            with pytest.raises(Unauthorized, match="was revoked"):
                await call

        calls = (
            client.put("a", "1"),
            client.get("a"),
            client.get("a", read="local"),
            client.wait_changed("a", 0),
            client.lock("l").__aenter__(),
            client.hand_over(),
            client.driver.statuses(),
        )
        with anyio.fail_after(30):
            await asyncio.gather(*map(refused, calls))


async def test_a_command_that_was_sent_before_the_revocation_stays_unknown():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")

        def revoke(_voter, _submit):
            fake.revoked = True
            return Do.APPLY_CUT

        fake.script = revoke
        with anyio.fail_after(30), pytest.raises(OutcomeUnknown, match="was revoked") as unknown:
            await client.put("a", "2", deadline_s=NEVER_S)
        with anyio.fail_after(30), pytest.raises(OutcomeUnknown, match="was revoked"):
            await client.resolve(unknown.value, deadline_s=NEVER_S)


async def test_resolve_waits_for_the_result_once_the_certificate_is_admitted_again():
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        await client.put("a", "1")

        def revoke(_voter, _submit):
            fake.revoked = True
            return Do.APPLY_CUT

        fake.script = revoke
        with anyio.fail_after(30), pytest.raises(OutcomeUnknown) as unknown:
            await client.put("a", "2", deadline_s=NEVER_S)
        applied_in = fake.slot
        fake.revoked, fake.script = False, lambda _voter, _submit: Do.APPLY
        assert (await client.resolve(unknown.value, deadline_s=30)).slot == applied_in


@pytest.mark.parametrize(
    "anyio_backend", [("asyncio", {"use_uvloop": each}) for each in (False, True)]
)
async def test_connections_that_end_at_any_moment_leave_no_traceback(caplog):
    async with FakeCluster(1) as fake, connect(fake.config, folder(fake.config)) as client:
        greet, place = client.driver._dispatcher.greet, fake.config.voter(1)
        for turns in range(24):
            task = asyncio.ensure_future(greet(place))
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            with suppress(asyncio.CancelledError):
                (await task)[0].close()
        link, _ = await greet(place)
        link.close()
        for number in range(10):  # asyncio logs from the fifth on
            link.write([StatusRequest(number)])
        await client.put("a", "1")
    gc.collect()
    assert [each.getMessage() for each in caplog.records if each.name == "asyncio"] == []
