"""The user submits a new kind of command, while one voter still has the old machine."""

from tests.core.engine.simulation.careless.world import Bystander, CarelessWorld, WatchedHost
from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Request
from tests.core.engine.simulation.ledger import EMPTY, NAME_BYTES, Ledger
from tests.core.engine.simulation.options import Options
from tests.core.engine.simulation.world import World
from trex_paxos.engine import TooOld

NEW_BYTES = 21
"""A command of this size is of the new kind."""


class OldLedger(Ledger):
    error: type[Exception]

    def apply(self, slot: int, command: bytes) -> bytes:
        if len(command) == NEW_BYTES:
            raise self.error(f"The command {command[:NAME_BYTES]} is unknown")
        return super().apply(slot, command)


class EarlyCommand(CarelessWorld):
    error: type[Exception]
    is_upgraded = False

    def new_machine(self, host: Host) -> Ledger:
        if host.voter != self.culprit or self.is_upgraded:
            return super().new_machine(host)
        machine = OldLedger(host.judge.witness, self.options.state_bytes, undo=self.options.undo)
        machine.error = self.error
        return machine

    def _request(self, host: Host, kind: str, size: int = 0, *, fails: bool = False) -> Request:
        if self.is_made and not self.is_healed and not fails and self.chance(0.3):
            size = NEW_BYTES
        return super()._request(host, kind, size, fails=fails)


class OldMachineStops(EarlyCommand):
    """The old machine raises TooOld. It must stop, and serve again once it is upgraded."""

    error = TooOld
    check_alarms = World.check_alarms

    def stopped(self, host: WatchedHost, error: Exception) -> None:
        super().stopped(host, error)
        assert not self.is_upgraded and "upgrade it on this machine" in str(error), error
        self.is_upgraded, host.is_stopped = True, False
        host.crash(self._any_time(), cuts_power=self.chance(0.5))

    def _heal(self) -> None:
        self.is_upgraded = True
        self.hosts[self.culprit].crash(0, cuts_power=False)
        super()._heal()

    def is_left_out(self, _host: Host) -> bool:
        return False

    def conclude(self) -> str:
        if self.stops:
            return "halts the voter at fault, which serves again after its upgrade"
        return "harmless: the old machine was never given a new command"


class OldMachineSkips(EarlyCommand):
    """The old machine raises another error. That must be reported while machines differ."""

    error = KeyError

    def adjust(self, options: Options) -> None:
        options.founding = "empty"

    def new_judge(self) -> Bystander:
        return Bystander()

    def _disturb_hosts(self) -> None:
        if self.is_made and not self.is_upgraded and self.chance(0.003):
            self.is_upgraded = True
            self.hosts[self.culprit].crash(self._any_time(), cuts_power=False)
        super()._disturb_hosts()

    def is_left_out(self, _host: Host) -> bool:
        return False

    def _check_rest(self) -> None:
        self._differs = self.wait_for_report_of_differences()

    def conclude(self) -> str:
        assert not self.stops, self.stops
        if self._differs:
            return "reported: differs_from"
        if self.hosts[1].machine.state == self.judge.state_after_all(EMPTY, undo=self.options.undo):
            return "no difference is left, and none is reported"
        return "HARM: all have copied the old machine's state, so no difference is left to report"
