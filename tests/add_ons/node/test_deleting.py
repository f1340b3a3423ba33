"""A node's ``copy`` and ``delete`` never overlap, although both work in threads."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from tests.add_ons.node.rings import KEYS, SOON_S, Disk, ids, in_threads, soon
from trex_paxos import open_node
from trex_paxos.node.core import holding


def deleting(store):
    """Three nodes, of which the first is in the middle of a deletion. Returns it and the gate."""
    a, _ = store.serve("ab", replicas=2)
    store.put_all(a, "value")
    store.disk(a).before["delete"] = gate = store.gate()
    store.join("c")
    soon(gate.reached.is_set)
    return a, gate


def test_a_node_that_has_lost_its_lease_returns_only_after_its_deletion(store):
    a, gate = deleting(store)
    lease = store.row(a).lease
    store.cluster.end_lease(lease)
    store.settle()
    store.join("d")  # much more work than the return of a would be
    assert a.status == "down" and not store.row(a).lease
    gate.open()
    store.wait_returned(a, lease)
    assert store.values() == {"value"}


def test_the_end_of_the_block_waits_for_a_deletion_and_holds_up_no_write(store):
    a, gate = deleting(store)
    b = store.nodes[store.id("b")]
    key = next(key for key in KEYS if a.name in ids(b.writers(key)))
    store.report_after(100)
    del store.nodes[a.name]  # its program has stopped its server
    with ThreadPoolExecutor(1) as pool:
        closed = pool.submit(a.close)
        try:
            assert a.name not in ids(store.put(b, key, "new"))
            assert not closed.done()
        finally:
            gate.open()
        closed.result(SOON_S)


@pytest.mark.parametrize("form", ["async"])
def test_a_block_that_is_cancelled_waits_for_a_deletion(store):
    store.create(replicas=1)
    disk, gate, events = Disk(), store.gate(), []

    def delete(_ranges):
        gate()
        events.append("deleted")

    async def be_the_node():
        functions = {"copy": lambda peer, ranges: store.call(peer, "copy", ranges)}
        functions |= {"load_label": lambda: disk.label, "save_label": disk.save_label}
        options = {"cluster": store.cluster.config_path, **in_threads(functions)}
        with anyio.CancelScope() as scope:
            async with open_node(store.id("b"), **in_threads({"delete": delete}), **options):
                await anyio.to_thread.run_sync(gate.reached.wait, SOON_S)
                scope.cancel()
                cancelled.set()
                await anyio.sleep_forever()
        events.append("ended")

    store.join("a")
    cancelled = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        ran = pool.submit(anyio.run, be_the_node)
        soon(cancelled.is_set)
        store.start("c")  # this takes longer than the end of a block
        store.settle()
        gate.open()
        ran.result(SOON_S)
    assert events == ["deleted", "ended"]


def test_a_deletion_waits_for_a_copy_that_was_given_up(store):
    a, _ = store.serve("ab", replicas=2)
    store.put_all(a, "value")
    disk, gate, events = Disk(), store.gate(), []

    def only_the_first_hangs():
        del disk.before["fetch"]
        gate()
        events.append("copied")

    disk.before = {"fetch": only_the_first_hangs, "delete": lambda: events.append("deleted")}
    c = store.start("c", on=disk)
    soon(gate.reached.is_set)
    store.cluster.end_lease(store.row(c).lease)
    store.settle()
    store.wait_current(c)
    store.join("d")  # much more work than a deletion
    assert not events
    gate.open()
    soon(lambda: len(events) > 1)
    assert events[:2] == ["copied", "deleted"] and store.values() == {"value"}


def test_nothing_is_deleted_from_a_disk_that_was_swapped_under_a_running_node(store, monkeypatch):
    monkeypatch.setattr(holding, "LABEL_MS", 10**6)
    (a,) = store.serve("a", replicas=1)
    store.put_all(a, "value")
    disk = store.disk(a)

    def copy_and_swap(peer, ranges):
        store.call(peer, "copy", ranges)
        disk.label = "of another store"

    store.start("b", copy=copy_and_swap)
    soon(lambda: store.report_on(a) or len(disk.rows) < len(KEYS))
    assert "another label" in store.report_on(a) and len(disk.rows) == len(KEYS)
