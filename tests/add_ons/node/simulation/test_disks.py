"""Histories of disks that are wiped, foreign, swapped, restored, or those of removed nodes."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.events import foreign_disk
from tests.add_ons.node.simulation.scenes import (
    A_LEAVES,
    BRIEFLY_MS,
    hang,
    reach,
    read_here,
    release,
    rename,
    status,
    stop,
    store,
)
from tests.add_ons.node.simulation.voters import CLUSTER
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.node.core.holding import LABEL_MS

pytestmark = pytest.mark.compatibility


def is_refused(world, name):
    world.start(name)
    world.settle()
    return name in world.refused and name not in world.running


@pytest.mark.parametrize(("cluster", "ring"), [(b"staging", ""), (CLUSTER, "other")])
@pytest.mark.parametrize("name", "cd")
def test_a_foreign_disk_is_refused(cluster, ring, name):
    with store() as world:
        stop(world, "c")
        world.disks[name] = foreign_disk(world, name, cluster, ring)
        assert is_refused(world, name)


def test_swapped_disks_are_refused():
    with store() as world:
        stop(world, "b")
        stop(world, "c")
        world.disks["b"], world.disks["c"] = world.disks["c"], world.disks["b"]
        assert is_refused(world, "b") and is_refused(world, "c")


@pytest.mark.parametrize("is_name_used_again", [False, True])
def test_the_disk_of_a_removed_node_is_refused(is_name_used_again):
    with store(nodes=4) as world:
        world.ask(A_LEAVES)
        world.settle()
        assert world.running["a"].me.is_removed and "a" not in world.view.members
        world.running["a"].kill()
        if is_name_used_again:
            removed, world.disks["a"] = world.disks["a"], world.new_disk()
            world.start("a")
            reach(world, "a", "current")
            stop(world, "a")
            world.disks["a"] = removed
        assert is_refused(world, "a")


def test_an_operator_gives_a_node_a_new_name():
    with store() as world:
        stop(world, "c")
        disk = world.disks["d"] = world.disks.pop("c")
        assert is_refused(world, "d")
        disk.heir = "d"
        world.ask(Plan("replace", "prepared", (), member="c", successor="d"))
        world.settle()
        assert not is_refused(world, "d")
        assert "c" not in world.view.members and status(world, "d") == "current"


def test_a_node_whose_renaming_is_cancelled_does_not_join_with_the_data_of_another():
    with store() as world:
        disk = rename(world, "c", "d")
        hang(world, "runner")
        world.start("d")
        reach(world, "d", "joining")
        world.cancel(world.view.plans[0])
        world.tasks.run(20)
        release(world, "runner")
        world.settle()
        assert status(world, "d") == "joining" and len(disk.rows) == len(KEYS)


@pytest.mark.parametrize("is_restored", [False, True])
def test_an_earlier_disk_is_no_source(is_restored):
    with store(2, 1, 2) as world:
        earlier = world.disks["b"]
        if is_restored:
            earlier = world.new_disk(rows=dict(earlier.rows), label=earlier.label, is_restored=True)
        else:
            stop(world, "b")
            world.disks["b"] = world.new_disk()
            world.start("b")
            reach(world, "b", "current")
        world.write_all(world.gateway())
        stop(world, "a")
        stop(world, "b")
        world.disks["b"], world.may_need_consent = earlier, True
        world.start("b")
        world.settle()
        assert status(world, "b") == "returning"


@pytest.mark.parametrize("way", ["second attempt", "renaming"])
def test_an_earlier_disk_is_not_taken_for_that_of_a_removed_node(way):
    with store() as world:
        if way == "renaming":
            rename(world, "c", "d")
        else:
            hang(world, "copy")
            world.start("d")
            world.run_until(lambda: world.running["d"].me.copies)
            world.running["d"].stop()
            release(world, "copy")
        world.settle()
        world.start("d")
        reach(world, "d", "current")
        for disk in (world.new_disk(), world.disks["d"]):
            stop(world, "d")
            world.disks["d"] = disk
            assert not is_refused(world, "d")


def test_a_disk_that_is_wiped_while_its_label_is_renewed_is_no_source():
    with store(2, 1, 2) as world:
        stop(world, "a")
        disk = rename(world, "b", "d")
        hang(world, "runner")
        world.start("d")
        world.run_until(lambda: world.running["d"].me.label)
        world.running["d"].stop()
        world.cancel(world.view.plans[0])
        world.tasks.run(20)
        release(world, "runner")
        world.disks["b"], world.may_need_consent = world.disks.pop("d"), True
        world.start("b")
        world.run_until(lambda: world.running["b"].lease)
        disk.wipe()
        world.tasks.run(5000)
        assert status(world, "b") == "returning"


@pytest.mark.parametrize("has_stamp", [False, True])
def test_a_node_that_is_wiped_answers_nothing(has_stamp):
    with store() as world:
        process = world.running["a"]
        world.disks["a"].wipe()
        if has_stamp:
            assert world.read_all(process) == len(KEYS)
        else:
            assert read_here(world, process) == 0


def test_a_node_with_a_new_disk_stores_writes_before_its_view_shows_its_lease():
    with store() as world:
        stop(world, "c")
        world.disks["c"] = world.new_disk()
        world.start("c")
        world.run_until(lambda: world.running["c"].lease)
        hang(world, "stream", "c")
        reach(world, "c", "returning")
        assert world.write_all(world.gateway(), BRIEFLY_MS) == len(KEYS)


def test_an_idle_node_notices_that_it_is_wiped_and_copies_again():
    with store() as world:
        world.disks["a"].wipe()
        world.tasks.run(LABEL_MS + 1000 + BRIEFLY_MS)
        assert len(world.disks["a"].rows) == len(KEYS)


def test_a_gainer_that_is_wiped_during_its_copy_does_not_let_the_last_copy_be_deleted():
    with store(1, 1, 1) as world:
        world.start("b")
        world.run_until(lambda: world.seen["copied"])
        world.disks["b"].wipe()
        world.tasks.run(10_000)
        assert world.read_all(world.gateway()) == len(KEYS)


def test_a_node_deletes_nothing_from_a_disk_that_is_mounted_under_it():
    with store() as world:
        world.start("d")
        world.run_until(lambda: "d" in world.view.members and world.view.is_current("d"))
        foreign = world.disks["a"] = foreign_disk(world, "a", b"staging", "")
        world.tasks.run(BRIEFLY_MS)
        assert len(foreign.rows) == len(KEYS)


def test_a_disk_that_is_mounted_while_a_node_takes_its_lease_keeps_its_label():
    with store() as world:
        world.start("d")
        world.run_until(lambda: world.running["d"].lease)
        foreign = world.disks["d"] = foreign_disk(world, "d", b"staging", "")
        label = foreign.label
        world.tasks.run(5000)
        assert foreign.label == label and "d" not in world.view.members
