"""Certificates of another authority are renewed while clients, feeds and watches use them."""

from __future__ import annotations

import asyncio
import http.client
import logging
import time
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress

import anyio
import pytest

from tests.e2e.fleet.clusters import cluster_in, start_listener
from tests.e2e.fleet.issuer import BETWEEN_FILES_S, CLIENT, Agent, Issuer
from tests.e2e.harness import DEADLINE_S, config_of
from tests.helpers.waiting import until, until_async
from trex_paxos import connect, connect_blocking, open_listener
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client import ConnectionState
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Follow
from trex_paxos.listeners import ListenerOptions
from trex_paxos.listeners.source import forwarding
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.fanout import AskedOtherError, open_feed
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.voters.archive.stream_relay import FOLLOWERS_MAX

pytestmark = pytest.mark.anyio
ISSUER = Issuer()
NO_RELAY = ListenerOptions(helps=False)
FEED_LIFE_S = 18
PORT_LIFE_S = 10
"""Lives of the certificates that expire during a test. The connections must be opened and the
renewal must be noticed before that. Each life leaves many seconds more for a busy machine."""


@contextmanager
def cluster_with_rule(folder):
    with cluster_in(folder, "unicast") as cluster:
        cluster.start_voters()
        cluster.voter(1).wait_for_line(r"voter\.archive\.ready", DEADLINE_S)
        files = cluster.config_path, cluster.credentials()
        with connect_blocking(*files, deadline_s=DEADLINE_S) as admin:
            admin.put(*ISSUER.rule(config_of(cluster)))
        yield cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with cluster_with_rule(tmp_path_factory.mktemp("fleet")) as cluster:
        yield cluster


