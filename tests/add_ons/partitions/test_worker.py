"""``client.partitions.worker`` on a real cluster: one owner, its end, and its refusals."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import anyio
import pytest

from tests.add_ons.partitions.crew import Crew, info_when
from tests.helpers.waiting import until_async
from trex_paxos.client import crowd_waits
from trex_paxos.client.base import keeper_of
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.partitions.client import owning, runs, worker
from trex_paxos.partitions.client.partition import Partition
from trex_paxos.partitions.core import failures
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Behind, Fenced, Rejected, connect, do

pytestmark = pytest.mark.anyio


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr(worker, "REPORT_S", 0.01)
    async with open_cluster() as opened:
        yield opened


@pytest.fixture
async def client(cluster):
    return await cluster.client()


@pytest.fixture
def crew():
    return Crew()


async def test_a_join_and_a_stop_move_only_what_they_must(client, crew):
    async with crew.worker(client, "a", count=12) as first:
        await crew.reaches(a=12)
        async with crew.worker(client, "b", count=12, weight=2):
            await crew.reaches(a=4, b=8)
            assert len(crew.starts) == 12 + 8 and len(first.partitions) == 4
        await crew.reaches(a=12)
        assert len(crew.starts) == 12 + 8 + 8
    assert not crew.running and not first.joined and not (await client.leases()).rows
    for name in map(str, range(12)):
        tokens = [token for each, token in crew.starts if each == name]
        assert tokens == sorted(set(tokens))


async def test_a_partition_moves_only_after_the_clean_up_which_may_still_write(client, crew):
    may_end, written = anyio.Event(), []

    async def clean_up(partition):
        await may_end.wait()
        written.append(await client.txn(compare=[partition.fence], then=[do.put("at", "1")]))
        partition.ensure()

    async with crew.worker(client, "a", clean_up, count=2):
        await crew.reaches(a=2)
        _, old = crew.running["1"]
        async with crew.worker(client, "b", count=2):
            info = await info_when(client, lambda info: info.partitions[1].state == "moving")
            assert (info.partitions[1].owner, info.partitions[1].assigned) == ("a", "b")
            await until_async(old.stopping.is_set)
            assert crew.shares == {"a": 2}
            may_end.set()
            await crew.reaches(a=1, b=1)
            assert written[0].held
            assert not (await client.txn(compare=[old.fence])).held
            with pytest.raises(Fenced, match="partition '1' of 'mail'"):
                old.ensure()


@pytest.mark.parametrize(
    "in_thread",
    [
        asyncio.to_thread,
        anyio.to_thread.run_sync,
        partial(anyio.to_thread.run_sync, abandon_on_cancel=True),
    ],
)
async def test_a_thread_that_outlives_its_cancelled_task_keeps_the_partition(
    client, crew, in_thread
):
    has_begun, may_end = threading.Event(), threading.Event()

    def slow():
        has_begun.set()
        may_end.wait(60)

    async def work(_):
        await asyncio.gather(in_thread(slow))

    try:
        async with client.partitions.worker("mail", work, count=1, name="a", stop_s=0.05):
            await until_async(has_begun.is_set)
            async with crew.worker(client, "b", count=1, weight=2):
                with pytest.raises(Behind):
                    await client.partitions.drain("mail", "a", deadline_s=0)
                await info_when(client, lambda i: i.workers[0].troubles.overdue or crew.running)
                has_moved_early = bool(crew.running)
                may_end.set()
                assert not has_moved_early
                await crew.reaches(b=1)
    finally:
        may_end.set()


async def test_a_failed_function_is_not_called_again_while_its_thread_runs(client, monkeypatch):
    monkeypatch.setattr(failures, "PAUSE_S_MIN", 0)
    has_begun, may_end, calls = threading.Event(), threading.Event(), []

    def slow():
        has_begun.set()
        may_end.wait(60)

    async def fail():
        await until_async(has_begun.is_set)
        raise TimeoutError

    async def work(_):
        calls.append(may_end.is_set())
        if calls[1:]:
            await anyio.sleep_forever()
        await asyncio.gather(asyncio.to_thread(slow), fail())

    async with client.partitions.worker("mail", work, count=1):
        try:
            await info_when(client, lambda info: info.workers[0].troubles.failing or calls[1:])
        finally:
            may_end.set()
        await until_async(lambda: calls[1:])
    assert calls == [False, True]


async def test_a_function_that_raises_is_shown_and_called_again(client, monkeypatch):
    monkeypatch.setattr(failures, "PAUSE_S_MIN", 0.001)
    monkeypatch.setattr(failures, "PROOF_S", 0.05)
    monkeypatch.setattr(runs, "LOOK_S", 0.01)
    is_broken, tokens = True, []

    async def work(partition):
        tokens.append(partition.token)
        if is_broken:
            raise KeyError("no such tenant")
        await anyio.sleep_forever()

    async with client.partitions.worker("mail", work, count=1):
        info = await info_when(client, lambda info: info.workers[0].troubles.failing)
        assert info.workers[0].troubles.failing == {"0": "KeyError: 'no such tenant'"}
        is_broken = False
        await info_when(client, lambda info: not info.workers[0].troubles.failing)
    assert len(tokens) > 1 and len(set(tokens)) == 1


async def test_a_function_that_returns_is_shown_and_not_called_again(client):
    calls = []

    async def work(partition):
        calls.append(partition.name)

    async with client.partitions.worker("mail", work, count=1):
        info = await info_when(client, lambda info: info.workers[0].troubles.returned)
        assert info.partitions[0].state == "owned"
    assert calls == ["0"]


async def test_an_operator_ends_the_hold_of_a_function_that_hangs(client, crew):
    may_end = anyio.Event()

    async def clean_up(partition):
        if partition.name == "0":
            await may_end.wait()

    try:
        # The function that does not hang must release its partition within stop_s.
        async with crew.worker(client, "a", clean_up, count=2, stop_s=3):
            await crew.reaches(a=2)
            _, hung = crew.running["0"]
            async with crew.worker(client, "b", count=2):
                assert await client.partitions.end_hold("mail", "a") == 1
                await until_async(lambda: crew.shares == {"b": 2})
                assert crew.overlaps == [("0", "b")]
                await until_async(lambda: not hung.held)
                assert not (await client.txn(compare=[hung.fence])).held
                may_end.set()
    finally:
        may_end.set()


async def test_the_block_ends_with_an_error_if_a_function_outlives_its_lease(client, crew):
    may_end = anyio.Event()

    async def work_and_leave():
        async with crew.worker(client, "a", lambda _: may_end.wait(), count=1, stop_s=0.05):
            await crew.reaches(a=1)

    leaving = asyncio.create_task(work_and_leave())
    try:
        await until_async(lambda: crew.running)
        await info_when(client, lambda info: info.workers[0].troubles.overdue)
        assert not leaving.done()
        await client.partitions.end_hold("mail", "a")
        with pytest.raises(Behind, match="partition '0'"):
            await leaving
    finally:
        may_end.set()
    await until_async(lambda: not crew.running)


async def test_a_cancelled_block_cleans_up_and_releases(client, crew):
    cleaned = []

    async def clean_up(partition):
        cleaned.append((await client.txn(compare=[partition.fence])).held)

    with anyio.CancelScope() as scope:
        async with crew.worker(client, "a", clean_up, count=2):
            await crew.reaches(a=2)
            scope.cancel()
            await anyio.sleep_forever()
    assert cleaned == [True, True] and not (await client.leases()).rows


async def test_a_worker_joins_again_after_its_lease_has_ended(client, crew):
    async with crew.worker(client, "a", count=2) as first:
        await crew.reaches(a=2)
        old = first.partitions
        await client.revoke((await client.leases()).rows[0].id)
        await until_async(lambda: len(crew.starts) == 4)
        await crew.reaches(a=2)
        assert all(first.partitions[name] > token for name, token in old.items())


async def test_a_worker_whose_client_is_closed_stops_and_says_why(cluster, crew, caplog):
    may_close = anyio.Event()

    async def keep_client_open(task_status):
        async with connect(cluster.config_path, cluster.credentials()) as client:
            task_status.started(client)
            await may_close.wait()

    async with anyio.create_task_group() as tasks:
        client = await tasks.start(keep_client_open)
        async with crew.worker(client, "a", count=2) as first:
            await crew.reaches(a=2)
            may_close.set()
            await crew.reaches()
            await until_async(lambda: first.error is not None, 50)
    (loss,) = (each for each in caplog.messages if each.startswith("client.worker.lost"))
    assert "its client was closed" in loss


async def test_a_grant_that_arrives_with_the_loss_of_the_lease_blocks_nothing(
    client, crew, monkeypatch
):
    carry_out = owning.Owning._carry_out

    async def answer_too_late(self, step):
        done = await carry_out(self, step)
        monkeypatch.undo()
        keeper_of(client).lose(self._lease)
        with suppress(asyncio.CancelledError):  # the answer wins the race with the cancellation
            await anyio.sleep_forever()
        return done

    monkeypatch.setattr(owning.Owning, "_carry_out", answer_too_late)
    async with crew.worker(client, "a", count=2):
        await crew.reaches(a=2)


async def test_a_function_is_not_called_again_on_a_lease_that_may_have_ended():
    lease, calls = SimpleNamespace(held=True), []

    async def work(partition):
        calls.append(partition.held)
        if not partition.held:
            partition.stopping.set()
        lease.held = False  # as after a blocked event loop, before anybody has stopped the run
        raise ValueError

    partition = Partition(layout.Keys("mail"), "0", 1, lease, asyncio.Event())
    await runs.Run(partition, runs.Job(work, stop_s=1), None, on_change=lambda _: None).task
    assert calls == [True]


async def test_a_grace_time_keeps_partitions_unless_the_worker_leaves_for_good(client, crew):
    async with crew.worker(client, "a", count=4):
        async with crew.worker(client, "b", count=4, grace_s=3600) as second:
            await crew.reaches(a=2, b=2)
            owned = set(second.partitions)
        info = await info_when(client, lambda info: info.workers[1].state == "away")
        assert {each.name for each in info.partitions if each.state == "kept"} == owned
        async with crew.worker(client, "b", count=4, grace_s=3600) as second:
            await crew.reaches(a=2, b=2)
            assert set(second.partitions) == owned
            second.leave_for_good()
        await crew.reaches(a=4)


async def test_another_count_is_refused_and_the_advice_works(client, crew):
    async with crew.worker(client, "a", count=4):
        for count, asked in ((8, "8 numbered partitions"), (None, "partitions with names")):
            with pytest.raises(Rejected, match=f"has 4 numbered partitions, not {asked}") as raised:
                async with crew.worker(client, "b", count=count):
                    pass
    assert "`trex partitions delete mail`" in str(raised.value)
    await client.partitions.delete("mail")
    async with crew.worker(client, "b", count=8):
        await crew.reaches(b=8)


async def test_a_name_that_is_in_use_is_refused(client, crew, monkeypatch):
    monkeypatch.setattr(worker, "EXPIRY_S", -9.9)  # so it waits a tenth of a second
    async with crew.worker(client, "a", count=2):
        with pytest.raises(Rejected, match="another process runs as worker 'a'"):
            async with crew.worker(client, "a", count=2):
                pass
        await crew.reaches(a=2)


async def test_a_name_is_not_called_taken_while_the_leader_is_crowded(client, crew, monkeypatch):
    answers = [True, True, False, False]

    async def leader_status(_driver):
        return SimpleNamespace(is_crowded=answers.pop(0), clients=0)

    monkeypatch.setattr(worker, "EXPIRY_S", -9.9)
    monkeypatch.setattr(crowd_waits, "leader_status", leader_status)
    for name in ("ASK_AGAIN_S", "EXPIRY_S"):
        monkeypatch.setattr(crowd_waits, name, 0.01)
    async with crew.worker(client, "a", count=2):
        with pytest.raises(Rejected, match="another process runs as worker 'a'"):
            async with crew.worker(client, "a", count=2):
                pass
    assert not answers


async def test_a_worker_beyond_the_limit_is_refused(client, crew, monkeypatch):
    monkeypatch.setattr(layout, "WORKERS_MAX", 1)
    async with crew.worker(client, "a", count=2):
        with pytest.raises(Rejected, match="quota: the group 'mail' has 1 workers"):
            async with crew.worker(client, "b", count=2):
                pass
        assert len(await client.leases()) == 1


@pytest.mark.compatibility
async def test_an_older_level_is_refused(crew, client, monkeypatch):
    monkeypatch.setattr(worker, "PARTITIONS_LEVEL", 99)
    with pytest.raises(Rejected, match="trex upgrade raise"):
        async with crew.worker(client, "a", count=2):
            pass


async def test_wrong_arguments_are_refused_at_once(client, crew):
    def blocks(partition):
        pass

    wrong = [
        (ValueError, "count must be 1 to 16384", {"count": 16_385}),
        (ValueError, "count must be 1 to", {"count": 0}),
        (TypeError, "count must be int", {"count": "8"}),
        (ValueError, "weight must be 1 to 128", {"weight": 0}),
        (ValueError, "Give the worker a name", {"grace_s": 5}),
        (ValueError, "grace_s must be", {"grace_s": float("nan")}),
        (ValueError, "too short", {"ttl_ms": 200}),
        (ValueError, "the name of a worker", {"name": "a\nb"}),
        (ValueError, "cannot name a group", {"group": "a/b"}),
        (TypeError, "connect_blocking", {"work": blocks}),
        (TypeError, "must be a function", {"work": 7}),
    ]
    for kind, text, options in wrong:
        with pytest.raises(kind, match=text):
            client.partitions.worker(**{"group": "mail", "work": crew.work_of("a")} | options)
    assert not await client.partitions.list()


async def test_one_worker_owns_the_largest_group(client, crew):
    async with crew.worker(client, "a", count=layout.PARTITIONS_MAX):
        await until_async(lambda: len(crew.running) == layout.PARTITIONS_MAX, every_s=0.05)
