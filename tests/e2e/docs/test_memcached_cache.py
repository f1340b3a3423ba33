"""The ``Cache`` class of the memcached example, against real servers."""

from __future__ import annotations

import getpass
import runpy
import shutil
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.helpers.waiting import until
from trex_paxos import open_listener
from trex_paxos.testing.cluster import open_cluster

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(not shutil.which("memcached"), reason="memcached is not on the PATH"),
]
EXAMPLE = Path(__file__).parents[3] / "examples" / "memcached_ring" / "cache.py"
KEYS = [f"session:{number}" for number in range(60)]


def is_open(port):
    with socket.socket() as link:
        return not link.connect_ex(("127.0.0.1", port))


@pytest.fixture
def addresses():
    with ExitStack() as stack:

        def start():
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = free.getsockname()[1]
            command = ["memcached", "-u", getpass.getuser(), "-l", "127.0.0.1", "-p", str(port)]
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
            until(lambda: is_open(port))
            return f"127.0.0.1:{port}"

        yield {"cache-1": start(), "cache-2": start()}


async def test_no_router_reads_a_value_that_was_overwritten_elsewhere(addresses, tmp_path):
    caches = []

    def cache_of(listener):
        caches.append(runpy.run_path(str(EXAMPLE))["Cache"](listener))
        return caches[-1]

    async def store(cache, value):
        for key in KEYS:
            await cache.set(key, value)

    async def read(cache):
        return {await cache.get(key) for key in KEYS}

    async with open_cluster(1) as cluster:
        client = await cluster.client(deadline_s=50)

        def router(name, **more):
            return open_listener(cluster.config_path, name=name, **more)

        for name, address in addresses.items():
            await client.join(name, address=address)
        async with router("one") as one:
            await one.wait_ready(50)
            await one.barrier()
            cache = cache_of(one)
            await store(cache, b"0 and more")
            for number, state in enumerate(("draining", "up", "draining", "up", "down", "up")):
                await client.update("cache-1", state=state)
                await one.barrier()
                assert await read(cache) == {b"%d and more" % number, None}, state
                await store(cache, b"%d and more" % (number + 1))

            await client.put("later", "1")
            async with router("two", directory=tmp_path) as two:
                await two.wait_stored(client.slot, 50)
            async with router("two", directory=tmp_path) as two:
                await two.wait_ready(50)
                await one.barrier()
                other, owner = cache_of(two), cache.owner("k").id
                assert one.cache_stamp("k", owner) != two.cache_stamp("k", owner)
                for writer, reader, value in ((other, cache, b""), (cache, other, b"last")):
                    await store(writer, value)
                    assert await read(reader) == {value}
    for cache in caches:
        for connection in cache._idle.values():
            await connection.aclose()