@pytest.fixture
def own_cluster(tmp_path):
    """For a test that kills a listener. The archive goes on naming that listener as a relay."""
    with cluster_with_rule(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def port():
    with closing(PortBlock()) as block:
        yield block.ports[0]


def client_of(cluster, folder):
    return connect(cluster.config_path, folder, deadline_s=DEADLINE_S)


async def renew(agent):
    """Replace the agent's files one after the other. Returns when the old certificate expires."""
    until_s = agent.until_s
    await anyio.to_thread.run_sync(lambda: agent.issue(between_s=BETWEEN_FILES_S))
    return until_s


async def follow_archive(cluster, instance, *, has_rules=False):
    """A feed from the voter's archive."""
    config = config_of(cluster)
    voter, cluster_id = config.voter(1), config.cluster_id_bytes
    own = Credentials(cluster.credentials("listener"), cluster_id)
    identity = Identity(cluster_id, incarnation=instance)
    follow = Follow(f"filler-{instance}", instance, has_rules=has_rules)
    return await open_feed(voter.host, voter.archive_port, own, lambda _: "", identity, follow)


@asynccontextmanager
async def one_place_left(cluster):
    """Take all places at the archive but one, so that further listeners need a relay."""

    async def hold(feed):
        try:
            while True:
                await feed.receive()
        finally:
            feed.leave()

    async with anyio.create_task_group() as tasks:
        for instance in range(1000, 1000 + FOLLOWERS_MAX - 1):
            tasks.start_soon(hold, await follow_archive(cluster, instance))
        yield
        tasks.cancel_scope.cancel()


async def follower(stack, cluster, name, folder, through, options=NO_RELAY):
    """A listener that gets the stream ``through`` a voter or a listener."""
    opened = open_listener(cluster.config_path, folder, name=name, options=options)
    listener = await stack.enter_async_context(opened)
    way = f"unicast through {through}"
    await until_async(lambda: listener.status.stream.startswith(way), every_s=0.02)
    return listener


async def named_by_archive(cluster, *, has_rules):
    with pytest.raises(AskedOtherError) as refusal:
        await follow_archive(cluster, 2000, has_rules=has_rules)
    return refusal.value.addresses


async def test_a_renewal_interrupts_no_client_and_no_feed(cluster, monkeypatch, caplog):
    """The archive and the relay are full. The listener ``own`` has a certificate of the cluster, so
    only the renewal of its relay makes that listener connect again."""
    monkeypatch.setattr(forwarding, "FOLLOWERS_MAX", 2)
    caplog.set_level(logging.INFO, "trex")
    agents = relay, leaf = Agent(cluster, ISSUER, "relay"), Agent(cluster, ISSUER, "leaf")
    async with one_place_left(cluster), AsyncExitStack() as stack:
        relay.issue(FEED_LIFE_S)
        listeners = [
            await follower(stack, cluster, "relay", relay.folder, "voter", ListenerOptions()),
            *[
                await follower(stack, cluster, name, folder, "listener")
                for name, folder in (
                    ("own", cluster.credentials("listener")),
                    ("leaf", leaf.issue(relay.until_s - int(time.time()))),
                )
            ],
        ]
        client = await stack.enter_async_context(client_of(cluster, leaf.folder))
        await stack.enter_async_context(client.registered("web/leaf/app"))
        member = await client.member("web/leaf/app")
        states = client.states()
        assert await anext(states) is ConnectionState.CONNECTED
        next_state = asyncio.ensure_future(anext(states))
        stack.callback(next_state.cancel)
        caplog.clear()

        renewals = asyncio.gather(*map(renew, agents))
        while not renewals.done() or time.time() < max(renewals.result()) + 1:
            slot = (await client.put("web/leaf/count", "more")).slot
            for listener in listeners:
                await listener.wait_applied(slot, DEADLINE_S)

        assert not next_state.done()
        assert await client.member("web/leaf/app") == member
        assert all(each.status.stream.startswith("unicast through") for each in listeners)
        assert "listener.stream.changed" not in map(event_of, caplog.records)
        assert [fields_of(each) for each in caplog.records if each.levelno > logging.INFO] == []


async def test_a_relay_of_another_authority_is_named_only_to_those_that_know_rules(cluster):
    folder = Agent(cluster, ISSUER, "named").issue()
    async with one_place_left(cluster), AsyncExitStack() as stack:
        await follower(stack, cluster, "named", folder, "voter", ListenerOptions())
        assert len(await named_by_archive(cluster, has_rules=True)) == 1
        assert await named_by_archive(cluster, has_rules=False) == ()


async def test_with_a_certificate_only_for_clients_a_listener_does_not_relay(cluster, caplog):
    folder = Agent(cluster, ISSUER, "client-only", uses=[CLIENT]).issue()
    async with one_place_left(cluster), AsyncExitStack() as stack:
        await follower(stack, cluster, "client-only", folder, "voter", ListenerOptions())
        assert await named_by_archive(cluster, has_rules=True) == ()
    (said,) = (each for each in caplog.records if event_of(each) == "listener.relay.unavailable")
    assert "only for TLS clients" in fields_of(said)["why"]


def put_over_http(port, context, key):
    with closing(http.client.HTTPSConnection("127.0.0.1", port, context=context)) as connection:
        connection.request("PUT", f"/v1/config/{key.replace('/', '%2F')}", "value")
        return connection.getresponse().status


def passes_tls(port, context):
    with suppress(OSError):
        return put_over_http(port, context, "web/another/key")
    return False


async def test_a_watch_and_the_write_credentials_of_a_port_outlive_their_certificates(
    own_cluster, port
):
    cluster = own_cluster
    writing, watching = Agent(cluster, ISSUER, "port"), Agent(cluster, ISSUER, "watcher")
    own, cluster_id = cluster.credentials("listener"), config_of(cluster).cluster_id_bytes
    options = "--http", f"127.0.0.1:{port}", "--http-certificate", own, "--http-write"
    child = start_listener(cluster, "port", own, *options, "--write-credentials", writing.issue())
    admin = Credentials(cluster.credentials(), cluster_id).client
    machine = Credentials(writing.folder, cluster_id).client

    async def put(key):
        return await anyio.to_thread.run_sync(put_over_http, port, admin, key)

    async with AsyncExitStack() as stack:
        stack.callback(child.kill)
        child.wait_for_line(r"listener\.http\.ready", DEADLINE_S)
        child.wait_for_line(r"http\.write\.credentials\.read", DEADLINE_S)
        until(lambda: passes_tls(port, machine))  # the port opens before it has read the rule
        assert await put("web/another/key") == 403
        since = child.line_count
        writing.issue(PORT_LIFE_S)
        client = await stack.enter_async_context(client_of(cluster, watching.issue(PORT_LIFE_S)))
        via = f"https://127.0.0.1:{port}"
        watch = await stack.enter_async_context(client.watch("web/port/", via=via))
        child.wait_for_line(r"http\.write\.credentials\.read", DEADLINE_S, since)

        renewals = asyncio.gather(renew(writing), renew(watching))
        count = 0
        while not renewals.done() or time.time() < max(renewals.result()) + 1:
            count += 1
            assert await put(f"web/port/{count}") == 200
            with anyio.fail_after(DEADLINE_S):
                delivery = await anext(watch)
            assert [each.key for each in delivery.changes] == [f"web/port/{count}"]
        assert delivery.writer == "fleet/port.web.example.com"
        assert delivery.caller is None, "a holder of another authority can name no caller"
        assert "credentials.refused" not in child.output
