"""No update parts a checked member from its holder unseen."""

import pytest

from tests.helpers.waiting import until_async
from trex_paxos.health.gather.member_probe import read_members
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Rejected, do


@pytest.fixture
async def cluster():
    async with open_cluster() as cluster:
        client = await cluster.client()
        async with client.registered("a", address="a:1", grace_s=60, linger_s=0):
            yield cluster


async def test_another_address_or_lease_is_refused(cluster):
    client = await cluster.client()
    for fields in ({"address": "b:1"}, {"lease": (await client.grant(60_000)).slot}):
        with pytest.raises(Rejected, match="only its own process"):
            await client.update("a", **fields)
    await client.update("a", address="a:1", weight=2)
    assert (await client.member("a")).weight == 2


async def test_the_holder_puts_its_address_back(cluster):
    client, listener = await cluster.client(), await cluster.listener()
    await client.txn(then=[do.update("a", address="b:1")])
    await listener.barrier()
    await until_async(lambda: listener.pick("key").address == "a:1")


async def test_the_doctor_names_a_member_that_a_transaction_has_put_on_another_lease(cluster):
    client = await cluster.client()
    assert (await read_members(client)).unheld == ()
    await client.txn(then=[do.update("a", lease=(await client.grant(60_000)).slot)])
    assert (await read_members(client)).unheld == ("a",)
