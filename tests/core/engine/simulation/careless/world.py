"""What the worlds of all mistakes share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Request
from tests.core.engine.simulation.ledger import FAILS, after
from tests.core.engine.simulation.options import Options
from tests.core.engine.simulation.world import CLUSTER, World
from trex_paxos.core.engine.messages import ReadSlot, open_envelope
from trex_paxos.core.wire.frames import Frame, FrameError, Identity
from trex_paxos.engine import EngineFailedError, EngineStatus, EngineStorageError, TooOld

NOT_MADE = "the run gave no occasion for the mistake"


class Over(Exception):  # noqa: N818 - not an error
    """Ends a run whose outcome is known, since the engine promises nothing for the rest."""


def has_halted(status: EngineStatus) -> bool:
    return "has halted" in status.why_no_leader


class WatchedHost(Host):
    """A host that tells its world what it sends and receives, and when its engine stops."""

    is_stopped = False

    def run(self) -> None:
        if not self.is_stopped:
            with self._watch():
                super().run()

    def check_status(self) -> None:
        with self._watch():
            self._take_work()
            if not has_halted(self.engine.status()):  # a halted engine answers nothing
                super().check_status()

    def deliver(self, data: bytes) -> None:
        Host.deliver(self._world.receiver(self), data)

    def _send(self, to: int, data: bytes) -> None:
        self._world.sends(self, data)
        super()._send(to, data)

    def _receive(self, data: bytes) -> None:
        self._world.receives(self, data)
        super()._receive(data)

    @contextmanager
    def _watch(self) -> Iterator[None]:
        try:
            yield
            if self.engine is not None:
                _ = self.engine.leader  # raises if the last call has stopped the engine
        except (EngineFailedError, EngineStorageError, TooOld) as error:
            self.engine, self.waiting, self.is_stopped = None, {}, True
            self._world.stopped(self, error)

    def opened(self, data: bytes) -> tuple[Frame, ReadSlot | None] | None:
        """The header and the notice of ``data``, unless the engine is going to ignore them."""
        if "is waiting for its storage" in self.engine.status().why_no_leader:
            return None
        try:
            return open_envelope(data, Identity(CLUSTER.bytes, self.voter))[:2]
        except FrameError:
            return None


class Bystander:
    """Stands for the judge where machines may differ. It only notes the commands."""

    def __init__(self) -> None:
        self.applied: dict[int, bytes] = {}

    def witness(self, slot: int, command: bytes, _before: bytes) -> None:
        self.applied[slot] = command

    def state_after_all(self, state: bytes, *, undo: bool) -> bytes:
        for _, command in sorted(self.applied.items()):
            if not (undo and command.startswith(FAILS)):
                state = after(state, command)
        return state

    def called(self, kind: str, _data: bytes) -> Request:
        return Request(kind)

    def check_history(self) -> None:
        pass

    def answered(self, _request: Request, _state: bytes, *, may_be_removed: bool) -> None:
        pass


class CarelessWorld(World):
    """The mistake concerns the voter ``culprit``. Unless a subclass says otherwise, no other voter
    may stop, each answer must be true, and the other voters must serve in the calm."""

    host_kind = WatchedHost
    has_deploys = False
    may_be_early = False

    def __init__(self, seed: int) -> None:
        random = Random(f"{type(self).__name__} {seed}")
        options = Options(10 * seed, random)  # such a seed has none of the special scenes
        options.voters, options.moments = max(3, options.voters), 1400
        options.change_rate = options.absence_rate = 0
        self.adjust(options)
        super().__init__(seed, options)
        self.culprit = random.randint(1, options.voters)
        self.mistake_at = random.randint(1, 900)
        self.is_made = False
        self.outcome = NOT_MADE
        self.stops: list[Exception] = []
        """The errors with which the culprit's engines have stopped."""

    def adjust(self, options: Options) -> None:
        """Change the options that the seed has drawn."""

    def make_mistake(self) -> bool:
        """Returns False if there is no occasion yet."""
        return True

    def conclude(self) -> str:
        """Judge the end of the calm, and name the outcome."""
        raise NotImplementedError

    def receiver(self, host: WatchedHost) -> WatchedHost:
        """Who gets a message to the address of ``host``."""
        return host

    def sends(self, host: WatchedHost, data: bytes) -> None:
        """Called before ``host`` sends ``data``."""

    def receives(self, host: WatchedHost, data: bytes) -> None:
        """Called before the engine of ``host`` gets ``data``."""

    def stopped(self, host: WatchedHost, error: Exception) -> None:
        assert self.is_made and host.voter == self.culprit, f"healthy {host.voter} stops: {error}"
        self.stops.append(error)

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        if not self.is_made:
            super().check_alarms(host, status)
        elif host.voter != self.culprit:
            assert not has_halted(status), f"healthy {host.voter} stops: {status.why_no_leader}"

    def check_outvoted(self, host: Host) -> None:
        if not isinstance(self.judge, Bystander):  # else the machines may differ
            super().check_outvoted(host)

    def compare_machines(self) -> None:
        if not self.is_made and not isinstance(self.judge, Bystander):  # else they may differ
            super().compare_machines()

    def run(self) -> None:
        try:
            super().run()
            if self.is_made:
                self.outcome = self.conclude()
        except Over as over:
            self.outcome = str(over)

    def _disturb_hosts(self) -> None:
        is_founded = bool(self.judge.applied)  # a founding needs all its disks
        if not self.is_made and self.now >= self.mistake_at and (is_founded or self.may_be_early):
            self.is_made = self.make_mistake()
        super()._disturb_hosts()

    def _voters(self) -> list[Host]:
        return [host for host in super()._voters() if not self.is_left_out(host)]

    def is_left_out(self, host: Host) -> bool:
        """True if ``host`` need not serve in the calm."""
        return self.is_made and host.voter == self.culprit

    def wait_for_report_of_differences(self) -> bool:
        """In the calm, each voter must name exactly those whose machine differs from its own.
        Returns True if there are some."""
        hosts = self._voters()

        def differing(host: Host) -> tuple[int, ...]:
            return tuple(each.voter for each in hosts if each.machine.state != host.machine.state)

        def is_reported() -> bool:
            statuses = [host.engine.status() for host in hosts]
            is_quiet = len({status.applied for status in statuses}) == 1
            named = [status.differs_from for status in statuses]
            return is_quiet and named == list(map(differing, hosts))

        self._wait_for("a true report of differences", is_reported)
        return any(map(differing, hosts))
