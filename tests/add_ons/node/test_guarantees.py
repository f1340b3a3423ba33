"""What a node promises to its program, in both forms, on a real cluster.

These tests know nothing of the inside of ``trex_paxos.node``.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack

import anyio
import pytest

from tests.add_ons.node.rings import KEY, Disk, answers, ids, soon
from tests.add_ons.node.stores import KEYS
from trex_paxos.node import NotAcknowledged, NotCurrent
from trex_paxos.voters import Driver


def test_a_write_is_acknowledged_only_when_all_live_owners_have_it(store):
    nodes = a, _, c = store.serve("abc")
    assert ids(store.put(a, KEY, "value")) == {node.name for node in nodes}
    store.disk(c).before["write"] = lambda: 1 / 0
    with pytest.raises(NotAcknowledged):
        store.put(a, KEY, "other", deadline_s=0.2)


def test_a_node_answers_only_for_its_own_keys(store):
    a, _ = store.serve("ab", replicas=1)
    own = [key for key in KEYS if ids(a.readers(key)) == {a.name}]
    assert 0 < len(own) < len(KEYS)
    soon(lambda: answers(a, own[0]))  # on a busy machine, a current node may not answer at once
    assert [key for key in KEYS if answers(a, key)] == own


def test_a_returning_node_answers_no_read(store):
    *_, c = store.serve("abc")
    store.stop(c)

    def copy(*_):
        raise OSError("the disk is full")

    c = store.start("c", copy=copy)
    soon(lambda: c.status == "returning")
    assert c.name in ids(c.writers(KEY)) and not answers(c, KEY)


def test_a_read_fails_if_the_deletion_of_its_key_has_begun_meanwhile(store):
    deletions = []
    (a,) = store.serve("a", replicas=1, delete=deletions.append)
    with ExitStack() as stack:
        reads = {key: stack.enter_context(ExitStack()) for key in KEYS}
        for key, read in reads.items():
            read.enter_context(a.reading(key))
        store.start("b")
        deleted = soon(lambda: deletions)[0]
        failed = set()
        for key, read in reads.items():
            try:
                read.close()
            except NotCurrent:
                failed.add(key)
    lost = {key for key in KEYS if key in deleted}
    assert lost and lost <= failed


def test_a_node_answers_no_read_of_a_key_that_a_finished_plan_has_taken(store):
    _, b, _, d = store.serve("abcd")
    own = [key for key in map(str, range(1000)) if b.name in ids(b.readers(key))]
    store.stop(d)  # so nobody copies, which would wait for b
    store.hold_at_the_plan(b)
    store.client.plans.move(d.name, weight=8)
    soon(lambda: store.client.member(d.name).weight == 8)
    lost = next(
        key for key in own if b.name not in store.client.owner(key, ring=store.name).replicas
    )
    assert b.name in ids(b.readers(lost)), "it has not seen the end of the plan"
    assert not answers(b, lost)


@pytest.mark.parametrize("form", ["blocking"])
def test_a_plan_waits_until_a_node_that_loses_ranges_has_seen_it(store, monkeypatch):
    _, b, _ = store.serve("abc")
    behind, awaited = Driver.behind, set()

    async def noting(driver, voter, slot, names, _wait_s, *arguments):
        """Have the voter answer at once who is behind, and note it."""
        found = await behind(driver, voter, slot, names, 0, *arguments)
        awaited.update(found)
        return found

    store.holds[b.name] = lambda _: True
    monkeypatch.setattr(Driver, "behind", noting)
    store.client.plans.leave(b.name, accept_loss=True)  # nobody gains, so no copy waits for b
    soon(lambda: b.name in awaited or store.client.member(b.name) is None)
    assert store.client.member(b.name) is not None
    store.holds.clear()
    soon(lambda: b.status == "removed")


@pytest.mark.parametrize("form", ["async"])
def test_a_node_that_was_removed_during_a_pause_does_not_join_again(store):
    *_, c = store.serve("abc")
    store.stop(c)
    c = store.start("c")
    soon(lambda: c.status == "current")
    with c.paused():
        store.cluster.end_lease(store.client.member(c.name).lease)
        store.client.plans.leave(c.name, accept_loss=True)
        soon(lambda: store.client.member(c.name) is None)
    soon(lambda: c.status == "removed" or store.client.member(c.name))
    assert store.client.member(c.name) is None


@pytest.mark.parametrize("form", ["blocking"])
def test_nodes_with_threads(store):
    threads, disk = set(), Disk()
    disk.before["fetch"] = lambda: threads.add(threading.current_thread().name)
    (first,) = store.serve("a", replicas=1)
    store.put(first, KEYS[0], "written")
    with pytest.raises(TypeError, match="send must not be `async def`"):
        store.put(first, "key", "value", send=anyio.sleep)
    (second,) = store.join("b", on=disk)
    assert store.get(second, KEYS[0]) == "written" and threads and "trex-node" not in threads
    store.stop(second)
    assert second.status == "down" and store.row(second).state == "down"
    with pytest.raises(TypeError, match="copy must not be `async def`"):
        store.start("c", copy=anyio.sleep)
