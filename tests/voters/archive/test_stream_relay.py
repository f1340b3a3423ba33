"""The stream without multicast: real voters and archives, and followers of these archives."""

from __future__ import annotations

import asyncio
import os
import signal
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from anyio import wait_readable
from msgspec.structs import replace

from tests.e2e.harness import put
from tests.helpers.credentials import folder, held, on_stream, papers, stream_opener
from tests.helpers.waiting import until_async
from tests.runtime.test_fanout import CLUSTER, node
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import Identity, decode_stream, encode_body
from trex_paxos.core.wire.messages import (
    Follow,
    ListenerReport,
    RepairRequest,
    StreamRun,
    StreamTip,
)
from trex_paxos.runtime.net.fanout import AskedOtherError, open_feed
from trex_paxos.voters.archive import stream_relay as module
from trex_paxos.voters.net.archive_channel import (
    CONFIRMED,
    RENEWAL,
    ArchiveChannel,
    ArchiveSettings,
    decode_settings,
    waiting,
)

pytestmark = pytest.mark.e2e
LISTENER = 1 << 20


class Follower:
    """Follows the archive of one voter, and remembers what it heard of whom."""

    def __init__(self, cluster, voter, instance=LISTENER):
        self.cluster = cluster
        self.entry = cluster.voter(voter)
        self.instance = instance
        self.tips = Counter()
        self.values = {}
        self.repairs = set()
        self.changed = asyncio.Event()
        self.feed = None

    async def run(self):
        """Follow, and begin again when that ends, as a listener does."""
        opener = stream_opener(self.cluster)
        who = Identity(self.cluster.cluster_id_bytes)
        while True:
            try:
                self.feed = await open_feed(
                    self.entry.host, self.entry.archive_port, held(self.cluster),
                    lambda _: "", who, Follow("f", self.instance),
                )  # fmt: skip
                while True:
                    for datagram in await self.feed.receive():
                        self.take(decode_stream(opener.open(datagram).body))
            except ConnectionError:
                await asyncio.sleep(0.02)  # the archive is starting
            finally:
                if self.feed is not None:
                    self.feed.leave()

    def take(self, message):
        match message:
            case StreamTip(signer=signer):
                self.tips[signer] += 1
            case StreamRun(first=first, values=values, repair=repair):
                for slot, value in enumerate(values, first):
                    self.values[slot] = value
                    self.repairs |= {slot} if repair else set()
        self.changed.set()

    async def until(self, holds):
        await until_async(holds, SOON_S, woken_by=self.changed)

    async def until_heard(self, *voters):
        """Wait for something new of each of them."""
        self.tips.clear()
        await self.until(lambda: set(voters) <= set(self.tips))

    def say(self, message):
        who = Identity(self.cluster.cluster_id_bytes)
        self.feed.send(on_stream(self.cluster, who, encode_body(message)))


def report(name, instance=LISTENER, helps="", behind_ms=0):
    counts = (0, 0, 0, 0, 1)
    return ListenerReport(name, instance, 1, -1, 1, behind_ms, True, *counts, "1", False, helps)


@asynccontextmanager
async def scene(path, mode):
    with some_cluster() as made:
        cluster = replace(made, stream=replace(made.stream, mode=mode))
        async with Here(cluster, path) as here:
            await here.start()
            yield here


@asynccontextmanager
async def following(here, *voters):
    followers = [Follower(here.cluster, voter, LISTENER + at) for at, voter in enumerate(voters)]
    tasks = [asyncio.create_task(each.run()) for each in followers]
    try:
        for each in followers:
            await each.until_heard(each.entry.id)
        yield followers
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_one_archive_carries_what_all_voters_say_and_all_hear_its_followers(tmp_path):
    async with scene(tmp_path, "unicast") as here:
        assert not any(voter._transport._stream._multicast for voter in here.running.values())
        leader = await here.leader()
        other = next(v for v in here.running if v != leader.identity.sender)
        async with following(here, other) as (follower,):
            await follower.until_heard(*here.running)
            driver = Driver(here.cluster, folder(here.cluster), SOON_S)
            async with driver.opened():
                slot = await put(driver, "key", "value")
            await follower.until(lambda: slot in follower.values)
            follower.say(report("far away"))
            now_ms = lambda: int(asyncio.get_running_loop().time() * 1000)  # noqa: E731
            await here.until(lambda: all(v._roster.size(now_ms()) for v in here.running.values()))
            follower.say(RepairRequest("far away", other, slot, slot))
            await follower.until(lambda: slot in follower.repairs)


async def test_a_killed_archive_and_a_killed_voter_are_heard_again(tmp_path):
    async with scene(tmp_path, "unicast") as here:
        await here.leader()
        async with following(here, 1, 2) as (one, two):
            await one.until_heard(1, 2, 3)
            for voter in (2, 3):
                os.kill(here.running[voter]._periodic.archive._process.pid, signal.SIGKILL)
            await one.until_heard(1, 2, 3)
            await two.until_heard(1, 2, 3)
            await here.stop(3)
            await here.start(3)
            await one.until_heard(1, 2, 3)


