"""Reads from memory: from any thread, after a failure, and after a start without voters."""

from __future__ import annotations

import os
import random
import signal
import threading
import traceback
from contextlib import asynccontextmanager, suppress

import anyio
import httpx
import pytest
from anyio.to_thread import run_sync

from tests.helpers.credentials import folder
from tests.listeners.backbone import BALLOT, DEADLINE_S, QUICK, backbone, cluster, following
from tests.listeners.processes import listener_process, sql_socket
from tests.listeners.web import Web, becomes
from tests.listeners.workload import engine, put
from trex_paxos import open_listener_blocking
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import LevelRaise, MemberJoin, MemberLeave
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.wire.messages import Kind, Value
from trex_paxos.listeners import ListenerStoppedError, NotReadyError, TooOld
from trex_paxos.listeners.http import application
from trex_paxos.runtime.processes.process import BROKEN

__all__ = ["backbone"]
TOO_NEW = Value(Kind.ENGINE, BALLOT, command=bytes((0xC1, LEVEL + 1, 0x90)))
OWNER = "/v1/ring/owner?key=k"
READS = (
    lambda listener: listener.state,
    lambda listener: listener.ring,
    lambda listener: listener.rings["default"],
    lambda listener: listener.plans,
    lambda listener: listener.pick("k"),
    lambda listener: listener.picks("k"),
    lambda listener: listener.cache_stamp("k", "a"),
    lambda listener: listener.owners("k"),
    lambda listener: listener.writers("k"),
    lambda listener: listener.last_known(),
    lambda listener: listener.revoked(),
)


def commit(voters, *values):
    first, last = voters.tip + 1, voters.append(*values)
    voters.stream(first, last)
    return last


@asynccontextmanager
async def threaded(voters):
    credentials = folder(voters.cluster, "listener")
    listener = open_listener_blocking(voters.cluster, credentials, name="b", options=QUICK)
    try:
        await run_sync(listener.wait_ready, DEADLINE_S)
        yield listener
    finally:
        with suppress(TooOld):
            await run_sync(listener.close)


def mounted(listener):
    transport = httpx.ASGITransport(application(listener))
    return httpx.AsyncClient(transport=transport, base_url="http://localhost")


async def test_reads_answer_while_the_thread_of_the_listener_is_held(backbone):
    backbone.append(engine(MemberJoin("a")))
    is_held, has_read = threading.Event(), threading.Event()

    def hold(_listener):
        is_held.set()
        assert has_read.wait(DEADLINE_S), "a read waited for the listener's thread"

    async with threaded(backbone) as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(run_sync, listener._read, hold)
        await run_sync(is_held.wait, DEADLINE_S)
        for read in READS:
            read(listener)
        assert listener.status.ready and listener.ring.owner("k") == "a"
        has_read.set()
    with pytest.raises(ListenerStoppedError, match="closed"):
        listener.owners("k")


