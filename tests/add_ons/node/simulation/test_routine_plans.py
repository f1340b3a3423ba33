"""Plans of settings, several leavers, new names, turns, and the time to an automatic removal."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.scenes import (
    A_LEAVES,
    hang,
    reach,
    release,
    rename,
    status,
    stop,
    store,
)
from tests.add_ons.node.simulation.voters import BEGAN_MS
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import asked_settings, faults, restoring, steps
from trex_paxos.core.metadata.plans import Plan, failure_key, progress_key
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.core.metadata.rings.ring import RingSettings

ASKED = asked_settings.asked_key("@settings")
APPLY = c.SettingsApply(ASKED)


def settings(world):
    return world.view.layout.ring.settings


def now_ms(world):
    return BEGAN_MS + world.tasks.now_ms


def serves(world):
    gateway = world.gateway()
    return world.read_all(gateway) == world.write_all(gateway) == len(KEYS)


def as_last_step(world, *operations):
    """Why a plan's last step with these ``operations`` is rejected; "" if it is not."""
    view = world.view
    txn = c.Txn(tuple(places_unchanged(view.own_members, view.specs, "")), operations)
    return getattr(world.voters.commit(txn), "detail", "")


# --- settings ----------------------------------------------------------------------------------


def test_the_copies_go_up_and_down():
    with store(2, 2, nodes=4) as world:
        for copies in (1, 4, 2):
            world.ask_for_settings(replication_factor=copies)
            world.settle()
            assert settings(world).replication_factor == copies and not world.view.plans
            assert sum(len(disk.rows) for disk in world.disks.values()) == copies * len(KEYS)


def test_fewer_copies_wait_for_a_current_owner_by_the_new_m():
    with store() as world:
        stop(world, "c")
        world.write_all(world.gateway())
        world.voters.commit(c.ConfigDelete("ring/min_current"))
        world.ask_for_settings(replication_factor=2)  # one of two is enough then
        world.settle()
        assert settings(world).replication_factor == 2
        world.ask_for_settings(replication_factor=1)
        world.settle()
        assert steps.obstacle_of(world.view, world.view.plans[0]).members == ("c",)


def test_m_rises_only_while_all_are_current():
    with store(2, 1, nodes=4) as world:
        world.voters.commit(c.ConfigDelete("ring/min_current"))
        stop(world, "d")
        world.ask_for_settings(replication_factor=3)
        world.settle()
        assert world.view.started is None and not world.accept_loss()
        assert "only while all nodes are current" in as_last_step(world, APPLY)
        world.start("d")
        world.settle()
        assert world.view.min_current == 2


def test_other_tokens_reach_a_node_that_has_kept_those_of_another():
    with store() as world:
        rename(world, "c", "d")
        world.start("d")
        reach(world, "d", "current")
        world.ask_for_settings(tokens_per_weight=20)
        world.settle()
        assert world.view.layout.ring.tokens_held("d") == 20


def test_only_settings_that_were_asked_for_with_the_right_are_applied():
    with store() as world:
        hang(world, "runner")
        forged = c.ConfigPut(ASKED, "1 none 8")
        world.voters.commit(forged)
        assert "nobody has asked" in as_last_step(world, APPLY)
        world.ask_for_settings(spread="zone")
        world.settle()
        assert "cannot apply settings and ask" in as_last_step(world, APPLY, forged)
        assert "nobody has asked" in as_last_step(world, APPLY, forged, APPLY)
        assert "trex ring set" in world.voters.commit(c.Txn((), (APPLY,))).detail
        world.voters.commit(forged)
        release(world, "runner")
        world.settle()
        assert settings(world) == RingSettings(3, "none", 8) and not world.view.plans


def test_a_step_from_a_view_with_older_settings_does_not_hold():
    """A client reads the settings before the plans."""
    with store(nodes=4) as world:
        older = world.view
        world.ask_for_settings(replication_factor=2)
        world.settle()
        hang(world, "copy")
        world.ask(A_LEAVES)
        world.run_until(lambda: world.view.started)
        torn = replace(world.view, slot=older.slot, layout=older.layout)
        compare = steps._finish(torn, torn.started).compare
        others = tuple(each for each in compare if not isinstance(each, c.NodesCompare))
        assert not world.voters.commit(c.Txn(others)).held


def test_a_node_is_not_taken_out_by_a_view_with_older_settings():
    with store(3, 1) as world:
        step = faults.taking_out(world.view, world.view.members["c"])
        world.ask_for_settings(replication_factor=1)
        world.settle()
        assert not world.voters.commit(step).held


# --- several leave -----------------------------------------------------------------------------


def test_several_leave_by_one_plan():
    with store(nodes=5) as world:
        world.ask(replace(A_LEAVES, others=("b",)))
        world.settle()
        assert set(world.view.members) == set("cde") and world.seen["finished leave"] == 1


def test_several_do_not_leave_a_ring_that_has_shrunk_meanwhile():
    with store(nodes=5) as world:
        hang(world, "copy")
        world.ask(replace(A_LEAVES, member="e"))
        world.settle()
        world.ask(replace(A_LEAVES, others=("b",)))
        world.settle()
        release(world, "copy")
        world.settle()
        assert set(world.view.members) == set("abcd")


# --- a new name --------------------------------------------------------------------------------