async def test_a_voter_says_each_datagram_once_more_however_many_follow(tmp_path, monkeypatch):
    # A voter that hears nothing on the group, as during a slow start, replaces the counted socket.
    monkeypatch.setattr("trex_paxos.voters.net.multicast.JOIN_AGAIN_S", 3600)
    sent = Counter()

    class Counted:
        def __init__(self, sock, name):
            self.sock, self.name = sock, name

        def __getattr__(self, name):
            return getattr(self.sock, name)

        def send(self, data):
            sent[self.name] += not data.startswith(CONFIRMED)  # that is not of the stream
            return self.sock.send(data)

        def sendto(self, data, address):
            sent[self.name] += 1
            return self.sock.sendto(data, address)

    async with scene(tmp_path, "auto") as here:
        leader = await here.leader()
        transport = leader._transport._stream
        transport._multicast = Counted(transport._multicast, "group")
        transport._pair.socket = pair = Counted(transport._pair.socket, "archive")
        driver = Driver(here.cluster, folder(here.cluster), SOON_S)
        async with driver.opened():
            await put(driver, "a", "a")
            assert sent["group"]
            assert not sent["archive"]
            async with following(here, *[leader.identity.sender] * 20) as followers:
                sent.clear()
                for _ in range(20):
                    slot = await put(driver, "b", "b")
                for each in followers:
                    await each.until(lambda each=each: slot in each.values)
                assert sent["archive"] == sent["group"]
        transport._pair.socket = pair.sock


async def test_an_archive_follows_another_where_that_is_now():
    pair, cluster_id = ArchiveChannel(), CLUSTER.cluster_id_bytes
    who = papers(CLUSTER, "voter-2")
    carrier = module.StreamRelay(2, cluster_id, who, os.dup(pair.inherited), str)
    running = asyncio.create_task(carrier.run())
    async with node() as here, node() as before, node() as now:
        here.fanout = carrier.fanout
        carrier.use({1: (("127.0.0.1", before.port),)})
        feed = await here.follow()
        await before.until(lambda: before.fanout.archives)
        before.fanout.carry([b"before"], own=True)
        assert await feed.receive() == (b"before",)
        carrier.use({1: (("127.0.0.1", 9), ("127.0.0.1", now.port))})
        await before.until(lambda: not before.fanout.archives)
        await now.until(lambda: now.fanout.archives)
        now.fanout.carry([b"now"], own=True)
        assert await feed.receive() == (b"now",)
        carrier.revoke(frozenset({papers(CLUSTER, "voter-1").holder.serial}))
        await now.until(lambda: not now.fanout.archives)
        await feed.aclose()
    running.cancel()
    await asyncio.wait([running])
    pair.close()


def test_an_archive_decodes_its_settings_or_rejects_them():
    told = ArchiveSettings(("17",), {2: (("here", 4),)})
    assert decode_settings(told.encode()) == told
    with pytest.raises(ConfigError, match="cannot decode the settings"):
        decode_settings(b'{"archives": 7}')


async def test_what_an_archive_passes_on_goes_to_the_voter_and_no_further():
    class Other:
        def __init__(self):
            self.sent = []

        def send(self, datagrams):
            self.sent += datagrams

    pair, other, who = ArchiveChannel(), Other(), papers(CLUSTER, "voter-1")
    cluster_id = CLUSTER.cluster_id_bytes
    carrier = module.StreamRelay(1, cluster_id, who, os.dup(pair.inherited), str)
    carrier._feeds[2] = other, who.holder
    carrier._take_up((b"from a listener",), False)
    carrier._take_up((b"from an archive",), True)
    assert other.sent == [b"from a listener"]
    assert list(waiting(pair.socket, 9)) == [b"from a listener", b"from an archive"]
    carrier._pair.close()
    pair.close()


async def test_a_full_archive_names_listeners_that_relay(monkeypatch):
    monkeypatch.setattr(module, "FOLLOWERS_MAX", 1)
    pair, counts = ArchiveChannel(), Counter()
    cluster_id = CLUSTER.cluster_id_bytes
    carrier = module.StreamRelay(
        1,
        cluster_id,
        papers(CLUSTER, "voter-1"),
        os.dup(pair.inherited),
        lambda name: counts.update([name]),
    )
    running = asyncio.create_task(carrier.run())
    async with node() as archive:
        archive.fanout = carrier.fanout
        feed = await archive.follow()
        reports = [
            report("relay", helps="127.0.0.1:7000"),
            report("behind", LISTENER + 1, "127.0.0.1:7001", behind_ms=5000),
            report("no relay", LISTENER + 2),
        ]
        said = [on_stream(CLUSTER, Identity(cluster_id), encode_body(each))[0] for each in reports]
        feed.send([b"garbage", *said])
        got = []
        while len(got) < 1 + len(said):  # the voter has them, too
            await wait_readable(pair.socket)
            got += [each for each in waiting(pair.socket, 10) if each != RENEWAL]
        assert got == [b"garbage", *said]
        with pytest.raises(AskedOtherError) as refused:
            await archive.follow(LISTENER + 3)
        assert refused.value.addresses == ("127.0.0.1:7000",)
        for _ in range(3):
            feed.send([b"flood"] * module.UP_PER_S_MAX)
        while not counts["follower.too_many_sent"]:
            await asyncio.sleep(0)  # a turn of the loop, not time
        await feed.aclose()
    running.cancel()
    await asyncio.wait([running])
    pair.close()
