"""What a node promises to its program, in both forms, on a real cluster.

These tests know nothing of the inside of ``trex_paxos.node``. Each node has its own thread and
listener, so a test can hold back one of them.
"""

from __future__ import annotations

import itertools
import threading
import zlib
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

from tests.node.stores import KEYS, SOON_S
from tests.waiting import until, until_async
from trex_paxos import open_node, open_node_blocking
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.node import NotAcknowledged, NotCurrent
from trex_paxos.testing import open_cluster_blocking
from trex_paxos.voters import Driver

KEY = KEYS[0]
REFUSED_S = 0.02
"""The deadline of a write that can never be acknowledged."""

both_forms = pytest.mark.parametrize("form", ["async", "blocking"])


def as_async(function):
    async def call(*arguments):
        return function(*arguments)

    return call


class AsyncNode:
    """``open_node`` on a loop of its own, with the methods of a ``BlockingNode``."""

    def __init__(self, name, *, copy, delete, **options):
        self._stack = ExitStack()
        self._portal = self._stack.enter_context(start_blocking_portal())
        block = open_node(name, copy=as_async(copy), delete=as_async(delete), **options)
        self._node = self._stack.enter_context(self._portal.wrap_async_context_manager(block))
        self.name, self.writers, self.readers = name, self._node.writers, self._node.readers

    def close(self):
        self._stack.close()

    @property
    def status(self):
        return self._node.status

    def write(self, key, send, **options):
        return self._portal.call(partial(self._node.write, key, as_async(send), **options))

    def may_acknowledge(self, key, written):
        return self._portal.call(self._node.may_acknowledge, key, written)

    def reading(self, key):
        return self._portal.wrap_async_context_manager(self._node.reading(key))

    @contextmanager
    def paused(self):
        """A block in which its loop stands still, as in a process that was stopped."""
        has_stopped, goes_on = threading.Event(), threading.Event()

        def stand_still():
            has_stopped.set()
            goes_on.wait(SOON_S)

        self._portal.start_task_soon(stand_still)
        assert has_stopped.wait(SOON_S)
        try:
            yield
        finally:
            goes_on.set()


class Ring:
    """One ring of nodes. They keep no data."""

    def __init__(self, cluster, client, stack, name):
        self.cluster, self.client, self._stack = cluster, client, stack
        self.name = name
        self.nodes = []
        self.listeners = {}
        self.holds = {}
        """By node: while this is true of its listener, that applies nothing."""
        self.deleted = {}
        """By node: the ranges that it was last told to delete."""

    def create(self, replicas):
        name = self.name
        self.client.rings.create(name, prefix=f"{name}/", replicas=replicas, tokens_per_weight=8)

    def start(self, short, form="blocking", *, copy=lambda *_: None, has_data=False):
        name = f"{self.name}/{short}"
        node = (AsyncNode if form == "async" else open_node_blocking)(
            name,
            copy=copy,
            delete=partial(self.deleted.__setitem__, name),
            has_data=has_data,
            ttl_ms=60_000,
            cluster=self.cluster.config_path,
        )
        self._stack.callback(node.close)
        self.nodes.append(node)
        return node

    def serve(self, shorts, form="blocking", replicas=3):
        """A new ring with these nodes, all current. The first one runs the plans."""
        self.create(replicas)
        nodes = [self.start(short, form) for short in shorts]
        soon(lambda: all(node.status == "current" for node in nodes))
        self.settle()
        return nodes

    def settle(self):
        """Wait until all running nodes have seen what has happened so far."""
        slot = self.client.put(f"settled/{self.name}", "").slot
        soon(lambda: all(self.listeners[node.name].applied >= slot for node in self.nodes))

    def stop(self, node):
        self.nodes.remove(node)
        node.close()
        self.settle()

    def hold_at_the_plan(self, node):
        """Let ``node`` see the next plan start, but not its end, until it asks the voters."""
        self.holds[node.name] = lambda listener: any(
            plan.step == "started" for plan in listener.plans_of(self.name)
        )

    def watch_listeners(self, monkeypatch):
        """Make :attr:`holds` work. No public call can hold a listener back."""
        running, barrier = Listener.running, Listener.barrier

        def running_unless_held(listener):
            source = replica_of(listener).source
            wait = source.wait

            def is_held():
                hold = self.holds.get(listener.name)
                return hold is not None and hold(listener)

            async def wait_while_held(until_s):
                await wait(until_s)
                await until_async(lambda: not is_held(), SOON_S)

            source.wait = wait_while_held
            self.listeners[listener.name] = listener
            return running(listener)

        async def barrier_that_releases(listener, *arguments, **options):
            self.holds.pop(listener.name, None)
            return await barrier(listener, *arguments, **options)

        monkeypatch.setattr(Listener, "running", running_unless_held)
        monkeypatch.setattr(Listener, "barrier", barrier_that_releases)


def soon(look):
    return until(look, every_s=0.002)


def answers(node, key):
    """Whether ``node`` may answer a read of ``key``."""
    with suppress(NotCurrent):
        with node.reading(key):
            pass
        return True
    return False


