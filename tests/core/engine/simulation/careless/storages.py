"""Mistakes with one voter's storage: it goes back in time, is copied, or serves two engines."""

import re

from tests.core.engine.simulation.careless.world import (
    CarelessWorld,
    Over,
    WatchedHost,
    has_halted,
)
from tests.core.engine.simulation.disk import Disk
from tests.core.engine.simulation.host import Host
from trex_paxos.core.engine.messages import Position
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import Engine, EngineStatus, EngineStorageError

BROKEN_PAXOS = re.compile("the history forks|the machines differ|ran twice|a stale read|Invariant")
"""What may follow if a voter contradicts its votes. A result of another command is not here."""
NOWHERE = (0, 0, 0)
TWIN = 8
"""The key of a second host with the culprit's id."""


class BackInTime(CarelessWorld):
    """A *witness* is a start of another voter that was told of a write which the storage has lost.
    The culprit must halt if it meets one, and can do harm only by meeting a voter that is none."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._told: dict[Host, Position] = {}
        """What the present start of each host knows of the culprit's writes before the mistake."""
        self._loaded = self._left = NOWHERE
        """Where the culprit's present start began, and where the mistake left its storage."""
        self._had_witness = False
        self._later: set[bytes] = set()
        """The culprit's messages since the mistake."""
        self._gap = ""
        """Why the culprit could take part although its storage has gone back."""

    def earlier_records(self, disk: Disk) -> list[bytes] | None:
        raise NotImplementedError

    def make_mistake(self) -> bool:
        host = self.hosts[self.culprit]
        records = self.earlier_records(host.disk)
        if records is None:
            return False
        is_outage = self.chance(0.3)  # then all forget what they were told
        for each in self.hosts.values() if is_outage else [host]:
            each.crash(self._any_time(), cuts_power=False)
        host.disk = Disk(records, self.random, self.seen)
        try:
            self._loaded = self._left = read_records(records).position
        except EngineStorageError:
            return True
        self._had_witness = bool(self._witnesses())
        return True

    def _witnesses(self) -> list[Host]:
        return [host for host, told in self._told.items() if host.engine and told > self._loaded]

    def new_engine(self, host: Host) -> Engine:
        self._told.pop(host, None)
        if self.is_made and host.voter == self.culprit:
            self._loaded = read_records(host.disk.load()).position
        return super().new_engine(host)

    def sends(self, host: WatchedHost, data: bytes) -> None:
        if self.is_made and host.voter == self.culprit:
            self._later.add(data)

    def receives(self, host: WatchedHost, data: bytes) -> None:
        if self._gap and self.stops:
            return
        header, notice = host.opened(data) or (None, None)
        if header is None or header.sender != self.culprit:
            return
        told = self._told.get(host, NOWHERE)
        if data not in self._later:
            self._told[host] = max(told, notice.position or NOWHERE)
            return
        loaded = notice.storage_info and notice.storage_info.loaded
        if told > self._left and loaded is None:
            self._told.pop(host)
            self._gap = self._gap or "it took a late message for a witness's reply"
        elif told > self._left and told <= loaded:
            self._gap = self._gap or "a second start hid the loss"
        elif told <= self._left:
            why = "it met a voter that was no witness" if self._had_witness else "no witness"
            self._gap = self._gap or why

    def run(self) -> None:
        try:
            super().run()
        except AssertionError as error:
            if not (self._gap and BROKEN_PAXOS.search(str(error))):
                raise
            self.outcome = f"HARM, not noticed in time: {self._gap}"

    def conclude(self) -> str:
        if not self.stops:
            assert not self._witnesses(), "a storage that has gone back in time runs on"
            return f"not noticed, and no harm seen: {self._gap}"
        if "records are refused" in str(self.stops[0]):
            return "refused: a replacement is incomplete"
        assert re.search("back in time|rolled back", str(self.stops[0])), self.stops
        return "halts the voter at fault"


class RestoredBackup(BackInTime):
    """A voter's storage is restored from a copy, of this start or an earlier one."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._copy_at = self.random.randrange(self.mistake_at)

    def _disturb_hosts(self) -> None:
        if self.now == self._copy_at:
            self._copy = self.hosts[self.culprit].disk.durable
        super()._disturb_hosts()

    def earlier_records(self, disk: Disk) -> list[bytes] | None:
        return None if self._copy == disk.durable else self._copy


class LostEnd(BackInTime):
    """A voter's storage loses the last of its durable records."""

    def earlier_records(self, disk: Disk) -> list[bytes] | None:
        records = disk.durable
        lost = self.random.randint(1, self.random.choice((1, 3, len(records))))
        if len(records) < 8 and self.chance(0.98):  # mostly wait for appended records
            return None
        return records[:-lost] or None


class Copy(CarelessWorld):
    """Another voter's storage is copied to a host, whose start says voter=. It must be refused."""

    def make_mistake(self) -> bool:
        self.original = self.random.choice(sorted(self.admin.voters - {self.culprit}))
        host = self.hosts[self.culprit]
        host.crash(self._any_time(), cuts_power=False)
        host.disk = Disk(self.hosts[self.original].disk.durable, self.random, self.seen)
        return True

    def conclude(self) -> str:
        assert self.stops and f"storage of voter {self.original}" in str(self.stops[0]), self.stops
        return "refused"


class CopyWithoutId(Copy):
    """The same without voter=. Then the original may halt, but each answer must be true."""

    def new_engine(self, host: Host) -> Engine:
        return Engine(host.machine, host.disk.load())

    def stopped(self, host: WatchedHost, error: Exception) -> None:
        self._check_halt(host, str(error))

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        if has_halted(status):
            self._check_halt(host, status.why_no_leader)

    def _check_halt(self, host: Host, why: str) -> None:
        if self.is_made and host.voter == self.culprit:  # by a message that has gone astray
            raise Over("halts the voter at fault")
        is_original = self.is_made and host.voter == self.original
        assert is_original and "rolled back" in why, f"healthy {host.voter} stops: {why}"
        raise Over("HARM: the healthy original halts, since the copy has a higher boot number")

    def conclude(self) -> str:
        status = self.hosts[self.culprit].engine.status()
        assert "has its own storage" in status.why_no_leader, status
        return "reported: the copy says that it gets another voter's messages"


class TwoEngines(CarelessWorld):
    """Two engines run on one list of records, and share an address, as after a fork.

    Only a storage can refuse that. The other voters must not halt, unless Paxos is broken."""

    def make_mistake(self) -> bool:
        first = self.hosts[self.culprit]
        if self.chance(0.5):  # both start from the same records
            first.crash(0, cuts_power=False)
        twin = self.hosts[TWIN] = WatchedHost(self, self.culprit, first.disk.load())
        twin.disk = first.disk
        return True

    def receiver(self, host: WatchedHost) -> WatchedHost:
        if not self.is_made or host.voter != self.culprit:
            return host
        running = [each for each in (host, self.hosts[TWIN]) if each.engine is not None]
        return self.random.choice(running or [host])

    def run(self) -> None:
        try:
            super().run()
        except AssertionError as error:
            if not (self.is_made and BROKEN_PAXOS.search(str(error))):
                raise
            self.outcome = "HARM, not noticed in time: both engines have voted"

    def conclude(self) -> str:
        assert self.stops, "both engines run on"
        if "records are refused" in str(self.stops[0]):
            return "refused: at a later start, since the records are mixed"
        assert re.search("back in time|rolled back", str(self.stops[0])), self.stops
        return "halts the voter at fault: " + ("both engines" if self.stops[1:] else "one engine")
