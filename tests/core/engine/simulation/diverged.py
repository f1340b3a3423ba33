"""A world in which some founders' code changes the state wrongly, in one slot.

Results show that only until all voters have stored the finding. From then on, the marks alone must
carry it through restarts, catch-up, and changes of the voters. A voter must reject requests if a
majority shares another state, and must answer them otherwise.
"""

from __future__ import annotations

from collections import Counter
from itertools import cycle
from random import Random

from tests.core.engine.simulation.careless.world import Bystander
from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Request, is_outvoted
from tests.core.engine.simulation.ledger import EMPTY, Ledger
from tests.core.engine.simulation.options import MOMENTS_PER_TICK, Options
from tests.core.engine.simulation.world import World
from trex_paxos.core.engine.node import PERIOD_TICKS
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import Engine, EngineStatus

SHOWING_BYTES = 23
"""The result of a command of this size shows the flaw. The first such command plants it."""
NOISE_BYTES = 4


class FlawedLedger(Ledger):
    """Has a ``flaw`` beside its state. Its code plants ``own_flaw``, unless that is 0."""

    flaw = own_flaw = 0
    world: DivergedWorld

    def apply(self, slot: int, command: bytes) -> bytes:
        result = super().apply(slot, command)
        if len(command) != SHOWING_BYTES:
            return result
        self.world.planted_slot = self.world.planted_slot or slot
        if slot == self.world.planted_slot:
            self.flaw = self.own_flaw
        return result + bytes([self.flaw])

    def snapshot(self) -> list[bytes]:
        # Unequal bytes of the first state would give a warning.
        has_noise = self.world.has_noise and self.state != EMPTY
        noise = self.world.random.randbytes(NOISE_BYTES) if has_noise else bytes(NOISE_BYTES)
        return [noise, bytes([self.flaw]), self.state * self._copies]

    def restore(self, data: bytes) -> None:
        self.flaw = data[NOISE_BYTES]
        self.state = data[NOISE_BYTES + 1 :][: len(self.state)]


class DivergedWorld(World):
    """``has_noise`` gives equal states unequal bytes. In some seeds, no code has a flaw."""

    def __init__(self, seed: int) -> None:
        random = Random(f"diverged {seed}")
        options = Options(10 * seed, random)  # such a seed has none of the special scenes
        options.voters, options.moments = random.choice((2, 3, 3, 3, 4, 5)), 2500
        options.founding, options.local_read_rate = "empty", 0
        options.change_rate = options.absence_rate = 0
        super().__init__(seed, options)
        self.has_noise = random.random() < 0.5
        self.planted_slot = 0
        self._planned = [random.choice((0, 0, 1, 1, 2)) for _ in range(options.voters)]
        self._flaws: dict[Host, int] = {}
        self._is_lawful = len(set(self._planned)) == 1
        self._is_stored = self._is_lawful
        """True once each voter has stored from whom it differs."""
        self._may_reject: set[Host] = set()
        """The hosts that were outvoted at some time, or have started with a stored finding."""
        self._change_rate = random.choice((0, 0.01, 0.02, 0.05))

    def new_judge(self) -> Bystander:
        return Bystander()

    def new_machine(self, host: Host) -> FlawedLedger:
        if self.now == 0:
            self._flaws[host] = self._planned[host.voter - 1]
        machine = FlawedLedger(host.judge.witness, self.options.state_bytes, undo=self.options.undo)
        machine.world = self
        machine.own_flaw = self._flaws.get(host, self._planned[0] if self._is_lawful else 0)
        return machine

    def try_changed_code(self, host: Host) -> None:
        """The code of a storage never changes here."""

    def new_engine(self, host: Host) -> Engine:
        marks = read_records(host.disk.load()).marks
        self.seen["start with marks"] += bool(marks.held)
        if marks.differing:
            self._may_reject.add(host)
        return super().new_engine(host)

    def compare_machines(self) -> None:
        """They may differ."""

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        if self._is_lawful:
            super().check_alarms(host, status)

    def _request(self, host: Host, kind: str, size: int = 0, *, fails: bool = False) -> Request:
        may_show = self._is_lawful or not (self._is_stored or self.is_healed)
        if may_show and not fails and self.chance(0.3):
            size = SHOWING_BYTES
        return super()._request(host, kind, size, fails=fails)

    def _differing(self, host: Host) -> tuple[int, ...]:
        flaw = host.machine.flaw
        return tuple(each.voter for each in self._voters() if each.machine.flaw != flaw)

    def _is_outvoted(self, host: Host) -> bool:
        flaws = Counter(each.machine.flaw for each in self._voters())
        ((flaw, count),) = flaws.most_common(1)
        return 2 * count > flaws.total() and flaw != host.machine.flaw

    def check_outvoted(self, host: Host) -> None:
        has_reason = host in self._may_reject or self._is_outvoted(host)
        assert has_reason, f"voter {host.voter} rejects a request without a reason"

    def _check_answers(self) -> None:
        hosts = [host for host in self._voters() for _ in range(2)]
        requests = list(map(self._request, hosts, cycle(("query", "command"))))
        self._wait_for_answers()
        for host, request in zip(hosts, requests, strict=True):
            assert is_outvoted(request) == self._is_outvoted(host), f"{host.voter}: {request}"
            self.seen["an outvoted voter rejects"] += is_outvoted(request)
            is_one_of_many = self._differing(host) and not any(map(self._is_outvoted, hosts))
            self.seen["no majority agrees, and all serve"] += bool(is_one_of_many)

    def _has_stored(self, host: Host) -> bool:
        differing = tuple(voter for voter, _ in read_records(host.disk.durable).marks.differing)
        return bool(differing) and differing == self._differing(host)

    def _disturb_hosts(self) -> None:
        self._may_reject.update(filter(self._is_outvoted, self._voters()))
        if not self._is_stored and self.now % 20 == 0:
            self._is_stored = all(map(self._has_stored, self._voters()))
        if self._is_stored:
            self.options.change_rate = self._change_rate
        super()._disturb_hosts()

    def _is_report_true(self) -> bool:
        for host in self._voters():
            named, differing = set(host.engine.status().differs_from), set(self._differing(host))
            if self._is_stored and named != differing:
                return False
            # A finding may be missed. And without equal bytes, nothing shows that a voter has
            # copied the state of one that had missed it.
            if not self.has_noise and not named <= differing:
                return False
        return True

    def _pass_periods(self, count: int) -> None:
        for _ in range(count * PERIOD_TICKS * MOMENTS_PER_TICK):
            self._pass_moment()

    def _check_rest(self) -> None:
        self._wait_for("a true report of differences", self._is_report_true)
        if self._is_stored:
            self._pass_periods(2)  # a voter that was just added has yet to report
            self._check_answers()
        for host in self.hosts.values():
            host.crash(1, cuts_power=False)
        self._wait_for("the starts", lambda: all(host.is_awake for host in self._voters()))
        if self._is_stored:
            self._check_answers()  # before any voter has heard from another
        self._pass_periods(3)
        self._wait_for("a true report after a restart of all", self._is_report_true)
        self.seen[self._outcome()] += 1

    def _outcome(self) -> str:
        if self._is_lawful:
            assert not self.seen["start with marks"], "a lawful machine has got a mark"
            return "lawful"
        if not self._is_stored:
            return "divergence not stored by all"
        noise = "unequal" if self.has_noise else "equal"
        lasts = any(map(self._differing, self._voters()))
        return f"divergence {'lasts' if lasts else 'has ended'}, with {noise} bytes"
