"""The guides to a fleet and to Vault: a machine's life, and one that takes too much."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import time
import tomllib
from contextlib import ExitStack

import pytest

from tests.agent.machine import request
from tests.e2e.docs.fleet_site import (
    AGENT_UNIT,
    AUTHORITY,
    BIND,
    DEPLOY,
    DNS_FILE,
    DRAIN,
    FIND_LEASES,
    IMAGE,
    LIFE_S,
    MEMBER,
    REVOKE_LEASES,
    ROTATE,
    SERVER_UNIT,
    STEPS,
    STOLEN,
    TRUST,
    Site,
    command_of,
)
from tests.e2e.fleet.clusters import as_admin, cluster_in
from tests.e2e.fleet.issuer import Agent, Issuer
from tests.e2e.harness import DEADLINE_S
from tests.helpers.command import Ran
from tests.helpers.readme import README, blocks
from tests.helpers.waiting import until
from trex_paxos import connect, connect_blocking, open_listener_blocking
from trex_paxos.client import Rejected, Unauthorized
from trex_paxos.core.metadata.commands import LEASES_MAX, LeaseGrant


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("vault"), reason="needs vault")
def test_a_machine_boots_is_renewed_by_vault_and_is_stolen(tmp_path):
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        site = Site(cluster, stack)
        site.start_vault()
        for block in (AUTHORITY, BIND, TRUST, IMAGE):
            site.type(block)
        for name in ("web-8.web.example.com", "a.web-7.web.example.com", "localhost"):
            assert "not allowed by this role" in site.ask_as_machine(name)

        config = tmp_path / "etc" / "cluster.toml"
        agent = site.boot()
        agent.wait_for_line(r"node\.pem", DEADLINE_S)
        vault_agent = site.start_vault_agent()
        site.wait_for_pick(MEMBER)
        first_until_s = site.until_s()
        until(lambda: "web-7" in as_admin(cluster, "listeners"))

        client = stack.enter_context(connect_blocking(config, site.folder, deadline_s=10))
        with pytest.raises(Unauthorized):
            client.put("web/web-8/colour", "green")
        lease = client.member(MEMBER).lease
        until(lambda: site.until_s() > first_until_s, explain=lambda: vault_agent.output)
        assert time.time() < first_until_s - LIFE_S / 3, "Vault's agent has renewed too late"
        until(lambda: time.time() > first_until_s + 1, 2 * LIFE_S)
        assert client.member(MEMBER).lease == lease
        site.type("trex agent unlist")
        site.wait_for_pick(None)
        until(lambda: b'"multicast"} 1' in request(site.port, "/metrics")[1])
        assert not re.search(r"certificate\.(ends|invalid)|credentials\.refused", agent.output)

        site.type(STOLEN)
        assert "permission denied" in site.ask_as_machine("web-7.web.example.com")
        with pytest.raises(Unauthorized, match="shut out"):
            client.put("web/web-7/colour", "red")
        for step in (1, 2, 3):
            seen = cluster.voter(1).line_count
            assert f"step {step} of 3" in site.type(ROTATE)
            cluster.voter(1).wait_for_line(r"voter\.credentials\.read", DEADLINE_S, seen)
        agent.wait_for_line(r"listener\.keys\.missing.*shut out", DEADLINE_S)


@pytest.mark.full
def test_a_machine_with_the_shared_folder_is_deployed_and_reloaded(tmp_path):
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        site = Site(cluster, stack)
        site.type(STEPS[0])
        shutil.copytree(cluster.credentials("web"), site.folder)
        agent = site.boot()
        site.wait_for_pick(MEMBER)

        site.type(command_of(SERVER_UNIT, "ExecStop"))
        site.wait_for_pick(None)
        site.type(command_of(SERVER_UNIT, "ExecStartPost"))
        assert f"{MEMBER} is up" in site.type(DEPLOY)

        site.type(command_of(AGENT_UNIT, "ExecReload"))
        agent.wait_for_line(r"agent\.reload\.started", DEADLINE_S)
        site.wait_for_pick(MEMBER)


def test_the_guide_to_dns_has_the_same_file():
    shown = blocks("toml", README.parent / "docs" / "agent.md")[1]
    assert tomllib.loads(DNS_FILE) == tomllib.loads(shown)


def test_the_file_for_a_service_of_consul_has_no_fault(tmp_path, monkeypatch):
    (file,) = blocks("toml", README.parent / "docs" / "coming-from.md")
    (tmp_path / "web.toml").write_text(file)
    monkeypatch.setenv("PRIVATE_IP", "127.0.0.1")
    ran = Ran("agent", "check", str(tmp_path / "web.toml"))
    assert ran.code == 0 and "127.0.0.1:8000" in ran.out, ran.err


@pytest.fixture
def fleet(tmp_path):
    """A site without Vault and with SQL, and the credentials of web-7 and web-8."""
    with cluster_in(tmp_path, "multicast") as cluster, ExitStack() as stack:
        cluster.start_voters()
        site, issuer = Site(cluster, stack), Issuer()
        (tmp_path / "vault-ca.pem").write_bytes(issuer.root_pem)
        site.type(TRUST)
        cluster.start_listener("sql").wait_for_line(r"listener\.ready", DEADLINE_S)
        yield site, *(Agent(cluster, issuer, name).issue() for name in ("web-7", "web-8"))


@pytest.mark.full
def test_a_member_that_takes_most_keys_is_found_and_gets_none(fleet):
    site, greedy, modest = fleet
    config = site.cluster.config_path
    with (
        connect_blocking(config, greedy, deadline_s=DEADLINE_S) as one,
        connect_blocking(config, modest, deadline_s=DEADLINE_S) as other,
        one.registered(MEMBER, weight=100),
        other.registered("web/web-8/app"),
        open_listener_blocking(config, modest, name="router") as router,
    ):

        def keys_of_greedy():
            return sum(router.pick(str(key), ring="web").id == MEMBER for key in range(100))

        until(lambda: router.ready)
        until(lambda: keys_of_greedy() > 90)
        as_admin(site.cluster, "sql", "--read", "linearizable", "SELECT 1")
        assert re.search(r"web/web-7/app\W+0\.9", site.type(DRAIN))
        until(lambda: keys_of_greedy() == 0)


async def take_leases(config, folder, count):
    async with connect(config, folder, deadline_s=DEADLINE_S) as client:
        for first in range(0, count, 200):
            some = range(first, min(first + 200, count))
            await asyncio.gather(*(client.execute(LeaseGrant(86_400_000)) for _ in some))


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
def test_a_machine_that_takes_all_leases_is_found_and_only_its_leases_end(fleet):
    site, greedy, modest = fleet
    config = site.cluster.config_path
    with connect_blocking(config, modest, deadline_s=DEADLINE_S) as other:
        kept = other.execute(LeaseGrant(86_400_000)).slot
        asyncio.run(take_leases(config, greedy, LEASES_MAX - 1))
        with pytest.raises(Rejected, match="leases"):
            other.execute(LeaseGrant(10_000))
        as_admin(site.cluster, "sql", "--read", "linearizable", "SELECT 1")

        said = site.type(f"{FIND_LEASES}\n{REVOKE_LEASES}")
        assert re.search(rf"fleet/web-7\.web\.example\.com\W+86400000\W+{LEASES_MAX - 1}", said)
        assert "standard input contains no comparisons or operations" in said
        assert [each["lease"] for each in json.loads(site.type("trex lease list --json"))] == [kept]
        with other.registered("web/web-8/app"):
            assert other.member("web/web-8/app")
