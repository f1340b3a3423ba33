"""Services, etcd's API, workers and stores follow a recovery without a restart."""

import asyncio

import pytest

from tests.add_ons.etcd.here import endpoint_of
from tests.add_ons.node.stores import open_stores
from tests.add_ons.partitions.crew import Crew
from tests.e2e.recovery.site import FAR, SOON_S, eventually
from trex_paxos import connect_service, open_replica
from trex_paxos.service import command, query

pytestmark = pytest.mark.full


class Notes:
    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def note(self, text: str) -> None:
        self.texts.append(text)

    @query
    def read(self) -> list[str]:
        return self.texts


async def leave_voter_1_behind(site, slot):
    await site.follow(1, slot=slot)
    await site.kill(1)


@pytest.mark.parametrize("site", [{"service": Notes}], ids=["notes"], indirect=True)
async def test_a_services_replica_drops_the_lost_call(site):
    await site.form()
    notes = await site.keep(connect_service(Notes, site.config_path, deadline_s=SOON_S))
    replica = await site.keep(open_replica(Notes, site.config_path, name="replica"))

    async def has(*texts):
        await replica.barrier(SOON_S)
        return replica.local.read() == list(texts)

    await notes.note("kept")
    await leave_voter_1_behind(site, await site.put("kept"))
    await notes.note("lost")
    assert await has("kept", "lost")
    await site.kill(2, 3)

    await site.go_on_with(1, "--service", f"{__name__}:Notes")
    await notes.note("after")
    await eventually(lambda: has("kept", "after"))


async def test_an_etcd_watch_must_read_again_and_a_lock_passes_on(site):
    await site.form()
    etcd = await site.keep(endpoint_of(site))
    holder = (await etcd.call("LeaseGrant", TTL=600)).ID
    await etcd.call("Lock", name=b"job", lease=holder)
    async with etcd.stream("Watch") as watch:
        watch.ask(create_request={"key": b"a"})
        assert (await watch.answer()).created
        await leave_voter_1_behind(site, await site.put("kept"))
        lost = await etcd.put(b"a", b"lost")
        assert (await watch.answer()).events[0].kv.mod_revision == lost
        await site.kill(2, 3)

        slot = await site.go_on_with(1)
        ended = await watch.answer()
        assert ended.canceled and ended.compact_revision >= slot
    assert not (await etcd.call("Range", key=b"a")).kvs
    assert (await etcd.call("LeaseTimeToLive", ID=holder)).TTL == -1

    (taken,) = (await etcd.call("Range", key=b"job/", range_end=b"job0")).kvs
    successor = (await etcd.call("LeaseGrant", TTL=600)).ID
    waiting = asyncio.create_task(etcd.call("Lock", name=b"job", lease=successor))

    async def waits():
        return (await etcd.call("Range", key=b"job/", range_end=b"job0")).count == 2

    await eventually(waits)
    assert not waiting.done()
    await etcd.call("LeaseRevoke", ID=taken.lease)
    assert (await waiting).header.revision > slot


async def test_workers_own_their_partitions_again_with_higher_tokens(site):
    await site.form()
    crew, options = Crew(), {"count": 4, "ttl_ms": 6_000}
    async with crew.worker(await site.client(), "a", **options):
        await crew.reaches(a=4)
        await leave_voter_1_behind(site, await site.put("kept"))
        async with crew.worker(await site.client(), "b", **options):
            await crew.reaches(a=2, b=2)
            await site.kill(2, 3)
            await site.go_on_with(1)

            def have_new_tokens():
                tokens = [partition.token for _, partition in crew.running.values()]
                return crew.shares == {"a": 2, "b": 2} and min(tokens) > FAR

            await eventually(have_new_tokens, lambda: crew.starts)
            assert not crew.overlaps


async def test_a_stores_nodes_wait_for_the_operator_and_keep_their_newest_values(site):
    await site.form()
    stores = await site.keep(open_stores(site, "s"))
    await stores.serve(*"abc", ttl_ms=10_000)
    await stores.put_all("a", "old")
    await leave_voter_1_behind(site, await site.put("kept"))
    await stores.stop("c")
    await stores.put_all("a", "new")
    await stores.start("c")
    await site.kill(2, 3)
    await site.go_on_with(1)

    async def asks_for_the_operator():
        told = await site.trex("ring", "--ring", "s")
        return "--accept-loss" in told.text and told.text.count(" returning ") >= 3

    await eventually(asks_for_the_operator)
    await site.do("ring", "run", "--accept-loss", "--ring", "s")
    await stores.current(*"abc")
    assert stores.values() == {"new"}
    await stores.put_all("b", "after")
    assert stores.values() == {"after"}
