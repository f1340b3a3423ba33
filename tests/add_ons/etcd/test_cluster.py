"""What an endpoint says of itself, and of the calls that it does not serve."""

from __future__ import annotations

import json
import re

import anyio
import httpx
import pytest
import typer

from tests.add_ons.etcd.here import PATIENT_S, URL, endpoint_of, open_here
from tests.add_ons.etcd.test_leases import error_of
from tests.helpers.waiting import until_async
from trex_paxos.cli.__main__ import app
from trex_paxos.client.driver import dispatcher
from trex_paxos.core.monitoring.vitals import STALL_MS, EtcdState
from trex_paxos.core.wire.messages import Waits
from trex_paxos.etcd.api import probes
from trex_paxos.etcd.rpc import Code
from trex_paxos.etcd.store import keyspace
from trex_paxos.etcd.wire.messages import METHODS, Unserved
from trex_paxos.listeners.writes.writer import FolderWriter
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.voters.server.stalls import StallWatch


@pytest.fixture
async def here():
    async with open_here(name="here") as opened:
        yield opened


async def test_the_endpoint_is_the_only_member_and_its_own_leader(here):
    revision = await here.put(b"a", b"1")
    state = await here.keyspace.linearizable()
    (member,) = (await here.call("MemberList")).members
    assert (member.name, member.clientURLs, member.peerURLs) == ("here", [URL], [URL])
    status = await here.call("Status")
    assert (status.version, status.dbSize) == ("3.5.99", state.row_bytes)
    assert (status.header.revision, status.raftTerm, status.header.raft_term) == (revision, 1, 1)
    while not (status := await here.call("Status")).leader:  # only after a stall
        await here.put(b"a")
    assert status.leader == status.header.member_id == member.ID
    urls = ["https://a.test:1", "https://b.test:2"]
    async with endpoint_of(here.cluster, advertise=tuple(urls)) as there:
        assert (await there.call("MemberList")).members[0].clientURLs == urls


async def test_the_empty_answers(here):
    assert not (await here.call("Alarm")).alarms
    assert not (await here.call("Alarm", action=2)).alarms
    assert not (await here.call("AuthStatus")).enabled
    assert (await here.call("Defragment")).header.member_id
    not_enabled = Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
    assert await error_of(here.call("Authenticate", name="root")) == not_enabled


async def test_all_other_calls_name_a_command_that_exists(here):
    calls = [
        here.handlers[it.path](None, None) for it in METHODS.values() if it.request is Unserved
    ]
    for call in (*calls, here.call("Alarm", action=1)):
        code, text = await error_of(call)
        assert code == Code.UNIMPLEMENTED
        command = typer.main.get_command(app)
        for word in re.findall(r"`trex ([a-z ]+)`", text)[0].split():
            command = command.get_command(None, word)
            assert command is not None, text


async def test_the_pages_and_the_status_with_and_without_a_leader(here, monkeypatch):
    url = f"http://{await here.serve()}"
    async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=PATIENT_S) as web:
        version = (await web.get("/version")).json()
        assert version == {"etcdserver": "3.5.99", "etcdcluster": "3.5.0"}
        monkeypatch.setattr(probes, "HEALTH_S", PATIENT_S)
        assert (await web.get("/health")).json()["health"] == "true"
        assert (await web.get("/readyz")).text == "ok\n"
        await here.cluster.stop(1)
        monkeypatch.setattr(keyspace, "LEADERLESS_S", -1)
        monkeypatch.setattr(probes, "HEALTH_S", 0.01)
        response = await web.get("/health")
        assert (response.status_code, json.loads(response.text)["health"]) == (503, "false")
        assert (await web.get("/readyz")).status_code == 503
        for page in ("/livez", "/health?serializable=true", "/readyz?exclude=linearizable_read"):
            assert (await web.get(page)).status_code == 200
    assert (await here.call("Check")).status == 1
    assert (await error_of(here.call("Check", service="other")))[0] == Code.NOT_FOUND
    async with endpoint_of(here.cluster, driver=False, version="3.6.5") as empty:
        assert (await empty.call("Check")).status == 2
        assert (await empty.call("Status")).version == "3.6.5"
    status = await here.call("Status")
    assert (status.leader, status.errors) == (0, ["etcdserver: no leader"])


async def test_an_endpoint_whose_leader_commits_nothing_is_not_healthy(here, monkeypatch):
    monkeypatch.setattr(keyspace, "LEADERLESS_S", PATIENT_S)
    monkeypatch.setattr(StallWatch, "waits", Waits(commit_ms=STALL_MS + 1))
    with anyio.fail_after(PATIENT_S):
        while not here.keyspace.is_stalled:
            await here.put(b"a")  # until the next heartbeat
    url = f"http://{await here.serve()}"
    async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=PATIENT_S) as web:
        for page in ("/health", "/readyz"):
            response = await web.get(page)
            assert response.status_code == 503 and "commits none of its proposals" in response.text
        assert (await web.get("/health?serializable=true")).status_code == 200


async def test_an_endpoint_whose_writes_do_not_reach_the_leader_is_not_healthy(here, monkeypatch):
    monkeypatch.setattr("trex_paxos.listeners.writes.writer.LOOK_S", 0.1)
    monkeypatch.setattr("trex_paxos.listeners.writes.writer.CUT_OFF_LOOKS", 2)
    monkeypatch.setattr(probes, "HEALTH_S", PATIENT_S)
    is_closed, link_to = True, dispatcher._link_to

    async def through_a_firewall(*arguments):
        if is_closed:
            raise dispatcher._LinkLost("the client port is closed")
        return await link_to(*arguments)

    async def until(state):
        await until_async(lambda: writer.state() is state, PATIENT_S, every_s=0.01)

    monkeypatch.setattr(dispatcher, "_link_to", through_a_firewall)
    config, _ = read_cluster(here.cluster.config_path)
    writer = FolderWriter(
        here.keyspace, here.listener, config, here.cluster.credentials(), "etcd", ""
    )
    url = f"http://{await here.serve()}"
    async with (
        httpx.AsyncClient(base_url=url, trust_env=False, timeout=PATIENT_S) as web,
        anyio.create_task_group() as tasks,
    ):
        await tasks.start(writer.run)
        await until(EtcdState.CUT_OFF)
        here.keyspace.request_s = 0.2
        assert (await web.get("/health")).status_code == 503
        is_closed, here.keyspace.request_s = False, PATIENT_S
        assert (await web.get("/health")).status_code == 200
        await until(EtcdState.SERVES)
        writer.stop()
