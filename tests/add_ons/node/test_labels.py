"""Data that a ring does not know: each refusal, and the way on that it advises."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.add_ons.node.rings import KEY, Disk, Store, soon
from tests.helpers.command import Ran
from trex_paxos.testing import open_cluster_blocking
from trex_paxos.voters import Rejected

pytestmark = pytest.mark.compatibility

EMPTY = "To join as a new node, start it with an empty disk"


def refusal(store, short, disk, **options):
    """Why the node ``short`` does not start on ``disk``. Nothing has changed then."""
    before = disk.copied(), store.client.members(ring=store.name).rows
    with pytest.raises(Rejected, match="Nothing was served or deleted") as caught:
        store.start(short, on=disk, **options)
    assert caught.value.reason == "invalid"
    assert (disk.rows, disk.label) == (before[0].rows, before[0].label)
    assert store.client.members(ring=store.name).rows == before[1]
    return str(caught.value)


def follow(store, message, *options):
    """Run the command that ``message`` advises. The plan then waits for the new node."""
    (command,) = re.findall(r"`trex (.+?)`", message)
    config = f"--config={store.cluster.config_path}"
    ran = Ran(*shlex.split(command), *options, "--deadline=0", config)
    assert "is not running. Start it" in ran.err


def other_store(store, name, cluster=None):
    client = store.client if cluster is None else cluster.client()
    other = Store(cluster or store.cluster, client, store.form, store.stack, name)
    other.listeners = store.listeners
    return other


def test_a_disk_of_another_cluster_is_refused(store):
    with open_cluster_blocking(voters=1) as cluster:
        staging = other_store(store, store.name, cluster)
        (a,) = staging.serve("a", replicas=1)
        staging.put(a, KEY, "staging")
        staging.stop(a)
        disk = staging.disk(a)
        store.create(replicas=1)
        why = refusal(store, "a", disk)
        assert "Use the cluster file of that cluster" in why and EMPTY in why
        (a,) = staging.join("a")
        assert staging.get(a, KEY) == "staging"
        staging.stop(a)
    (a,) = store.join("a", on=Disk())
    assert store.get(a, KEY) is None
    store.stop(a)
    assert "in the cluster" in refusal(store, "a", disk), "also under the name of a member"
    heading, page = re.search(r'see "(.+)" in (\S+)', why).groups()
    assert f"# {heading}\n" in (Path(__file__).parents[3] / page).read_text()


def test_a_disk_of_another_ring_or_with_an_unknown_label_is_refused(store):
    other = other_store(store, f"other-{store.name}")
    (a,) = other.serve("a", replicas=1)
    other.put(a, KEY, "other")
    other.stop(a)
    store.create(replicas=1)
    why = refusal(store, "a", other.disk(a))
    assert f"{a.name!r} in the ring {other.name!r}" in why and "under that name" in why
    assert other.get(*other.join("a"), KEY) == "other"
    assert "neither from TRex" in refusal(store, "a", Disk({KEY: ("", "")}, "nonsense"))
    store.join("a", on=Disk())


def test_the_disk_of_a_removed_node_is_refused(store):
    a, b = store.serve("ab", replicas=1)
    store.put_all(a, "value")
    old = store.disk(b).copied()
    store.client.plans.leave(b.name)
    soon(lambda: b.status == "removed")
    store.stop(b)
    for short in "bc":
        why = refusal(store, short, old)
        assert f"{b.name!r}, which was removed" in why and EMPTY in why
    store.stop(*store.join("b", on=Disk()))
    assert "was removed" in refusal(store, "b", old), "although the name is a member again"
    assert store.values() == {"value"}


@pytest.mark.parametrize(("form", "replicas"), [("async", 1), ("blocking", 3)])
def test_a_node_is_renamed_by_the_command_that_its_refusal_names(store, replicas):
    a, _, c = store.serve("abc", replicas=replicas)
    store.put_all(a, "value")
    disk = store.disk(c)
    assert "a disk of its own" in refusal(store, "d", disk), "while c runs"
    store.stop(c)
    why = refusal(store, "d", disk)
    follow(store, why)
    (d,) = store.join("d", on=disk)
    assert store.row(c) is None and store.values() == {"value"}
    assert f"data of the node {d.name!r}" in refusal(store, "c", disk)
    store.stop(d)
    store.join("d")
    assert store.values() == {"value"}


@pytest.mark.parametrize("form", ["async"])
def test_a_renaming_that_is_cancelled_deletes_nothing_and_the_old_name_works(store):
    a, _, c, _ = store.serve("abcd")
    store.put_all(a, "value")
    store.stop(c)
    disk = store.disk(c)
    follow(store, refusal(store, "e", disk))
    store.cut_off.add(a.name)  # it is the runner, and would rename at once
    e = store.start("e", on=disk)
    store.client.plans.cancel(c.name)
    store.cut_off.clear()
    store.wait_current(*store.join("f"))  # a later node joins, so e has had its turn
    assert e.status == "joining"
    store.stop(e)
    assert "Start it under that name" in refusal(store, "e", disk)
    store.join("c")
    assert store.values() == {"value"}


@pytest.mark.parametrize(("form", "how"), [("blocking", "restored"), ("async", "earlier")])
def test_an_older_disk_of_the_same_node_is_no_source(store, how):
    a, b = store.serve("ab", replicas=2)
    store.put_all(a, "old")
    old = store.disk(b).copied()
    if how == "earlier":
        store.stop(b)
        (b,) = store.join("b", on=Disk())
    store.put_all(a, "new")
    store.stop(a, b)  # b was current last, so it would be the only source
    b = store.start("b", on=old, restored=how == "restored")
    assert not store.row(b).node.has_data
    a = store.start("a")
    store.client.plans.accept_loss(ring=store.name)
    store.wait_current(a, b)
    assert store.values() == {"new"}


def test_the_disk_of_a_program_without_labels_counts_as_its_label(store):
    (a,) = store.serve("a", replicas=1)
    store.stop(a)
    store.without_stamps(a)
    disk = Disk({KEY: (7, "old")}, label=store.row(a).node.disk)
    for _ in range(2):
        (a,) = store.join("a", on=disk)
        assert store.get(a, KEY) == "old"
        store.stop(a)
