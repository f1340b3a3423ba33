"""An archive's places for tools, its overflow, and the listeners that it turns away."""

from __future__ import annotations

import asyncio
import os
import resource
from collections import Counter
from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace

import pytest

from tests.helpers.credentials import on_stream, papers
from tests.helpers.waiting import until_async
from tests.runtime.test_fanout import CLUSTER, LISTENER, WHO, node, received
from tests.voters.archive.test_stream_relay import report
from trex_paxos.core.wire.frames import Identity, encode_body
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Follow,
    Overflow,
    StreamRun,
    StreamTip,
    VoterDigest,
)
from trex_paxos.runtime.net import fanout
from trex_paxos.runtime.net.fanout import IDLE_S, AskedOtherError, Detail, open_feed
from trex_paxos.voters.archive import overflow, stream_relay, turned_away
from trex_paxos.voters.archive.overflow import NextRound, Origin, Rounds
from trex_paxos.voters.archive.rate_limit import BYTES_PER_S_MAX
from trex_paxos.voters.archive.turned_away import KEPT_S, SEARCH_S, TurnedAway
from trex_paxos.voters.net.archive_channel import (
    FOLLOWED_S,
    OVERFLOW,
    ArchiveChannel,
    encode_overflow,
    waiting,
)

RUN, TIP, OTHER_TIP = Origin(1, False), Origin(1, True), Origin(2, True)


# --- what a round holds ---------------------------------------------------------------------


def round_of(*held, followers=10):
    waiting_round = NextRound()
    for data, origin in held:
        waiting_round.hold(data, origin, followers, 0.0)
    return waiting_round


def test_a_round_has_all_slots_and_then_the_newest_tips_in_their_order():
    held = round_of((b"old", TIP), (b"a", RUN), (b"other", OTHER_TIP), (b"b", RUN), (b"new", TIP))
    assert held.take() == ([b"a", b"b", b"other", b"new"], [])
    assert held.take() == ([], [])


def test_details_are_for_tools_unless_the_stream_is_idle():
    held = round_of((b"tip", TIP), (Detail(b"first"), TIP), (Detail(b"second"), TIP))
    assert held.take() == ([b"tip"], [b"second"])
    held.hold(Detail(b"overtaken"), TIP, 10, 0.1)
    held.hold(b"tip", TIP, 10, 0.2)
    assert held.take() == ([b"tip"], [])
    held.hold(Detail(b"idle"), OTHER_TIP, 10, 0.2 + IDLE_S)
    assert held.take() == ([b"idle"], [])


@pytest.mark.parametrize(("followers", "fitting"), [(1, 262), (1000, 28), (2048, 13)])
def test_a_round_that_is_too_large_or_too_long_carries_only_tips(followers, fitting):
    runs = [(bytes(1000), RUN)] * fitting
    assert len(round_of(*runs, (b"tip", TIP), followers=followers).take()[0]) == fitting + 1
    held = round_of(*runs, runs[0], (b"tip", TIP), followers=followers)
    held.hold(b"behind a hole", RUN, 1, 0.0)
    assert held.is_too_large
    assert held.take() == ([b"tip"], [])
    held.hold(b"next", RUN, followers, 0.0)
    assert held.take() == ([b"next"], [])


def test_of_what_cannot_be_decrypted_a_burst_keeps_each_voters_newest():
    unread = [(b"%04d" % at * 250, Origin(2, None)) for at in range(300)]
    assert round_of(*unread[:2]).take()[0] == [data for data, _ in unread[:2]]
    held = round_of((b"of three", Origin(3, None)), *unread)
    assert held.take()[0] == [b"of three", unread[-1][0]]


# --- the pace of a round --------------------------------------------------------------------


class Thousand:
    followers, tools = 1000, 0

    def __init__(self, write_s=0.0):
        self.served, self.now_s, self.write_s = 0, 0.0, write_s

    def time(self):
        return self.now_s

    def carry_in_turn(self, for_all, _for_tools):
        for _ in range(self.followers):
            self.served += 1
            self.now_s += self.write_s
            yield sum(map(len, for_all))


async def steps_of_round(crowd, size, monkeypatch, turn_s=0.0):
    """How many followers each step serves, if the loop's other work takes ``turn_s`` each time."""
    served, booked = [0], []
    bandwidth = SimpleNamespace(wait_s=lambda size, *_, **__: booked.append(size))
    rounds = Rounds(crowd, lambda _: RUN, bandwidth, str)

    async def pause(seconds):
        served.append(crowd.served)
        crowd.now_s += max(seconds, turn_s)

    with monkeypatch.context() as patch:
        patch.setattr(rounds, "_loop", crowd)
        patch.setattr(overflow.asyncio, "sleep", pause)
        await rounds._send([bytes(size)], [])
    assert sum(booked) == crowd.followers * size
    return [after - before for before, after in pairwise(served)]


