"""Large values reach listeners behind real voters, also among nodes of the last release."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import anyio
import pytest
from msgspec.structs import replace

from tests.e2e.harness import config_of, put
from tests.helpers.releases import LAST, check_out, environment_of
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.metadata.commands import KEY_BYTES_MAX
from trex_paxos.core.wire.messages import StreamRun, StreamTip
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.source.loss import drop_share
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.listeners.source.upstream import Upstream, UpstreamChoice
from trex_paxos.listeners.sql.unix_socket import query_socket_async
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
DEADLINE_S = 90
KEY = "k" * KEY_BYTES_MAX
SIZES = (10, 1200, 4000, 64 << 10, 100_000) * 4


@pytest.fixture(scope="module")
def older(tmp_path_factory):
    """The environment that runs the programs of the last release."""
    return environment_of(check_out(LAST, tmp_path_factory.mktemp("release")))


async def start_older_listener(cluster, older):
    arguments = ("run", "--name", "older", "--dir", cluster.directory / "older")
    child = cluster.start("older", "trex_paxos.listeners", *arguments, extra=older)
    await anyio.to_thread.run_sync(child.wait_for_line, r"listener\.ready", DEADLINE_S)
    return child


def source_of(cluster, mode):
    """The stream alone, without catch-up or repairs."""
    config = config_of(cluster)
    credentials = Credentials(cluster.credentials("listener"), config.cluster_id_bytes)
    config = replace(config, stream=replace(config.stream, mode=mode))
    return closing(Source(config, credentials, Counter()))


async def hear(source, wanted):
    """Take messages until one is ``wanted``."""
    with anyio.fail_after(DEADLINE_S):
        while True:
            await source.wait(None)
            while (heard := source.take()) is not None:
                if wanted(heard[1]):
                    return


def is_leaders_tip(message):
    return isinstance(message, StreamTip) and message.leading


async def comes_by_stream(driver, source):
    """A value of 64 KiB arrives, and a larger one is announced."""
    await hear(source, is_leaders_tip)
    slot = await put(driver, KEY, "x" * (64 << 10))
    await hear(source, lambda run: isinstance(run, StreamRun) and run.first == slot)
    slot = await put(driver, KEY, "x" * 100_000)
    await hear(source, lambda tip: isinstance(tip, StreamTip) and tip.digest.left_out >= slot)


@pytest.mark.full
async def test_64_kib_come_by_multicast_by_unicast_and_through_an_older_relay(
    tmp_path, older, monkeypatch
):
    with LocalCluster(tmp_path, voters=1) as cluster:
        cluster.start_voters()
        await start_older_listener(cluster, older)
        async with Driver(config_of(cluster), cluster.credentials(), DEADLINE_S).opened() as driver:
            with source_of(cluster, "multicast") as source:
                await comes_by_stream(driver, source)
                await hear(source, lambda _: bool(source.forwarding.addresses))
                (relay,) = source.forwarding.addresses.values()
            for way in ("voter 1", "listener at"):
                with source_of(cluster, "unicast") as source:
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(source.follow, frozenset)
                        await comes_by_stream(driver, source)
                        assert source.way.startswith(f"unicast through {way}")
                        tasks.cancel_scope.cancel()
                monkeypatch.setattr(UpstreamChoice, "take", lambda _: Upstream(0, *relay))


@pytest.mark.full
@pytest.mark.parametrize("older_voters", [(), (1,), (1, 2, 3)], ids=("none", "one", "all"))
async def test_listeners_of_both_versions_follow_quietly(tmp_path, older, older_voters):
    with LocalCluster(tmp_path, voters=3) as cluster:
        for voter in older_voters:
            cluster.start(
                f"voter-{voter}", "trex_paxos.voters", "run", "--id", str(voter), extra=older
            )
        cluster.start_voters()
        await start_older_listener(cluster, older)
        config, keys = config_of(cluster), cluster.credentials("listener")
        async with (
            Driver(config, cluster.credentials(), DEADLINE_S).opened() as driver,
            open_listener(config, keys, name="lossy", keep=drop_share(0.1, "")) as lossy,
        ):
            await lossy.wait_ready(DEADLINE_S)
            lines = {name: child.line_count for name, child in cluster.children.items()}
            for number, size in enumerate(SIZES):
                slot = await put(driver, KEY, value := f"{number:<{size}}")
                await lossy.wait_applied(slot, DEADLINE_S)
                assert lossy.state.config[KEY].value == value
            with anyio.fail_after(DEADLINE_S):  # voters understand its requests
                repaired = lossy.counters["gap_closed_by_repair"]
                while lossy.counters["gap_closed_by_repair"] == repaired:
                    await lossy.wait_applied(await put(driver, "small", "x"), DEADLINE_S)
        answer = await query_socket_async(
            cluster.directory / "older" / "sql.sock",
            "SELECT max(length(value)) FROM config",
            at_least_slot=slot,
            deadline_ms=30_000,
        )
        assert answer.rows[0][0] == SIZES[-1]
        for name, child in cluster.children.items():
            assert child.running and child.line_count - lines[name] < len(SIZES) / 2, child.output
