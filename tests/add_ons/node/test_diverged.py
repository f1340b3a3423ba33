"""A node or a gateway whose listener has diverged relies on its ring for nothing."""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial

import pytest

from tests.add_ons.node.rings import KEY, ids, soon
from trex_paxos.listeners.listener import replica_of
from trex_paxos.node import NotAcknowledged, NotCurrent

WHY = "has diverged from the voters"


@pytest.fixture
def diverge(store):
    """Makes the listener of a node differ from the voters, until ``diverge.undo()``."""
    with pytest.MonkeyPatch.context() as patch:

        def diverge(node):
            differences = replica_of(store.listeners[node.name]).differences
            patch.setattr(differences, "_conclude", lambda: None)
            patch.setattr(differences, "why", WHY)

        diverge.undo = patch.undo
        yield diverge


@contextmanager
def refused():
    with pytest.raises(NotCurrent, match=WHY) as raised:
        yield
    assert raised.value.retry_safe


@pytest.mark.parametrize("kind", ["node", "gateway"])
def test_it_sends_nothing_and_names_no_owner(store, diverge, kind):
    (a,) = store.serve("a", replicas=1)
    at = a if kind == "node" else store.gateway()
    store.put(at, KEY, "old")
    diverge(at)
    store.calls.clear()
    put = partial(store.put, at, value="new", deadline_s=1)
    for call in put, partial(store.get, at, deadline_s=1), at.writers, at.readers:
        with refused():
            call(KEY)
    assert not store.calls


def test_a_write_that_was_sent_is_not_acknowledged(store, diverge):
    (a,) = store.serve("a", replicas=1)
    gateway = store.gateway()
    store.disk(a).before["write"] = partial(diverge, gateway)
    with pytest.raises(NotAcknowledged, match=f"may be stored.*{WHY}"):
        store.put(gateway, KEY, "value")


def test_a_node_answers_no_request_and_ends_none(store, diverge):
    (a,) = store.serve("a", replicas=1)
    stamps = []
    store.put(
        a, KEY, "value", send=lambda it: (stamps.append(it.stamp), store.call(it, "write", KEY))
    )
    for block in (partial(a.answering, stamps[0]), partial(a.reading, KEY)):
        with refused(), block():
            diverge(a)
        with refused(), block():
            pytest.fail("the program must not touch its data")
        assert a.status == "down"
        diverge.undo()
        store.wait_current(a)


def test_a_node_steps_down_and_returns_only_when_it_agrees_again(store, diverge):
    a, b, c = store.serve("abc")
    lease = store.row(c).lease
    diverge(c)
    assert soon(lambda: store.report_on(c))
    assert ids(store.put(a, KEY, "value")) == {a.name, b.name}
    assert WHY in store.report_on(c)
    diverge.undo()
    store.wait_returned(c, lease)
    assert store.values([KEY]) == {"value"}


def test_a_node_does_no_other_work(store, diverge):
    _, b, c = store.serve("abc")
    lease = store.row(b).lease
    diverge(c)
    soon(lambda: store.row(c).state == "down")
    row = store.row(c)
    b.step_down("a test")  # later than c, and with the same pause before its return
    store.wait_returned(b, lease)
    assert store.row(c) == row
