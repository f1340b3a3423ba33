"""Engines for a trial of ``tests.simulator.overload``: real limits, and diligent callers."""

from bisect import insort
from collections import Counter, deque
from math import inf
from random import Random

from tests.core.engine.simulation.admin import Admin
from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Request
from tests.core.engine.simulation.network import Network
from tests.core.engine.simulation.options import MOMENTS_PER_S, Options
from tests.core.engine.simulation.world import World
from tests.simulator.overload.lasting import LastingTrial
from tests.simulator.overload.scene import Scene
from tests.simulator.overload.trial import FILLER, TICK_S, Faults, Trial, Write

NEVER = 1 << 60


class CountingNetwork(Network):
    """Has a constant delay, and counts the copies of values. A link to a voter that is down or cut
    off carries nothing."""

    def __init__(self, world: World) -> None:
        super().__init__(world.options, world.random, world.seen)
        self.sent_fillers: Counter[int] = Counter()
        self._hosts = world.hosts

    def send(self, sender: int, to: int, data: bytes) -> None:
        if self._hosts[to].engine is not None and (sender, to) not in self.cuts:
            super().send(sender, to, data)

    def _fly(self, to: int, data: bytes, delay_max: int) -> None:
        self.sent_fillers[to] += data.count(FILLER)
        self._flying[self._now + delay_max].append((to, data))


class LoadedEngines(World):
    """A ``trial.Cluster``."""

    def __init__(self, scene: Scene) -> None:
        random = Random(f"engines {scene.seed}")
        options = Options(scene.seed, random)
        options.link_bytes_per_s, options.slow_voter = scene.link_bytes_per_s, 0
        options.delay = max(1, round(scene.delay_s * MOMENTS_PER_S))
        options.loss = options.repeats = options.echo_rate = 0
        options.diligence = options.disk_speed = 1
        options.keeps_order = True
        options.state_bytes = random.choice((0, scene.link_bytes_per_s // 2))
        super().__init__(scene.seed, options)
        self.network = CountingNetwork(self)
        self.sent_fillers = self.network.sent_fillers
        self._writes: list[tuple[Write, Request]] = []
        self._deadlines: deque[tuple[float, Host, int]] = deque()
        self._writes_at_leader = random.choice((False, True))
        self._writer: Host | None = None
        self._has_faults = False
        founders = range(1, scene.voters + 1)
        for voter in founders:
            self.install(voter, founders, joining=False)
        self.admin = Admin(self)

    def step(self) -> None:
        self._pass_moment()
        for write, request in self._writes:
            if request.answer and not request.is_given_up:
                write.answered_s = self.now_s()
        self._writes = [each for each in self._writes if not each[1].answer]
        while self._deadlines and self._deadlines[0][0] <= self.now_s():
            _, host, number = self._deadlines.popleft()
            if number in host.waiting:
                host.give_up(number)

    def now_s(self) -> float:
        return self.now / MOMENTS_PER_S

    def _awake(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.is_awake]

    def newest_leader(self) -> int:
        return next((each.voter for each in self._awake() if each.engine.leader == each.voter), 0)

    def elections(self) -> int:
        return max(host.engine.status().elections for host in self._awake())

    def committed(self) -> int:
        return len(self.judge.applied)

    def applied(self, voter: int) -> int:
        engine = self.hosts[voter].engine
        return 0 if engine is None else engine.status().applied

    def submit(self, write: Write) -> None:
        """One engine gets all commands. During faults, any may get the small ones, since that
        engine may be outside the majority."""
        host = self._writing_host()
        if self._has_faults and not write.value:
            host = self._any_host()
        if host.is_awake:
            data = b"#%07d" % next(self._names) + write.value
            request = self.judge.called("command", data)
            number = host.engine.submit(data, (write.ends_s - self.now_s()) / TICK_S)
            self._writes.append((write, host.expect(number, request)))
            if write.ends_s < inf:
                insort(self._deadlines, (write.ends_s, host, number), key=lambda each: each[0])

    def _writing_host(self) -> Host:
        """The leader or a follower that is not slow. It changes only if its engine has stopped."""
        leader = self.newest_leader()
        if leader and not (self._writer and self._writer.is_awake):
            slow = self.network.bandwidth.slow_voter
            followers = [each for each in self._awake() if each.voter not in (leader, slow)]
            at_leader = self._writes_at_leader or not followers
            self._writer = self.hosts[leader] if at_leader else followers[0]
        return self._writer or self.hosts[1]

    def slow_down(self, voter: int) -> None:
        self.network.bandwidth.slow_voter = voter
        self._writer = None

    def inject(self, faults: Faults) -> None:
        self._has_faults = faults != Faults(down=faults.down)
        self.network.cuts = faults.cuts
        self.options.loss = faults.loss
        for voter, host in self.hosts.items():
            if voter in faults.down:
                host.crash(0, cuts_power=True)
            host.sleeps_until = NEVER if voter in faults.down | faults.paused else 0
            host.disk_hangs_until = NEVER if voter in faults.hanging_disks else 0

    def finish(self, deadline_s: float) -> None:
        self.network.bandwidth.slow_voter = 0
        self.is_healed = self.network.is_healed = True
        hosts = self.hosts.values()
        while any(host.waiting or host.machine.state != self.judge.state for host in hosts):
            if self.now_s() >= deadline_s:
                self.compare_machines()
                raise AssertionError("no progress after healing")
            self.step()


def try_engines(scene: Scene, *, overloads: bool = True) -> Trial:
    """Play ``scene`` with engines."""
    return Trial(scene, LoadedEngines(scene)).run(overloads=overloads)


def overload_engines(scene: Scene) -> Trial:
    """Put engines on the links of ``scene`` through a lasting overload."""
    return LastingTrial(scene, LoadedEngines(scene)).overload()