def ids(members):
    return {member.id for member in members}


@pytest.fixture(scope="module")
def cluster():
    with open_cluster_blocking(voters=1) as opened:
        yield opened


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client()


@pytest.fixture
def ring(cluster, client, monkeypatch, request):
    # The name decides the tokens, so it must not depend on the tests that ran before.
    name = f"ring{zlib.crc32(request.node.name.encode())}"
    with ExitStack() as stack:
        made = Ring(cluster, client, stack, name)
        made.watch_listeners(monkeypatch)
        yield made
        made.holds.clear()


@both_forms
def test_a_write_is_acknowledged_only_when_all_live_owners_have_it(ring, form):
    nodes = ring.serve("abc", form)
    writer, names = nodes[0], {node.name for node in nodes}
    sent = []
    assert ids(writer.write(KEY, sent.append)) == ids(sent) == names

    def send(member):
        if member.id == nodes[2].name:
            raise OSError("the disk is full")

    with pytest.raises(NotAcknowledged):
        writer.write(KEY, send, deadline_s=REFUSED_S)


@both_forms
def test_may_acknowledge_needs_all_live_owners_and_enough_of_them(ring, form):
    a, b, c = ring.serve("abc", form)
    owners = a.writers(KEY)
    assert a.may_acknowledge(KEY, owners)
    for some in itertools.combinations(owners, 2):
        assert not a.may_acknowledge(KEY, some)
    ring.stop(b)
    assert a.may_acknowledge(KEY, a.writers(KEY))
    ring.stop(c)
    assert not a.may_acknowledge(KEY, a.writers(KEY))


@both_forms
def test_a_node_that_leaves_acknowledges_nothing_once_its_plan_has_finished(
    ring, form, monkeypatch
):
    changed = Driver.changed

    async def never_for_b(driver, kind, name, *arguments, **options):
        """Else the node's client would tell it of the removal, although its listener does not."""
        if (kind, name) == ("member", f"{ring.name}/b"):
            await anyio.sleep_forever()
        return await changed(driver, kind, name, *arguments, **options)

    monkeypatch.setattr(Driver, "changed", never_for_b)
    _, b, _ = ring.serve("abc", form)
    owners = b.writers(KEY)
    ring.hold_at_the_plan(b)
    ring.client.plans.leave(b.name, accept_loss=True)
    soon(lambda: ring.client.member(b.name) is None)
    assert not b.may_acknowledge(KEY, owners)


@both_forms
def test_a_node_answers_only_for_its_own_keys(ring, form):
    a, _ = ring.serve("ab", form, replicas=1)
    own = [key for key in KEYS if ids(a.readers(key)) == {a.name}]
    assert 0 < len(own) < len(KEYS)
    assert [key for key in KEYS if answers(a, key)] == own


@both_forms
def test_a_returning_node_answers_no_read(ring, form):
    *_, c = ring.serve("abc", form)
    ring.stop(c)

    def copy(*_):
        raise OSError("the disk is full")

    c = ring.start("c", form, copy=copy, has_data=True)
    soon(lambda: c.status == "returning")
    assert c.name in ids(c.writers(KEY)) and not answers(c, KEY)


@both_forms
def test_a_read_fails_if_the_deletion_of_its_key_has_begun_meanwhile(ring, form):
    (a,) = ring.serve("a", form, replicas=1)
    with ExitStack() as stack:
        reads = {key: stack.enter_context(ExitStack()) for key in KEYS}
        for key, read in reads.items():
            read.enter_context(a.reading(key))
        ring.start("b", form)
        deleted = soon(lambda: ring.deleted.get(a.name))
        failed = set()
        for key, read in reads.items():
            try:
                read.close()
            except NotCurrent:
                failed.add(key)
    lost = {key for key in KEYS if key in deleted}
    assert lost and lost <= failed


@both_forms
def test_a_node_answers_no_read_of_a_key_that_a_finished_plan_has_taken(ring, form):
    _, b, _, d = ring.serve("abcd", form)
    own = [key for key in map(str, range(1000)) if b.name in ids(b.readers(key))]
    ring.stop(d)  # so nobody copies, which would wait for b
    ring.hold_at_the_plan(b)
    ring.client.plans.move(d.name, weight=8)
    soon(lambda: ring.client.member(d.name).weight == 8)
    lost = next(key for key in own if b.name not in ring.client.owner(key, ring=ring.name).replicas)
    assert b.name in ids(b.readers(lost)), "it has not seen the end of the plan"
    assert not answers(b, lost)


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


def test_a_node_that_was_removed_during_a_pause_does_not_join_again(ring):
    *_, c = ring.serve("abc")
    ring.stop(c)
    c = ring.start("c", "async", has_data=True)
    soon(lambda: c.status == "current")
    with c.paused():
        ring.cluster.end_lease(ring.client.member(c.name).lease)
        ring.client.plans.leave(c.name, accept_loss=True)
        soon(lambda: ring.client.member(c.name) is None)
    soon(lambda: c.status == "removed" or ring.client.member(c.name))
    assert ring.client.member(c.name) is None
