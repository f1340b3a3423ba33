"""Nodes that run but do not work, in both forms, on a real cluster."""

from __future__ import annotations

import asyncio
import json
import threading

import pytest

from tests.add_ons.node.rings import KEY, KEYS, REFUSED_S, SOON_S, answers, error_of, ids, soon
from tests.helpers.waiting import until_async
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.node import NotAcknowledged, NotCurrent, work
from trex_paxos.node.core import asking, holding
from trex_paxos.node.core.fitness import STUCK
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.process import NodeProcess


def full():
    raise OSError("the disk is full")


def asked(store, node):
    return store.called("version").count(node.name)


@pytest.mark.parametrize("by", ["node", "gateway"])
def test_an_owner_that_fails_is_reported_and_taken_out_and_comes_back(store, by, monkeypatch):
    a, b, c = store.serve("abc")
    writer = a if by == "node" else store.gateway()
    store.report_after(100)
    store.settle()
    lease, gate = store.row(c).lease, store.gate()
    if by == "node":  # the writer has seen the error before it may report anything
        store.disk(c).before["version"] = full
        store.disk(b).before["version"] = lambda: soon(lambda: asked(store, c) > 1)
    else:
        store.disk(c).before["version"] = gate
    with monkeypatch.context() as patch:
        patch.setattr(faults, "PAUSES_MS", (10**6,))
        assert ids(store.put(writer, KEY, "missed")) == {a.name, b.name}
        report = json.loads(store.report_on(c))
        why = "OSError: the disk is full" if by == "node" else "it does not answer"
        assert (report["by"], report["why"]) == (writer.name, why)
        assert store.get(c, KEY) == "missed"
    gate.open()
    store.report_after(600_000)  # with any change of the ring, c computes its pause again
    store.wait_returned(c, lease)
    assert store.values([KEY]) == {"missed"}


def test_an_owner_that_fails_stays_if_the_writes_need_it(store):
    a, b, c = store.serve("abc")
    store.stop(b)
    store.report_after(100)
    row = store.row(c)
    store.disk(c).before["write"] = full

    def is_told_why():
        with pytest.raises(NotAcknowledged) as caught:
            store.put(a, KEY, "value", deadline_s=0.3)
        return f"not at {c.name}. The last error: OSError: the disk" in str(caught.value)

    soon(is_told_why)
    assert store.row(c) == row and not store.report_on(c)


def test_a_node_whose_listener_is_stuck_steps_down_and_comes_back(store, monkeypatch):
    note = NodeProcess.note_stream

    def quickly(me, _passed_ms, **facts):
        note(me, 10**6 if me.name in store.cut_off else 0, **facts)

    monkeypatch.setattr(NodeProcess, "note_stream", quickly)
    monkeypatch.setattr(work, "STREAM_S", 0.1)
    monkeypatch.setattr(work, "SILENCE_S", 0.2)
    monkeypatch.setattr(asking, "IDLE_MS_MIN", 10**12)  # no peer tells it that it is down
    a, b, c = store.serve("abc")
    lease = store.row(c).lease
    store.cut_off.add(c.name)
    store.settle()
    soon(lambda: store.row(c).state == c.status == "down")
    assert STUCK in store.report_on(c) and not answers(c, KEY)
    store.settle()
    assert ids(store.put(a, KEY, "missed")) == {a.name, b.name}
    store.cut_off.clear()
    store.wait_returned(c, lease)
    assert store.values([KEY]) == {"missed"}