async def test_each_view_has_the_rings_of_its_state_in_any_order_of_reading(backbone):
    backbone.append(engine(LevelRaise(5)), put("ring/c/prefix", "c/"))
    chance, views = random.Random(1), []
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        for step in range(60):
            name = chance.choice(("", "c/")) + str(chance.randrange(8))
            command = MemberJoin(name, weight=chance.randint(1, 2))
            value = engine(MemberLeave(name) if name in listener.state.members else command)
            if step % 20 == 19:
                value = put("ring/replication_factor", str(1 + step // 20))
            await listener.wait_applied(commit(backbone, value), DEADLINE_S)
            views.append(listener.last_known())
        ring = listener.ring
        await listener.wait_applied(commit(backbone, put("other", "key")), DEADLINE_S)
        assert listener.ring is ring
    for view in sorted(views, key=lambda each: each.applied + chance.randrange(4)):
        for name in ("", "c"):
            assert list(view.rings[name].ranges()) == list(ring_of(view.state, name).ranges())


def assert_failed(listener, caplog):
    others = (
        lambda each: each.route("g", "k"),
        lambda each: each.changes(),
        type(listener).capture,
    )
    for read in (*READS, *others) * 20:
        with pytest.raises(TooOld) as caught:
            read(listener)
    assert len(traceback.extract_tb(caught.tb)) < 30
    assert not listener.ready and listener.status.failure.startswith("TooOld: ")
    (logged,) = (each for each in caplog.records if each.levelname == "ERROR")
    assert "listener.failed" in logged.message and "upgrade" in logged.message


async def test_a_failed_blocking_listener_fails_every_read(backbone, caplog):
    async with threaded(backbone) as listener:
        with pytest.raises(TooOld):
            await run_sync(listener.wait_applied, commit(backbone, TOO_NEW), DEADLINE_S)
        assert_failed(listener, caplog)


async def test_a_failed_listener_fails_every_read_and_request(backbone, caplog):
    statuses = {}

    async def ask(path):
        statuses[path] = (await web.get(path)).status_code

    async with anyio.create_task_group() as requests:
        with suppress(TooOld):
            async with following(backbone) as listener:
                await listener.wait_ready(DEADLINE_S)
                web, poll = mounted(listener), f"{OWNER}&after={listener.applied}"
                requests.start_soon(ask, poll)
                requests.start_soon(ask, "/v1/changes")
                await anyio.wait_all_tasks_blocked()
                await listener.wait_applied(commit(backbone, TOO_NEW), DEADLINE_S)
    assert statuses == {poll: 503, "/v1/changes": 200}
    for path in (OWNER, f"{OWNER}&read=stale", "/v1/changes"):
        answer = await web.get(path)
        assert (answer.status_code, answer.json()["error"]) == (503, "stopped")
        assert "TooOld" in answer.json()["message"] and "x-trex-age" in answer.headers
    with pytest.raises(TooOld):
        await listener.wait_ready(0)
    assert not listener.vitals(0).ready
    assert_failed(listener, caplog)


async def store_a_ring_and_stop(voters, directory):
    large = (put(f"large/{number}", "x" * 30_000) for number in range(4))
    last = voters.append(engine(MemberJoin("a")), *large)
    async with following(voters, "p", directory=directory) as listener:
        await listener.wait_stored(last, DEADLINE_S)
    voters.down = {1, 2, 3}


async def test_without_voters_the_stored_ring_is_given_only_on_request(tmp_path):
    async with cluster(heartbeat_s=0) as voters:
        await store_a_ring_and_stop(voters, tmp_path)
        async with following(voters, "p", directory=tmp_path) as listener:
            view = listener.last_known()
            assert not view.confirmed and view.owners("k")[0].id == "a"
            with pytest.raises(NotReadyError, match="last_known"):
                listener.owners("k")
            voters.down = set()
            await listener.wait_ready(DEADLINE_S)
            assert listener.last_known().confirmed and not view.confirmed


async def test_http_does_not_give_an_empty_ring_as_the_last_known():
    async with cluster(heartbeat_s=0) as voters:
        voters.down = {1, 2, 3}
        async with following(voters) as listener:
            answer = await mounted(listener).get(f"{OWNER}&read=stale&wait=0")
            assert answer.json()["error"] == "not_ready"


async def test_without_voters_each_http_process_gets_the_stored_ring(tmp_path):
    web = Web(tmp_path / "http")
    async with cluster(heartbeat_s=0) as voters:
        await store_a_ring_and_stop(voters, tmp_path / "p")
        async with listener_process(
            voters, tmp_path, "listener.started", TREX_LISTENER_HTTP=f"unix:{web.address}"
        ) as (_, until):
            child = await until("listener.http.ready")
            await becomes(web, 200, f"{OWNER}&read=stale")
            os.kill(child["pid"], signal.SIGKILL)
            await until("listener.http.ready")
            answer = await becomes(web, 200, f"{OWNER}&read=stale")
            assert (answer.json["owner"], answer.headers["x-trex-age"]) == ("a", "unconfirmed")
            assert (await web.ask(f"{OWNER}&wait=0")).error == (503, "not_ready")

            voters.append(engine(MemberLeave("a")), engine(MemberJoin("b")))
            voters.down = set()
            assert (await becomes(web, 200, OWNER)).json["replicas"] == ["b"]
            await becomes(web, 200, "/readyz")
            assert (await web.ask("/status")).json["age_ms"] >= 0
            for path in (OWNER, "/v1/changes", "/nothing", "/readyz"):
                for host in ("localhost", "refused.example"):
                    async with web.open(path, host=host) as stream:
                        assert float(stream.answer.headers["x-trex-age"]) >= 0


async def test_a_failed_process_ends_and_leaves_no_port_that_answers(backbone, tmp_path):
    sockets = [tmp_path / "http", tmp_path / "etcd", sql_socket(tmp_path)]
    ports = {"TREX_LISTENER_HTTP": f"unix:{sockets[0]}", "TREX_LISTENER_ETCD": f"unix:{sockets[1]}"}
    async with listener_process(backbone, tmp_path, **ports) as (process, until):
        await until("listener.http.ready")
        await becomes(Web(sockets[0]), 200, OWNER)
        commit(backbone, TOO_NEW)
        ended = await until("listener.run.ended")
        assert "upgrade" in ended["why"] and await process.wait() == BROKEN
    assert not any(each.exists() for each in sockets)


@pytest.mark.full
async def test_a_stale_stream_begins_with_the_stored_state_and_goes_on_with_the_voters(tmp_path):
    web = Web(tmp_path / "http")
    async with cluster(heartbeat_s=0) as voters:
        await store_a_ring_and_stop(voters, tmp_path / "p")
        async with listener_process(
            voters, tmp_path, "listener.started", TREX_LISTENER_HTTP=f"unix:{web.address}"
        ) as (_, until):
            await until("listener.http.ready")
            async with web.open("/v1/changes?since=0&kind=member&read=stale") as stream:
                name, _, whole = await stream.event()
                assert (name, [each["key"] for each in whole["changes"]]) == ("reset", ["a"])
                assert stream.answer.headers["x-trex-age"] == "unconfirmed"
                slot = voters.append(engine(MemberJoin("b")))
                voters.down = set()
                assert await stream.changes() == [(slot, "b", "b")]
