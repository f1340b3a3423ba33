"""One seed: a storm of faults, then rest, then an outage of all voters."""

from __future__ import annotations

from functools import partial

from tests.add_ons.partitions.simulation.network import running
from tests.simulator.members import programs
from tests.simulator.members.fleet import FAULT_S_MAX, Fleet
from tests.simulator.members.programs import Operator, Server

FAULTS_PER_STORM = 50


def simulate(seed, tell=None):
    """Three machines, whose marks are damaged by tools. Returns how often each case has occurred.
    ``tell`` gets the lines of a trace."""
    return _play(Fleet(seed, tell), FAULTS, seed)


def simulate_ring(seed, tell=None):
    """The same with six machines, all kinds of checks, and faults of the whole ring."""
    fleet = Fleet(seed, tell)
    fleet.enlarge()
    return _play(fleet, RING_FAULTS | PLAIN_DRAINS, seed)


def _play(fleet, faults, seed):
    with running(fleet):
        try:
            _storm(fleet, faults)
            fleet.settle()
            fleet.lose_all_voters(fleet.chance.uniform(1, 60))
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
    return fleet.seen


def _storm(fleet, faults):
    chance, machines = fleet.chance, list(fleet.machines.values())
    fleet.is_stormy = True
    fleet.slow_share = chance.choice((0, 0.05, 0.3))
    for machine in machines:
        Server(fleet, machine)
    # Each seed leaves out some kinds of fault, so that the others meet more often.
    kinds = ["start", *chance.sample(sorted(faults), chance.randint(4, len(faults)))]
    for _ in range(FAULTS_PER_STORM):
        fleet.clock.run(chance.uniform(0, chance.choice((0.02, 1, 8))))
        kind, machine = chance.choice(kinds), chance.choice(machines)
        fleet.note(kind, machine.id)
        faults[kind](fleet, machine)


def _seconds(fleet):
    return fleet.chance.uniform(0, fleet.chance.choice((1, 5, FAULT_S_MAX)))


def _servers(fleet, machine):
    return [server for server in fleet.servers if server.machine is machine]


def _start(fleet, machine):
    others = _servers(fleet, machine)
    if len(others) == 1:
        fleet.note("two processes have one id")
    if len(others) < 2:
        Server(fleet, machine)


def _end(how, fleet, machine):
    if servers := _servers(fleet, machine):
        how(fleet.chance.choice(servers))
    if fleet.by_chance(0.5, "restart"):
        _start(fleet, machine)


def _hinder(how, fleet, machine):
    if servers := _servers(fleet, machine):
        how(fleet.chance.choice(servers), _seconds(fleet))


def _change_health(fleet, machine):
    if machine.has_check:
        is_healthy = machine.health == "passes"
        machine.health = fleet.chance.choice(("fails", "hangs")) if is_healthy else "passes"
        fleet.note(f"a check {machine.health}")


def _change_cause(fleet, machine):
    if machine.has_check:
        machine.health = fleet.chance.choice(programs.ILLS)
        fleet.note(f"a check {machine.health}")


def _cut_all(fleet, _machine):
    for server in fleet.servers:
        server.cut(fleet.chance.uniform(FAULT_S_MAX / 2, FAULT_S_MAX))


def _crash_all(fleet, _machine):
    for server in fleet.servers:
        server.kill()


def _operate(tool, fleet, machine):
    drains = tool in (programs.drain, programs.set_draining)
    if machine.grace_s or not drains:  # only a kept member can keep a drain
        Operator(fleet, tool, machine.id)


COMMON_FAULTS = {
    "start": _start,
    "crash": partial(_end, Server.kill),
    "stop": partial(_end, Server.stop),
    "pause": partial(_hinder, Server.pause),
    "cut": partial(_hinder, Server.cut),
    "stall": partial(_hinder, Server.stall),
    "change of health": _change_health,
    "change of leader": lambda fleet, _: fleet.lose_leader(_seconds(fleet)),
    "drain": partial(_operate, programs.drain),
    "undo": partial(_operate, programs.undo),
    "replace attributes": partial(_operate, programs.replace_attributes),
}
FAULTS = COMMON_FAULTS | {
    "erase marks": partial(_operate, programs.erase_marks),
    "write outdated marks": partial(_operate, programs.write_outdated_marks),
}
RING_FAULTS = COMMON_FAULTS | {
    "change of cause": _change_cause,
    "cut of all": _cut_all,
    "crash of all": _crash_all,
}
PLAIN_DRAINS = {
    "set draining": partial(_operate, programs.set_draining),
    "set up": partial(_operate, programs.set_up),
}
