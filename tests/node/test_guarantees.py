"""What a node without stamps promises to its program, in both forms, on a real cluster.

These tests know nothing of the inside of ``trex_paxos.node``.
"""

from __future__ import annotations

import itertools
from contextlib import ExitStack

import anyio
import pytest

from tests.node.rings import KEY, REFUSED_S, answers, ids, soon
from tests.node.stores import KEYS
from trex_paxos.node import NotAcknowledged, NotCurrent
from trex_paxos.voters import Driver


def test_a_write_is_acknowledged_only_when_all_live_owners_have_it(ring):
    nodes = ring.serve("abc")
    writer, names = nodes[0], {node.name for node in nodes}
    sent = []
    assert ids(writer.write(KEY, sent.append)) == ids(sent) == names

    def send(member):
        if member.id == nodes[2].name:
            raise OSError("the disk is full")

    with pytest.raises(NotAcknowledged):
        writer.write(KEY, send, deadline_s=REFUSED_S)


def test_may_acknowledge_needs_all_live_owners_and_enough_of_them(ring):
    a, b, c = ring.serve("abc")
    owners = a.writers(KEY)
    assert a.may_acknowledge(KEY, owners)
    for some in itertools.combinations(owners, 2):
        assert not a.may_acknowledge(KEY, some)
    ring.stop(b)
    assert a.may_acknowledge(KEY, a.writers(KEY))
    ring.stop(c)
    assert not a.may_acknowledge(KEY, a.writers(KEY))


def test_a_node_that_leaves_acknowledges_nothing_once_its_plan_has_finished(ring, monkeypatch):
    changed = Driver.changed

    async def never_for_b(driver, kind, name, *arguments, **options):
        """Else the node's client would tell it of the removal, although its listener does not."""
        if (kind, name) == ("member", f"{ring.name}/b"):
            await anyio.sleep_forever()
        return await changed(driver, kind, name, *arguments, **options)

    monkeypatch.setattr(Driver, "changed", never_for_b)
    _, b, _ = ring.serve("abc")
    owners = b.writers(KEY)
    ring.hold_at_the_plan(b)
    ring.client.plans.leave(b.name, accept_loss=True)
    soon(lambda: ring.client.member(b.name) is None)
    assert not b.may_acknowledge(KEY, owners)


def test_a_node_answers_only_for_its_own_keys(ring):
    a, _ = ring.serve("ab", replicas=1)
    own = [key for key in KEYS if ids(a.readers(key)) == {a.name}]
    assert 0 < len(own) < len(KEYS)
    soon(lambda: answers(a, own[0]))  # on a busy machine, a current node may not answer at once
    assert [key for key in KEYS if answers(a, key)] == own


def test_a_returning_node_answers_no_read(ring):
    *_, c = ring.serve("abc")
    ring.stop(c)

    def copy(*_):
        raise OSError("the disk is full")

    c = ring.start("c", copy=copy, has_data=True)
    soon(lambda: c.status == "returning")
    assert c.name in ids(c.writers(KEY)) and not answers(c, KEY)


def test_a_read_fails_if_the_deletion_of_its_key_has_begun_meanwhile(ring):
    (a,) = ring.serve("a", replicas=1)
    with ExitStack() as stack:
        reads = {key: stack.enter_context(ExitStack()) for key in KEYS}
        for key, read in reads.items():
            read.enter_context(a.reading(key))
        ring.start("b")
        deleted = soon(lambda: ring.deleted.get(a.name))
        failed = set()
        for key, read in reads.items():
            try:
                read.close()
            except NotCurrent:
                failed.add(key)
    lost = {key for key in KEYS if key in deleted}
    assert lost and lost <= failed


def test_a_node_answers_no_read_of_a_key_that_a_finished_plan_has_taken(ring):
    _, b, _, d = ring.serve("abcd")
    own = [key for key in map(str, range(1000)) if b.name in ids(b.readers(key))]
    ring.stop(d)  # so nobody copies, which would wait for b
    ring.hold_at_the_plan(b)
    ring.client.plans.move(d.name, weight=8)
    soon(lambda: ring.client.member(d.name).weight == 8)
    lost = next(key for key in own if b.name not in ring.client.owner(key, ring=ring.name).replicas)
    assert b.name in ids(b.readers(lost)), "it has not seen the end of the plan"
    assert not answers(b, lost)


@pytest.mark.parametrize("form", ["blocking"])
def test_a_plan_waits_until_a_node_that_loses_ranges_has_seen_it(ring, monkeypatch):
    _, b, _ = ring.serve("abc")
    behind, awaited = Driver.behind, set()

    async def noting(driver, voter, slot, names, _wait_s, *arguments):
        """Have the voter answer at once who is behind, and note it."""
        found = await behind(driver, voter, slot, names, 0, *arguments)
        awaited.update(found)
        return found

    ring.holds[b.name] = lambda _: True
    monkeypatch.setattr(Driver, "behind", noting)
    ring.client.plans.leave(b.name, accept_loss=True)  # nobody gains, so no copy waits for b
    soon(lambda: b.name in awaited or ring.client.member(b.name) is None)
    assert ring.client.member(b.name) is not None
    ring.holds.clear()
    soon(lambda: b.status == "removed")


@pytest.mark.parametrize("form", ["async"])
def test_a_node_that_was_removed_during_a_pause_does_not_join_again(ring):
    *_, c = ring.serve("abc")
    ring.stop(c)
    c = ring.start("c", has_data=True)
    soon(lambda: c.status == "current")
    with c.paused():
        ring.cluster.end_lease(ring.client.member(c.name).lease)
        ring.client.plans.leave(c.name, accept_loss=True)
        soon(lambda: ring.client.member(c.name) is None)
    soon(lambda: c.status == "removed" or ring.client.member(c.name))
    assert ring.client.member(c.name) is None