@pytest.mark.parametrize(("replicas", "min_current"), [(1, 1), (3, 2)])
def test_all_nodes_get_new_names_and_lose_nothing(replicas, min_current):
    with store(replicas, min_current) as world:
        for old, new in zip("abc", "def", strict=True):
            rename(world, old, new)
        for name in "def":
            world.start(name)
        world.settle()
        assert world.seen["renamed"] == 3 and serves(world)


@pytest.mark.parametrize("why", ["missed writes", "no source"])
def test_a_disk_is_no_source_under_a_new_name_if_it_was_none(why):
    with store(2, 1, nodes=2) as world:
        stop(world, "a")
        world.write_all(world.gateway())
        stop(world, "b")
        old = "a" if why == "missed writes" else "b"
        if why == "no source":
            world.voters.commit(c.Txn((), (c.NodeUpdate("b", "no_source"),)))
        world.may_need_consent = True
        rename(world, old, "c")
        world.start("c")
        world.settle()
        assert status(world, "c") == "returning"


def test_a_disk_that_was_current_last_is_the_source_under_its_new_name():
    with store(2, 1, nodes=2) as world:
        stop(world, "a")
        world.write_all(world.gateway())
        rename(world, "b", "c")
        world.start("c")
        reach(world, "c", "current")


def test_only_the_disk_of_a_node_that_is_down_gets_its_place():
    with store() as world:
        hang(world, "runner")
        world.start("d")
        reach(world, "d", "joining")
        assert "one that is down" in as_last_step(world, c.NodeRename("d", "c"))
        stop(world, "c")
        assert "different disks" in as_last_step(world, c.NodeRename("d", "c"))


def test_a_node_keeps_more_tokens_than_can_be_given_and_can_still_move():
    with store(1, 1, nodes=2) as world:
        world.ask_for_settings(tokens_per_weight=64)
        world.ask(Plan("move", "prepared", (), 17, member="b"))
        world.settle()
        rename(world, "b", "c")
        world.start("c")
        world.settle()
        world.ask(Plan("move", "prepared", (), zone="x", member="c"))
        world.settle()
        row = world.view.members["c"]
        assert (row.state, row.zone, len(row.tokens)) == ("up", "x", 17 * 64)


# --- turns -------------------------------------------------------------------------------------


def join_with_a_hanging_copy(world):
    hang(world, "copy", "d")
    world.start("d")
    world.run_until(lambda: world.view.started)
    world.start("e")


@pytest.mark.parametrize("fails", [False, True])
def test_a_plan_whose_copy_does_not_end_lets_a_later_one_pass(fails):
    with store() as world:
        join_with_a_hanging_copy(world)
        if fails:
            world.voters.commit(c.ConfigPut(failure_key("d"), "the disk is full"))
        turn_ms = steps.FAILING_TURN_MS if fails else steps.SILENT_TURN_MS
        world.tasks.run(turn_ms - 2000)
        assert status(world, "e") == "joining"
        world.tasks.run(5000)
        assert (status(world, "d"), status(world, "e")) == ("joining", "current")
        world.start("f")
        world.tasks.run(turn_ms + 2000)
        assert status(world, "f") == "joining", "its second turn is longer"
        world.tasks.run(turn_ms)
        assert status(world, "f") == "current"


def test_a_node_whose_copy_fails_does_not_hold_up_those_that_join_with_it():
    with store() as world:
        join_with_a_hanging_copy(world)
        reach(world, "e", "joining")
        world.cancel(world.view.started)
        world.run_until(lambda: world.view.started and len(world.view.started.places) == 2)
        world.voters.commit(c.ConfigPut(failure_key("d"), "the disk is full"))
        reach(world, "e", "current")
        assert status(world, "d") == "joining"


def test_a_copy_that_shows_progress_keeps_its_turn():
    with store() as world:
        join_with_a_hanging_copy(world)
        for _ in range(3):
            world.tasks.run(steps.SILENT_TURN_MS // 2)
            world.voters.commit(c.ConfigPut(progress_key("d"), str(now_ms(world))))
        assert status(world, "e") == "joining"


# --- the time to a removal ---------------------------------------------------------------------


@pytest.mark.parametrize("event", ["the return of the other nodes", "the end of its hold"])
def test_the_time_to_a_removal_begins_again(event):
    with store(nodes=4) as world:
        world.set("remove_after_s", 10)
        if "hold" in event:
            world.hold_out("d")
        for name in "d" if "hold" in event else "abcd":
            stop(world, name)
        world.tasks.run(20_000)
        assert steps.why_not_removed(world.view, world.view.members["d"], now_ms(world))
        for name in "abc":
            world.start(name)
        if "hold" in event:
            world.let_in("d")
        world.tasks.run(8000)
        assert "d" in world.view.members
        assert event in steps.why_not_removed(world.view, world.view.members["d"], now_ms(world))
        world.run_until(lambda: "d" not in world.view.members, 5000)


# --- a restore ---------------------------------------------------------------------------------


def test_nothing_is_deleted_after_a_restore():
    with store(1, 1, nodes=1) as world:
        key = restoring.restored_key(world.view.specs, "")
        world.voters.commit(c.ConfigPut(key, ""))
        world.start("b")
        world.settle()
        assert len(world.disks["a"].rows) == len(KEYS)
        world.voters.commit(c.ConfigDelete(key))
        world.settle()
        assert len(world.disks["a"].rows) < len(KEYS)
