"""Mistakes with the data that a cluster begins with."""

from collections.abc import Iterable

from tests.core.engine.simulation.admin import Change
from tests.core.engine.simulation.careless.world import NOT_MADE, Bystander, CarelessWorld
from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Judge
from tests.core.engine.simulation.ledger import EMPTY, Ledger
from tests.core.engine.simulation.options import Options
from tests.core.engine.simulation.world import CLUSTER, IMPORTED, World
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import EngineStatus, first_records

OTHER = b"outdated"


class ImportInMachines(CarelessWorld):
    """Only the founders' machines hold the imported data, and only at their first start.

    That must do no harm at all: the judges are those of a lawful run."""

    check_alarms = World.check_alarms

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._installed_at: dict[Host, int] = {}

    def adjust(self, options: Options) -> None:
        options.founding, options.change_rate = "empty", 0.003
        options.voters = min(options.voters, 4)
        options.limits["engine.store.SNAPSHOT_AFTER_BYTES"] = 1 << 20  # one would bring the data

    def new_judge(self) -> Judge:
        return Judge(IMPORTED, 0, undo=self.options.undo)

    def new_machine(self, host: Host) -> Ledger:
        machine = super().new_machine(host)
        if self._has_joined(host):
            machine.state = self.random.choice((EMPTY, OTHER))
        elif not read_records(host.disk.durable).snapshot:
            machine.state = IMPORTED
        return machine

    def _has_joined(self, host: Host) -> bool:
        return self._installed_at.setdefault(host, self.now) > 0

    def make_mistake(self) -> bool:
        voters = self.admin.voters
        if self.admin.change or self.culprit not in voters or len(voters) < 3:
            return any(self._has_joined(self.hosts[voter]) for voter in voters)
        self.install(self.culprit, voters, joining=True)
        self.admin.change = Change("disk replaced", {self.culprit}, set(), must_finish=True)
        return True

    def stopped(self, host: Host, error: Exception) -> None:
        raise AssertionError(f"healthy {host.voter} stops: {error}")

    def is_left_out(self, _host: Host) -> bool:
        return False

    def conclude(self) -> str:
        return "harmless: each later voter has copied the first state"


class JoinerAsFounder(ImportInMachines):
    """The same, and the replacement of a lost disk is formatted without joining=True."""

    def new_records(self, voter: int, voters: Iterable[int], *, joining: bool) -> list[bytes]:
        return super().new_records(voter, voters, joining=joining and voter not in voters)

    def conclude(self) -> str:
        return super().conclude() if self.seen["disk replaced"] else NOT_MADE


class MachinesDiffer(CarelessWorld):
    """One founder's machine holds other data at its first start. That must be reported."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.is_made = True
        self._has_warned = False

    def adjust(self, options: Options) -> None:
        options.founding = "empty"

    def new_judge(self) -> Bystander:
        return Bystander()

    def new_machine(self, host: Host) -> Ledger:
        machine = super().new_machine(host)
        machine.state = OTHER if host.voter == self.culprit else IMPORTED
        return machine

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        super().check_alarms(host, status)
        self._has_warned |= any("first start differed" in each for each in status.warnings)

    def is_left_out(self, _host: Host) -> bool:
        return False

    def _check_rest(self) -> None:
        self._differs = self.wait_for_report_of_differences()

    def conclude(self) -> str:
        assert not self.stops, self.stops
        for host in self._voters():
            self.check_alarms(host, host.engine.status())
        if self._differs:
            return "reported: differs_from" + (" and a warning" if self._has_warned else "")
        if self._has_warned:
            return "reported: a warning, until a snapshot made all equal"
        return "not noticed: a snapshot made all equal before they had compared"


class StatesDiffer(CarelessWorld):
    """One founder gets another state=, or none. No cluster may form, and each must say why."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.is_made = True

    def adjust(self, options: Options) -> None:
        if options.founding == "empty":
            options.founding = "import"

    def new_records(self, voter: int, voters: Iterable[int], *, joining: bool) -> list[bytes]:
        if voter != self.culprit:
            return super().new_records(voter, voters, joining=joining)
        state = self.random.choice((None, self.founding_state(OTHER)))
        return first_records(CLUSTER, voter=voter, voters=voters, state=state)

    def _check_progress(self) -> None:
        def all_say_why() -> bool:
            whys = [host.engine.status().why_no_leader for host in self.hosts.values()]
            return all("formatted with the same state" in why for why in whys)

        self._heal()
        self._wait_for("the reason at all founders", all_say_why)

    def _check_rest(self) -> None:
        assert not self.judge.applied and not self.seen["query: done"], "a cluster has formed"

    def conclude(self) -> str:
        assert not self.stops, self.stops
        return "refused: no cluster forms, and each founder says why"
