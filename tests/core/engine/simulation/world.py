"""One seed: requests under faults, and then a calm in which everything must come to its end."""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import count, product
from random import Random
from unittest.mock import patch
from uuid import UUID

from tests.core.engine.simulation.admin import IDS, Admin
from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Judge, Request, is_a, is_outvoted
from tests.core.engine.simulation.ledger import EMPTY, FAILS, NAME_BYTES, ChangedLedger, Ledger
from tests.core.engine.simulation.network import Network
from tests.core.engine.simulation.options import MOMENTS_PER_TICK, Options
from trex_paxos.core import sessions
from trex_paxos.core.engine import node, store
from trex_paxos.core.engine.results import REPLAY_DIFFERS, replay_differs
from trex_paxos.core.engine.saved import saved_state
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.engine import Engine, EngineStatus, first_records

PROGRESS_TICKS = 800
"""The time that engines get after the faults. It is below the core's own wait for a catch-up."""
CLUSTER = UUID(int=1)
IMPORTED = b"imported"
BACKUP_SLOT = 5 << 32
SAVE_MOMENTS = 97


class World:
    host_kind = Host
    moments_per_tick = MOMENTS_PER_TICK
    has_deploys = True
    """Whether the run has closes, strict starts, changed code and local reads."""

    def __init__(self, seed: int, options: Options | None = None) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.options = options or Options(seed, self.random)
        self.seen: Counter[str] = Counter()
        """How often each fault and each kind of answer has occurred."""
        self.now = 0
        self.is_healed = False
        self.judge = self.new_judge()
        self.network = Network(self.options, self.random, self.seen)
        self.hosts: dict[int, Host] = {}
        self.absent: Host | None = None
        """A host that is down until the calm, and misses all changes of the voters."""
        self._names = count()
        self._partition_until = 0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def install(self, voter: int, voters: Iterable[int], *, joining: bool) -> None:
        with patch("secrets.randbits", self.random.getrandbits):
            records = self.new_records(voter, voters, joining=joining)
        self.hosts[voter] = self.host_kind(self, voter, records)

    def new_judge(self) -> Judge:
        founding = self.options.founding
        state = EMPTY if founding == "empty" else IMPORTED
        return Judge(state, BACKUP_SLOT if founding == "backup" else 0, undo=self.options.undo)

    def new_records(self, voter: int, voters: Iterable[int], *, joining: bool) -> list[bytes]:
        state = None if joining else self.founding_state(IMPORTED)
        return first_records(CLUSTER, voter=voter, voters=voters, joining=joining, state=state)

    def founding_state(self, state: bytes) -> bytes | None:
        """What the founders pass as ``state=``, so that their machines begin with ``state``."""
        if self.options.founding == "empty":
            return None
        machine = Ledger(self.judge.witness, self.options.state_bytes, undo=False)
        machine.state = state
        if self.options.founding == "import":
            return b"".join(machine.snapshot())
        return saved_state(UUID(int=2).bytes, BACKUP_SLOT, machine.snapshot())

    def new_machine(self, host: Host) -> Ledger:
        return Ledger(host.judge.witness, self.options.state_bytes, undo=self.options.undo)

    def new_engine(self, host: Host) -> Engine:
        return Engine(
            host.machine, host.disk.load(), voter=host.voter, strict_replay=self.has_deploys
        )

    def try_changed_code(self, host: Host) -> None:
        """Before a start, try the records with a machine that changes some commands' results."""
        if not self.has_deploys or not self.options.close_share:
            return
        machine = ChangedLedger(self.options.state_bytes, undo=self.options.undo)
        warnings = Engine(machine, host.disk.load(), strict_replay=False).status().warnings
        assert not (host.has_closed and machine.slots), "a close has left commands to replay"
        reports = [each for each in warnings if each.startswith(REPLAY_DIFFERS)]
        if machine.changed and self.stores_checksums(host):
            assert reports, f"the changed results of {machine.changed} are not reported"
            assert reports[0].startswith(replay_differs(machine.changed)), reports
            self.seen["changed code reported"] += 1
        else:
            assert not reports, f"a false alarm: {reports}"

    def stores_checksums(self, _host: Host) -> bool:
        return True

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        assert "has halted" not in status.why_no_leader, f"a healthy voter halts: {status}"
        warnings = getattr(status, "warnings", ())  # 0.7.0 has none
        alarms = status.differs_from, status.snapshot_error, warnings
        assert not any(alarms), f"a false alarm: {status}"
        assert sum(status.dropped.values()) == host.bad_messages, f"a wrong count: {status}"

    def check_outvoted(self, host: Host) -> None:
        """Judge that ``host`` has rejected a request because a majority differs from it."""
        raise AssertionError(f"voter {host.voter} is outvoted, although no machine differs")

    def run(self) -> None:
        founders = range(1, self.options.voters + 1)
        self.seen[f"cluster of {len(founders)}"] += 1
        self.seen[f"founding: {self.options.founding}"] += 1
        for voter in founders:
            self.install(voter, founders, joining=False)
        self.admin = Admin(self)
        for _ in range(self.options.moments):
            self._make_requests()
            self._disturb_hosts()
            self._disturb_network()
            self._pass_moment()
        self._check_progress()
        self._check_rest()

    def _pass_moment(self) -> None:
        self.now += 1
        self.admin.run()
        for to, data in self.network.advance():
            if to in self.hosts:
                self.hosts[to].deliver(data)
        for host in self.hosts.values():
            if host is self.absent:
                continue
            if self.now == host.sleeps_until and host.is_awake:  # it may believe that it leads
                self._request(host, "query")
            host.run()
            if self.now % 40 == 0 and host.is_awake:
                host.check_status()
        self.judge.check_history()

    # --- requests ---------------------------------------------------------------------------

    def _make_requests(self) -> None:
        options, random = self.options, self.random
        if self.chance(options.change_rate):
            self.admin.begin()
        host = self._any_host()
        if not host.is_awake:
            return
        if self.chance(options.request_rate):
            kind = random.choice(("command", "query"))
            self._request(host, kind, self._any_size(), fails=self.chance(0.05))
        if self.now % SAVE_MOMENTS == 0 and hasattr(host.engine, "save_state"):  # not in 0.7.0
            host.expect(host.engine.save_state(), host.judge.called("save", b""))
        if self._can_deploy(host) and self.chance(options.local_read_rate):
            self._read_locally(host)
        if self.chance(0.002):
            for _ in range(1200 if options.is_large else 30):
                self._request(host, "command")
            if options.partition_rate:  # so the voter learns of its own commands by a snapshot
                self._cut(set(product(IDS, [host.voter])))
        if self.chance(options.hand_over_rate):
            number = host.engine.hand_over(random.choice((None, 7, *self.hosts)))
            host.expect(number, Request("hand-over"))
        if host.waiting and self.chance(options.give_up_rate):
            host.give_up(random.choice(list(host.waiting)))

    def _can_deploy(self, host: Host) -> bool:
        return self.has_deploys and host.is_awake and hasattr(host.engine, "close")  # not in 0.7.0

    def _read_locally(self, host: Host) -> None:
        other, status = self._any_host(), host.engine.status()
        at_least = other.engine.status().applied if other.is_awake else 0
        data = b"#%07d" % next(self._names)
        request = host.judge.called_locally(data, at_least)
        host.expect(host.engine.query(data, read="local", at_least=at_least), request)
        host.check_status()
        if not status.is_voting:
            assert request.answer and request.answer.error, "a voter without a vote answers"
        elif at_least <= status.applied:
            assert request.answer, "a local query waits for others"
        else:
            self.seen["local query waits for its slot"] += request.answer is None

    def _any_size(self) -> int:
        if self.options.is_large and self.chance(0.02 / self.options.request_rate):
            return COMMAND_BYTES_MAX + self.random.choice((-600_000, -50_000, 0, 1))
        return self.random.choice((NAME_BYTES, 20, 100))

    def _request(self, host: Host, kind: str, size: int = 0, *, fails: bool = False) -> Request:
        mark = FAILS if fails else b"#"
        data = (mark + b"%07d" % next(self._names)).ljust(size)
        request = host.judge.called(kind, data)
        call = host.engine.submit if kind == "command" else host.engine.query
        return host.expect(call(data), request)

    # --- faults -----------------------------------------------------------------------------

    def _any_host(self) -> Host:
        return self.random.choice(list(self.hosts.values()))

    def _victim(self) -> Host:
        """Any host, but most often a leader."""
        host = self._any_host()
        if host.is_awake and self.chance(0.4):
            return self.hosts.get(host.engine.leader, host)
        return host

    def _any_time(self) -> int:
        return self.random.randint(1, self.random.choice((5, 60, 250)))

    def _strikes(self, fault: str, rate: float) -> bool:
        strikes = self.chance(rate)
        self.seen[fault] += strikes
        return strikes

    def _disturb_hosts(self) -> None:
        options = self.options
        if self._strikes("crash", options.crash_rate):
            victim = self._victim()
            if self._can_deploy(victim) and self.chance(options.close_share):
                victim.close()
            else:
                victim.crash(self._any_time(), cuts_power=self.chance(0.5))
        for host in self.hosts.values():
            if self._strikes("crash in a write", options.write_crash_rate * host.disk.unsynced):
                host.crash(self.random.randint(1, 10), cuts_power=self.chance(0.5))
        if self._strikes("crash of all", options.blackout_rate):
            cuts_power = self.chance(0.7)
            for host in self.hosts.values():
                host.crash(self.random.randint(1, 20), cuts_power=cuts_power)
        may_leave = not self.absent and self.judge.applied and len(self.admin.voters) > 2
        if may_leave and self._strikes("long absence", options.absence_rate):
            self.absent = self._any_host()
            self.absent.crash(0, cuts_power=True)
        if self._strikes("pause", options.pause_rate):
            self._victim().sleeps_until = self.now + self._any_time()
        if self._strikes("hanging disk", options.pause_rate):
            self._victim().disk_hangs_until = self.now + self._any_time()

    def _disturb_network(self) -> None:
        network, host = self.network, self._any_host()
        if self._strikes("partition", self.options.partition_rate):
            side = {self._victim().voter for _ in range(self.random.randint(1, 2))}
            outward, inward = set(product(side, IDS - side)), set(product(IDS - side, side))
            some = {link for link in sorted(outward | inward) if self.chance(0.5)}
            self._cut(self.random.choice((outward | inward, outward, inward, some)))
        if self.now == self._partition_until:
            network.cuts = set()
        if self.chance(self.options.echo_rate):
            network.echo(host.voter, 1, "very late message")
        if host.is_awake and self.chance(0.01):
            self._deliver_bad_message(host)

    def _cut(self, links: set[tuple[int, int]]) -> None:
        self.network.cuts = links
        self._partition_until = self.now + self.random.randint(20, 300)

    def _deliver_bad_message(self, host: Host) -> None:
        meant = self._any_host()
        for data in map(bytearray, self.network.old_messages(meant.voter, 1)):
            if meant is host:
                data[self.random.randrange(len(data))] ^= 1 << self.random.randrange(8)
            self.seen["message damaged" if meant is host else "message misdirected"] += 1
            host.deliver_bad(bytes(data))

    # --- the calm ---------------------------------------------------------------------------

    def _voters(self) -> list[Host]:
        return [self.hosts[voter] for voter in sorted(self.admin.voters)]

    def _wait_for(self, what: str, is_reached: Callable[[], bool]) -> None:
        for _ in range(PROGRESS_TICKS * self.moments_per_tick):
            self._pass_moment()
            if is_reached():
                return
        self.compare_machines()
        views = "\n".join(str(host.engine and host.engine.status()) for host in self.hosts.values())
        raise AssertionError(f"no progress to {what}, with {self.admin.change}:\n{views}")

    def compare_machines(self) -> None:
        """For a run that is stuck, where a machine that differs could pass for a slow one."""
        for host in self.hosts.values():
            if host.engine is not None and host.machine.state != EMPTY:
                assert self.judge.knows(host.machine.state), f"machine {host.voter} differs"

    def _wait_for_answers(self) -> None:
        self._wait_for("all answers", lambda: not any(host.waiting for host in self._voters()))

    def _heal(self) -> None:
        self.is_healed = self.network.is_healed = True
        self.absent = None
        for host in self.hosts.values():
            host.sleeps_until = 0

    def _check_progress(self) -> None:
        self._heal()
        if self.has_deploys:
            self._wait_for(
                "the end of the closes", lambda: all(host.is_awake for host in self.hosts.values())
            )
        self._wait_for("the new voters", lambda: self.admin.change is None)
        self._wait_for_answers()
        # The query goes first, so that a voter which was removed and added again has heard of it.
        for kind in ("query", "command"):
            requests = [self._request(host, kind) for host in self._voters()]
            self._wait_for_answers()
            failed = [each for each in requests if each.answer.error and not is_outvoted(each)]
            assert not failed, f"in the calm: {failed}"

    def _check_rest(self) -> None:
        for _ in range(2 * node.PERIOD_TICKS * self.moments_per_tick):  # the engines compare hashes
            self._pass_moment()
        results = len(IDS) * (200 + 2 * sessions.SESSION_RESULT_BYTES_MAX)
        snapshot = self.options.state_bytes + results
        bound = snapshot + 3 * max(snapshot, store.SNAPSHOT_AFTER_BYTES)
        for host in self._voters():
            host.check_status()
            status = host.engine.status()
            assert status.is_voting and set(status.voters) == self.admin.voters, status
            assert host.machine.state == self.judge.state, f"a voter stays behind: {status}"
        for host in self._voters():
            assert host.disk.size <= bound, f"a storage has {host.disk.size} bytes, over {bound}"


def simulate(seed: int, kind: type[World] = World) -> World:
    """Run one seed. Raises ``AssertionError`` if an engine breaks a promise."""
    world = kind(seed)
    try:
        with world.options.limits_in_force():
            world.run()
    except Exception as error:
        if not (isinstance(error, AssertionError) or is_a(error, BaseTrexError)):
            raise
        raise AssertionError(f"seed {seed}, moment {world.now}: {error}") from error
    return world
