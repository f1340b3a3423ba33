"""``client.partitions``: the names of a group, the list of groups, and draining."""

from __future__ import annotations

import asyncio

import pytest

from tests.add_ons.partitions.crew import Crew
from tests.helpers.waiting import until_async
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Rejected, do

pytestmark = pytest.mark.anyio


@pytest.fixture
async def client():
    async with open_cluster() as cluster:
        yield await cluster.client()


async def test_names_come_and_go_while_workers_run(client):
    crew, partitions = Crew(), client.partitions
    async with crew.worker(client, "a"), crew.worker(client, "b"):
        assert await partitions.add("mail", ["acme", "ünï/😀", "acme"]) == 2
        await crew.reaches(a=1, b=1)
        assert await partitions.add("mail", "acme") == 0
        assert await partitions.add("mail", "globex") == 1
        assert await partitions.remove("mail", ["acme", "nobody"]) == 1
        await until_async(lambda: set(crew.running) == {"globex", "ünï/😀"})
        await partitions.remove("mail", ["globex", "ünï/😀"])
        await crew.reaches()


async def test_clients_that_add_at_once_lose_no_name(client):
    names = [[f"{first}-{n}" for n in range(300)] for first in range(3)]
    added = await asyncio.gather(*(client.partitions.add("mail", [*some, "x"]) for some in names))
    assert sum(added) == len((await client.partitions.info("mail")).partitions) == 901


async def test_names_beyond_a_limit_are_refused_whole(client, monkeypatch):
    monkeypatch.setattr(layout, "PARTITIONS_MAX", 300)
    await client.partitions.add("mail", "first")
    with pytest.raises(Rejected, match="quota: the group would have 301 names"):
        await client.partitions.add("mail", map(str, range(300)))
    for name in ("", "a\0", "x" * 257):
        with pytest.raises(ValueError, match="the name of a partition"):
            await client.partitions.add("mail", ["good", name])
    assert [each.name for each in (await client.partitions.info("mail")).partitions] == ["first"]


async def test_what_is_not_there_is_named(client):
    with pytest.raises(Rejected, match="there is no group 'mail'"):
        await client.partitions.remove("mail", "acme")
    async with Crew().worker(client, "a", count=1):
        with pytest.raises(Rejected, match="has no worker 'b'"):
            await client.partitions.drain("mail", "b")
        with pytest.raises(Rejected, match="has 1 numbered partitions"):
            await client.partitions.add("mail", "acme")


async def test_the_list_has_large_groups_and_no_keys_of_other_programs(client):
    await client.partitions.add("a", map(str, range(1100)))
    await client.partitions.add("a-b", "x")
    await client.partitions.add("c", "x")
    others = ("partitions/b", "partitions/b/group", "partitions/ /group")
    await client.txn(then=[do.put(key, "mine") for key in others])
    groups = await client.partitions.list()
    assert [(each.name, len(each.partitions)) for each in groups] == [
        ("a", 1100),
        ("a-b", 1),
        ("c", 1),
    ]
    with pytest.raises(Rejected, match="holds something else than a group"):
        await client.partitions.add("b", "x")


async def test_a_drained_worker_gets_nothing_also_after_a_restart(client):
    crew = Crew()
    async with crew.worker(client, "a", count=4):
        async with crew.worker(client, "b", count=4, grace_s=3600):
            await crew.reaches(a=2, b=2)
            await client.partitions.drain("mail", "b")
            assert "b" not in crew.shares
        async with crew.worker(client, "b", count=4):
            await crew.reaches(a=4)
            assert (await client.partitions.info("mail")).workers[1].state == "drained"
            assert await client.partitions.undrain("mail", "b")
            await crew.reaches(a=2, b=2)
            assert not await client.partitions.undrain("mail", "b")


async def test_a_group_is_announced_and_can_be_deleted_once_no_worker_runs(client, caplog):
    await client.partitions.add("mail", "acme ")
    await client.partitions.add("mail", "globex")
    assert caplog.text.count("`trex partitions delete mail`") == 1
    assert caplog.text.count("begins or ends with a space") == 1
    async with Crew().worker(client, "a"):
        with pytest.raises(Rejected, match="has workers"):
            await client.partitions.delete("mail")
    await client.partitions.delete("mail")
    assert not (await client.list("partitions/")).rows
    with pytest.raises(Rejected, match="there is no group"):
        await client.partitions.delete("mail")


async def test_end_hold_revokes_no_lease_that_holds_something_else(client):
    await client.partitions.add("mail", "acme")
    async with client.lease(60_000) as lease:
        await client.put("partitions/other/workers/w", "", lease=lease.id)
        for key, record in (
            ("workers/x", layout.Presence(lease.id, "", 1, 0, 0, 0)),
            ("owners/acme", layout.Owner("x", "", 0)),
        ):
            await client.put(f"partitions/mail/{key}", layout.text_of(record))
        with pytest.raises(Rejected, match="Nothing was revoked"):
            await client.partitions.end_hold("mail", "x")
        assert await client.lease_info(lease.id) and lease.held
