"""Holders of members and the leader's controller keep the rules of ``tests.simulator.members``."""

from collections import Counter

import pytest

from tests.add_ons.partitions.simulation.network import running
from tests.simulator.members import programs
from tests.simulator.members.fleet import Fleet
from tests.simulator.members.programs import Machine, Operator, Server
from tests.simulator.members.storm import FAULTS, PLAIN_DRAINS, RING_FAULTS, simulate, simulate_ring

SEEDS = (*range(12), 107, 120, 126, 300)
"""In the last four, a tool writes an outdated copy of the marks at a bad moment."""
CASES = {
    *FAULTS,
    "two processes have one id",
    "an old voter leads",
    "an outcome is unknown",
    "a check fails",
    "a check hangs",
    "a member is marked silent",
    "a grace time ends",
    *(f"at rest, a member is {state}" for state in ("up", "down", "draining", "gone")),
}


def test_the_rules_hold_under_every_kind_of_fault():
    seen = sum(map(simulate, SEEDS), Counter())
    assert not CASES - seen.keys()


def test_the_rules_hold_under_faults_of_a_whole_ring():
    seen = sum(map(simulate_ring, range(6)), Counter())
    assert not {*RING_FAULTS, *PLAIN_DRAINS, "a member returns from a total silence"} - seen.keys()


def test_a_seed_repeats_itself():
    first, second = [], []
    simulate(1, first.append)
    simulate(1, second.append)
    assert first == second


@pytest.fixture
def fleet():
    """A fleet with the one machine "a", for cases that are rare in a storm."""
    with running(Fleet(0, None)) as fleet:
        fleet.machines = {"a": Machine("a", ttl_ms=10_000, grace_s=20, has_check=False)}
        yield fleet


def start(fleet):
    server = Server(fleet, fleet.machines["a"])
    fleet.clock.run(0.3)
    return server


def operate(fleet, *tools):
    for tool in tools:
        Operator(fleet, tool, "a")
        fleet.clock.run(0.3)


def test_a_drain_counts_while_the_marks_are_erased(fleet):
    start(fleet).kill()
    fleet.voters.elect(is_old=True)
    operate(fleet, programs.erase_marks, programs.drain)
    fleet.settle()
    assert fleet.voters.state.members["a"].state == "draining"


def test_an_undo_counts_while_the_marks_are_erased(fleet):
    server = start(fleet)
    operate(fleet, programs.drain)
    fleet.voters.elect(is_old=True)
    server.pause(2)
    operate(fleet, programs.erase_marks, programs.undo)
    fleet.settle()
    assert fleet.voters.state.members["a"].state == "up"


def test_outdated_marks_do_not_give_the_id_to_a_waiting_process(fleet):
    start(fleet).stop()
    fleet.voters.elect(is_old=True)
    fleet.clock.run(2)
    operate(fleet, programs.write_outdated_marks)
    fleet.until(lambda: not fleet.servers, 2, "the stop")
    holder = start(fleet)
    start(fleet)
    holder.pause(4)
    fleet.settle()
    assert fleet.judge.holders == {"a": holder}


def test_the_marks_of_a_crashed_process_do_not_give_the_id_to_a_waiting_one(fleet):
    start(fleet).kill()
    fleet.voters.elect(is_old=True)
    fleet.clock.run(8.5)
    operate(fleet, programs.write_outdated_marks)
    fleet.until(lambda: not fleet.voters.state.leases, 2, "the end of the lease")
    holder = start(fleet)
    start(fleet)
    holder.pause(4)
    fleet.settle()
    assert fleet.judge.holders == {"a": holder}


def test_a_late_step_of_the_leader_spares_the_next_holder(fleet):
    start(fleet).kill()
    fleet.voters.step_delay_s = lambda: 2
    holder = start(fleet)
    fleet.settle()
    assert fleet.judge.holders == {"a": holder}


@pytest.mark.parametrize("mender", ["holder", "leader"])
def test_a_client_without_marks_ends_its_drain(fleet, mender):
    server = start(fleet)
    if mender == "holder":
        fleet.voters.elect(is_old=True)
    else:
        server.pause(2)
    operate(fleet, programs.set_draining, programs.set_up)
    fleet.settle()
    assert fleet.voters.state.members["a"].state == "up"


def check_in_turn(fleet, *healths, seconds=10, **settings):
    machine = fleet.machines["a"] = Machine("a", 10_000, None, has_check=True, settings=settings)
    Server(fleet, machine)
    for machine.health in healths:
        fleet.clock.run(seconds)


@pytest.mark.parametrize("health", ["is slow", "fails"])
def test_a_check_runs_by_its_settings(fleet, health):
    check_in_turn(fleet, "passes", health, check_interval_s=5, check_timeout_s=3, check_failures=5)
    fleet.settle()


@pytest.mark.parametrize("health", ["says no", "hangs"])
def test_a_strict_member_is_never_suspect(fleet, health):
    check_in_turn(fleet, "passes", health, strict=True)
    fleet.settle()


@pytest.mark.parametrize("healths", [("fails", "is refused"), ("is refused", "fails")])
def test_only_a_closed_port_is_no_doubt(fleet, healths):
    check_in_turn(fleet, "passes", *healths)
    fleet.settle()


def test_a_member_that_does_not_come_up_is_overdue(fleet):
    check_in_turn(fleet, "fails")
    fleet.settle()


def test_the_error_follows_the_cause_once_a_minute(fleet):
    check_in_turn(fleet, "passes", "fails")
    slot = fleet.voters.state.slot
    for health in ("says no", "fails") * 5 + ("hangs",):
        fleet.machines["a"].health = health
        fleet.clock.run(5)
    assert fleet.voters.state.slot <= slot + 1, "MS12"
    fleet.settle()


@pytest.fixture
def ring(fleet):
    """The servers of "b" to "e", whose grace time is 5 s. The machine "a" has none yet."""
    fleet.machines |= {name: Machine(name, 10_000, 5, has_check=False) for name in "bcde"}
    servers = [Server(fleet, fleet.machines[name]) for name in "bcde"]
    fleet.clock.run(1)
    return servers


def test_a_ring_that_was_cut_off_loses_nobody_under_changing_leaders(fleet, ring):
    for server, seconds in zip(ring, (60, 70, 72, 75), strict=True):
        server.cut(seconds)
    for seconds in (30, 33):
        fleet.clock.run(seconds)
        fleet.lose_leader(0)
    fleet.settle()
    assert fleet.seen["a member returns from a total silence"]
    assert not fleet.seen["a grace time ends"]


def test_a_dead_ring_makes_way_for_a_new_member(fleet, ring):
    for server in ring:
        server.kill()
    fleet.settle()
    fleet.voters.elect()
    start(fleet)
    assert set(fleet.voters.state.members) == {"a"}


def test_a_dead_ring_is_removed_after_15_minutes(fleet, ring):
    for server in ring:
        server.kill()
    fleet.clock.run(10 + 5 + 15 * 60)
    assert not fleet.voters.state.members
