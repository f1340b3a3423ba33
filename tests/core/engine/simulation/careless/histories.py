"""Mistakes that make two histories under one cluster id. Nobody may halt, a voter that has the
first slot takes nothing of the other history, and the voters report the stray one."""

from tests.core.engine.simulation.admin import Change
from tests.core.engine.simulation.careless.world import (
    Bystander,
    CarelessWorld,
    Over,
    WatchedHost,
)
from tests.core.engine.simulation.network import Network
from tests.core.engine.simulation.options import Options
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import Engine

FOREIGN = "another history"


class TwoHistories(CarelessWorld):
    def adjust(self, options: Options) -> None:
        options.founding = "empty"  # so a voter has the first slot if it has applied any

    def stopped(self, host: WatchedHost, error: Exception) -> None:
        raise AssertionError(f"voter {host.voter} stops: {error}")

    def wait_for_warnings(self) -> None:
        def all_warn() -> bool:
            statuses = [host.engine.status() for host in self.hosts.values()]
            return all(any(FOREIGN in each for each in status.warnings) for status in statuses)

        self._wait_for("a warning at each voter", all_warn)
        state = self.hosts[self.culprit].machine.state
        assert state not in {each.after for each in self.judge.applied.values()} - {
            self.judge.first_state
        }, "the stray voter has taken the other history"


class OldDiskReturns(TwoHistories):
    """The cluster is formatted again under its old id, and later one old disk returns."""

    may_be_early = True
    _old: WatchedHost | None = None

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.mistake_at //= 2

    def make_mistake(self) -> bool:
        if self._old is None:
            self._format_again()
            return False
        self.hosts[self.culprit] = self._old
        self._old_disk = read_records(self._old.disk.load()).writer.incarnation
        return True

    def _format_again(self) -> None:
        old = self.hosts[self.culprit]
        if not Engine(self.new_machine(old), old.disk.durable).status().applied:
            return
        old.crash(0, cuts_power=True)
        self._old, self.judge = old, self.new_judge()
        self.network = Network(self.options, self.random, self.seen)
        for voter in list(self.hosts):
            self.install(voter, self.admin.voters, joining=False)
        self.mistake_at = self.now + self.random.randint(1, 700)

    def receives(self, host: WatchedHost, data: bytes) -> None:
        if not self.is_made or host is self._old or host.engine.status().applied:
            return
        if (opened := host.opened(data)) and opened[0].incarnation == self._old_disk:
            raise Over("cannot be noticed: it met a voter that lacked the first slot")

    def conclude(self) -> str:
        self.wait_for_warnings()
        self._old.judge.check_history()
        return "reported: both sides warn, and ignore each other"


class FounderFormattedAgain(TwoHistories):
    """The sole founder of a cluster that has grown is formatted again, as on the first day."""

    def adjust(self, options: Options) -> None:
        super().adjust(options)
        options.voters = 1

    def _disturb_hosts(self) -> None:
        if self.judge.applied and len(self.hosts) == 1:
            for voter in (2, 3):
                self.install(voter, [1], joining=True)
            self.admin.change = Change("voter added", {2, 3}, set(), must_finish=True)
        self.is_healed = self.network.is_healed = len(self.admin.voters) == 1  # to grow quickly
        if not self.is_healed:
            super()._disturb_hosts()

    def make_mistake(self) -> bool:
        if len(self.admin.voters) == 1:
            return False
        judge, self.judge = self.judge, Bystander()  # the new cluster's answers are its own
        self.install(1, [1], joining=False)
        self.judge = judge
        return True

    def conclude(self) -> str:
        status = self.hosts[1].engine.status
        if not status().is_voting:
            # For a moment, a stray message may be given as the reason.
            self._wait_for("the reason", lambda: "was not added" in status().why_no_leader)
            return "reported: it heard the cluster first, and says that it is no voter"
        self.wait_for_warnings()
        return "reported: both sides warn, but two clusters answer"
