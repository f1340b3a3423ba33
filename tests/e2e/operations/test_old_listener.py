"""A real listener of 0.5.0, with a store, follows a cluster of this version.

Each feature that writes to the log adds a step to STEPS. A step uses the feature, and returns a
query with the rows that the old listener must then give.
"""

from __future__ import annotations

import json
import re

import anyio
import pytest

from tests import command
from tests.core.metadata.members.controlled import joining, kept
from tests.e2e.fleet.issuer import DOMAIN, Agent, Issuer
from tests.e2e.harness import DEADLINE_S, PATIENT, config_of, start, stop, stored_rows, trex
from tests.releases import FIFTH, SIXTH, check_out, environment_of
from trex_paxos.core.metadata.commands import MemberUpdate, Txn
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.client import connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]


async def put_a_key(_cluster, client):
    await client.put("colour", "green")
    return "SELECT value FROM config WHERE key = 'colour'", [("green",)]


async def join_a_member(cluster, _client):
    assert trex(cluster, "members", "join", "web-1", *PATIENT)[0] == 0
    return "SELECT count(*) FROM members", [(1,)]


async def until_state(client, name, state):
    """Wait until the member has ``state``; None: until the member is gone."""
    with anyio.fail_after(DEADLINE_S):
        while getattr(member := await client.member(name), "state", None) != state:
            await client.driver.changed("member", name, member.updated_slot if member else 0)


def state_is(name, *states):
    return f"SELECT state FROM members WHERE id = '{name}'", [(each,) for each in states]


async def check_and_stop_a_member(_cluster, client):
    async with client.registered("checked", check=lambda: True, grace_s=600, linger_s=0):
        await until_state(client, "checked", "up")
    return state_is("checked", "down")


async def drain_a_member(_cluster, client):
    await client.drain("checked")
    return state_is("checked", "draining")


async def end_a_drain_without_marks(_cluster, client):
    await client.execute(Txn(then=(MemberUpdate("checked", state="up"),)))
    await until_state(client, "checked", "down")  # its process has stopped
    return state_is("checked", "down")


async def let_a_strict_member_say_no(cluster, client):
    is_primary = True
    strict = {"strict": True, "check_interval_s": 0.1, "check_failures": 1, "linger_s": 0}
    async with client.registered("strict", check=lambda: is_primary, ttl_ms=600_000, **strict):
        await until_state(client, "strict", "up")
        is_primary = False
        await until_state(client, "strict", "down")
        query, rows = state_is("strict", "down")
        slot = (await client.put("step", "standby")).slot
        assert await stored_rows(cluster, query, slot) == rows
    return state_is("strict")


async def let_a_member_fall_silent(_cluster, client):
    lease = (await client.grant(200)).slot
    await client.execute(joining("silent", kept(lease, grace_ms=600_000)))
    await until_state(client, "silent", "down")
    return state_is("silent", "down")


async def let_a_grace_time_end(_cluster, client):
    await client.execute(joining("removed", kept(grace_ms=100, down="stopped")))
    await until_state(client, "removed", None)
    return state_is("removed")


async def let_a_whole_ring_fall_silent(_cluster, client):
    await client.rings.create("far", prefix="far/")
    lease = (await client.grant(600_000)).slot
    for name in ("far/1", "far/2", "far/3"):
        await client.execute(joining(name, kept(lease, grace_ms=1500)))
    await client.execute(joining("far/stopped", kept(lease, grace_ms=2000, down="stopped")))
    await client.revoke(lease)
    await until_state(client, "far/stopped", None)  # so the others' grace time is over too
    return "SELECT state FROM members WHERE id LIKE 'far/%'", [("down",)] * 3


async def replace_the_silent_ring(_cluster, client):
    await client.join("far/new")
    for name in ("far/1", "far/2", "far/3"):
        await until_state(client, name, None)
    return "SELECT id FROM members WHERE id LIKE 'far/%'", [("far/new",)]


async def trust_an_authority_and_shut_out_a_name(cluster, _client):
    issuer, bundle = Issuer(), cluster.directory / "company.pem"
    bundle.write_bytes(issuer.root_pem)
    rule = "--ca", bundle, "--match", f"*.{DOMAIN}", "--role", "writer"
    assert trex(cluster, "cert", "trust", "fleet", *rule, *PATIENT)[0] == 0
    folder = Agent(cluster, issuer, "web-1").issue()
    async with connect(cluster.config_path, folder, deadline_s=DEADLINE_S) as machine:
        await machine.put("web/colour", "green")
    assert trex(cluster, "cert", "shut-out", f"web-1.{DOMAIN}", *PATIENT)[0] == 0
    keys = [f"trex/shut-out/web-1.{DOMAIN}", "trex/trust/fleet", "web/colour"]
    query = f"SELECT key FROM config WHERE key IN {tuple(keys)} ORDER BY key"
    return query, [(key,) for key in keys]


STEPS = (
    put_a_key,
    join_a_member,
    check_and_stop_a_member,
    drain_a_member,
    end_a_drain_without_marks,
    let_a_strict_member_say_no,
    let_a_member_fall_silent,
    let_a_grace_time_end,
    let_a_whole_ring_fall_silent,
    replace_the_silent_ring,
    trust_an_authority_and_shut_out_a_name,
)


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return environment_of(check_out(SIXTH, tmp_path_factory.mktemp("release")))


