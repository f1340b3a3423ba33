"""The routine changes of a ring on a real cluster, and the end of a copy that nobody wants."""

from __future__ import annotations

import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import anyio
import pytest

from tests.add_ons.node.labels import in_memory_label
from tests.add_ons.node.rings import KEYS, SOON_S, AsyncForm, Disk, error_of, in_thread, soon
from tests.helpers.command import Ran
from trex_paxos import connect
from trex_paxos.client.plans.view import look_at_ring
from trex_paxos.core.metadata.nodes import restoring, steps
from trex_paxos.core.metadata.plans import progress_key
from trex_paxos.node import open_node, work
from trex_paxos.voters import Rejected

one_form = pytest.mark.parametrize("form", ["blocking"])


def trex(store, *words):
    return Ran(*words, f"--config={store.cluster.config_path}")


def copies(store, keys=KEYS):
    return sum(key in store.disks[name].rows for name in store.nodes for key in keys) / len(keys)


@contextmanager
def under_writes(store, node):
    """All keys are written again and again during the block. Then all owners have the last."""
    done = threading.Event()

    def write():
        for value in count():
            store.put_all(node, value)
            if done.is_set():
                return value
        raise AssertionError

    with ThreadPoolExecutor(1) as pool:
        last = pool.submit(write)
        try:
            yield
        finally:
            done.set()
    assert store.values() == {last.result()}


@one_form
def test_an_uneven_ring_of_nodes_names_the_plan_that_evens_it_out(store):
    store.serve("abcd", replicas=1)
    ring = f"--ring={store.name}"
    assert trex(store, "ring", "set", ring, "--tokens-per-weight=1", "--until-done").code == 0
    advice = re.search(r"^  trex (ring set .*)", trex(store, "ring", ring).out, re.MULTILINE)
    assert trex(store, *advice[1].split(), "--until-done").code == 0
    assert "To even them out" not in trex(store, "ring", ring).out


def test_the_settings_change_under_writes(store):
    a, *_ = store.serve("abcd", replicas=2)
    ring = f"--ring={store.name}"
    with pytest.raises(Rejected, match=f"use a plan: trex ring set --ring {store.name}"):
        store.client.put(f"ring/{store.name}/replication_factor", "3")
    resting = [f"resting-{key}" for key in KEYS]
    for key in resting:
        store.put(a, key, "value")
    with under_writes(store, a):
        for flags in (
            ["--replicas=3"],
            ["--replicas=1", "--spread=none", "--tokens-per-weight=99"],
        ):
            ran = trex(store, "ring", "set", ring, *flags, "--until-done")
            assert ran.code == 0 and "finished" in ran.out, ran.err
    (info,) = (each for each in store.client.rings.list() if each.name == store.name)
    assert (info.replication_factor, info.spread, info.tokens_per_weight) == (1, "none", 99)
    soon(lambda: copies(store, resting) == 1)
    assert store.values(resting) == {"value"}
    # The one write that was under way may have reached former owners after their deletion.
    soon(lambda: sum(copies(store, [key]) != 1 for key in KEYS) <= 1)
    assert "already" in trex(store, "ring", "set", ring, "--replicas=1").err
    for flags, why in (
        (["--replicas=5"], "too few for 5 copies"),
        (["--tokens-per-weight=513"], "1 to 512"),
        (["--spread=wide"], "balanced"),
        ([], "Specify a setting"),
    ):
        ran = trex(store, "ring", "set", ring, *flags)
        assert ran.code != 0 and why in " ".join(ran.err.split())


@one_form
def test_a_plan_of_settings_is_shown_cancelled_and_run(store):
    a, b, c = store.serve("abc", replicas=2)
    store.put_all(a, "value")
    store.stop(c)
    plan = store.client.plans.set(ring=store.name, replicas=3)
    assert plan.moves and store.client.plans.set(ring=store.name, replicas=3).slot == plan.slot
    assert "another plan" in error_of(lambda: store.client.plans.set(ring=store.name, replicas=1))
    for words in (["ring"], ["ring", "plans"]):
        ran = trex(store, *words, f"--ring={store.name}")
        shown = " ".join((ran.out + ran.err).split())
        assert "Change to replicas 3" in shown and f"trex ring cancel {plan.member}" in shown
    assert trex(store, "ring", "cancel", plan.member).code == 0
    assert not store.client.list(f"ring-fetched/{plan.member}")
    store.client.plans.set(ring=store.name, replicas=3)
    store.disk(b).before["fetch"] = gate = store.gate()
    store.start("c")
    store.client.plans.run(plan.member, waits=lambda _: gate.open(), deadline_s=SOON_S)
    assert store.values() == {"value"} and copies(store) == 3


