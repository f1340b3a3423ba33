"""A real voter whose archive is full of followers that relay to nobody, as behind a firewall."""

from __future__ import annotations

import asyncio
import json
import os
import resource
import signal
from contextlib import asynccontextmanager, suppress

import pytest
from anyio.to_thread import run_sync

from tests.e2e.harness import DEADLINE_S, config_of, put, wait_for_leader
from tests.e2e.stream.test_unicast import archive_of
from tests.helpers.command import trex
from tests.helpers.waiting import until, until_async
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Follow
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.source import unicast, upstream
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.fanout import open_feed
from trex_paxos.voters.archive.stream_relay import FOLLOWERS_MAX, TOOLS_MAX

pytestmark = pytest.mark.e2e


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path / "cluster", voters=1) as made:
        file = made.config_path
        file.write_text(file.read_text().replace("[stream]", '[stream]\nmode = "unicast"'))
        made.start_voters()
        wait_for_leader(made)
        yield made


@asynccontextmanager
async def taken(cluster, places, **fields):
    """Take so many ``places`` of the archive. Yields the feeds."""
    config, feeds, tasks = config_of(cluster), [], []
    held = Credentials(cluster.credentials("listener"), config.cluster_id_bytes)
    entry, who = config.voter(1), Identity(config.cluster_id_bytes)

    async def read(feed):
        with suppress(ConnectionError):
            while True:
                await feed.receive()

    try:
        async with asyncio.timeout(DEADLINE_S):
            while len(feeds) < places:
                follow = Follow("filler", int.from_bytes(os.urandom(7)) + (1 << 20), **fields)
                try:
                    at = entry.host, entry.archive_port
                    feeds.append(await open_feed(*at, held, lambda _: "", who, follow))
                except ConnectionError:
                    await asyncio.sleep(0.05)  # the archive is starting
                else:
                    tasks.append(asyncio.create_task(read(feeds[-1])))
        yield feeds
    finally:
        for feed in feeds:
            await feed.aclose()
        await asyncio.gather(*tasks)


def listening(cluster, name):
    return open_listener(config_of(cluster), cluster.credentials("listener"), name=name)


def findings(cluster):
    printed = trex("doctor", "--json", env=cluster.environment).stdout
    return json.loads(printed)


def turned_away(cluster):
    return [each for each in findings(cluster) if "turns away" in each["words"]]


async def test_a_listener_without_a_relay_follows_in_the_overflow_until_there_is_room(
    cluster, monkeypatch
):
    monkeypatch.setattr(upstream, "OVERFLOW_S", 0.2)
    monkeypatch.setattr(upstream, "OVERFLOW_S_MAX", 1.0)
    monkeypatch.setattr(unicast, "NEW_FEED_S", 0)
    driver = Driver(config_of(cluster), cluster.credentials(), DEADLINE_S)
    async with (
        taken(cluster, FOLLOWERS_MAX) as feeds,
        taken(cluster, TOOLS_MAX, is_tool=True) as tools,
        listening(cluster, "newest") as listener,
        driver.opened(),
    ):
        await until_async(lambda: "(in its overflow)" in listener.status.stream)
        assert listener._replica.network.upstream() == 0, "it takes turns at catch-up"
        for value in ("small", "large" * 20_000):
            await listener.wait_applied(await put(driver, "key", value), DEADLINE_S)

        def is_listed():
            return "newest" in trex("listeners", "--json", env=cluster.environment).stdout

        await run_sync(until, is_listed)
        found = await run_sync(findings, cluster)
        of_stream = [each for each in found if each["check"] in ("multicast stream", "archives")]
        assert {each["level"] for each in of_stream} == {"ok"}, of_stream
        assert any("(in its overflow)" in each["words"] for each in of_stream), of_stream
        for feed in (feeds[0], *tools):
            feed.leave()
        await until_async(lambda: listener.status.stream == "unicast through voter 1")
        assert listener._replica.network.upstream() == 1
        await listener.wait_applied(await put(driver, "key", "moved"), DEADLINE_S)


def allow_sixty_in_the_overflow(cluster):
    resource.prlimit(cluster.voter(1).pid, resource.RLIMIT_NOFILE, (240, 240))
    os.kill(archive_of(cluster, 1), signal.SIGKILL)  # its successor inherits the limit


@pytest.mark.full
async def test_an_agent_that_only_polls_says_so_until_it_has_a_place(cluster, tmp_path):
    allow_sixty_in_the_overflow(cluster)
    (file := tmp_path / "agent.toml").write_text('name = "far"\n')
    folder = "--run-dir", str(tmp_path / "run")

    def status():
        return trex("agent", "status", "--fail-on-warning", *folder)

    async with taken(cluster, FOLLOWERS_MAX + 60, is_last_resort=True) as feeds:
        words = "trex_paxos.dashboard.cli", "agent", "run", file, *folder
        cluster.start("agent", *words, extra={"TREX_CREDENTIALS": str(cluster.credentials())})
        await run_sync(until, lambda: "error: catch-up only: voter 1" in status().stdout)
        assert (await run_sync(status)).returncode == 1
        feeds[-1].leave()
        await run_sync(until, lambda: status().returncode == 0, DEADLINE_S)


async def test_a_full_overflow_is_reported_and_more_open_files_cure_it(cluster, monkeypatch):
    monkeypatch.setattr(unicast, "POLLING_S", 0)
    monkeypatch.setattr(upstream, "PAUSE_S_MAX", 1.0)
    allow_sixty_in_the_overflow(cluster)
    async with (
        taken(cluster, FOLLOWERS_MAX + 60, is_last_resort=True),
        listening(cluster, "too-many") as listener,
    ):
        network = listener._replica.network
        found = await run_sync(until, lambda: turned_away(cluster))
        assert "turns away 1 listener" in json.dumps(found)
        assert "overflow is full with 60" in json.dumps(found)
        await until_async(lambda: network.only_polls)
        assert listener.status.stream.startswith("catch-up only")
        assert network.is_unfed
    await run_sync(cluster.voter(1).terminate)
    cluster.start_voter(1)
    async with (
        taken(cluster, FOLLOWERS_MAX + 60, is_last_resort=True),
        listening(cluster, "too-many") as listener,
    ):
        network = listener._replica.network
        await until_async(lambda: "(in its overflow)" in listener.status.stream)
        await until_async(lambda: not network.only_polls and not network.is_unfed)
        assert not await run_sync(turned_away, cluster)
