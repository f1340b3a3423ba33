"""Running voters whose disks stall: only writes wait, and what waits is bounded."""

import asyncio
import threading
from contextlib import contextmanager
from functools import partial

import pytest

from tests.helpers.credentials import folder
from tests.helpers.waiting import until_async
from tests.voters.asker import Asker
from tests.voters.hanging import Hang
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.core.access import REVOKED_KEY
from trex_paxos.core.metadata.commands import ConfigGet, encode_question
from trex_paxos.core.wire.messages import Answer, Query
from trex_paxos.listeners.listener import DeadlineError, open_listener, replica_of
from trex_paxos.voters import connect
from trex_paxos.voters.storage import journal
from trex_paxos.voters.storage.disk import Disk

BOUND_BYTES = 50_000
VALUE = "x" * 20_000


@pytest.fixture
async def here(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "QUICK_SYNCS", 0)  # followers wait for each sync, as on fast disks
    patient = {"election_ticks_min": 500, "election_ticks_max": 510}  # for a busy machine
    with some_cluster(timing=patient) as cluster:
        async with Here(cluster, tmp_path) as made:
            await made.start()
            yield made


@contextmanager
def stalled(*voters):
    """Hang the writes of the voters' journals, and lower their bounds."""
    thawed = threading.Event()

    def hanging(call):
        def hang(*arguments):
            assert threading.current_thread().name.startswith("journal-"), "the loop would hang"
            assert thawed.wait(10 * SOON_S)
            return call(*arguments)

        return hang

    with pytest.MonkeyPatch.context() as patch:
        for voter in voters:
            disk = voter._journal._disk
            for name in ("pwrite", "free_bytes"):
                patch.setattr(disk, name, hanging(getattr(disk, name)))
            patch.setattr(voter._gate, "_unsynced_bytes_max", BOUND_BYTES)
        try:
            yield
        finally:
            thawed.set()


async def test_reads_and_renewals_go_on_while_all_disks_stall(here):
    leader = await here.leader()
    async with leader.connect(deadline_s=SOON_S) as client, client.lease(60_000) as lease:
        await client.put("key", "before")
        await here.until(lambda: leader._leadership.leases is not None)
        ballot = leader.state.role.ballot
        with stalled(*here.running.values()):
            writes = []
            for _ in range(BOUND_BYTES // len(VALUE) + 1):
                slot = leader.state.role.next_slot
                writes.append(asyncio.create_task(client.put("key", VALUE)))
                await here.until(lambda slot=slot: leader.state.role.next_slot > slot)
            slot = leader.state.role.next_slot
            writes.append(asyncio.create_task(client.put("key", "last")))
            await here.until(lambda: leader._clients.submits or leader.state.role.next_slot > slot)
            assert (await client.get("key")).value == "before"
            assert await client.driver.renew((lease.id,), deadline_s=SOON_S) == (lease.id,)
            assert leader.state.role.next_slot == slot, "a leader with a backlog proposes nothing"
            assert not any(write.done() for write in writes)
        await asyncio.gather(*writes)
        assert lease.held and leader.state.role.ballot == ballot


async def test_a_follower_with_a_stalled_disk_keeps_little_and_catches_up_afterwards(here):
    leader = await here.leader()
    follower = next(each for each in here.running.values() if each is not leader)
    async with leader.connect(deadline_s=SOON_S) as client:
        await client.put("key", "")
        await here.until(lambda: follower.state.fixed == leader.state.fixed)
        before = follower.state.fixed
        with stalled(follower):
            async with asyncio.timeout(SOON_S):
                while not follower._gate._catchups:  # it has missed slots, and may not fetch them
                    await client.put("key", VALUE)
            held = follower.state.last_accepted
            for _ in range(10):
                await client.put("key", VALUE)
            assert before < follower.state.last_accepted == held < leader.state.fixed
        await here.until(lambda: follower.replica.applied == leader.state.fixed)


async def test_a_follower_with_a_backlog_serves_no_local_read(here):
    leader = await here.leader()
    follower = next(each for each in here.running.values() if each is not leader)
    read = partial(Query, query=encode_question(ConfigGet("key")), linearizable=False)
    async with (
        connect(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client,
        Asker(here.cluster, follower.config.voter) as reader,
        asyncio.timeout(SOON_S),
    ):
        await client.put("key", VALUE)
        with stalled(follower):
            while follower._missed._blocked_ms is None:
                await client.put("key", VALUE)
            await client.put(REVOKED_KEY, '["a"]')
            assert "may have missed a revocation" in (await reader.ask(read)).detail
            places = [here.cluster.voter(each.config.voter) for each in (follower, leader)]
            client.driver._local._places = lambda: places
            assert await client.get(REVOKED_KEY, read="local"), "the next voter answers"
        while not isinstance(await reader.ask(read), Answer):
            pass
        assert follower._clients.revoked == {"a"}


async def test_a_linearizable_read_at_a_listener_names_the_stalled_disks(here, monkeypatch):
    leader, own = await here.leader(), folder(here.cluster)
    async with (
        leader.connect(deadline_s=SOON_S) as client,
        open_listener(here.cluster, own, name="reader") as listener,
    ):
        await client.put("key", "before")
        await listener.barrier(SOON_S)
        gates = [each._gate for each in here.running.values()]
        await until_async(
            lambda: not any(g.records or g.oldest_write or g.state.accepted for g in gates)
        )
        with Hang(monkeypatch, Disk, "fdatasync"):
            write = asyncio.create_task(client.put("key", "after"))
            await until_async(lambda: replica_of(listener).news.waits.votes)
            with pytest.raises(
                DeadlineError, match=r"Its disk has stalled\. No vote is arriving from"
            ):
                await listener.barrier(0.5)
        await write
        await listener.barrier(SOON_S)
