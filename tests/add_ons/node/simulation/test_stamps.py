"""Histories with stamps and versions: old views, voters that are away, clocks that stand still."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.scenes import (
    BRIEFLY_MS,
    KEY,
    cut_off,
    deaf_gateway,
    hang,
    reach,
    read_here,
    release,
    status,
    stop,
    store,
)
from tests.add_ons.node.simulation.voters import TTL_MS
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.plans import FETCHED_PREFIX


def fail_to_write(world, gateway, only_at, times=1):
    """Have ``gateway`` make writes of ``KEY`` that only the node ``only_at`` stores."""
    others = set(world.running) - {only_at}
    for _ in range(times):
        before = world.disks[only_at].rows.get(KEY)
        world.full |= others
        assert not world.end(world.begin(gateway, [gateway.write(KEY, BRIEFLY_MS)]))
        world.full -= others
        assert world.disks[only_at].rows[KEY] != before


def write(world, gateway):
    return world.end(world.begin(gateway, [gateway.write(KEY, BRIEFLY_MS)]))


# --- old views ---------------------------------------------------------------------------------


def test_a_copy_tells_its_source_of_the_epoch_and_waits_for_nobody():
    with store(min_current=1) as world:
        stop(world, "c")
        gateway = deaf_gateway(world)
        hang(world, "stream", "ab")
        world.start("c")
        world.run_until(lambda: status(world, "c") == "current", BRIEFLY_MS)
        assert world.write_all(gateway, BRIEFLY_MS) == 0


def test_an_answer_has_the_stamp_from_after_the_write():
    with store(min_current=1) as world:
        stop(world, "c")
        gateway = deaf_gateway(world)
        hang(world, "before write")
        writes = world.begin(gateway, (gateway.write(key, 1000) for key in KEYS))
        world.tasks.run(50)
        world.start("c")
        reach(world, "c", "current")
        release(world, "before write")
        assert world.end(writes) == 0


def test_a_write_tells_its_stamp_to_owners_that_confirm_reads():
    with store(2, 1, 2, confirming="nodes") as world:
        gateway = deaf_gateway(world)
        hang(world, "stream", "b")
        cut = cut_off(world, "a")
        assert world.write_all(world.gateway()) == len(KEYS)
        world.read_all(gateway, BRIEFLY_MS)
        assert world.read_all(cut, BRIEFLY_MS) == 0


def test_a_read_is_confirmed_by_all_live_owners_and_not_by_the_current_ones():
    with store(2, 1, 2, confirming="nodes") as world:
        stop(world, "b")
        hang(world, "transfers", "b")
        world.start("b")
        reach(world, "b", "returning")
        hang(world, "stream", "a")
        release(world, "transfers")
        reach(world, "b", "current")
        cut = cut_off(world, "a")
        assert world.write_all(world.gateway()) == len(KEYS)
        assert world.read_all(cut, BRIEFLY_MS) == 0


def test_a_read_is_confirmed_by_all_live_owners_and_not_by_a_majority():
    with store(min_current=1, confirming="nodes") as world:
        hang(world, "stream", "b")
        cut = cut_off(world, "a")
        cut_off(world, "b")
        assert world.write_all(world.gateway()) == len(KEYS)
        world.network.cuts.add(("a", "c"))
        assert world.read_all(cut, BRIEFLY_MS) == 0


def test_too_few_current_owners_confirm_no_read():
    with store() as world:
        stop(world, "b")
        stop(world, "c")
        cut = cut_off(world, "a")
        world.start("b")
        world.start("c")
        world.settle()
        assert world.write_all(world.gateway()) == len(KEYS)
        assert world.read_all(cut, BRIEFLY_MS) == 0


def test_a_node_that_has_deleted_a_range_answers_with_the_stamp_of_its_view():
    with store(1, 1, 1, confirming="nodes") as world:
        world.start("b")
        world.run_until(lambda: world.seen["copied"])
        gateway = deaf_gateway(world)
        world.run_until(lambda: world.seen["deleted"])
        assert world.read_all(gateway, BRIEFLY_MS) < len(KEYS)


def test_a_request_for_an_earlier_process_is_refused():
    with store(2, 1, 2) as world:
        stop(world, "b")
        world.write_all(world.gateway())
        hang(world, "copy request")
        world.start("b")
        world.run_until(lambda: world.running["b"].me.copies)
        hang(world, "stream", "b")
        stop(world, "a")
        world.disks["a"], world.may_need_consent = world.new_disk(), True
        world.start("a")
        reach(world, "a", "returning")
        release(world, "copy request")
        world.tasks.run(BRIEFLY_MS)
        assert not world.seen["copied"]


# --- without the voters, and without clocks ----------------------------------------------------


def test_the_store_serves_while_the_voters_are_away_and_nobody_copies_afterwards():
    with store(nodes=4) as world:
        senders, slot = (world.gateway(), world.running["a"]), world.view.slot
        world.voters.go_away()
        world.tasks.run(10 * TTL_MS)
        assert not any(each.sure_lease or each.me.stuck_ms for each in world.running.values())
        for sender in senders:
            assert world.write_all(sender, BRIEFLY_MS) == len(KEYS)
            assert world.read_all(sender, BRIEFLY_MS) == len(KEYS)
        world.voters.come_back()
        world.tasks.run(3 * TTL_MS)
        assert all(each.sure_lease for each in world.running.values())
        assert world.view.slot == slot and not world.seen["copied"]


@pytest.mark.parametrize("confirming", ["nodes", "gateways"])
def test_confirmed_reads_are_right_while_a_clock_stands_still(confirming):
    with store(confirming=confirming) as world:
        gateway, still = deaf_gateway(world), world.running["a"]
        hang(world, "stream", "a")
        hang(world, "renewal", "a")
        world.voters.expire(still.lease.id)
        assert world.write_all(world.gateway()) == len(KEYS)
        assert still.sure_lease
        world.read_all(gateway, BRIEFLY_MS)
        if confirming == "nodes":
            assert read_here(world, still) == 0


# --- versions ----------------------------------------------------------------------------------


@pytest.mark.parametrize("only_at", "abc")
def test_a_write_is_newer_than_failed_ones_at_any_live_owner(only_at):
    with store() as world:
        fail_to_write(world, world.gateway(), only_at, times=3)
        assert write(world, world.gateway())


def test_a_write_is_newer_than_failed_ones_at_an_owner_that_is_down():
    with store() as world:
        gateway = world.gateway()
        fail_to_write(world, gateway, "c", times=3)
        stop(world, "c")
        assert write(world, gateway)


def test_a_write_from_an_old_view_is_newer_than_a_failed_one_at_a_returning_node():
    with store() as world:
        stop(world, "c")
        old = world.gateway()
        hang(world, "stream", ["a", "b", old.name])
        hang(world, "copy request")
        world.start("c")
        reach(world, "c", "returning")
        new = world.gateway()
        hang(world, "write request", "ab")
        assert not write(world, new)
        world.network.cuts |= {(new.name, "a"), (new.name, "b")}
        release(world, "write request")
        writes = world.begin(old, [old.write(KEY)])
        world.tasks.run(BRIEFLY_MS)
        release(world, "stream", [old.name])
        assert world.end(writes)


def test_a_write_from_before_a_plan_is_not_overruled_by_failed_ones_at_a_gainer():
    with store(1, 1, 1) as world:
        hang(world, "runner")
        hang(world, "transfers")
        world.start("b")
        reach(world, "b", "joining")
        old, new = deaf_gateway(world), world.gateway()
        release(world, "runner")
        world.run_until(lambda: world.view.started)
        world.tasks.run(20)
        world.full.add("a")
        for _ in range(3):
            assert world.write_all(new, BRIEFLY_MS) == 0
        world.full.clear()
        assert world.write_all(old, BRIEFLY_MS) == 0


def test_owners_that_were_asked_before_a_return_are_asked_again_for_their_versions():
    with store() as world:
        stop(world, "c")
        old, slow = world.gateway(), world.gateway()
        hang(world, "stream", ["a", "b", old.name])
        hang(world, "copy request")
        hang(world, "version answer", "a")
        writes = world.begin(slow, [slow.write(KEY)])
        world.tasks.run(20)
        world.start("c")
        reach(world, "c", "returning")
        world.full |= {"a", "b"}
        hang(world, "write request", "ab")
        release(world, "version answer")
        world.run_until(lambda: world.seen["stored"])
        world.tasks.cancel_all(slow)
        world.network.cuts |= {(slow.name, "a"), (slow.name, "b")}
        world.full.clear()
        release(world, "write request")
        assert writes == [None] and not write(world, old)


def test_a_copied_version_from_a_newer_view_does_not_begin_an_era():
    """A copy brings a version to a node that has not heard of its stamp. To a writer with an older
    view, that looks like data which has outlived its voters."""
    with store() as world:
        stop(world, "b")
        hang(world, "before copy")
        world.start("b")
        reach(world, "b", "returning")
        newer, older = world.gateway(), world.gateway()
        hang(world, "stream", ["a", "b", "c", older.name])
        hang(world, "version answer", "a")
        world.begin(newer, [newer.write(KEY)])
        world.tasks.run(20)
        hang(world, "version request", "b")
        world.begin(older, [older.write(KEY)])
        world.voters.commit(ConfigPut(f"{FETCHED_PREFIX}other", ""))
        world.tasks.run(20)
        world.network.cuts.add((newer.name, "b"))
        release(world, "version answer")
        world.tasks.run(20)
        release(world, "before copy")
        world.tasks.run(20)
        world.full |= {"a", "b"}
        release(world, "version request")
        world.tasks.run(50)
        for gateway in (newer, older):
            world.tasks.cancel_all(gateway)
        release(world, "stream")
        stop(world, "c")
        world.full.clear()
        reach(world, "b", "current")
        assert write(world, world.gateway())


def test_a_node_that_was_given_up_does_not_overrule_later_writes():
    with store(2, 1, 2) as world:
        stop(world, "b")
        for _ in range(3):
            world.write_all(world.running["a"])
        stop(world, "a")
        world.start("b")
        reach(world, "b", "returning")
        assert world.accept_loss()
        reach(world, "b", "current")
        assert world.write_all(world.gateway()) == len(KEYS)
