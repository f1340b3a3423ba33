"""Real voters at rest: a listener gets little and misses nothing, and a monitor still gets all."""

from __future__ import annotations

import itertools
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest
from msgspec.structs import replace

from tests.e2e.harness import DEADLINE_S, config_of
from trex_paxos.client import connect
from trex_paxos.core.stream.tip_schedule import LEADER_PAUSE_MS_MAX
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.source.multicast import MulticastGroup
from trex_paxos.listeners.source.upstream import Upstream, UpstreamChoice

SEEDS = itertools.count(1)  # a listener with a seed shares its replica with no other


class Monitor:
    """An observer, as the dashboard is one. It counts the details of each voter."""

    def __init__(self):
        self.details = Counter()

    def heard(self, voter, message):
        self.details[voter] += message.digest.is_detail

    def reported(self, *_):
        pass

    delivered = jumped = reported


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("quiet"), voters=3) as cluster:
        cluster.start_voters()
        yield cluster


@asynccontextmanager
async def listening(cluster, name, mode="auto", **arguments):
    config = config_of(cluster)
    config = replace(config, stream=replace(config.stream, mode=mode))
    folder = cluster.credentials("listener")
    async with open_listener(config, folder, name=name, seed=next(SEEDS), **arguments) as listener:
        await listener.wait_ready(DEADLINE_S)
        yield listener


async def put(cluster, key):
    async with connect(config_of(cluster), cluster.credentials(), deadline_s=DEADLINE_S) as client:
        return (await client.put(key, "value")).slot


async def until(listener, holds):
    with anyio.fail_after(DEADLINE_S):
        while not holds():
            await listener._waiting.slots.wait(0)  # the end of its next turn


def rests(listener):
    replica = replica_of(listener)
    is_slow = replica._learning.state.pause_ms == LEADER_PAUSE_MS_MAX
    return is_slow and replica.source.quiet.is_quiet and listener.counters["reports_sent"] > 1


def follow_only(monkeypatch, relay):
    """Let the listeners that start from now on follow ``relay`` instead of a voter."""
    host, port = replica_of(relay).source.helps.rsplit(":", 1)
    monkeypatch.setattr(UpstreamChoice, "take", lambda self: take(self, host, int(port)))

    def take(choice, host, port):
        choice._places.clear()
        return Upstream(0, host, port)


@pytest.mark.parametrize("way", ["multicast", "unicast", "multicast relay", "unicast relay"])
async def test_a_listener_gets_few_tips_while_a_monitor_gets_all(cluster, monkeypatch, way):
    monitor, (mode, *relayed) = Monitor(), way.split()
    await put(cluster, "first")
    async with AsyncExitStack() as stack:
        if relayed:
            relay = await stack.enter_async_context(listening(cluster, "relay", mode))
            await until(relay, lambda: rests(relay))
            follow_only(monkeypatch, relay)
            mode = "unicast"
        quiet = await stack.enter_async_context(listening(cluster, "quiet", mode))
        await until(quiet, lambda: rests(quiet))
        async with listening(cluster, "monitor", mode, observer=monitor) as watching:
            await until(quiet, lambda: rests(quiet))
            before, details = quiet.counters.copy(), monitor.details.total()
            await until(watching, lambda: monitor.details.total() >= details + 50)
            since = quiet.counters - before
            assert 5 * (since["datagrams"] + since["carried"]) < 2 * 50, since
            assert not since["reports_heard"] and not since["catchups"]
            assert all(monitor.details[voter] for voter in cluster.voter_ids)
            await until(quiet, lambda: quiet.status.listeners_known >= 2)
        await quiet.wait_applied(await put(cluster, way), DEADLINE_S)
        assert quiet.status.stream.startswith(mode)
        if relayed:
            await until(relay, lambda: rests(relay))


async def test_quiet_listeners_repair_a_lost_last_datagram_and_know_a_helper(cluster):
    losing = False

    def keep(_):
        nonlocal losing
        lost, losing = losing, False
        return not lost

    async with (
        connect(config_of(cluster), cluster.credentials(), deadline_s=DEADLINE_S) as client,
        listening(cluster, "helper") as helper,
        listening(cluster, "lossy", keep=keep) as lossy,
    ):
        await client.put("warm", "up")
        helpers = lambda: [each.instance for each in replica_of(lossy)._learning.state.helpers]  # noqa: E731
        await until(lossy, lambda: rests(lossy) and rests(helper))
        learning = replica_of(lossy)._learning
        learning.state = replace(learning.state, helpers=())
        await until(lossy, lambda: replica_of(helper).source.instance in helpers())
        at_rest = lossy.counters["gap_closed_by_repair"]  # the start may have had a gap too
        with anyio.fail_after(DEADLINE_S):
            while lossy.counters["gap_closed_by_repair"] == at_rest:  # a tip may be lost instead
                losing = True
                await lossy.wait_applied((await client.put("lost", "once")).slot, DEADLINE_S)
        assert lossy.counters["repairs_sent_to_quiet"] > 0
        assert not [name for name in helper.counters if name.startswith("dropped")]


async def test_a_monitor_whose_repair_port_is_blocked_changes_to_unicast(cluster, monkeypatch):
    monitor = Monitor()
    await put(cluster, "first")
    async with listening(cluster, "monitor", observer=monitor) as watching:
        group = replica_of(watching).source._group
        group.set_quiet(True)
        monkeypatch.setattr(MulticastGroup, "set_quiet", lambda *_: None)
        await until(watching, lambda: watching.status.stream.startswith("unicast"))
        monitor.details.clear()
        await until(watching, lambda: len(+monitor.details) == len(cluster.voter_ids))


async def test_a_quiet_listener_follows_a_new_leader_and_listens_to_all_without_voters(tmp_path):
    with LocalCluster(tmp_path, voters=3) as cluster:
        cluster.start_voters()
        await put(cluster, "first")
        async with listening(cluster, "quiet") as quiet:
            replica = replica_of(quiet)
            await until(quiet, lambda: rests(quiet))
            (leader,) = (each.voter for each in replica._learning.state.heard if each.leading)
            cluster.voter(leader).kill()
            await quiet.wait_applied(await put(cluster, "after"), DEADLINE_S)
            await until(quiet, lambda: rests(quiet))
            assert quiet.status.stream == "multicast"
            for voter in set(cluster.voter_ids) - {leader}:
                cluster.voter(voter).kill()
            await until(quiet, lambda: not replica.source.quiet.is_quiet)
