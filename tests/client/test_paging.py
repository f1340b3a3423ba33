"""Lists that are longer than a page."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import anyio
import pytest

from tests.client.clients import client_of, here  # noqa: F401 - a fixture
from tests.helpers.credentials import folder, issue
from tests.voters.fake_gateway import FakeCluster
from tests.voters.here import SOON_S
from trex_paxos.client import base
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata import commands, open_lists
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Unavailable, connect, do

pytestmark = pytest.mark.anyio
TTL_MS = 600_000


async def test_each_list_has_all_its_rows_once_and_in_order(monkeypatch):
    for question in ("ConfigList", "MemberList", "LeaseList", "ClaimList"):
        monkeypatch.setattr(base, question, partial(getattr(base, question), limit=2))
    names = list("abcde")
    async with open_cluster() as cluster, AsyncExitStack() as stack:
        client = await cluster.client(deadline_s=SOON_S)
        for name in names:
            await client.put(f"k/{name}", "v")
            await client.join(name)
            await stack.enter_async_context(client.read_lock("same", ttl_ms=TTL_MS))
        last = await client.put("other", "v")
        entries, claims = await client.list("k/"), await client.locks()
        assert [each.key for each in entries] == [f"k/{name}" for name in names]
        assert entries.slot >= last.slot
        assert [each.id for each in await client.members()] == names
        assert [each.name for each in claims] == ["same"] * len(names)
        assert [each.id for each in await client.leases()] == [each.lease for each in claims]


@pytest.fixture
def short_pages(monkeypatch):
    monkeypatch.setattr(commands, "PAGE_ROWS_MAX", 1)


def after_each_page(client, action):
    query = client.driver.query

    async def query_and_act(*arguments):
        answer = await query(*arguments)
        await action()
        return answer

    client.driver.query = query_and_act


async def rewrite(writer):
    """Write three keys and three members in one slot."""
    names = [f"app/{each}" for each in "abc"]
    is_new = await writer.member(names[0]) is None
    members = [do.join(name) if is_new else do.update(name, weight=2) for name in names]
    return await writer.txn(then=[*(do.put(name, "v") for name in names), *members])


@pytest.mark.usefixtures("short_pages")
@pytest.mark.parametrize("read", ["linearizable", "local"])
@pytest.mark.parametrize("grant", [Grant("all", "reader"), Grant("app", "reader", (), ("app/",))])
async def test_keys_and_members_are_listed_as_of_one_slot(here, grant, read):  # noqa: F811
    papers = issue(here.cluster, grant)
    async with client_of(here) as writer, connect(here.cluster, papers) as reader:
        await writer.rings.create("app", prefix="app/")
        await rewrite(writer)
        after_each_page(reader, partial(rewrite, writer))
        for listing, field in (
            (partial(reader.list, "app/"), "slot"),
            (reader.members, "updated_slot"),
            (partial(reader.members, ring="app"), "updated_slot"),
        ):
            slot = writer.slot
            rows = await listing(read=read)
            assert [getattr(each, field) for each in rows] == [rows.slot] * 3 == [slot] * 3
        assert not here.running[1].replica.open_lists


@pytest.mark.usefixtures("short_pages")
async def test_leases_and_locks_are_listed_as_of_one_slot(here):  # noqa: F811
    async with client_of(here) as writer, client_of(here) as reader:

        async def add_holder():
            lease = (await writer.grant(TTL_MS)).slot
            await writer.execute(commands.ClaimPut("lock", "same", lease))

        for _ in range(2):
            await add_holder()
        after_each_page(reader, add_holder)
        assert len(await reader.leases()) == 2
        assert len(await reader.locks()) == 4


@pytest.mark.usefixtures("short_pages")
async def test_forty_lists_finish_without_a_restart_under_writes(here, monkeypatch):  # noqa: F811
    monkeypatch.setattr(base, "LIST_TRIES_MAX", 1)
    async with client_of(here) as writer, client_of(here) as reader:
        opened, go_on = anyio.Semaphore(0), anyio.Event()

        async def pause():
            opened.release()
            await go_on.wait()

        async def check(slot):
            assert [each.slot for each in await reader.list()] == [slot] * 3

        after_each_page(reader, pause)
        async with anyio.create_task_group() as group:
            for _ in range(40):
                group.start_soon(check, (await rewrite(writer)).slot)
                await opened.acquire()
            go_on.set()


@pytest.mark.usefixtures("short_pages")
async def test_a_voter_drops_an_abandoned_list(here, monkeypatch):  # noqa: F811
    async with client_of(here) as client:
        await rewrite(client)
        await client.driver.query(commands.encode_question(commands.ConfigList(at=0)))
        lists = here.running[1].replica.open_lists
        assert len(lists) == 1
        monkeypatch.setattr(open_lists, "IDLE_S_MAX", 0)
        with anyio.fail_after(SOON_S):
            while lists:
                await anyio.sleep(0.02)


@pytest.mark.usefixtures("short_pages")
async def test_a_change_of_leader_restarts_the_list():
    async with open_cluster(voters=3) as cluster:
        reader, writer = [await cluster.client(deadline_s=SOON_S) for _ in range(2)]
        slots = [(await rewrite(writer)).slot]

        async def change_leader():
            if len(slots) == 1:
                await cluster.stop_leader()
                slots.append((await rewrite(writer)).slot)

        after_each_page(reader, change_leader)
        assert [each.slot for each in await reader.list()] == [slots[1]] * 3


@pytest.mark.usefixtures("short_pages")
async def test_a_list_that_is_always_interrupted_gives_up(here, monkeypatch):  # noqa: F811
    monkeypatch.setattr(open_lists, "STATES_MAX", 0)
    async with client_of(here) as writer, client_of(here) as reader:
        await rewrite(writer)
        after_each_page(reader, partial(rewrite, writer))
        with pytest.raises(Unavailable, match="interrupted 10 times"):
            await reader.list()


@pytest.mark.usefixtures("short_pages")
async def test_a_list_finishes_at_a_voter_that_keeps_no_states():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        for key in "abc":
            await client.put(key, "old")
        after_each_page(client, partial(client.put, "c", "new"))
        assert [each.value for each in await client.list()] == ["old", "old", "new"]


@pytest.mark.usefixtures("short_pages")
async def test_an_earlier_state_shows_no_ring_that_was_unreadable_then(here):  # noqa: F811
    papers = issue(here.cluster, Grant("app", "reader", (), ("app/",)))
    async with client_of(here) as admin, connect(here.cluster, papers) as reader:
        await admin.rings.create("r", prefix="other/")
        await admin.join("other/a")
        await admin.put("a/second/page", "")
        kept = await admin.driver.query(commands.encode_question(commands.ConfigList(at=0)))
        await admin.leave("other/a")
        await admin.rings.delete("r")
        await admin.rings.create("r", prefix="app/")
        question = commands.encode_question(commands.RingMembers("r", at=kept.slot))
        assert commands.decode_reply((await reader.driver.query(question)).body) is None