@one_form
def test_several_nodes_leave_by_one_plan(store):
    a, b, c, d, e = store.serve("abcde", replicas=2)
    assert "Name fewer nodes" in error_of(lambda: store.client.plans.leave(*[*store.nodes][1:]))
    store.disk(a).before["fetch"] = gate = store.gate()
    with under_writes(store, a):
        assert trex(store, "ring", "leave", e.name, c.name, d.name).code == 0
        (plan,) = store.client.plans.list(ring=store.name)
        assert plan.leavers == (c.name, d.name, e.name)
        assert "another plan" in error_of(lambda: store.client.plans.leave(d.name))
        store.client.plans.cancel(d.name)
        store.client.plans.leave(c.name, d.name, e.name)
        store.client.plans.run(e.name, waits=lambda _: gate.open(), deadline_s=SOON_S)
    assert [each.id for each in store.client.members(ring=store.name)] == [a.name, b.name]
    (f,) = store.join("f")
    assert trex(store, "ring", "leave", f.name, "--until-done").code == 0 and not store.row(f)


@one_form
def test_all_nodes_of_a_ring_with_one_copy_get_new_names(store):
    store.create(replicas=1)
    store.client.put(f"ring/{store.name}/tokens_per_weight", "384")
    nodes = store.join("ab", weight=3)
    store.put_all(nodes[0], "value")
    store.stop(*nodes)
    store.calls.clear()
    for old, new in zip(nodes, "cd", strict=True):
        store.client.plans.replace(old.name, store.id(new))
        store.join(new, on=store.disk(old))
    assert store.values() == {"value"} and not store.called("copy")


def test_a_failing_copy_lets_a_later_plan_pass(store, monkeypatch):
    monkeypatch.setattr(steps, "FAILING_TURN_MS", 1)
    store.serve("abc")
    full = Disk()
    full.before["fetch"] = lambda: 1 / 0
    d = store.start("d", on=full)
    soon(lambda: store.client.plans.list(ring=store.name))
    store.join("e")
    assert d.status == "joining"
    full.before.clear()
    store.wait_current(d)


def test_a_paged_copy_shows_progress_and_ends_with_its_plan(store, monkeypatch):
    monkeypatch.setattr(work, "SILENT_TURN_MS", 30)
    (a,) = store.serve("a", replicas=1)
    errors, is_endless = [], threading.Event()

    def pages(source, ranges):
        store.call(source, "copy", ranges)
        if is_endless.is_set():
            errors.append(soon(lambda: error_of(lambda: store.call(source, "copy", ranges))))

    (b,) = store.join("b", copy=pages)
    is_endless.set()
    joined_slot = store.client.put("joined", "yes").slot  # a slow join has shown progress too
    store.client.plans.leave(a.name)
    soon(lambda: (shown := store.client.get(progress_key(b.name))) and shown.slot > joined_slot)
    store.client.plans.cancel(a.name)
    assert "no longer wanted" in soon(lambda: errors)[0]


@pytest.mark.parametrize("form", ["async"])
def test_an_asynchronous_copy_is_cancelled_if_nothing_is_deleted(store):
    (a,) = store.serve("a", replicas=1)
    hangs, began, ended = threading.Event(), threading.Event(), threading.Event()

    async def copy(source, ranges):
        if hangs.is_set():
            began.set()
            try:
                await anyio.sleep_forever()
            finally:
                ended.set()
        await in_thread(store.call)(source, "copy", ranges)

    def opener(name):
        return open_node(name, copy=copy, cluster=store.cluster.config_path, **in_memory_label())

    b = AsyncForm(opener, store.id("b"))
    store.nodes[b.name], store.disks[b.name] = b, Disk()
    store.stack.callback(b.close)
    store.wait_current(b)
    hangs.set()
    store.client.plans.leave(a.name)
    assert began.wait(SOON_S)
    store.client.plans.cancel(a.name)
    assert ended.wait(SOON_S)


@one_form
@pytest.mark.compatibility
def test_after_a_restore_nothing_is_deleted_until_an_operator_says_so(store):
    (a,) = store.serve("a", replicas=1)
    store.put_all(a, "value")
    store.client.put(f"ring-fetched/{store.id('@restored')}", "")
    store.join("b")
    store.join("c")  # by now a has had a turn to delete
    assert len(store.disk(a).rows) == len(KEYS)
    view = anyio.run(_view, store)
    (command,) = re.findall(r"`trex (.+?)`", restoring.why_not_deleting(view))
    assert trex(store, *shlex.split(command)).code == 0
    soon(lambda: copies(store) == 1)


async def _view(store):
    async with connect(store.cluster.config_path) as client:
        return (await look_at_ring(client, store.name)).nodes
