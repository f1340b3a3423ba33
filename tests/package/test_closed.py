"""No error of a closed object, or of one that a forked child cannot use, invites a retry."""

import asyncio
import os
from functools import partial

import pytest

from tests.add_ons.node.labels import in_memory_label
from tests.core.engine.group import Tape
from tests.engine.test_open_engine import Storage
from trex_paxos.engine import MemoryNetwork, open_engine, open_engine_blocking
from trex_paxos.node import NotCurrent, open_node
from trex_paxos.testing import open_cluster, open_cluster_blocking
from trex_paxos.voters import Unavailable

pytestmark = pytest.mark.anyio


def ends_retries(call):
    with pytest.raises(Unavailable) as raised:
        call()
    assert (raised.value.retry_safe, raised.value.ran) == (False, False)


async def ends_async_retries(call, kind=Unavailable):
    with pytest.raises(kind) as raised:
        await call
    assert not raised.value.retry_safe


async def test_an_engine():
    async with open_engine(Tape(), Storage(), MemoryNetwork().endpoint(1)) as voter:
        waiting = asyncio.ensure_future(voter.wait_changed(1 << 40, 60))
        await asyncio.sleep(0)
    await ends_async_retries(waiting)
    await ends_async_retries(voter.submit(b"a"))


def test_a_blocking_engine(monkeypatch):
    voter = open_engine_blocking(Tape(), Storage(), MemoryNetwork().endpoint(1))
    with voter, monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: 1)
        ends_retries(voter.status)
    ends_retries(partial(voter.submit, b"a"))


async def test_a_client(monkeypatch):
    async with open_cluster() as cluster:
        client = await cluster.client()
        with monkeypatch.context() as patch:
            patch.setattr(os, "getpid", lambda: 1)
            with pytest.raises(Unavailable, match="forked") as raised:
                await client.put("a", "b")
        assert not raised.value.retry_safe
        await cluster.stop(1)
        reads = [client.get("a", read=read, deadline_s=60) for read in ("local", "linearizable")]
        waiting = list(map(asyncio.ensure_future, reads))
        await asyncio.sleep(0)
    for call in (*waiting, client.put("a", "b"), client.get("a"), client.driver.status(1)):
        await ends_async_retries(call)


def test_a_blocking_client_listener_and_test_cluster():
    with open_cluster_blocking() as cluster:
        client, listener = cluster.client(), cluster.listener()
    for call in (partial(client.put, "a", "b"), partial(listener.barrier, 5), cluster.leader):
        ends_retries(call)


async def test_a_node():
    async def unreachable(*_):
        raise ConnectionError

    async with open_cluster() as cluster:
        access = {"cluster": cluster.config_path, "credentials": cluster.credentials()}
        async with open_node("a", copy=unreachable, **in_memory_label(), **access) as node:
            with pytest.raises(NotCurrent) as raised:
                await node.read("key", unreachable, deadline_s=0.01)
            assert raised.value.retry_safe
        await ends_async_retries(node.read("key", unreachable, deadline_s=0.01), NotCurrent)
        await ends_async_retries(node.reading("key").__aenter__(), NotCurrent)
