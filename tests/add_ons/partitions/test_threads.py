"""Blocking code in an async worker: a thread of its own, and pools that are full or hidden."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import anyio
import pytest

from tests.add_ons.partitions.crew import Crew, info_when
from tests.helpers.releases import ROOT
from tests.helpers.waiting import until_async
from trex_paxos.partitions.client import pool_threads, worker
from trex_paxos.partitions.core.failures import PAUSE_S_MIN
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Fenced

pytestmark = pytest.mark.anyio


@pytest.fixture
async def client(monkeypatch):
    monkeypatch.setattr(worker, "REPORT_S", 0.01)
    async with open_cluster() as cluster:
        yield await cluster.client()


async def test_each_partition_gets_a_thread_with_its_context_result_and_error(client):
    tenant, all_run, results, partitions = ContextVar("tenant"), threading.Barrier(64), [], []

    def meet(suffix):
        all_run.wait(60)
        return tenant.get() + suffix

    async def work(partition):
        tenant.set(partition.name)
        partitions.append(partition)
        with pytest.raises(ZeroDivisionError):
            await partition.run_in_thread(divmod, 1, 0)
        results.append(await partition.run_in_thread(meet, suffix="!"))

    async with client.partitions.worker("mail", work, count=64):
        await until_async(lambda: len(results) == 64)
    assert set(results) == {f"{number}!" for number in range(64)}
    with pytest.raises(Fenced):
        await partitions[0].run_in_thread(print)


@pytest.mark.parametrize("is_abandoned", [False, True])
async def test_the_partition_moves_only_when_its_thread_has_ended(client, is_abandoned):
    has_begun, may_end, events, tasks = threading.Event(), threading.Event(), [], []

    def slow():
        has_begun.set()
        may_end.wait(60)
        events.append("thread")

    async def work(partition):
        try:
            if is_abandoned:
                tasks.append(asyncio.create_task(partition.run_in_thread(slow)))
                await anyio.sleep_forever()
            await partition.run_in_thread(slow)
        finally:
            events.append("finally")

    crew = Crew()
    async with client.partitions.worker("mail", work, count=1, name="a", stop_s=0.05):
        try:
            await until_async(has_begun.is_set)
            async with crew.worker(client, "b", count=1):
                draining = asyncio.create_task(client.partitions.drain("mail", "a"))
                await info_when(client, lambda i: i.workers[0].troubles.overdue or crew.running)
                has_moved_early = bool(crew.running)
                may_end.set()
                await draining
                await crew.reaches(b=1)
        finally:
            may_end.set()
    assert not has_moved_early and events == sorted(events, reverse=not is_abandoned)


@pytest.mark.parametrize("pool", ["asyncio", "anyio"])
async def test_a_full_pool_is_shown(client, monkeypatch, pool):
    monkeypatch.setattr(pool_threads, "PROBE_S", 0.01)
    monkeypatch.setattr(pool_threads, "FULL_S", 0.05)
    may_end = threading.Event()
    in_thread = asyncio.to_thread if pool == "asyncio" else anyio.to_thread.run_sync

    async def work(_):
        await in_thread(may_end.wait, 60)

    def waiting(count):
        return lambda info: info.workers[0].troubles.without_thread_count == count

    async with client.partitions.worker("mail", work, count=50):
        try:
            await info_when(client, waiting(1))
        finally:
            may_end.set()
        await info_when(client, waiting(0))


@pytest.mark.parametrize("is_traced", [False, True])
async def test_a_worker_warns_if_a_tracer_hides_its_threads(monkeypatch, caplog, is_traced):
    submit, looks = ThreadPoolExecutor.submit, []
    if is_traced:
        monkeypatch.setattr(
            ThreadPoolExecutor,
            "submit",
            lambda pool, call, *args: submit(pool, lambda: call(*args)),
        )
    monkeypatch.setattr(pool_threads, "PROBE_S", 0)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(pool_threads.probe, "mail", looks.append)
        await until_async(lambda: looks.count(False) > 2)
        tasks.cancel_scope.cancel()
    assert caplog.text.count("Use partition.run_in_thread") == is_traced


async def test_a_thread_of_one_pool_does_not_vouch_for_the_other(monkeypatch, caplog):
    """On a busy machine, anyio's thread still holds its context after it has given its result."""
    submit, run_sync, looks = ThreadPoolExecutor.submit, anyio.to_thread.run_sync, []
    has_begun, may_end = threading.Event(), threading.Event()

    def linger():
        has_begun.set()
        may_end.wait(60)

    async def run_and_linger(call):
        tasks.start_soon(run_sync, linger)
        await until_async(has_begun.is_set)
        return await run_sync(call)

    def traced_submit(pool, call, *args):
        return submit(pool, lambda: call(*args))

    monkeypatch.setattr(anyio.to_thread, "run_sync", run_and_linger)
    monkeypatch.setattr(ThreadPoolExecutor, "submit", traced_submit)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(pool_threads.probe, "mail", looks.append)
        await until_async(lambda: False in looks)
        may_end.set()
        tasks.cancel_scope.cancel()
    assert "Use partition.run_in_thread" in caplog.text


@pytest.mark.parametrize("is_known", [True, False])
async def test_a_worker_warns_if_anyio_has_moved_its_pool(monkeypatch, caplog, is_known):
    if not is_known:
        monkeypatch.setattr(pool_threads, "_POOLS", ("concurrent.futures.thread",))
    monkeypatch.setattr(pool_threads, "PROBE_S", 0)
    looks = []
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(pool_threads.probe, "mail", looks.append)
        await until_async(lambda: looks.count(False) > 2)
        tasks.cancel_scope.cancel()
    assert caplog.text.count("Use partition.run_in_thread") == (not is_known)


async def test_stacks_are_read_at_the_start_and_at_a_release_but_not_for_each_call(
    client, monkeypatch
):
    marks_of_threads, looks, calls = pool_threads.marks_of_threads, [], []
    monkeypatch.setattr(pool_threads, "PROBE_S", 0)
    monkeypatch.setattr(
        pool_threads, "marks_of_threads", lambda: looks.append(1) or marks_of_threads()
    )

    async def work(partition):
        await partition.run_in_thread(calls.append, 1)
        partition.alive()

    async with client.partitions.worker("mail", work, count=1, restart=True):
        await until_async(lambda: len(calls) > 3 and len(looks) >= 2)
        assert len(looks) == 2, "one for each pool"
    assert len(looks) == 3


async def test_after_an_error_the_next_call_waits_for_the_thread_that_was_left(client):
    has_begun, may_end, events = threading.Event(), threading.Event(), []

    def slow():
        has_begun.set()
        may_end.wait(60)
        events.append("thread")

    async def work(partition):
        events.append("call")
        if not has_begun.is_set():
            left = asyncio.ensure_future(asyncio.to_thread(slow))
            await until_async(has_begun.is_set)
            left.cancel()
            raise TimeoutError
        await partition.stopping.wait()

    async with client.partitions.worker("mail", work, count=1):
        try:
            await info_when(client, lambda info: info.workers[0].troubles.failing)
            await anyio.sleep(2 * PAUSE_S_MIN)  # a call that did not wait would have begun
        finally:
            may_end.set()
        await until_async(lambda: len(events) == 3)
    assert events == ["call", "thread", "call"]


def test_looks_at_busy_threads_do_not_crash_the_interpreter():
    command = sys.executable, "-m", "tests.add_ons.partitions.looks", "1000"
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    why = f"a crash or a deadlock: {done.stderr[:2000]}"
    assert (done.returncode, done.stdout) == (0, "1000 looks\n"), why
