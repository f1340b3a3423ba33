"""Listeners ignore a copy of their cluster on the same multicast group."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import Counter
from contextlib import aclosing
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace

import trex_paxos.listeners.source.catchup
import trex_paxos.listeners.source.trust
from tests.helpers.credentials import folder, held
from tests.listeners.backbone import BALLOT, DIGEST, Backbone, make_cluster
from tests.listeners.workload import put
from trex_paxos.core.cluster import address_mark
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.frames import Identity, encode_body
from trex_paxos.core.wire.messages import VOTER_ID_MAX, Era, Eras, ListenerReport, StreamTip
from trex_paxos.health.gather.probes import _StreamProbe
from trex_paxos.listeners import ListenerOptions, open_listener
from trex_paxos.listeners.source.catchup import CatchupClient
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.voter_set import Voters, in_files
from trex_paxos.runtime.output.logs import event_of

DEADLINE_S = 90
HELPER = VOTER_ID_MAX + 1
QUICK = ListenerOptions(learner=LearnerConfig("", (), silence_ms=1000, retry_ms=5))


@pytest.fixture(autouse=True)
def _soon(monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.source.catchup, "MARK_SPREAD_S", 0.0)
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "ASK_AGAIN_S", 0.05)
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "ASK_AGAIN_S_MAX", 0.05)


@pytest.fixture
async def cluster():
    config = make_cluster()
    made = Backbone(config, address_mark(config))
    try:
        yield made
    finally:
        made.close()


@pytest.fixture
async def copy(cluster):
    """Has all that ``cluster`` has, but other ports."""
    config = replace(cluster.cluster, voters=make_cluster().voters)
    made = Backbone(config, address_mark(config))
    try:
        yield made
    finally:
        made.close()


def following(backbone, name="x", **arguments):
    keys = folder(backbone.cluster, "listener")
    return open_listener(
        backbone.cluster, keys, name=name, seed=1, **{"options": QUICK} | arguments
    )


def grown(backbone, value):
    """One slot more, multicast, and a heartbeat."""
    last = backbone.append(put("key", value))
    backbone.stream(last, last)
    backbone.heartbeat()
    return last


def warnings(caplog):
    return [each for each in caplog.records if event_of(each) == "listener.copy.ignored"]


async def test_nothing_of_a_copy_reaches_a_listener_and_it_is_named_in_the_log(
    cluster, copy, caplog
):
    caplog.set_level(logging.INFO, "trex.listener")
    async with cluster.serving(), following(cluster) as listener:
        await listener.wait_ready(DEADLINE_S)
        for number in range(20):
            grown(copy, f"play {number}")
            await listener.wait_applied(grown(cluster, f"real {number}"), DEADLINE_S)
            assert listener.state.config["key"].value == f"real {number}"
        await cluster.until(lambda: bool(warnings(caplog)))
        assert listener.tip == cluster.tip == copy.tip
    assert warnings(caplog)[0].trex_fields["voter"] == 1


def passed_off(copy):
    """What a copy says, as who holds the stream key could say it again."""
    run = copy.run(copy.tip, copy.tip)
    older = copy.signer(1).tip(BALLOT, copy.tip, copy.chains[-1])
    heartbeat = StreamTip(BALLOT, True, copy.tip, copy.chains[-1], DIGEST)
    return run, replace(run, ballot=BALLOT, signature=older), copy.signed(heartbeat, 1)


@pytest.mark.parametrize("which", range(3))
async def test_who_holds_the_stream_key_cannot_pass_a_copy_off_for_the_cluster(
    cluster, copy, which
):
    async with cluster.serving(), following(cluster) as listener:
        last = grown(cluster, "real")
        await listener.wait_applied(last, DEADLINE_S)
        copy.log, copy.chains = list(cluster.log), list(cluster.chains)
        copy.append(put("key", "play"))
        cluster.send(passed_off(copy)[which])  # under the mark of the cluster
        await cluster.until(lambda: listener.counters["dropped_signature"] or listener.tip > last)
        assert listener.tip == last and listener.state.config["key"].value == "real"
        await listener.wait_applied(grown(cluster, "real again"), DEADLINE_S)
        assert listener.state.config["key"].value == "real again"


async def test_voters_that_have_moved_are_believed_once_one_says_so_at_its_old_address(cluster):
    moved = replace(cluster.cluster, voters=make_cluster().voters)
    cluster.mark = address_mark(moved)  # the listener's file has the addresses of before
    cluster.down = {1, 2, 3}
    async with cluster.serving(), following(cluster) as listener:
        await cluster.until(lambda: listener.counters["catchup_failed"] >= 3)
        assert not listener.ready, "it may be a copy, and nobody says that it is not"
        cluster.down = {1, 3}
        await listener.wait_ready(DEADLINE_S)
        last = grown(cluster, "real")
        await listener.wait_applied(last, DEADLINE_S)


async def test_a_voter_that_runs_an_older_version_again_is_believed_once_it_was_asked(cluster):
    async with cluster.serving(), following(cluster) as listener:
        await listener.wait_applied(grown(cluster, "new"), DEADLINE_S)
        cluster.mark = 0
        cluster._signers.clear()
        catchups = listener.counters["catchups"]
        await cluster.until(lambda: listener._replica.source.trust.marks.given_by(1) == 0)
        await listener.wait_applied(grown(cluster, "old"), DEADLINE_S)
        assert listener.counters["catchups"] <= catchups + 1


async def test_the_log_says_why_messages_are_ignored_and_what_to_do(cluster, copy, caplog):
    def logged(words):
        copy.heartbeat()
        return any(re.search(words, each.trex_fields["why"]) for each in warnings(caplog))

    caplog.set_level(logging.INFO, "trex.listener")
    cluster.down = {1}
    async with cluster.serving(), following(cluster):
        await cluster.until(lambda: logged(r"could not be asked: .*\. If voters have moved, copy"))
        cluster.down = set()
        await cluster.until(
            lambda: logged(r"A copy .* is running.* give it a \[stream\] group other")
        )


async def test_a_new_disk_with_another_cluster_file_is_no_copy(cluster, copy, caplog):
    """It runs as voter 1 on another machine, and waits to replace the disk that votes."""

    def asked_thrice():
        who = Identity(cluster.identity.cluster_id, 1, 99, 1)
        heartbeat = copy.signed(StreamTip(BALLOT, False, 1, copy.chains[1], DIGEST), 1)
        copy.send_raw(*copy.sealed(who, encode_body(heartbeat)))
        return sum(voter == 1 and each.first > 1 << 60 for voter, each in cluster.asked) >= 3

    async with cluster.serving(), following(cluster) as listener:
        await listener.wait_ready(DEADLINE_S)
        await cluster.until(asked_thrice)
        assert listener.counters["dropped_copy"] and not listener.counters["copy_found"]
    assert not warnings(caplog)


async def test_a_voter_that_has_moved_is_no_copy_and_is_asked_once_the_log_says_where(
    cluster, caplog, monkeypatch
):
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "ASK_AGAIN_S", 10 * DEADLINE_S)
    now = cluster.cluster
    gone = replace(now.voters[0], archive_port=make_cluster().voters[0].archive_port)
    before = replace(now, voters=(gone, *now.voters[1:]))
    trust = Trust(before, held(now), Counter())
    client = CatchupClient(before, held(now), "x", Counter(), None, trust)
    seats = tuple(replace(seat, incarnation=7 * seat.id) for seat in in_files(now, {}))
    async with cluster.serving(), aclosing(client):
        assert not trust.marks.hears(1, cluster.mark, 7)
        await asyncio.wait(client._mark_requests)
        assert not trust.marks.knows(cluster.mark)
        trust.use(Voters(before).after(Eras(Era(0, 1, 5, seats)), cluster.genesis))
        await cluster.until(lambda: trust.marks.knows(cluster.mark))
    assert not warnings(caplog)


async def test_the_doctor_finds_a_copy_by_asking_the_voter_in_whose_name_it_sends(cluster, copy):
    def found():
        copy.heartbeat()
        return probe.counters["copy_found"] > 0

    probe = _StreamProbe(cluster.cluster, held(cluster.cluster), "multicast")
    async with cluster.serving(), anyio.create_task_group() as tasks:
        tasks.start_soon(probe.listen, DEADLINE_S)
        await cluster.until(found)
        tasks.cancel_scope.cancel()


async def test_however_much_a_copy_says_voters_are_seldom_asked(cluster, monkeypatch):
    now_s = 100.0
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "ASK_AGAIN_S", 8.0)
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "ASK_AGAIN_S_MAX", 64.0)
    clock = SimpleNamespace(monotonic=lambda: now_s)
    monkeypatch.setattr(trex_paxos.listeners.source.trust, "time", clock)
    trust = Trust(cluster.cluster, held(cluster.cluster), Counter())
    asked = []
    trust.ask = lambda voter, mark: asked.append((now_s - 100, voter, mark))
    for _ in range(3000):
        for sender in (0, 1, 2, 99):  # 0: a listener, 99: no voter of this cluster
            assert not trust.marks.hears(sender, cluster.mark + 1)
        now_s += 0.1
    times_s = [0, 8, 24, 56, 120, 184, 248]
    assert [round(at_s) for at_s, voter, _ in asked if voter == 1] == times_s
    assert len(asked) == 2 * len(times_s)


async def test_listeners_of_a_copy_are_neither_listed_nor_asked(cluster, copy):
    def report(backbone, name):
        said = ListenerReport(
            name, HELPER, 1, 1, 1, 0, True, 0, 0, 0, 0, 1, "1", helps="127.0.0.1:9"
        )
        who = Identity(backbone.identity.cluster_id, incarnation=1)
        backbone.send_raw(*backbone.sealed(who, encode_body(said)), repair_port=True)

    async with cluster.serving(), following(cluster) as listener:
        await listener.wait_ready(DEADLINE_S)
        report(copy, "theirs")
        report(cluster, "ours")
        await cluster.until(lambda: listener.counters["reports_heard"] > 0)
        assert listener.counters["dropped_copy"] == 1
        assert listener.counters["reports_heard"] == 1
