"""Which cause the error of a late call names, if the leader has given several."""

from __future__ import annotations

import anyio
import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.helpers.waiting import SOON_S, until_async
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.core.wire.messages import RefusalReason, Waits
from trex_paxos.voters import NoQuorum, connect

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("reason", "cause"),
    [(RefusalReason.DISK_FULL, "scripted"), (RefusalReason.BUSY, "committed nothing for 9 s")],
)
async def test_a_status_does_not_hide_that_the_disks_are_full(reason, cause):
    async with (
        FakeCluster(1, patient=True) as fake,
        connect(fake.config, folder(fake.config), deadline_s=SOON_S) as client,
    ):
        await client.put("a", "1")
        driver = client.driver

        def error_after_a_status():
            held_up = replace(fake.status(1, 0), waits=Waits(commit_ms=9_000))
            driver._dispatcher._connection._hear(held_up, 0.0)
            return str(driver._contact.not_done(0.0))

        fake.script = lambda _voter, _submit: reason
        ticket = await driver.begin(fake.applied[-1])
        await until_async(lambda: "scripted" in driver._contact.trouble)
        assert cause in error_after_a_status()

        fake.script = lambda _voter, _submit: Do.APPLY
        await driver.finish(ticket)
        assert "committed nothing for 9 s" in error_after_a_status()


@pytest.mark.parametrize("is_formed", [False, True])
async def test_the_error_asks_for_all_voters_only_before_the_first_election(is_formed):
    async with FakeCluster(3) as fake:
        fake.leader = 0
        if is_formed:
            fake.vote(1, 2, 3)
        async with connect(fake.config, folder(fake.config), deadline_s=SOON_S) as client:
            contact = client.driver._contact
            async with anyio.create_task_group() as group:
                group.start_soon(client.put, "a", "1")
                await until_async(lambda: "knows no leader" in contact.trouble)
                group.cancel_scope.cancel()
            error = contact.not_done(0.0)
    assert isinstance(error, NoQuorum)
    assert ("a majority of the voters" if is_formed else "needs all voters") in str(error)
