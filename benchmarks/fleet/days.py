"""The days of the guide's program. Each begins with five healthy machines."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Generic, NamedTuple, TypeVar

from benchmarks.fleet.machines import (
    Machine,
    Voters,
    fault,
    run,
    stop,
    unplugged,
    wait_until,
    without_voters,
)
from benchmarks.fleet.router import Router, largest_share

SIZE: Final = 5
MINUTE_S: Final = 60
WATCH_S: Final = 15
"""How long the effect of a fault is watched. A lease ends within 10 s."""

Figures = Mapping[str, object]
Place = TypeVar("Place")


def write_database(value: str) -> None:
    """Replace the value in one step, because a worker may be reading it."""
    Path("database.new").write_text(value)
    Path("database.new").replace("database")


class Fleet:
    """The voters, the machines and the router."""

    def __init__(self, voters: Voters, router: Router, program: str) -> None:
        self.voters = voters
        self.router = router
        self._all = [Machine(number, program) for number in range(1, 3 * SIZE + 1)]
        self.machines = self._all[:SIZE]
        self.spares = self._all[SIZE:]

    def wait_serving(self, machines: list[Machine]) -> None:
        """Wait until all workers of ``machines`` have started, and the members are up."""

        def serves(machine: Machine) -> bool:
            member = self.router.listener.state.members.get(machine.name)
            is_up = member is not None and member.state == "up"
            return is_up and machine.all_workers_said("startup complete")

        wait_until("the machines serve", lambda: all(map(serves, machines)))

    def keep_only(self, machines: list[Machine]) -> None:
        """Stop all other machines, and remove their members."""
        others = [machine for machine in self._all if machine not in machines]
        stop([machine for machine in others if machine.running])
        for machine in others:
            if machine.name in self.router.listener.state.members:
                run(f"trex members leave {machine.name}")

    def mend(self) -> None:
        """Undo the last day: exactly five machines are members, and no request fails."""
        write_database("old")
        self.keep_only(self.machines)
        for machine in self.machines:
            if not machine.running:
                machine.start()
        self.wait_serving(self.machines)
        wait_until("no request fails", lambda: all(it.answer for it in self.router.fill_caches()))

    def last_request(self, machines: list[Machine]) -> Figures:
        """How long ``machines`` still get requests from now on."""
        names = {machine.name for machine in machines}
        with self.router.sending() as record:
            time.sleep(WATCH_S)
        if names.intersection(record.routings[-1]):
            return {"last_request_s": f"over {WATCH_S}"}
        times_s = [request.sent_s for request in record.requests if request.to in names]
        return {"last_request_s": round(max(times_s, default=0), 1)}


def restart(fleet: Fleet) -> Figures:
    """A rolling restart, one machine at a time."""
    with fleet.router.sending() as record:
        for machine in fleet.machines:
            time.sleep(1)
            stop([machine])
            machine.start()
            fleet.wait_serving([machine])
        time.sleep(1)
    return record.failures() | {"range_changes": record.range_changes()}


def hang(fleet: Fleet) -> Figures:
    """The workers of one machine hang, while their parent lives."""
    with fault("hung", fleet.machines[:1]):
        return fleet.last_request(fleet.machines[:1])


def kill(fleet: Fleet) -> Figures:
    """``kill -9`` of a machine."""
    fleet.machines[0].kill()
    return fleet.last_request(fleet.machines[:1])


def cut(fleet: Fleet) -> Figures:
    """Four of five machines lose the voters for a minute. Requests at their return count too."""
    with fleet.router.sending() as record:
        with without_voters(fleet.machines[1:]):
            time.sleep(MINUTE_S)
            settled = fleet.router.routing()
        fleet.wait_serving(fleet.machines)
    return {
        **record.failures(),
        "share_before": largest_share(record.routings[0]),
        "share_settled": largest_share(settled),
        "share_peak": max(map(largest_share, record.routings)),
    }


def voters_away(fleet: Fleet) -> Figures:
    """All voters are killed, and start again after a minute."""
    before = fleet.router.fill_caches()
    with fleet.router.sending() as record:
        fleet.voters.kill()
        time.sleep(MINUTE_S)
        fleet.voters.start()
        time.sleep(WATCH_S)
    loads = {(it.key, it.answer) for it in before + record.requests if it.answer}
    first_loads = {(key, answer.worker) for key, answer in loads}
    return {
        **record.failures(),
        "keys_moved": record.keys_moved(),
        "loaded_again": len(loads) - len(first_loads),
    }


def absence(fleet: Fleet) -> Figures:
    """A machine is cut off from everything, the database changes, and the machine returns."""
    machine = fleet.machines[0]
    with fleet.router.sending(), unplugged(machine):
        time.sleep(WATCH_S)
        write_database("new")
    fleet.wait_serving([machine])
    with fleet.router.sending() as record:
        time.sleep(WATCH_S)
    served = [it for it in record.requests if it.answer and it.answer.machine == machine.name]
    old_s = [round(it.sent_s, 1) for it in served if it.answer and it.answer.value == "old"]
    return {"answers": len(served), "old": len(old_s), "last_old_s": max(old_s, default=None)}


def zone(fleet: Fleet) -> Figures:
    """One of two zones dies: three of six machines."""
    sixth = fleet.spares[0]
    sixth.start()
    fleet.wait_serving([sixth])
    dead = [*fleet.machines[:2], sixth]
    for machine in dead:
        machine.kill()
    return fleet.last_request(dead)


def treble(fleet: Fleet) -> Figures:
    """Ten machines start slowly. When they serve, the five old ones stop at once."""
    with fleet.router.sending() as record:
        with fault("starting", fleet.spares):
            for machine in fleet.spares:
                machine.start()
            time.sleep(WATCH_S)
        fleet.wait_serving(fleet.spares)
        stop(fleet.machines)
        time.sleep(3)
    return record.failures()


def overload(fleet: Fleet) -> Figures:
    """All machines answer so slowly that their checks fail, and then they recover."""
    with fleet.router.sending() as record:
        with fault("overloaded", fleet.machines):
            time.sleep(WATCH_S)
            settled = fleet.router.routing()
            states = [member.state for member in fleet.router.listener.state.members.values()]
        fleet.wait_serving(fleet.machines)
    return {
        "members_down": states.count("down"),
        "share_before": largest_share(record.routings[0]),
        "share_settled": largest_share(settled),
        "share_peak": max(map(largest_share, record.routings)),
    }


def most_die(fleet: Fleet) -> Figures:
    """Four of five machines are killed for good. Only on this day, the router retries once."""
    for machine in fleet.machines[1:]:
        machine.kill()
    time.sleep(10)
    with fleet.router.sending(tries=2) as retried, fleet.router.sending() as not_retried:
        time.sleep(5)
    return retried.failures() | {"failed_without_retry": not_retried.failures()["failed"]}


class Day(NamedTuple, Generic[Place]):
    """One row of the results."""

    measure: Callable[[Place], Figures]
    aim: str


DAYS: Final = {
    "restart": Day(restart, "no failed request, and no change of the ranges"),
    "hang": Day(hang, "no request after 6 s"),
    "kill": Day(kill, "no request after 10 s"),
    "cut": Day(cut, "no failed request, and the settled share is as before"),
    "voters-away": Day(voters_away, "no key is moved or loaded again"),
    "absence": Day(absence, "no old value once the machine has caught up"),
    "zone": Day(zone, "no request after 10 s"),
    "overload": Day(overload, "the largest share grows less than three times"),
    "most-die": Day(most_die, "after 10 s, no request fails at its retry too"),
    "treble": Day(treble, "no failed request"),
}
