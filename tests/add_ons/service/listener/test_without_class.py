"""Listeners in a cluster that runs more than the metadata."""

import logging
import sys
from pathlib import Path

import anyio
import pytest

from tests.add_ons.service.listener.stage import SOON_S, Accounts, call, pretended, real_voters
from tests.add_ons.service.listener.test_read_replica import Echo
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.monitoring.vitals import checks
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.listeners import ListenerOptions, NoCaptureError, TooOld, open_listener
from trex_paxos.runtime.output.logs import event_of
from trex_paxos.testing import open_cluster

CALLS = "SELECT key FROM commits WHERE kind = 'call'"


async def test_a_listener_follows_the_metadata_and_names_each_call(tmp_path):
    """It starts from a snapshot, fills its history, and continues from its store."""
    async with real_voters(Accounts) as cluster:
        client = await cluster.client(deadline_s=SOON_S)
        await client.put("before", "1")
        await client.driver.submit(call(Accounts, "deposit", "ann", 5))
        await client.driver.snapshot_now(1)
        for start in (1, 2):
            async with open_listener(cluster.config_path, name="l", directory=tmp_path) as listener:
                await client.driver.submit(call(Accounts, "deposit", "ann", 5))
                await client.put("after", str(start))
                found = await listener.sql(CALLS, read="linearizable", deadline_s=SOON_S)
                assert [tuple(row) for row in found.rows] == [("deposit",)] * (1 + start)
                values = {key: entry.value for key, entry in listener.state.config.items()}
                assert values == {"before": "1", "after": str(start)}
                assert listener.counters["resets"] == (start == 1)
                assert listener.status.machine == "service:Accounts"
                with pytest.raises(NoCaptureError, match=r"service Accounts.*trex snapshot save"):
                    listener.capture()


@pytest.mark.compatibility
async def test_the_history_begins_at_a_services_snapshot_if_the_log_is_gone(tmp_path):
    async with pretended(Accounts) as voters:
        voters.fix(encode_command(ConfigPut("k", "v")), call(Accounts, "deposit", "ann", 5))
        voters.cut_log()
        slot = voters.call("deposit", "ann", 5)
        async with voters.listener(directory=tmp_path) as listener:
            found = await listener.sql(CALLS, at_least=slot, deadline_s=SOON_S)
            assert (len(found.rows), listener.state.config["k"].value) == (1, "v")


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_no_snapshot_is_captured_after_a_restart_without_voters(tmp_path, by_snapshot):
    async with pretended(Accounts) as voters:
        voters.machine = ""  # only the log and the snapshot tell
        slot = voters.call("deposit", "ann", 5)
        if by_snapshot:
            voters.cut_log()
        options = ListenerOptions(history="none")
        async with voters.listener(directory=tmp_path, options=options) as listener:
            await listener.wait_stored(slot, SOON_S)
    async with voters.listener(directory=tmp_path, options=options) as listener:
        assert listener.applied == slot
        with pytest.raises(NoCaptureError):
            listener.capture()


async def test_no_snapshot_is_captured_before_the_first_call_either():
    async with pretended(Accounts) as voters, voters.listener() as listener:
        await listener.wait_ready(SOON_S)
        with pytest.raises(NoCaptureError):
            listener.capture()


async def test_it_passes_calls_on_to_a_read_replica_that_reaches_no_archive():
    async with pretended(Accounts) as voters, voters.listener() as listener:
        await listener.wait_applied(voters.call("deposit", "ann", 5), SOON_S)
        voters.repairs, voters.down = False, {1, 2, 3}
        async with voters.read_replica() as replica:
            listener._reports.soon()
            await replica.wait_ready()
            assert replica.local.balance("ann") == 5


async def test_the_dashboard_records_and_replays_it_across_a_jump(tmp_path):
    record = tmp_path / "recording"
    async with (
        pretended(Accounts) as voters,
        open_feed(*voters.access, name="dash", directory=tmp_path / "a", record=record) as feed,
    ):
        await feed.listener.wait_applied(voters.call("deposit", "ann", 5), SOON_S)
        voters.fix(encode_command(ConfigPut("k", "v")), call(Accounts, "deposit", "ann", 5))
        voters.cut_log()
        slot = voters.call("deposit", "ann", 5)
        await feed.listener.wait_applied(slot, SOON_S)
    async with open_replay(record, directory=tmp_path / "b", speed=0, at_ms=10**9) as feed:
        found = await feed.listener.sql(CALLS, at_least=slot, deadline_s=SOON_S)
        assert (len(found.rows), feed.listener.state.config["k"].value) == (1, "v")


async def test_a_newer_level_of_the_metadata_still_stops_it():
    async with pretended(Accounts) as voters:
        voters.replica.machine.apply = lambda *_: b""
        slot = voters.fix(b"\xc1\xfe\x90")
        with pytest.raises(TooOld):
            async with voters.listener() as listener:
                await listener.wait_applied(slot, SOON_S)


async def test_on_a_machine_of_the_users_it_follows_the_log_and_says_that_it_has_no_metadata(
    caplog,
):
    async with open_cluster(machine=Echo) as cluster:
        driver = await cluster.driver(deadline_s=SOON_S)
        await driver.snapshot_now(1)
        with caplog.at_level(logging.WARNING, "trex.listener"):
            listener = await cluster.listener()
        assert listener.counters["resets"] == 1
        await listener.wait_applied((await driver.submit(b"\xc1\x09 of no level")).slot, SOON_S)
        assert list(map(event_of, caplog.records)).count("listener.metadata.absent") == 1
        assert listener.status.machine == "machine"
        vitals = listener.vitals(0)
        assert "has no keys" in dict(checks(vitals, vitals.at_s))["state"]
        with pytest.raises(NoCaptureError, match="a custom Machine"):
            listener.capture()


async def test_trex_watch_shows_the_keys_beside_a_service_and_refuses_a_machine_of_the_users():
    def watch(cluster):
        options = ("--since", "0", "--count", "1", "--config", str(cluster.config_path))
        return anyio.run_process(
            [Path(sys.executable).with_name("trex"), "watch", *options], check=False
        )

    async with real_voters(Accounts) as cluster:
        client = await cluster.client(deadline_s=SOON_S)
        await client.driver.submit(call(Accounts, "deposit", "ann", 5))
        await client.put("k", "v")
        assert b"config k: - -> 'v'" in (await watch(cluster)).stdout
    async with open_cluster(machine=Echo) as cluster:
        with anyio.fail_after(SOON_S):
            refused = await watch(cluster)
    assert refused.returncode == 1
    assert refused.stderr.startswith(b"trex: There is nothing to watch")
