"""A node that knows its view to be stale is not current, and an idle one asks a peer (ST16)."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.node.processes import CLUSTER, TTL_MS, Process, StampLog, answer_to
from trex_paxos.node.core.actions import AskPeer, Failed, Wait
from trex_paxos.node.core.asking import question_to_peer
from trex_paxos.node.core.freshness import CATCH_UP_MS
from trex_paxos.node.core.stamps import StampedRequest, request_text

PART = "asking"


def cut_off(me, ms):
    me.note_stream(ms, is_following=True, sure_lease=0)


def tell(me, view, stamp):
    request = StampedRequest("version", me.name, me.lease, stamp, "id")
    me.begin(view, request_text(request, CLUSTER), 0)


def idle(log):
    process = Process.live(log, "a")
    cut_off(process.me, TTL_MS)
    return process


@pytest.mark.parametrize("has_lease", [False, True])
def test_a_node_is_down_while_it_cannot_catch_up_with_a_stamp(has_lease):
    log = StampLog()
    me, old = log.me("a"), log.view
    facts = {"is_following": not has_lease, "sure_lease": me.lease if has_lease else 0}
    me.note_stream(TTL_MS, **facts)
    log.expire("c")
    tell(me, old, log.view.stamp)
    me.note_stream(CATCH_UP_MS - 1, **facts)
    assert me.status_in(old) == "current"
    tell(me, old, log.view.stamp + 1)  # newer stamps do not begin the time again
    me.note_stream(1, **facts)
    assert me.status_in(old) == "down"
    assert me.status_in(log.view) == "current"


def test_a_node_that_follows_the_stream_stays_current_and_asks_nobody():
    log = StampLog()
    process = idle(log)
    tell(process.me, log.view, log.view.stamp + 1)
    process.me.note_stream(10 * TTL_MS, is_following=True, sure_lease=process.me.lease)
    assert process.me.status_in(log.view) == "current" and process.next(PART) == Wait()


def test_the_status_of_a_node_that_is_not_on_its_lease():
    log = StampLog()
    me = log.me("a")
    log.expire("a")
    assert me.status_in(log.view) == "down"
    me.is_removed = True
    assert me.status_in(log.view) == "removed"


@pytest.mark.parametrize(("newer", "status"), [(0, "current"), (1, "down")])
def test_an_idle_node_asks_a_peer(newer, status):
    log = StampLog()
    process, view = idle(log), log.view
    asking, me = process.next(PART), process.me
    peer = log.me(asking.question.source)
    begun = peer.begin(view, asking.question.stamp, 0)
    peers_view = replace(view, slot=view.slot + newer, stamp=view.stamp + newer)
    process.done(PART, asking, peer.end(peers_view, begun, peer.label))
    cut_off(me, TTL_MS - 1)
    assert me.status_in(view) == status and process.next(PART) == Wait()
    cut_off(me, 1)
    assert isinstance(process.next(PART), AskPeer) == (status == "current")


def test_a_node_that_gets_requests_asks_nobody():
    log = StampLog()
    process = idle(log)
    tell(process.me, log.view, log.view.stamp)
    assert process.next(PART) == Wait()


def test_after_a_failure_the_next_peer_is_asked():
    process = idle(StampLog())
    first = process.next(PART)
    process.done(PART, first, Failed("refused"))
    process.sit_out(PART)
    assert {first.question.source, process.next(PART).question.source} == {"b", "c"}


def test_the_answer_to_another_request_does_not_count():
    log = StampLog()
    process = idle(log)
    process.done(PART, process.next(PART), answer_to("another", log.view.slot + 1))
    process.done(PART, Wait(), Failed("the part itself has raised"))
    cut_off(process.me, CATCH_UP_MS)
    assert process.me.status_in(log.view) == "current" and not process.me.copies


def test_a_question_and_a_deletion_never_overlap():
    process = idle(StampLog())
    process.me.is_deleting = True
    assert process.next(PART) == Wait()
    process.me.is_deleting = False
    asking = process.next(PART)
    assert process.me.copies == 1
    process.done(PART, asking, Failed("refused"))
    assert process.me.copies == 0


def test_only_live_peers_with_stamps_are_asked():
    log = StampLog(plain="b")
    log.expire("c")
    assert idle(log).next(PART) == Wait()


@pytest.mark.parametrize("far", "bc")
def test_a_peer_in_another_zone_is_asked_first(far):
    log = StampLog()
    members = dict(log.view.members) | {far: replace(log.row(far), zone="far")}
    assert question_to_peer(log.me("a"), replace(log.view, members=members), 0).source == far
