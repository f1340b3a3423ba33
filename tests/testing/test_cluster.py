"""The cluster of ``trex_paxos.testing``: what its faults do, and what it leaves behind."""

from __future__ import annotations

import asyncio
import os
import tempfile
import threading
from pathlib import Path

import pytest

from tests.helpers.command import trex
from tests.voters.here import SOON_S
from trex_paxos import connect_blocking, read_cluster
from trex_paxos.testing import cluster as in_process
from trex_paxos.testing import open_cluster, open_cluster_blocking
from trex_paxos.voters import Fenced, NoQuorum, Rejected, VoterFailedError


class Tally:
    """A machine that counts its commands."""

    def __init__(self):
        self.count = 0

    def apply(self, _slot, command):
        if command == b"too much":
            raise MemoryError
        self.count += 1
        return self.query(b"")

    def query(self, _query):
        return str(self.count).encode()

    def snapshot(self):
        return [self.query(b"")]

    def restore(self, data):
        self.count = int(bytes(data))


def statuses(cluster):
    client = cluster.client(deadline_s=SOON_S)
    return {voter: client.status(voter) for voter in cluster.voter_ids}


@pytest.mark.trex(voters=3)
def test_a_stopped_leader_is_replaced_and_catches_up_when_it_starts_again(trex_cluster, caplog):
    client = trex_cluster.client(deadline_s=SOON_S)
    client.put("a", "1")
    with caplog.at_level("INFO", "trex.voter"):
        old = trex_cluster.stop_leader()
    assert "no other voter hears from a leader" in caplog.text, "an election, not a hand-over"
    assert trex_cluster.leader() != old
    assert client.get("a").value == "1"
    slot = client.put("a", "2").slot
    trex_cluster.start()
    assert client.status(old).fixed >= slot


@pytest.mark.trex(voters=3)
def test_a_voter_that_is_cut_off_learns_nothing_until_it_is_healed(trex_cluster):
    client, listener = trex_cluster.client(deadline_s=SOON_S), trex_cluster.listener()
    old = trex_cluster.leader()
    trex_cluster.cut_off(old)
    assert [v for v, status in statuses(trex_cluster).items() if status.role == "leader"] == [
        trex_cluster.leader()
    ]
    assert trex_cluster.leader() != old
    slot = client.put("a", "1").slot
    assert listener.barrier(SOON_S) >= slot
    assert client.status(old).fixed < slot
    # A voter that hears the others can lag behind a commit too, but it knows the new ballot.
    assert client.status(old).promised != client.status(trex_cluster.leader()).promised
    trex_cluster.heal()
    assert client.status(old).fixed >= slot


async def test_a_leader_that_is_cut_off_outlives_a_write():
    async with open_cluster(voters=3) as cluster:
        client = await cluster.client(deadline_s=SOON_S)
        await client.put("a", "1")
        old = await cluster.leader()
        # The cut begins at once, and the write reaches a voter that still believes that it leads.
        _, written = await asyncio.gather(cluster.cut_off(old), client.put("a", "2"))
        await cluster.heal()
        assert (await client.status(old)).fixed >= written.slot


@pytest.mark.trex(voters=3)
def test_without_a_majority_nobody_leads_and_nothing_waits(trex_cluster):
    leader = trex_cluster.leader()
    one, other = (voter for voter in trex_cluster.voter_ids if voter != leader)
    trex_cluster.cut_off(one)
    trex_cluster.stop(other)
    assert trex_cluster.client(deadline_s=SOON_S).status(leader).role != "leader"
    for call in (trex_cluster.leader, trex_cluster.stop_leader, lambda: trex_cluster.end_lease(5)):
        with pytest.raises(NoQuorum, match="only 1 of 3 are running and connected"):
            call()
    trex_cluster.heal(one)
    assert trex_cluster.leader() in (leader, one)


def test_a_lone_voter_recovers_from_its_journal(trex_cluster):
    client = trex_cluster.client(deadline_s=SOON_S)
    client.put("a", "1")
    assert trex_cluster.stop_leader() == 1
    trex_cluster.stop(1)
    trex_cluster.start(1)
    trex_cluster.start(1)
    assert client.get("a").value == "1"


