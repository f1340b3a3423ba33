"""The read levels of a listener (local, at least, linearizable), with real voters."""

from __future__ import annotations

import socket
from pathlib import Path

import anyio
import anyio.to_thread
import msgspec
import pytest

from tests.e2e.harness import config_of
from tests.helpers.command import Ran
from tests.helpers.stream_server import StreamServer
from trex_paxos.client import connect
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import (
    BlockingListener,
    DeadlineError,
    Listener,
    SqlDeadlineError,
    SqlUnavailableError,
    open_listener,
)
from trex_paxos.listeners.sql.unix_socket import Request, query_socket_async

DEADLINE_S = 60
VALUE = "SELECT value FROM config WHERE key = 'key'"


async def refused(listener: Listener, why: str) -> str:
    """What a barrier says once it fails because of ``why``. (The archives of voters that were
    killed end a little later.)"""
    with anyio.fail_after(DEADLINE_S):
        while True:
            try:
                await listener.barrier(0.5)
            except DeadlineError as error:
                if why in str(error):
                    return str(error)


def in_threads(cluster: LocalCluster, value: str) -> None:
    """A program with threads sees ``value``, too."""
    folder = cluster.credentials("listener")
    with BlockingListener(cluster.config_path, folder, name="threads") as listener:
        listener.barrier(DEADLINE_S)
        assert listener.state.config["key"].value == value


@pytest.mark.e2e
async def test_a_majority_of_the_voters_is_enough_and_needed(tmp_path: Path):
    with LocalCluster(tmp_path / "c", voters=3) as cluster:
        cluster.start_voters()
        config = config_of(cluster)
        async with (
            open_listener(
                config, cluster.credentials("listener"), name="reader", directory=tmp_path / "l"
            ) as listener,
            connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client,
            anyio.create_task_group() as tasks,
        ):
            socket = await tasks.start(listener.serve_sql)
            for number in range(0, 30, 3):
                slot = (await client.put("key", str(number))).slot
                assert await listener.barrier(DEADLINE_S) >= slot
                assert listener.state.config["key"].value == str(number)
                await client.put("key", str(number + 1))
                found = await listener.sql(VALUE, deadline_s=DEADLINE_S, read="linearizable")
                assert found.rows == ((str(number + 1),),)
                await client.put("key", str(number + 2))
                found = await query_socket_async(
                    socket, VALUE, deadline_ms=DEADLINE_S * 1000, read="linearizable"
                )
                assert found.rows == ((str(number + 2),),)
            typed = ("sql", VALUE, "--read", "linearizable", "--dir", str(tmp_path / "l"), "--json")
            assert (await anyio.to_thread.run_sync(Ran, *typed)).rows == [
                {"value": str(number + 2)}
            ]
            await anyio.to_thread.run_sync(in_threads, cluster, str(number + 2))
            leader = (await client.status(1)).leader
            cluster.voter(leader).kill()
            await listener.barrier(DEADLINE_S)
            others = [voter for voter in config.voter_ids if voter != leader]
            cluster.voter(others[0]).kill()
            told = await refused(listener, "1 of 3 voters answered, but 2 must answer. ")
            assert f"Voter {leader}: " in told and f"Voter {others[0]}: " in told
            assert f"Voter {others[1]}: " not in told
            with pytest.raises(SqlDeadlineError, match="2 must answer"):
                await listener.sql(VALUE, deadline_s=0.1, read="linearizable")
            assert (await listener.sql(VALUE)).rows == ((str(number + 2),),), "a local read"
            cluster.start_voter(leader)
            await listener.barrier(DEADLINE_S)
            tasks.cancel_scope.cancel()


@pytest.mark.e2e
async def test_what_only_a_dead_leader_had_accepted_holds_nobody_up(tmp_path: Path):
    with LocalCluster(tmp_path / "c", voters=3) as cluster:
        cluster.start_voters()
        config = config_of(cluster)
        async with (
            open_listener(config, cluster.credentials("listener"), name="reader") as listener,
            connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client,
            anyio.create_task_group() as tasks,
        ):
            await client.put("key", "1")
            leader = (await client.status(1)).leader
            gone, slow = (voter for voter in config.voter_ids if voter != leader)
            cluster.voter(gone).kill()
            cluster.voter(slow).pause()  # its archive goes on
            tasks.start_soon(client.put, "key", "2")
            await refused(listener, "which a voter has accepted, was not applied")
            tasks.start_soon(listener.barrier, DEADLINE_S)
            cluster.voter(leader).kill()
            cluster.voter(slow).resume()
            cluster.start_voter(gone)


class OldRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """As version 0.1 has it."""

    sql: str
    deadline_ms: int
    at_least_slot: int | None


async def test_an_older_listener_answers_local_reads_and_no_others(tmp_path: Path):
    async def answer(reader, writer) -> None:
        length = int.from_bytes(await reader.readexactly(4))
        request = msgspec.msgpack.decode(await reader.readexactly(length), type=OldRequest)
        rows = msgspec.msgpack.encode((2, ("sql",), ("VARCHAR",), ((request.sql,),), 7, 0))
        writer.write(len(rows).to_bytes(4) + rows)
        writer.close()

    sock = socket.create_server(str(tmp_path / "sql.sock"), family=socket.AF_UNIX)
    async with StreamServer(answer, sock=sock):
        found = await query_socket_async(tmp_path / "sql.sock", "SELECT 1")
        assert (found.rows, found.slot) == ((("SELECT 1",),), 7)
        with pytest.raises(SqlUnavailableError, match="does not support linearizable reads"):
            await query_socket_async(tmp_path / "sql.sock", "SELECT 1", read="linearizable")


def test_an_older_client_gets_local_reads():
    old = msgspec.msgpack.encode(OldRequest("SELECT 1", 1000, 5))
    assert msgspec.msgpack.decode(old, type=Request) == Request("SELECT 1", 1000, 5, "local")


@pytest.mark.parametrize("method", ["wait_applied", "wait_stored"])
def test_a_wait_for_the_result_of_a_write_says_to_pass_its_slot(method, trex_cluster, tmp_path):
    wait = getattr(trex_cluster.listener(directory=tmp_path), method)
    done = trex_cluster.client().put("colour", "green")
    with pytest.raises(TypeError, match=r"not Done\(.*pass its `slot`"):
        wait(done, DEADLINE_S)
    wait(done.slot, DEADLINE_S)
    wait(float(done.slot), DEADLINE_S)  # any number worked in 0.12.0