def test_a_node_that_steps_down_answers_nothing_and_returns_with_its_data(store):
    (a,) = store.serve("a", replicas=1)
    store.put(a, KEY, "value")
    lease, label = store.row(a).lease, store.disk(a).label
    store.cut_off.add(a.name)  # so it does not return yet
    a.step_down("SMART reports errors")
    assert a.status == "down" and not answers(a, KEY)
    soon(lambda: "SMART" in error_of(lambda: store.get(a, KEY, REFUSED_S)))
    soon(lambda: "SMART reports errors" in store.report_on(a))
    store.cut_off.clear()
    store.wait_returned(a, lease)
    assert store.get(a, KEY) == "value" and store.disk(a).label == label


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_a_node_that_has_lost_its_data_is_no_source_and_copies_again(store, restarts):
    a, b = store.serve("ab", replicas=2)
    store.put_all(a, "value")
    lease = store.row(b).lease
    store.disk(b).rows.clear()  # its label is still there
    store.disk(b).before["fetch"] = gate = store.gate()
    store.cut_off.add(b.name)
    b.lose_data()
    assert not answers(b, KEY) and not store.disk(b).label
    if restarts:
        store.stop(b)
    store.cut_off.clear()
    if restarts:
        b = store.start("b")
    soon(gate.reached.is_set)
    assert not store.row(b).node.has_data
    gate.open()
    store.wait_returned(b, lease)
    assert store.values() == {"value"}


@pytest.mark.parametrize("noticed", ["stamped", "unstamped", "idle"])
def test_a_node_whose_label_vanishes_answers_no_key_as_absent(store, noticed, monkeypatch):
    monkeypatch.setattr(holding, "LABEL_MS", 50 if noticed == "idle" else 10**6)
    a, b = store.serve("ab", replicas=2)
    store.put_all(a, "value")
    lease = store.row(b).lease
    store.disk(b).label = None
    if noticed != "idle":  # else it may have begun to copy by now
        store.disk(b).rows = {}
    if noticed == "stamped":
        assert [store.get(b, key) for key in KEYS] == ["value"] * len(KEYS)
    elif noticed == "unstamped":
        assert not answers(b, KEY)
    store.wait_returned(b, lease)
    assert "its data is gone" in store.report_on(b) and store.values() == {"value"}


def test_a_node_that_learns_late_of_its_removal_wakes_its_program(store, monkeypatch):
    _, b = store.serve("ab", replicas=2)
    catch_up, prepare, has_asked = work.NodeWork._catch_up, NodeMachine.prepare, threading.Event()

    async def only_after_the_removal(node_work, deadline_s):
        await until_async(lambda: b.name not in store.listeners[store.id("a")].state.members)
        store.holds.pop(b.name, None)
        await catch_up(node_work, deadline_s)
        asyncio.get_running_loop().call_soon(has_asked.set)

    def slowly(machine, view):
        """As in a large ring. So the program is woken before its node knows of the removal."""
        if machine.me.name == b.name and b.name not in view.members:
            has_asked.wait(SOON_S)
        return prepare(machine, view)

    monkeypatch.setattr(NodeMachine, "prepare", slowly)
    monkeypatch.setattr(work.NodeWork, "_catch_up", only_after_the_removal)
    store.holds[b.name] = lambda listener: not listener.state.members[b.name].lease
    waiting = threading.Thread(target=b.wait_removed, daemon=True)
    waiting.start()
    store.cluster.end_lease(store.row(b).lease)
    soon(lambda: b.status == "down")
    store.client.plans.leave(b.name, accept_loss=True)
    soon(lambda: not waiting.is_alive())
    assert b.status == "removed"


def test_a_read_that_is_refused_is_repeated_with_growing_pauses(store):
    (a,) = store.serve("a", replicas=1)
    store.disk(a).before["read"] = full
    with pytest.raises(NotCurrent, match="No current owner of the key has answered within"):
        store.get(a, KEY, deadline_s=0.3)
    assert len(store.called("read")) <= 5, "the pauses are at least 15, 30, 60, 120 and 240 ms"


@pytest.mark.parametrize(("form", "error"), [("async", TimeoutError), ("blocking", StopIteration)])
def test_a_source_that_has_failed_once_is_asked_again(store, error):
    a, b, c = store.serve("abc")
    store.stop(c)
    store.put_all(a, "missed")

    def once():
        del store.disk(a).before["copy"]
        raise error

    def fetch(peer, ranges):
        if peer.id == b.name:
            full()
        store.disk(a).begin("copy")
        store.disk(c).store(store.call(peer, "copy", ranges))

    store.disk(a).before["copy"] = once
    store.join("c", copy=fetch)
    assert store.values() == {"missed"} and not store.disk(a).before