@pytest.mark.parametrize("mode", ["multicast", "unicast"])
async def test_a_listener_of_0_5_0_follows_a_new_cluster(tmp_path, release, mode):
    with LocalCluster(tmp_path, voters=1) as cluster:
        file = cluster.config_path
        file.write_text(file.read_text().replace("[stream]", f'[stream]\nmode = "{mode}"'))
        await start(cluster, "voter-1", None)
        await start(cluster, "l", release)
        config = config_of(cluster)
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            for step in STEPS:
                query, rows = await step(cluster, client)
                slot = (await client.put("step", step.__name__)).slot
                assert await stored_rows(cluster, query, slot) == rows, step.__name__
        waited = command.trex(
            "listeners", "--slot", slot, "--json", *PATIENT, env=cluster.environment
        )
        assert waited.returncode == 0, waited.stderr
        (row,) = json.loads(waited.stdout)
        assert (row["name"], row["version"], row["age_s"]) == ("l", "0.5.0", None)
        assert row["slot"] >= slot
        status = json.loads((tmp_path / "l" / "status.json").read_text())
        assert "age_s" not in status, "the listener is not the old one"
        assert status["stream"].startswith(mode)
        assert not status["counters"].get("dropped_body")


@pytest.mark.full
async def test_trex_listeners_says_that_a_voter_of_0_5_0_is_too_old(tmp_path, release):
    with LocalCluster(tmp_path, voters=1) as cluster:
        await start(cluster, "voter-1", release)
        for options in ((), ("--wait", "0")):
            code, said = trex(cluster, "listeners", *options, *PATIENT)
            assert code == 4
            assert "voter 1 is too old" in said


async def until_said(cluster, words, *command):
    with anyio.fail_after(DEADLINE_S):
        while words not in trex(cluster, *command)[1]:
            await anyio.lowlevel.checkpoint()


@pytest.mark.full
async def test_the_tools_name_a_listener_of_0_4_0_that_a_raise_stops(tmp_path, tmp_path_factory):
    older = environment_of(check_out(FIFTH, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=2) as cluster:
        await start(cluster, "voter-1", None)
        await start(cluster, "l", older)
        await until_said(cluster, "1 listener known", "doctor")
        await start(cluster, "voter-2", None)  # the cluster forms, and raises its level
        await until_said(cluster, "Listener l is too old", "status")
        assert "is too old" in trex(cluster, "doctor")[1]
        await start(cluster, "l", None)
        with anyio.fail_after(DEADLINE_S):
            while "is too old" in trex(cluster, "status")[1]:
                await anyio.lowlevel.checkpoint()


@pytest.mark.full
async def test_an_old_cluster_file_and_an_old_ring_are_named(tmp_path):
    with LocalCluster(tmp_path, voters=2) as cluster:
        await start(cluster, "voter-1", None)
        await start(cluster, "voter-2", None)
        old_file = tmp_path / "old.toml"
        last_voter = r"\[\[voters\]\]\nid = 2\n(.+\n)*"
        old_file.write_text(re.sub(last_voter, "", cluster.config_path.read_text()))
        options = ("--name", "l", "--dir", tmp_path / "l", "--config", old_file)
        listener = cluster.start("l", "trex_paxos.listeners", "run", *options)
        listener.wait_for_line("listener.cluster_file.old", DEADLINE_S)
        await until_said(cluster, "Listener l has a cluster file", "status")
        assert '"old_file"' in trex(cluster, "status", "--json")[1]
        await stop(cluster, "l")
        await start(cluster, "l", None)
        await stop(cluster, "voter-2")
        await until_said(cluster, "Listener l has an old ring", "status")
        assert "has a cluster file" not in trex(cluster, "status")[1]


@pytest.mark.full
async def test_a_restore_keeps_the_level_that_a_listener_of_0_4_0_knows(tmp_path):
    older = environment_of(check_out(FIFTH, tmp_path / "release"))
    backup, new = tmp_path / "trex.backup", tmp_path / "new"
    with LocalCluster(tmp_path / "old", voters=1) as cluster:
        await start(cluster, "voter-1", older)
        assert trex(cluster, "config", "put", "colour", "green", *PATIENT)[0] == 0
        assert trex(cluster, "snapshot", "save", backup, *PATIENT)[0] == 0
        await stop(cluster, "voter-1")
        restore = ("init", new, "--like", cluster.directory, "--seed", backup, "--format")
        assert trex(cluster, *restore)[0] == 0
        in_new = ("--config", new / "cluster.toml")
        cluster.start("restored", "trex_paxos.voters", "run", "--id", "1", *in_new)
        assert trex(cluster, "config", "put", "colour", "red", *in_new, *PATIENT)[0] == 0
        assert re.findall(r'"level": ?(\d+)', trex(cluster, "status", "--json", *in_new)[1]) == [
            "8"
        ]
        own = ("--name", "l", "--dir", new / "l", *in_new)
        listener = cluster.start("l", "listeners", "run", *own, extra=older)
        listener.wait_for_line(r"listener\.ready", DEADLINE_S)
