"""A real node that is cut off from the voters, and a read beside an owner that hangs."""

from __future__ import annotations

import pytest

from tests.add_ons.node.rings import KEY, soon
from trex_paxos.node import work
from trex_paxos.node.core import asking
from trex_paxos.node.core.process import NodeProcess


@pytest.mark.parametrize("is_idle", [True, False])
def test_a_node_that_cannot_catch_up_says_so_until_it_can(store, monkeypatch, is_idle):
    note, deaf = NodeProcess.note_stream, set()

    def without_a_lease(me, passed_ms, **facts):
        if me.name in deaf:
            passed_ms, facts["sure_lease"] = 10**6, 0
        note(me, passed_ms, **facts)

    monkeypatch.setattr(NodeProcess, "note_stream", without_a_lease)
    monkeypatch.setattr(work, "STREAM_S", 0.1)
    monkeypatch.setattr(asking, "IDLE_MS_MIN", 0 if is_idle else 10**12)
    a, b, c, d = store.serve("abcd")
    store.cut_off.add(c.name)
    store.settle()
    store.stop(d)
    store.calls.clear()
    deaf.add(c.name)

    def has_learnt():
        if not is_idle:
            with pytest.raises(TimeoutError):
                store.put(c, KEY, "value", deadline_s=0.3)
        return c.status == "down"

    soon(has_learnt)
    assert bool(store.called("copy")) == is_idle and a.status == b.status == "current"
    store.cut_off.clear()
    store.wait_current(c)


def test_a_read_does_not_wait_for_an_owner_that_hangs(store):
    a, _, _ = store.serve("abc")
    store.put(a, KEY, "value")
    gateway, gate, asked = store.gateway(), store.gate(), []

    def ask(peer):
        asked.append(peer.id)
        if peer.id == asked[0]:
            gate()
        return store.call(peer, "read", KEY)

    store.report_after(600_000)
    assert gateway.read(KEY, ask) == "value"
