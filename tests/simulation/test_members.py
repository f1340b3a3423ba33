"""Holders of members and the leader's controller keep the rules of ``tests.simulator.members``."""

from collections import Counter

import pytest

from tests.partitions.simulation.network import running
from tests.simulator.members import programs
from tests.simulator.members.fleet import Fleet
from tests.simulator.members.programs import Machine, Operator, Server
from tests.simulator.members.storm import FAULTS, simulate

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