@pytest.mark.parametrize("size", [100, 27_000])
async def test_a_round_is_spread_and_leaves_bandwidth_to_catch_up(size, monkeypatch):
    crowd = Thousand()
    assert max(await steps_of_round(crowd, size, monkeypatch)) <= 17
    assert crowd.now_s == pytest.approx(max(0.25, 1000 * size / (0.75 * BYTES_PER_S_MAX)))


async def test_long_turns_of_catch_up_do_not_starve_a_round(monkeypatch):
    crowd = Thousand(write_s=0.0001)
    await steps_of_round(crowd, 100, monkeypatch, turn_s=0.1)
    assert crowd.now_s < 1


async def test_a_slow_round_gives_catch_up_its_turns(monkeypatch):
    assert max(await steps_of_round(Thousand(write_s=0.001), 100, monkeypatch)) <= 21


def test_the_overflow_takes_a_quarter_of_the_open_files(monkeypatch):
    for files, places in ((1024, 256), (65_536, 2048)):
        monkeypatch.setattr(resource, "getrlimit", lambda _, files=files: (files, 1 << 20))
        assert overflow.overflow_places() == places


# --- who is turned away ---------------------------------------------------------------------


def test_a_listener_is_turned_away_for_good_once_it_should_have_reported():
    refused = TurnedAway()
    for now_s, expected in ((0, 0), (SEARCH_S, 0), (50, 1)):
        refused.refused(7, now_s, report_s=50, is_final=False)
        assert refused.count(now_s, 3) == expected
    refused.follows(7)
    refused.refused(7, 51, report_s=50, is_final=False)
    assert refused.count(200, 3) == 0


def test_a_refused_last_resort_counts_at_once_until_the_listener_stops_asking(monkeypatch):
    monkeypatch.setattr(turned_away, "LISTENERS_MAX", 2)
    refused = TurnedAway()
    for instance in range(5):
        refused.refused(instance, 0, report_s=5, is_final=True)
    assert refused.count(3 * KEPT_S - 1, 3) == 2
    assert refused.count(3 * KEPT_S, 3) == 0


def test_a_voter_forgets_the_figures_of_an_archive_that_no_longer_sends_any():
    pair = ArchiveChannel()
    pair.take_overflow(encode_overflow(Overflow(1, 2, 3)), 10)
    pair.take_overflow(OVERFLOW + b"nonsense", 11)
    assert pair.overflow(11) == Overflow(1, 2, 3)
    assert pair.overflow(10 + FOLLOWED_S) == Overflow()
    pair.close()


# --- a real relay ---------------------------------------------------------------------------


class Archive:
    """The stream relay of voter 1, with one place of each kind but two in its overflow."""

    def __init__(self):
        self.pair, self.counts, self.feeds = ArchiveChannel(), Counter(), []
        self.relay = stream_relay.StreamRelay(
            1,
            WHO.cluster_id,
            papers(CLUSTER, "voter-1"),
            os.dup(self.pair.inherited),
            lambda name: self.counts.update([name]),
        )

    async def serve(self, reader, writer, follow, _may):
        await self.relay.serve(reader, writer, follow)

    async def follow(self, number, **fields):
        follow = Follow("f", LISTENER + number, **fields)
        held = papers(CLUSTER, "listener")
        self.feeds.append(await open_feed("127.0.0.1", self.port, held, lambda _: "", WHO, follow))
        return self.feeds[-1]

    def say(self, message):
        (data,) = on_stream(CLUSTER, Identity(WHO.cluster_id, 1), encode_body(message))
        self.pair.socket.send(data)
        return data

    def figures(self):
        for data in waiting(self.pair.socket, 100):
            if data.startswith(OVERFLOW):
                self.pair.take_overflow(data, 0)
        return self.pair.overflow(0)


@pytest.fixture
def archive(monkeypatch):
    monkeypatch.setattr(stream_relay, "FOLLOWERS_MAX", 1)
    monkeypatch.setattr(stream_relay, "TOOLS_MAX", 1)
    monkeypatch.setattr(stream_relay, "RENEWED_S", 0.01)
    monkeypatch.setattr(overflow, "OVERFLOW_MAX", 2)

    @asynccontextmanager
    async def full():
        made = Archive()
        running = asyncio.create_task(made.relay.run())
        async with node() as server:
            server.fanout, made.port = made, server.port
            assert not (await made.follow(0, is_last_resort=True)).is_overflow
            yield made
            for feed in made.feeds:
                await feed.aclose()
        running.cancel()
        await asyncio.wait([running])
        made.pair.close()

    return full


