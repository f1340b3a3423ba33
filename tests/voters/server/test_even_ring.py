"""A new cluster's first leader evens out the default ring. No other cluster's owners change."""

import asyncio
from functools import partial

import pytest

from tests.client.clients import client_of
from tests.voters.here import Here, here, some_cluster  # noqa: F401
from trex_paxos.add_ons import service_machine_for
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.rings.ring import TOKENS_PER_WEIGHT_KEY as KEY
from trex_paxos.service import command
from trex_paxos.testing import open_cluster
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser

# ruff: noqa: F811 - the fixture is imported
pytestmark = pytest.mark.anyio


@pytest.fixture
def voters(here):
    here.starts_empty = False
    return here


async def test_the_setting_precedes_a_member_that_waits_for_the_first_leader(voters):
    await voters.start(1, 2)  # the first election needs every voter
    async with client_of(voters) as client:
        joining = asyncio.create_task(client.join("early"))
        await voters.start(3)
        joined = await joining
        found = [(each.key, each.value, each.slot < joined.slot) for each in await client.list("")]
        assert found == [(KEY, "64", True)]


@pytest.mark.parametrize(("members", "tokens"), [([], 64), (["a"], 8)])
async def test_a_later_leader_writes_it_only_if_nothing_has_happened(
    voters, monkeypatch, members, tokens
):
    with monkeypatch.context() as patched:
        patched.setattr(LevelRaiser, "go_on", lambda *_: None)
        await voters.start()
        await voters.until(lambda: all(each.replica.applied for each in voters.running.values()))
        async with client_of(voters) as client:
            for member in members:
                await client.join(member)
        await voters.crash()
    await voters.start()
    async with client_of(voters) as client:
        assert (await client.driver.find_leader()).level == LEVEL
        (ring,) = await client.rings.list()
        assert (ring.members, ring.tokens_per_weight) == (len(members), tokens)


async def test_raising_the_level_of_an_older_cluster_writes_no_setting(voters, monkeypatch):
    monkeypatch.setattr(LevelRaiser, "common", lambda _: 0)
    monkeypatch.setattr(LevelRaiser, "_knows_listeners", lambda _: True)
    await voters.start()
    async with client_of(voters) as client:
        assert await client.driver.raise_level() == LEVEL
        assert not await client.list("")


class Notes:
    @command
    def add(self) -> None: ...


async def test_a_cluster_with_a_service_is_empty(tmp_path):
    with some_cluster(1) as cluster:
        async with Here(cluster, tmp_path, partial(service_machine_for, Notes)) as voters:
            voters.starts_empty = False
            await voters.start()
            async with client_of(voters) as client:
                assert (await client.driver.find_leader()).level == LEVEL
                assert not await client.list("")


async def test_the_test_cluster_is_empty():
    async with open_cluster() as cluster:
        assert not await (await cluster.client()).list("")
