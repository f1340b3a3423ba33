"""A listener in a program that has sniffio installed, and that ``asyncio.run`` has started."""

import asyncio

import anyio
import pytest

from tests.e2e.harness import config_of
from trex_paxos.client import connect
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.sql.unix_socket import query_socket_async

DEADLINE_S = 60


@pytest.mark.e2e
def test_linearizable_reads_and_the_socket_of_sql_work(tmp_path):
    pytest.importorskip("sniffio", reason="`just test-lowest` has sniffio, and runs this test")

    async def read(cluster):
        credentials = cluster.credentials("listener")
        async with (
            open_listener(
                config_of(cluster), credentials, name="reader", directory=tmp_path / "l"
            ) as listener,
            connect(config_of(cluster), cluster.credentials(), deadline_s=DEADLINE_S) as client,
            anyio.create_task_group() as tasks,
        ):
            for value in "12":
                written = await client.put("key", value)
                assert await listener.barrier(DEADLINE_S) >= written.slot
            socket = await tasks.start(listener.serve_sql)
            found = await query_socket_async(socket, "SELECT 7", deadline_ms=DEADLINE_S * 1000)
            tasks.cancel_scope.cancel()
        return found.rows

    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        cluster.start_voters()
        assert asyncio.run(read(cluster)) == ((7,),)
