"""What a return costs the voters, and a ring that takes long to build."""

from __future__ import annotations

import threading
from collections import Counter

import msgspec
import pytest

from tests.add_ons.node.rings import SOON_S, TTL_MS, opened, soon
from trex_paxos.client.driver.connection import _Link
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.queries import KeptRing
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.core.wire.messages import Status, StatusRequest
from trex_paxos.listeners.following.rings import UsedRings
from trex_paxos.listeners.listener import DeadlineError, replica_of
from trex_paxos.listeners.reports import Reports


@pytest.fixture
def form():
    return "async"


@pytest.fixture
def costs(monkeypatch):
    """What all clients of this process send and get, but for the statuses that time brings."""
    counted = Counter()
    made, write, deliver_to = _Link.connection_made, _Link.write, _Link.deliver_to

    def count(kind, messages):
        for message in messages:
            if not isinstance(message, Status | StatusRequest):
                counted[kind] += 1
                counted["bytes"] += len(msgspec.msgpack.encode(message))

    def counted_made(link, transport):
        counted["connections"] += 1
        made(link, transport)

    def counted_write(link, requests):
        count("requests", requests)
        write(link, requests)

    def counted_deliver_to(link, on_replies, on_writable):
        def on_counted(replies, now_s):
            count("replies", replies)
            on_replies(replies, now_s)

        deliver_to(link, on_counted, on_writable)

    monkeypatch.setattr(_Link, "connection_made", counted_made)
    monkeypatch.setattr(_Link, "write", counted_write)
    monkeypatch.setattr(_Link, "deliver_to", counted_deliver_to)
    return counted


def add_down_nodes(store, count):
    """Nodes that own ranges, and have no process."""
    client, (node,) = store.client, store.nodes.values()
    lease = client.grant(TTL_MS).slot
    names = [store.id(f"row-{number}") for number in range(count)]
    rows, specs = list(client.members(ring=store.name)), node.listener.state.rings
    client.txn(
        compare=list(places_unchanged(rows, specs, store.name)),
        then=[
            *(c.NodeHold(name, lease, has_data=False, listens=False) for name in names),
            *(c.NodeUpdate(name, "current") for name in names),
        ],
    )
    client.revoke(lease)
    store.settle()


def cost_of_a_return(store, nodes, costs):
    (node,) = store.serve("a")
    add_down_nodes(store, nodes - 1)
    listener = store.listeners[node.name]
    lease, barriers = listener.state.members[node.name].lease, listener.counters["barriers"]
    assert node._position.view.layout.ring.members == nodes
    costs.clear()
    node.step_down("a test")
    soon(lambda: listener.state.members[node.name].lease > lease and node.status == "current")
    soon(lambda: costs["replies"] == costs["requests"])
    return costs + Counter(connections=listener.counters["barriers"] - barriers)


def test_a_return_costs_the_voters_the_same_in_any_ring(cluster, client, costs, monkeypatch):
    monkeypatch.setattr(faults, "PAUSES_MS", (20,))
    found = {}
    for nodes in (30, 1000):
        with opened(cluster, client, "async", monkeypatch, f"of {nodes}") as store:
            found[nodes] = cost_of_a_return(store, nodes, costs)
    small, large = found.values()
    # It steps down, reads the leader's slot, gets a lease, takes it, and is current.
    assert small["requests"] == large["requests"] == 5
    assert small["connections"] == large["connections"] == 0
    assert large["bytes"] < 1.1 * small["bytes"], "only the numbers of slots are longer"


def test_only_a_node_that_a_plan_waits_for_reports_early(store, monkeypatch, caplog):
    a, b, _, d = store.serve("abcd")
    early = set()
    monkeypatch.setattr(Reports, "soon", lambda reports: early.add(reports._name))
    lease = store.row(b).lease
    b.step_down("a test")
    store.wait_returned(b, lease)
    assert early == {b.name}, "its own report names its new lease"
    early.clear()
    assert "client.member.lost" in caplog.text
    caplog.clear()
    store.client.plans.leave(d.name)
    soon(lambda: d.status == "removed")
    store.settle()
    assert d.name in early and a.name not in early
    assert "client.member.lost" not in caplog.text, "a removal is no loss"


def test_wait_applied_lists_no_member_twice_and_opens_no_connection(store, costs):
    store.serve("a")
    slot = store.client.put("key", "value").slot
    store.client.wait_applied(slot, ring=store.name, deadline_s=SOON_S)
    with store.cluster.client() as client:
        client.get("key")
        costs.clear()
        client.wait_applied(slot, ring=store.name, deadline_s=SOON_S)
    assert (costs["requests"], costs["connections"]) == (2, 0)


def test_a_slot_is_neither_reported_nor_waited_for_until_its_ring_is_built(store, monkeypatch):
    (node,) = store.serve("a")
    listener, may_end, reported = store.listeners[node.name], threading.Event(), []
    replica, step = replica_of(listener), UsedRings._step

    def slow_step(rings, name):
        return may_end.is_set() and step(rings, name)

    monkeypatch.setattr(UsedRings, "_step", slow_step)
    monkeypatch.setattr(replica.source, "report", reported.append)
    try:
        slot = store.client.put(f"ring/{store.name}/min_current", "1").slot
        soon(lambda: replica.is_building)
        node.portal.call(listener._reports._report)  # so its loop runs meanwhile
        assert reported[-1].applied < slot <= listener.applied
        assert node._position.view.slot < slot
        for wait in (lambda: listener.wait_applied(slot, 0.05), lambda: listener.barrier(0.2)):
            with pytest.raises(DeadlineError):
                node.portal.call(wait)
    finally:
        may_end.set()
    node.portal.call(listener.wait_applied, slot, SOON_S)
    assert node._position.view.slot >= slot


def test_a_large_ring_is_built_in_steps(store, monkeypatch):
    at_once = []
    of = KeptRing.of

    def watched_of(kept, state):
        if not kept.is_current and threading.current_thread() is not threading.main_thread():
            at_once.append(kept.name)
        return of(kept, state)

    monkeypatch.setattr(KeptRing, "of", watched_of)
    (node,) = store.serve("a")
    add_down_nodes(store, 1000)
    store.gateway()
    assert node._position.view.layout.ring.members == 1001
    assert not at_once