def test_a_voter_catches_up_from_the_snapshot_of_an_archive(monkeypatch, caplog):
    small = {"segment_bytes": 1 << 16, "retain_bytes": 0, "snapshot_slots": 16}
    monkeypatch.setattr(in_process, "JOURNAL", small)
    with open_cluster_blocking(3) as cluster, caplog.at_level("INFO", "trex.voter"):
        client, old = cluster.client(deadline_s=SOON_S), cluster.stop_leader()
        others = [cluster.config_path.parent / f"voter-{v}" for v in cluster.voter_ids if v != old]
        first = [file for folder in others for file in folder.glob("journal/*1.*")]
        assert first
        while any(file.exists() for file in first):
            client.put("a", "x" * 8000)
        cluster.start()
    assert "voter.snapshot.installed" in caplog.text


def test_an_ended_lease_takes_its_keys_and_its_holder_knows(trex_cluster):
    trex_cluster.client().close()
    client = trex_cluster.client(deadline_s=SOON_S)
    with client.lease(600_000) as lease:
        client.put("a", "1", lease=lease.id)
        trex_cluster.end_lease(lease)
        assert not lease.held and lease.lost.is_set()
    assert client.get("a") is None
    with pytest.raises(Rejected, match="lease_not_found"):
        trex_cluster.end_lease(lease.id)


def test_a_client_of_the_program_still_believes_in_its_ended_lease(trex_cluster):
    with connect_blocking(deadline_s=SOON_S) as own, own.lease(600_000) as lease:
        trex_cluster.end_lease(lease.id)
        assert lease.held and own.lease_info(lease.id) is None


async def test_the_block_of_a_lock_whose_lease_is_ended_is_fenced():
    async with open_cluster() as cluster:
        client = await cluster.client(deadline_s=SOON_S)

        async def hold():
            async with client.lock("a", ttl_ms=600_000) as lock:
                await cluster.end_lease(lock)
                await asyncio.Event().wait()

        with pytest.raises(Fenced):
            await asyncio.wait_for(hold(), SOON_S)
        assert not await client.locks()


async def test_a_listener_has_every_earlier_write_and_sql(tmp_path):
    async with open_cluster() as cluster:
        slot = (await (await cluster.client(deadline_s=SOON_S)).put("a", "1")).slot
        listener = await cluster.listener(directory=tmp_path)
        assert listener.applied >= slot
        found = await listener.sql("select key from config", at_least=slot, deadline_s=SOON_S)
        assert [tuple(row) for row in found.rows] == [("a",)]


async def test_each_start_of_a_voter_gets_a_new_machine():
    made = []
    async with open_cluster(3, machine=lambda: made.append(Tally()) or made[-1]) as cluster:
        driver = await cluster.driver(deadline_s=SOON_S)
        await driver.submit(b"")
        await cluster.stop_leader()
        assert (await driver.submit(b"")).body == b"2"
        await cluster.start()
        assert len(made) == 4 and made[-1].count == 2


@pytest.mark.trex(machine=Tally)
def test_a_machine_has_a_blocking_driver(trex_cluster):
    assert trex_cluster.driver(deadline_s=SOON_S).submit(b"").body == b"1"


async def test_a_voter_that_fails_is_reported_by_the_next_call_and_at_the_end():
    reached = []

    async def use():
        async with open_cluster(machine=Tally) as cluster:
            await (await cluster.driver(deadline_s=SOON_S)).begin(b"too much")
            with pytest.raises(VoterFailedError):
                await cluster._group.until(lambda: False)
            with pytest.raises(VoterFailedError):
                await cluster.leader()
            reached.append(True)

    with pytest.raises(VoterFailedError, match="MemoryError"):
        await use()
    assert reached


async def test_a_wait_ends_at_the_deadline_and_says_for_what():
    async with open_cluster() as cluster:
        cluster._group.leading = lambda: None
        cluster._group._deadline_s = 0.02
        with pytest.raises(TimeoutError, match=r"not agreed on a leader .* larger deadline_s"):
            await cluster.leader()


def test_the_command_trex_reaches_the_cluster_of_the_fixture(trex_client):
    trex_client.put("a", "found", deadline_s=SOON_S)
    assert "found" in trex("config", "get", "a", "--deadline", SOON_S, check=True).stdout


