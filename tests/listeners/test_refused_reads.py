"""A listener refuses to answer from a state that is incomplete, or that has diverged."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest
from anyio.to_thread import run_sync
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.listeners.backbone import DEADLINE_S, QUICK, backbone, cluster, following
from tests.listeners.test_memory_reads import commit, mounted
from tests.listeners.workload import engine, put
from trex_paxos import open_listener_blocking
from trex_paxos.core.metadata.commands import MemberJoin
from trex_paxos.core.monitoring.comparison import ListenerComparison
from trex_paxos.listeners import DeadlineError, NotReadyError, Progress
from trex_paxos.listeners.__main__ import _status_line
from trex_paxos.listeners.blocking import BlockingListener
from trex_paxos.listeners.following.progress import Readiness
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.sql.queries import SqlInvalidError

__all__ = ["backbone"]
READS = (
    lambda listener: listener.state,
    lambda listener: listener.ring,
    lambda listener: listener.rings,
    lambda listener: listener.plans,
    lambda listener: listener.revoked(),
)
KEYS = "SELECT key FROM config"


def assert_refuses(listener, why="has not caught up"):
    for read in READS:
        with pytest.raises(NotReadyError, match=why):
            read(listener)


def assert_answers(listener):
    for read in READS:
        read(listener)
    assert listener.state.config["flag"].value == "on"


@pytest.fixture
def never_ready(monkeypatch):
    monkeypatch.setattr(Readiness, "reached", lambda *_: False)


@asynccontextmanager
async def stored_and_stopped(directory):
    """Voters that are down, after a listener has stored their state in ``directory``."""
    async with cluster(heartbeat_s=0) as voters:
        last = voters.append(put("flag", "on"), engine(MemberJoin("a")))
        async with following(voters, directory=directory) as listener:
            await listener.wait_stored(last, DEADLINE_S)
        voters.down = {1, 2, 3}
        yield voters


def blocking(voters, **arguments):
    credentials = folder(voters.cluster, "listener")
    return open_listener_blocking(
        voters.cluster, credentials, name="one", options=QUICK, **arguments
    )


async def test_a_listener_without_a_state_refuses_whatever_it_has_waited_for(tmp_path):
    async with cluster(heartbeat_s=0) as voters:
        voters.down = {1, 2, 3}
        async with following(voters, directory=tmp_path) as listener:
            with pytest.raises(DeadlineError):
                await listener.wait_ready(0)
            await listener.wait_applied(0, DEADLINE_S)
            assert await anext(listener.changes(progress=True)) == Progress(0)
            assert_refuses(listener)
            with pytest.raises(NotReadyError):
                await listener.sql(KEYS)
            assert (await listener.sql(KEYS, read="stale")).rows == ()
            assert not listener.last_known().state.config


@pytest.mark.usefixtures("never_ready")
@pytest.mark.parametrize(
    "get_slot",
    [
        lambda listener, slot: listener.wait_applied(slot, DEADLINE_S),
        lambda listener, slot: listener.wait_stored(slot, DEADLINE_S),
        lambda listener, _: listener.barrier(DEADLINE_S),
        lambda listener, _: anext(listener.changes(0, prefix="flag")),
    ],
    ids=["wait_applied", "wait_stored", "barrier", "changes"],
)
async def test_reads_work_once_the_program_has_a_slot(backbone, tmp_path, get_slot):
    slot = backbone.append(put("flag", "on"))
    async with following(backbone, directory=tmp_path) as listener:
        assert (await listener.sql(KEYS, at_least=slot)).rows == (("flag",),)
        assert_refuses(listener)
        await get_slot(listener, slot)
        assert_answers(listener)
        assert (await listener.sql(KEYS)).rows == (("flag",),)
        with pytest.raises(NotReadyError):
            listener.pick("key")


async def test_a_stored_state_is_read_only_after_wait_ready_has_timed_out(tmp_path):
    async with (
        stored_and_stopped(tmp_path) as voters,
        following(voters, directory=tmp_path) as listener,
    ):
        assert (await listener.sql(KEYS)).rows == (("flag",),)
        assert_refuses(listener)
        with pytest.raises(DeadlineError):
            await listener.wait_ready(0)
        assert_answers(listener)


async def test_a_blocking_listeners_own_wait_does_not_count_as_wait_ready(tmp_path, monkeypatch):
    def read(voters):
        with blocking(voters, directory=tmp_path) as listener:
            assert_refuses(listener)
            with pytest.raises(DeadlineError):
                listener.wait_ready(0)
            assert_answers(listener)

    monkeypatch.setattr(BlockingListener, "_ready_s", 0.5)
    async with stored_and_stopped(tmp_path) as voters:
        await run_sync(read, voters)


@pytest.mark.parametrize(
    "has_data",
    [
        lambda listener: "flag" in listener.state.config,
        lambda listener: listener.ring.replicas("key") == ("a",),
        lambda listener: listener.sql(KEYS).rows == (("flag",),),
    ],
    ids=["state", "ring", "sql"],
)
async def test_a_new_blocking_listener_waits_to_catch_up(tmp_path, monkeypatch, has_data):
    def read(voters):
        with blocking(voters, directory=tmp_path) as listener:
            return has_data(listener)

    monkeypatch.setattr(BlockingListener, "_ready_s", DEADLINE_S)
    async with cluster(heartbeat_s=0) as voters:
        voters.append(put("flag", "on"), engine(MemberJoin("a")))
        assert await run_sync(read, voters)


async def test_a_diverged_listener_keeps_only_sql_status_and_last_known(
    backbone, tmp_path, monkeypatch
):
    slot = backbone.append(put("flag", "on"), engine(MemberJoin("a")))
    async with following(backbone, directory=tmp_path) as listener:
        await listener.wait_ready(DEADLINE_S)
        assert_answers(listener)
        http, changes = mounted(listener), listener.changes(prefix="later")
        subscriber = asyncio.ensure_future(anext(changes))
        poll = asyncio.ensure_future(http.get(f"/v1/config/flag?after={slot}&wait=60s"))
        assert (await http.get(f"/v1/config/flag?after={slot}&wait=10ms")).status_code == 200

        with monkeypatch.context() as diverged:
            diverged.setattr(ListenerComparison, "differs_since", slot)
            commit(backbone, put("other", "1"))
            await asyncio.wait([subscriber], timeout=DEADLINE_S / 2)
            assert subscriber.done()
            with pytest.raises(NotReadyError, match="diverged"):
                subscriber.result()
            assert_refuses(listener, "diverged")
            for read in (lambda: listener.pick("key"), listener.changes, listener.capture):
                with pytest.raises(NotReadyError, match="diverged"):
                    read()
            assert (await poll).status_code == 503
            for path in ("/v1/config/flag", "/v1/ring/pick?key=k&read=stale", "/v1/changes"):
                answer = await http.get(path)
                assert (answer.status_code, answer.json()["error"]) == (503, "not_ready")
            assert listener.status.differs_since == slot
            assert b'"other_history":false' in _status_line(listener, listener.status)
            assert listener.last_known().pick("key").id == "a"
            assert ("flag",) in (await listener.sql(KEYS)).rows

        later = commit(backbone, put("later", "1"))
        await backbone.until(lambda: listener.ready)
        assert_answers(listener)
        assert (await anext(changes)).slot == later
        assert (await http.get(f"/v1/config/flag?after={later}&wait=10ms")).status_code == 200


async def test_slot_at_refuses_recent_times_only_while_the_data_is_old(
    backbone, tmp_path, monkeypatch
):
    async def slot_at(listener, seconds_ago, read="local"):
        time = datetime.now(UTC) - timedelta(seconds=seconds_ago)
        result = await listener.sql("SELECT slot_at(?)", params=[time.isoformat()], read=read)
        return result.rows[0][0]

    slot = backbone.append(replace(put("flag", "on"), time_ms=1_000_000))
    async with following(backbone, directory=tmp_path) as listener:
        await listener.wait_ready(DEADLINE_S)
        monkeypatch.setattr(replica_of(listener), "age_ms", lambda: 1000)
        assert await slot_at(listener, -3600) == slot
        monkeypatch.setattr(replica_of(listener), "age_ms", lambda: 3_600_000)
        assert await slot_at(listener, 3595) == slot
        assert await slot_at(listener, 0, "linearizable") == slot
        with pytest.raises(SqlInvalidError, match="too recent"):
            await slot_at(listener, 1800)
        monkeypatch.setattr(replica_of(listener), "age_ms", lambda: -1)
        with pytest.raises(SqlInvalidError, match="can answer is 1970-01-01 00:16:40 UTC"):
            await slot_at(listener, 7200)