def tip(slot):
    digest = VoterDigest("leader", NO_BALLOT, 0, 0, 0, 0, 0, 0, "1")
    return StreamTip(NO_BALLOT, True, slot, bytes(32), digest)


async def test_only_a_last_resort_enters_the_overflow_and_gets_slots_and_the_newest_tip(archive):
    async with archive() as full:
        with pytest.raises(AskedOtherError):
            await full.follow(1)
        feed = await full.follow(1, is_last_resort=True)
        assert feed.is_overflow
        run = StreamRun(NO_BALLOT, 1, bytes(32), (b"value",), 1, bytes(32))
        old, slots, new = full.say(tip(0)), full.say(run), full.say(tip(1))
        assert await received(feed, 2) == [slots, new]
        assert await received(full.feeds[0], 3) == [old, slots, new]
        await until_async(lambda: full.figures() == Overflow(1, 2, 0))


async def test_tools_have_places_of_their_own_and_details_also_in_the_overflow(archive):
    async with archive() as full:
        assert not (await full.follow(1, is_tool=True, is_last_resort=True)).is_overflow
        tool = await full.follow(2, is_tool=True, is_last_resort=True)
        other = await full.follow(3, is_last_resort=True)
        assert tool.is_overflow
        with pytest.raises(AskedOtherError):
            await full.follow(4, is_tool=True, is_last_resort=True)
        full.relay._carry([b"slots", Detail(b"detail")], own=True)
        assert await received(tool, 2) == [b"slots", b"detail"]
        full.relay._carry([b"more"], own=True)
        assert await received(other, 2) == [b"slots", b"more"]


async def test_a_full_overflow_renews_connections_and_reports_whom_it_turns_away(archive):
    async with archive() as full:
        for number in (1, 2):
            await full.follow(number, is_last_resort=True)
        with pytest.raises(AskedOtherError):
            await full.follow(3, is_last_resort=True)
        await until_async(lambda: full.figures() == Overflow(2, 2, 1))
        assert (await full.follow(2, is_last_resort=True)).is_overflow, "a new certificate"
        body = encode_body(report("it has found a relay", LISTENER + 3))
        full.feeds[0].send(on_stream(CLUSTER, WHO, body))
        await until_async(lambda: full.figures() == Overflow(3, 2, 0))


async def test_second_connections_are_limited_too(archive, monkeypatch):
    monkeypatch.setattr(fanout, "RENEWING_MAX", 1)
    async with archive() as full:
        for number in (1, 2, 1):
            await full.follow(number, is_last_resort=True)
        with pytest.raises(AskedOtherError):
            await full.follow(2, is_last_resort=True)


async def test_an_old_listener_that_keeps_asking_is_reported_but_not_one_in_the_overflow(
    archive, monkeypatch
):
    monkeypatch.setattr(turned_away, "SEARCH_S", 0)
    monkeypatch.setattr(stream_relay, "mean_interval_ms", lambda _: 0)
    async with archive() as full:
        await full.follow(1, is_last_resort=True)
        for number in (1, 2):
            with pytest.raises(AskedOtherError):
                await full.follow(number)
        await until_async(lambda: full.figures() == Overflow(1, 2, 1))


async def test_a_follower_cannot_forge_the_figures(archive):
    async with archive() as full:
        full.relay._take_up([encode_overflow(Overflow(0, 0, 99))], False)
        assert full.figures() == Overflow()


async def test_a_follower_whose_link_is_full_skips_rounds_until_it_has_room(archive, monkeypatch):
    monkeypatch.setattr(fanout, "ROUND_S_MAX", 0)
    async with archive() as full:
        queue = [0, 1]  # the bytes that wait, and those that are acknowledged
        monkeypatch.setattr("trex_paxos.runtime.net.progress.send_queue", lambda _: tuple(queue))
        feed = await full.follow(1, is_last_resort=True)
        queue[:] = 500, 1
        full.relay._carry([b"sent"], own=True)
        assert await feed.receive() == (b"sent",)
        full.relay._carry([b"skipped"], own=True)
        await until_async(lambda: full.counts["follower.lost"])
        queue[:] = 0, 501
        full.relay._carry([b"again"], own=True)
        assert await feed.receive() == (b"again",)