async def test_many_clusters_at_once_share_nothing():
    all_open = asyncio.Barrier(8)

    async def use(name):
        async with open_cluster() as cluster:
            client = await cluster.client(deadline_s=SOON_S)
            await client.put(name, "")
            await all_open.wait()
            return [entry.key for entry in await client.list()]

    assert await asyncio.gather(*map(use, "abcdefgh")) == [[name] for name in "abcdefgh"]


def test_it_starts_no_process_uses_loopback_only_and_leaves_nothing(tmp_path, monkeypatch):
    def use():
        with open_cluster_blocking(3) as cluster:
            config, folder = read_cluster(cluster.config_path)
            assert folder.parent == tmp_path
            assert config.stream.mode == "unicast"
            assert {entry.host for entry in config.voters} == {config.stream.interface}
            cluster.client(deadline_s=SOON_S).put("a", "1")
            cluster.start(cluster.stop_leader())
            raise KeyError

    def descriptors():
        return {each.name for each in Path("/proc/self/fd").iterdir() if each.exists()}

    started = []
    monkeypatch.setattr(asyncio, "create_subprocess_exec", lambda *a, **_: started.append(a))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("TREX_CREDENTIALS", os.devnull)
    open_cluster_blocking().close()  # the first event loop of a process keeps a pipe
    threads, before = set(threading.enumerate()), descriptors()
    with pytest.raises(KeyError):
        use()
    assert set(threading.enumerate()) <= threads
    assert descriptors() <= before
    assert not started and not list(tmp_path.iterdir())


def test_the_threads_of_its_listeners_end_with_it():
    before = set(threading.enumerate())
    with open_cluster_blocking() as cluster:
        cluster.listener()
        threads = {each.name: each for each in set(threading.enumerate()) - before}
    assert not threads["trex-listener"].is_alive()
    for thread in threads.values():  # those of its pools have only been told to end
        thread.join(SOON_S)
        assert not thread.is_alive()


async def test_a_cancelled_test_and_a_failed_start_leave_no_task_or_file(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    tasks, machines = asyncio.all_tasks(), [Tally(), Tally()]
    with pytest.raises(IndexError):
        async with open_cluster(3, machine=machines.pop):
            pass

    async def use():
        async with open_cluster(3) as cluster:
            await cluster.client()
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(use())
    assert asyncio.all_tasks() <= tasks and not list(tmp_path.iterdir())


async def test_a_start_that_was_cancelled_may_be_repeated():
    def machine():
        for task in starting:
            task.cancel()
        return Tally()

    starting = []
    async with open_cluster(machine=machine) as cluster:
        await cluster.stop(1)
        starting.append(asyncio.create_task(cluster.start()))
        await asyncio.wait(starting)
        await cluster.start()
        assert starting[0].cancelled() and await cluster.leader() == 1


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"voters": 2}, ValueError, "voters must be 1, 3, 5 or 7, not 2"),
        ({"voters": True}, ValueError, "not True"),
        ({"deadline_s": float("nan")}, ValueError, "above 0"),
        ({"machine": Tally()}, TypeError, "each voter needs its own"),
        ({"level": 2}, ValueError, "Pass service= too"),
        ({"service": Tally, "machine": Tally}, ValueError, "only one of the two"),
    ],
)
def test_bad_arguments_are_refused(options, error, text):
    with pytest.raises(error, match=text):
        open_cluster_blocking(**options)


def test_bad_calls_are_refused_and_change_nothing(trex_cluster):
    with pytest.raises(ValueError, match=r"There is no voter 2\. The cluster has 1"):
        trex_cluster.stop(2)
    with pytest.raises(ValueError, match="voters=3"):
        trex_cluster.cut_off(1)
    with pytest.raises(TypeError, match="not 'a'"):
        trex_cluster.end_lease("a")
    for call in (trex_cluster.service, trex_cluster.replica, trex_cluster.raise_service_level):
        with pytest.raises(ValueError, match="not running a service"):
            call()
    assert trex_cluster.leader() == 1
    trex_cluster.close()
    for call in (trex_cluster.client, trex_cluster.start):
        with pytest.raises(RuntimeError, match="This cluster is closed"):
            call()
