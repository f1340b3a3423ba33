"""Writes and reads with stamps, through nodes and gateways, in both forms, on a real cluster."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.add_ons.node.rings import KEY, KEYS, REFUSED_S, TTL_MS, answers, error_of, ids, soon
from tests.helpers.command import Ran
from trex_paxos.client import leases
from trex_paxos.node import NotAcknowledged, NotCurrent
from trex_paxos.node import lease as node_lease
from trex_paxos.voters import Driver

MANY = [str(number) for number in range(1000)]


def test_each_write_gets_a_newer_version(store):
    (a,) = store.serve("a", replicas=1)
    for value in range(10):
        store.put(a, KEY, value)
        assert store.get(a, KEY) == value


def test_a_write_beats_a_failed_one_that_has_reached_only_one_owner(store):
    a, b, c = store.serve("abc")
    store.put(a, KEY, "first")
    lock, is_over = threading.Lock(), False

    def only_to_c(peer):
        with lock:
            if is_over or peer.id != c.name:
                raise OSError("the writer has died")
            store.call(peer, "write", KEY, "failed")

    def fails_at_c():
        with pytest.raises(NotAcknowledged):
            store.put(b, KEY, "failed", send=only_to_c, deadline_s=0.1)
        return store.disk(c).rows[KEY][1] == "failed"

    for _ in range(3):
        soon(fails_at_c)
    with lock:
        is_over = True
    assert ids(store.put(a, KEY, "last")) == {a.name, b.name, c.name}
    assert store.values([KEY]) == {"last"} and store.get(c, KEY) == "last"


def test_a_node_answers_only_requests_that_are_meant_for_it(store):
    a, b = store.serve("ab", replicas=2)
    stamps = {}

    def send(peer):
        stamps[peer.id] = peer.stamp
        store.call(peer, "write", KEY, "value")

    def refusal(node, stamp):
        with pytest.raises(NotCurrent) as caught, node.answering(stamp):
            pytest.fail("the program must not touch its data")
        return str(caught.value)

    store.put(a, KEY, "value", send=send)
    with b.answering(f" {stamps[b.name]}\r\n".encode()) as request:
        assert request.version == store.disk(b).rows[KEY][0]
    for damaged in (None, "", b"\xff", stamps[b.name][:-2]):
        assert "no stamp, a damaged one" in refusal(b, damaged)
    assert f"the request is for {a.name!r}" in refusal(b, stamps[a.name])
    store.stop(b)
    assert "no longer on the lease" in refusal(store.start("b"), stamps[b.name])


def test_the_stamp_of_another_answer_does_not_count(store):
    (a,) = store.serve("a", replicas=1)
    kept = []

    def cached(peer):
        if not kept:
            with a.answering(peer.stamp) as request:
                pass
            kept.append(request.answer_stamp)
        peer.answered(kept[0])

    a.read(KEY, cached)
    soon(lambda: "another request" in error_of(lambda: a.read(KEY, cached, deadline_s=REFUSED_S)))
    with pytest.raises(NotAcknowledged):
        store.put(a, KEY, "value", send=cached, deadline_s=0.1)


def test_a_gateway_that_is_cut_off_during_a_join_loses_no_write(store):
    a, *_ = store.serve("abc")
    with pytest.warns(UserWarning, match="Use open_gateway"):
        store.listeners[a.name].writers(KEY, ring=store.name)
    gateway = store.gateway()  # it has only a listener's credentials
    store.put_all(gateway, "old")
    store.cut_off.add(gateway.name)
    (d,) = store.join("d")
    moved = next(key for key in MANY if d.name in ids(d.readers(key)))
    assert d.name not in ids(gateway.writers(moved))

    def is_told_why():
        with pytest.raises(NotAcknowledged) as caught:
            store.put(gateway, moved, "new", deadline_s=0.2)
        return "Check that its listener follows the log" in str(caught.value)

    soon(is_told_why)
    with ThreadPoolExecutor(1) as pool:
        store.calls.clear()
        written = pool.submit(store.put, gateway, moved, "new")
        soon(lambda: len(store.calls) >= 3)
        store.cut_off.clear()
        assert d.name in ids(written.result())
    assert store.values([moved]) == {"new"} and store.values() == {"old"}
    assert store.get(gateway, moved) == "new"


def test_a_read_is_confirmed_by_all_owners_only_if_that_is_asked_for(store, monkeypatch):
    # A slow answer would make any read ask the next owner too.
    monkeypatch.setattr("trex_paxos.node.core.read_pace.ReadPace.patience_ms", lambda *_: 60_000)
    a, b = store.serve("ab")
    (c,) = store.join("c", confirm_reads=True)
    store.put(a, KEY, "value")

    def asked_by(reader):
        store.calls.clear()
        assert store.get(reader, KEY) == "value"
        return set(store.called("read"))

    assert asked_by(b) == {b.name}
    assert asked_by(c) == asked_by(store.gateway(confirm_reads=True)) == {a.name, b.name, c.name}


def test_with_confirmed_reads_a_node_whose_clock_stands_still_answers_no_old_value(store):
    a, _ = store.serve("ab")
    (c,) = store.join("c", confirm_reads=True)
    store.put(a, KEY, "old")
    store.cut_off.add(c.name)
    store.cluster.end_lease(store.row(c).lease)  # by its own clock, it holds that for minutes
    store.settle()
    assert c.name not in ids(store.put(a, KEY, "new")) and c.status == "current"
    with pytest.raises(NotCurrent):
        store.get(c, KEY, deadline_s=0.2)
    store.cut_off.clear()
    assert store.get(c, KEY) == "new"


def test_a_silence_of_the_voters_is_followed_by_no_copy(store, monkeypatch):
    clock_s, ahead_s = leases.clock_s, 0
    for module in (leases, node_lease):
        monkeypatch.setattr(module, "clock_s", lambda: clock_s() + ahead_s)
    monkeypatch.setattr(leases, "SLEPT_S", 0.02)
    nodes = a, b, _ = store.serve("abc")
    gateway = store.gateway()
    store.put(a, KEY, "before")
    rows = [store.row(node) for node in nodes]
    store.calls.clear()
    store.cluster.stop(1)
    try:
        ahead_s = TTL_MS / 1000
        assert not answers(a, KEY)
        for writer, reader in ((a, gateway), (gateway, b)):
            store.put(writer, KEY, writer.name)
            assert store.get(reader, KEY) == writer.name
        assert len(store.called("read")) == 6, "each was confirmed"
    finally:
        store.cluster.start()
    soon(lambda: all(answers(node, KEY) for node in nodes))
    store.put(a, KEY, "after")
    assert [store.row(node) for node in nodes] == rows and not store.called("copy")


def test_a_return_waits_for_no_node_that_gets_no_stream(store):
    a, b, c, d = store.serve("abcd")
    store.stop(d)
    store.put_all(a, "missed")
    store.cut_off |= {a.name, b.name, c.name}
    store.join("d")
    assert store.values() == {"missed"}


def test_in_a_mixed_ring_all_write_and_copies_wait_only_for_nodes_without_stamps(
    store, monkeypatch
):
    a, b, c = store.serve("abc")
    store.without_stamps(a)
    for version, (writer, reader) in enumerate(((b, c), (store.gateway(), b)), 1):
        assert len(store.put(writer, KEY, writer.name, version)) == 3
        assert store.get(reader, KEY) == writer.name
    behind, awaited = Driver.behind, set()

    async def noting(driver, voter, slot, names, _wait_s, *arguments):
        found = await behind(driver, voter, slot, names, 0, *arguments)
        awaited.update(found)
        return found

    monkeypatch.setattr(Driver, "behind", noting)
    store.stop(c)
    for key in KEYS:
        store.put(b, key, "missed", 3)
    store.calls.clear()
    store.cut_off |= {a.name, b.name}
    c = store.start("c")
    soon(lambda: awaited or store.called("copy"))
    assert awaited == {a.name} and not store.called("copy")
    store.cut_off.remove(a.name)
    store.wait_current(c)
    assert store.values() == {"missed"}


def test_a_node_needs_only_the_rights_that_the_manual_lists(store, tmp_path, caplog):
    prefixes = [f"--prefix={each}{store.name}/" for each in ("", "ring-plans/", "ring-fetched/")]
    words = ["cert", "issue", "--role", "writer", *prefixes, "--follow", store.name, "--json"]
    issued = Ran(*words, "--config", str(store.cluster.config_path), "--out", str(tmp_path / "n"))
    assert issued.code == 0, issued.err
    join = partial(store.join, credentials=tmp_path / "n")
    store.create()
    a, b, c, d = join("abcd")
    store.put_all(a, "value")
    store.client.plans.leave(d.name)
    soon(lambda: d.status == "removed")
    store.stop(d)
    store.client.plans.set(ring=store.name, tokens_per_weight=4)
    soon(lambda: not store.client.plans.list(ring=store.name))
    (ring,) = (each for each in store.client.rings.list() if each.name == store.name)
    assert ring.tokens_per_weight == 4
    store.report_after(100)
    lease = store.row(c).lease
    store.disk(c).before["write"] = lambda: 1 / 0
    store.put(b, KEYS[1], "value")
    store.disk(c).before.clear()
    store.wait_returned(c, lease)
    store.stop(c)
    assert store.row(c).state == "down" and store.values() == {"value"}
    assert "Unauthorized" not in caplog.text and "not_left" not in caplog.text
