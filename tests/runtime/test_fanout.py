"""The stream over TCP connections: real TLS on this machine, and followers that misbehave."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from tests.helpers.credentials import papers
from tests.helpers.stream_server import StreamServer
from tests.listeners.backbone import make_cluster
from trex_paxos.core.access import why_not_voter
from trex_paxos.core.wire.frames import Channel, FrameError, Identity, encode_body, frame
from trex_paxos.core.wire.messages import CARRIED_MAX, Carried, CatchupRequest, Follow
from trex_paxos.runtime.net import fanout as module
from trex_paxos.runtime.net.catchup_requests import read_request, request_reader
from trex_paxos.runtime.net.fanout import AskedOtherError, Fanout, open_feed

CLUSTER = make_cluster()
WHO = Identity(CLUSTER.cluster_id_bytes)
LISTENER = 1 << 20
OTHERS = ("127.0.0.1:9", "127.0.0.1:10")


class Node:
    """Who serves followers, as an archive does."""

    def __init__(self, followers_max=10):
        self.path = (1,)
        self.may = True
        self.counts = Counter()
        self.heard = asyncio.Queue()
        self.ends = asyncio.Queue()
        """What each connection ended with; None: the follower left."""
        self.changed = asyncio.Event()
        self.fanout = Fanout(
            Identity(WHO.cluster_id, 1),
            lambda name: self.counts.update([name]),
            followers_max=followers_max,
            path=lambda: self.path,
            up=lambda datagrams, own: self.heard.put_nowait((datagrams, own)),
            others=lambda: OTHERS,
            changed=self.changed.set,
        )

    async def serve(self, reader, writer):
        try:
            follow = await read_request(reader, WHO.cluster_id)
            if follow is not None:
                await self.fanout.serve(reader, writer, follow, lambda: self.may)
            self.ends.put_nowait(None)
        except (OSError, FrameError) as error:
            self.ends.put_nowait(error)
        finally:
            writer.transport.abort()

    async def follow(self, instance=LISTENER, *, own=False, check=lambda _: "", helps=""):
        held = papers(CLUSTER, "listener")
        follow = Follow("f", instance, own, helps)
        return await open_feed("127.0.0.1", self.port, held, check, WHO, follow)

    async def until(self, holds):
        while not holds():
            await self.changed.wait()
            self.changed.clear()


@asynccontextmanager
async def node(**options):
    self = Node(**options)
    context = papers(CLUSTER, "voter-1").server
    server = StreamServer(self.serve, ssl=context, new_reader=request_reader)
    self.port = server.port
    async with server, asyncio.timeout(60):
        yield self


async def received(feed, count):
    found = []
    while len(found) < count:
        found += await feed.receive()
    return found


async def test_all_followers_get_each_datagram_in_order_and_an_archive_only_its_owners():
    async with node() as archive:
        feeds = [await archive.follow(LISTENER + at) for at in range(3)]
        other = await archive.follow(2, own=True)
        assert [feed.path for feed in feeds] == [(1,)] * 3
        assert (archive.fanout.followers, archive.fanout.archives) == (3, 1)
        mine = [b"%d" % at for at in range(3 * CARRIED_MAX)]
        archive.fanout.carry([b"of another"], own=False)
        archive.fanout.carry(mine, own=True)
        for feed in feeds:
            assert await received(feed, 1 + len(mine)) == [b"of another", *mine]
        assert await received(other, len(mine)) == mine
        for feed in (*feeds, other):
            await feed.aclose()


async def test_what_comes_with_the_answer_is_not_lost():
    async with node() as archive:
        archive.fanout._changed = lambda: archive.fanout.carry([b"first"], own=True)
        feed = await archive.follow()
        assert await feed.receive() == (b"first",)
        await feed.aclose()


async def test_what_followers_send_goes_up_and_who_sends_too_much_loses_the_rest():
    async with node() as archive:
        feed, other = await archive.follow(), await archive.follow(2, own=True)
        feed.send([b"report"])
        assert await archive.heard.get() == ((b"report",), False)
        other.send([b"passed on"])
        assert await archive.heard.get() == ((b"passed on",), True)
        assert not archive.counts
        sent = 20 * module.UP_PER_S_MAX
        feed.send([b"flood"] * sent)
        other.send([b"last"])
        taken = 0
        while "follower.too_many_sent" not in archive.counts:
            datagrams, own = await archive.heard.get()
            taken += 0 if own else len(datagrams)
        assert taken < sent
        await feed.aclose()
        await other.aclose()


async def test_who_has_no_room_names_others():
    async with node(followers_max=1) as archive:
        feed = await archive.follow()
        with pytest.raises(AskedOtherError, match="has 1 followers already") as refused:
            await archive.follow(LISTENER + 1)
        assert refused.value.addresses == OTHERS
        other = await archive.follow(2, own=True)  # archives have room of their own
        await feed.aclose()
        await archive.until(lambda: archive.fanout.followers == 0)
        again = await archive.follow(LISTENER + 1)
        for each in (again, other):
            await each.aclose()


async def test_who_gets_no_stream_or_gets_it_through_the_asker_carries_none():
    async with node() as relay:
        relay.path = (LISTENER + 5, LISTENER, 1)
        with pytest.raises(AskedOtherError, match="through you"):
            await relay.follow()
        feed = await relay.follow(LISTENER + 1)
        relay.path = (LISTENER + 5, 2)
        relay.fanout.moved()
        assert await feed.receive() == ()
        assert feed.path == relay.path
        relay.path = None
        relay.fanout.moved()
        with pytest.raises(AskedOtherError, match="its own stream ended"):
            await feed.receive()
        with pytest.raises(AskedOtherError, match="not receiving the stream itself"):
            await relay.follow(LISTENER + 1)
        await feed.aclose()


async def test_a_subscription_ends_by_itself_unless_it_is_renewed(monkeypatch):
    monkeypatch.setattr(module, "FOLLOW_LEASE_S", 0.5)
    monkeypatch.setattr(module, "FOLLOW_RENEW_S", 0.0)
    async with node() as archive:
        silent, loyal = await archive.follow(), await archive.follow(LISTENER + 1)
        while archive.fanout.followers == 2:
            archive.fanout.carry([b"tip"], own=True)
            assert await loyal.receive() == (b"tip",)
        assert isinstance(await archive.ends.get(), TimeoutError)
        archive.fanout.carry([b"tip"], own=True)
        assert await loyal.receive() == (b"tip",)
        assert archive.fanout.followers == 1
        for feed in (silent, loyal):
            await feed.aclose()


async def test_who_may_not_follow_any_more_is_left_when_it_renews():
    async with node() as archive:
        feed = await archive.follow()
        feed.send([b"report"])
        await archive.heard.get()
        archive.may = False
        feed.send(())
        assert await archive.ends.get() is None
        assert archive.fanout.followers == 0
        with pytest.raises(ConnectionError, match="closed the connection"):
            await feed.receive()
        await feed.aclose()


async def test_a_follower_that_takes_nothing_loses_datagrams_then_its_connection(monkeypatch):
    monkeypatch.setattr(module, "STUCK_S", 0.2)
    async with node() as archive:
        stuck, quick = await archive.follow(), await archive.follow(LISTENER + 1)
        stuck._writer.transport.pause_reading()
        stuck_at_archive = next(iter(archive.fanout._followers))
        carried = heard = 0
        while archive.fanout.followers == 2:
            archive.fanout.carry([b"%1400d" % carried] * CARRIED_MAX, own=True)
            carried += CARRIED_MAX
            waiting = stuck_at_archive._transport.get_write_buffer_size()
            assert waiting <= module.FOLLOWER_BYTES_MAX
            while heard < carried:
                heard += len(await quick.receive())
        assert heard == carried  # nobody else lost anything
        assert archive.counts["follower.lost"] > 0
        assert archive.counts["follower.stuck"] == 1
        for feed in (stuck, quick):
            await feed.aclose()


@pytest.mark.parametrize(
    "garbage",
    [
        b"x" * 200,
        frame(WHO, Channel.CATCHUP, encode_body(CatchupRequest("f", 1))),
        frame(WHO, Channel.STREAM, encode_body(Carried(()))),
        frame(WHO, Channel.CATCHUP, encode_body(Carried((b"long" * 400,)))),
        frame(WHO, Channel.CATCHUP, encode_body(Carried((b"many",) * (CARRIED_MAX + 1)))),
    ],
    ids=["noise", "request", "channel", "long", "many"],
)
async def test_garbage_ends_the_subscription(garbage):
    async with node() as archive:
        feed = await archive.follow()
        feed._writer.write(garbage)
        assert isinstance(await archive.ends.get(), FrameError)
        assert archive.fanout.followers == 0
        with pytest.raises(ConnectionError):
            await feed.receive()
        await feed.aclose()


async def test_a_feed_is_not_silent_because_its_reader_was_busy(monkeypatch):
    monkeypatch.setattr(module, "SILENCE_S", 0.2)
    async with node() as archive:
        feed = await archive.follow()
        receiving = asyncio.create_task(feed.receive())
        await asyncio.sleep(0)
        archive.fanout.carry([b"tip"], own=True)
        time.sleep(2 * module.SILENCE_S)  # noqa: ASYNC251 - the loop itself is busy
        assert await receiving == (b"tip",)
        await feed.aclose()


async def test_a_feed_says_why_it_cannot_be_had_or_has_ended(monkeypatch):
    async with node() as archive:
        with pytest.raises(ConnectionError, match="voter 2"):
            await archive.follow(check=lambda holder: why_not_voter(holder.grant, 2))
        feed = await archive.follow(check=lambda holder: why_not_voter(holder.grant, 1))
        monkeypatch.setattr(module, "SILENCE_S", 0.05)
        with pytest.raises(ConnectionError, match="stopped sending"):
            await feed.receive()
        await feed.aclose()
    with pytest.raises(ConnectionError, match="refused"):
        await archive.follow()


async def test_a_full_node_names_its_own_followers_before_any_that_it_has_only_heard_of():
    own = [f"10.0.0.1:{port}" for port in (1, 2, 3)]
    async with node(followers_max=5) as here:
        feeds = [await here.follow(helps=each) for each in (*own, "", "no address")]
        with pytest.raises(AskedOtherError) as refused:
            await here.follow()
        assert sorted(refused.value.addresses[:3]) == own
        assert refused.value.addresses[3:] == OTHERS[:1]
        for feed in feeds:
            await feed.aclose()
