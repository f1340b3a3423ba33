"""A crowd of listeners around five voters, what goes wrong with it, and what is measured."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import asdict, dataclass
from itertools import accumulate
from statistics import median
from typing import Any

from tests.simulator.crowd.listener import Listener
from tests.simulator.crowd.network import HOP_MS, RESEND_MS, Clock
from tests.simulator.crowd.outages import OUTAGES, TIMING, begin_outage
from tests.simulator.crowd.voters import FIRST_LEADER, SEALED_BYTES, Voter
from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.cluster import StreamConfig
from trex_paxos.core.stream import learner
from trex_paxos.core.stream.freshness import ListenerFreshness
from trex_paxos.core.stream.roster import Roster, mean_interval_ms
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    RUN_SLOTS_MAX,
    SNAPSHOT_SLOTS,
    CatchupEntries,
    RepairRequest,
    SignedTip,
    StreamRun,
    StreamTip,
)
from trex_paxos.listeners.source.mode import ModeSelector
from trex_paxos.runtime.net.fanout import FOLLOW_LEASE_S
from trex_paxos.voters.server.publisher import REPORTS_HEARD_PER_S

WAYS = ("multicast", "unicast")
SCENARIOS = {
    "loss": "1 % loss",
    "datagram": "one datagram lost for all",
    "switch": "a third cut off for 5 s",
    "start": "all start at once",
    "relays": "a tenth of the relays die",
}
MORE_SCENARIOS = {
    "calm": "nothing goes wrong",
    "repair": "one datagram and its first repairs lost for all",
    "opened": "the firewalls between listeners open",
    **OUTAGES,
}
MEASURES = (
    "requests",
    "reports",
    "connects",
    "handshakes",
    "handshakes_in_vain",
    "follows",
    "catchups",
    "refused",
    "repair.sent",
    "bytes_in",
    "bytes_out",
)
FAULT_MS = 1000
"""How long after the start of the measurement the fault comes."""
SWITCH_MS = 5000
LOOK_MS = 100
"""How often the ages of all rings are read."""
ALIKE_MAX = 3
"""Of equal repair requests in one millisecond, listeners hear this many. Voters get them all."""


@dataclass(frozen=True)
class Options:
    """One run. It lasts ``seconds``, and then until every listener is up to date and has the
    stream, or until ``seconds_max``."""

    listeners: int
    way: str
    scenario: str
    seed: int = 1
    voters: int = 5
    rate: float = 10
    value_bytes: int = 200
    seconds: float = 10
    seconds_max: float = 120
    loss: float = 0.01
    history: int = SNAPSHOT_SLOTS + 100
    snapshot_bytes: int = 256 << 10
    start_s: float = 1
    closed: float = 0


class Crowd:
    """The world of one run."""

    cluster_id = bytes(16)
    stream = StreamConfig("239.255.0.1", 7000)

    def __init__(self, options: Options) -> None:
        self.options = options
        self.multicast = options.way == "multicast"
        self.chance = random.Random(options.seed)
        self.clock = Clock()
        self._value = b"\x97\x01".ljust(options.value_bytes, b"v")
        self.values = [self._value] * options.history
        start = chain_start(self.cluster_id)
        self.chains = [start, *chain_run(start, 1, tuple(self.values))]
        self.tip = options.history
        self.roster = Roster()
        """That of every voter and archive, and by multicast of every listener."""
        self.known = 0
        """How many listeners the leader has said that it expects."""
        self.voter_ids = tuple(range(1, options.voters + 1))
        self.voters = [Voter(self, each) for each in self.voter_ids]
        self.listeners = [Listener(self, each) for each in range(options.listeners)]
        for each in self.listeners[: round(options.closed * options.listeners)]:
            each.is_closed = True
        self.nodes = {each.instance: each for each in (*self.voters, *self.listeners)}
        self.places = {each.place: each for each in self.nodes.values()}
        self.state = learner.first_state(self.cluster_id, self.tip, self.chains[-1])
        """The learner of all listeners that are in step."""
        self.freshness = ListenerFreshness(TIMING, 0)
        """Their age."""
        self.mode = ModeSelector("auto", 0)
        """Tells whether multicast arrives at the listeners that the network reaches."""
        self.leader: Voter | None = self.nodes[FIRST_LEADER]
        self.majority_ms = 0.0
        """From when on a majority of the voters can be reached."""
        self.behind: dict[Listener, None] = {}
        """The listeners that have their own learner."""
        self.hearing: dict[Listener, None] = {}
        """Those of them that are given each datagram."""
        self._config = learner.LearnerConfig("all", self.voter_ids, silence_ms=1 << 40)
        self._reports = TokenBucket(REPORTS_HEARD_PER_S, REPORTS_HEARD_PER_S)
        self._loss = 0.0
        self._lost: tuple[int, float] = (0, 0.0)
        """The slot that nobody receives, and until when."""
        self._heartbeats: dict[int, StreamTip] = {}
        self._alike: Counter[tuple[int, int, int]] = Counter()
        self._fixed_ms: dict[int, float] = {}
        self._had_ms: dict[int, float] = {}
        self._depth = self._depth_max = 0
        self._began_ms = self._oldest_ms = 0.0

    # --- the log ----------------------------------------------------------------------------

    def _commit(self) -> None:
        self.clock.after(1000 / self.options.rate, self._commit)
        if self.leader is None:
            return
        self.tip += 1
        run = FixedRun(
            self.tip,
            self.chains[-1],
            (self._value,),
            chain_run(self.chains[-1], self.tip, (self._value,)),
        )
        self.values.append(self._value)
        self.chains += run.chains
        self._fixed_ms[self.tip] = self.clock.now
        for voter in self.voters:
            if voter.lost_ms is None:
                voter.publisher.fixed(run, NO_BALLOT, voter is self.leader)
        self.leader.pump()

    def signed(self, slot: int) -> SignedTip:
        return SignedTip(slot, self.chains[slot], NO_BALLOT, FIRST_LEADER, b"")

    def entries(self, first: int, tip: int, bytes_max: int) -> CatchupEntries:
        slots = max(1, min(RUN_SLOTS_MAX, bytes_max // len(self._value)))
        last = min(tip, first + slots - 1)
        values = tuple(self.values[first - 1 : last])
        before = self.chains[min(first - 1, tip)]
        return CatchupEntries(first, before, values, self.signed(last), self.signed(tip))

    def since(self, first: int) -> list[tuple[int, StreamRun | StreamTip]]:
        """What the leader has sent from slot ``first`` on as one run, and all heartbeats."""
        last = self.state.slot
        values = tuple(self.values[first - 1 : last])
        run = StreamRun(NO_BALLOT, first, self.chains[first - 1], values, last, self.chains[last])
        return [(self.leader.id, run), *self._heartbeats.items()]

    def delivered(self, run: FixedRun, depth: int) -> None:
        assert run.chains[-1] == self.chains[run.last], "a listener delivers only the log"
        self._had(max(run.first, self.options.history), self.clock.now + depth * HOP_MS)

    def _had(self, slot: int, at_ms: float) -> None:
        if at_ms > self._had_ms.get(slot, 0):
            self._had_ms[slot] = at_ms

    # --- datagrams --------------------------------------------------------------------------

    def send(self, sender: int, message: StreamRun | StreamTip, size: int) -> None:
        for voter in self.voters:
            if not sender or voter.carries(self.nodes[sender]):
                voter.count("bytes_out", size * len(voter.followers))
        self.clock.after(HOP_MS, self._arrive, sender, message)

    def _arrive(self, sender: int, message: StreamRun | StreamTip) -> None:
        missing: set[Listener] = set()
        loss = self._loss if self.multicast else 0
        if isinstance(message, StreamRun):
            if message.first == self._lost[0] and self.clock.now < self._lost[1]:
                missing = set(self.listeners)
            elif loss and not message.repair:
                missing = {each for each in self.listeners if self.chance.random() < loss}
                loss = 0
            if not message.repair:
                self._had(message.first, self.clock.now + self._slowest_ms())
                for each in self.listeners if missing else ():
                    if each in missing and each.up:
                        each.fall_out()
        else:
            self._heartbeats[sender] = message
            self._all_hear_tip(sender, message)
            if message.leading:
                self.known = message.digest.listeners.expected
        self._all_learn(learner.StreamIn(sender, message, int(self.clock.now)))
        for each in list(self.hearing):
            if each not in missing and not (loss and self.chance.random() < loss):
                each.receive(sender, message)

    def _all_hear_tip(self, sender: int, tip: StreamTip) -> None:
        now_ms = int(self.clock.now)
        if self.multicast and self.freshness.multicast_counts(tip, now_ms):
            self.mode.heard(self.clock.now / 1000, leader=True)
            self.clock.at(self.mode.lost_s * 1000 + 1, self._miss_multicast, self.mode.lost_s)
        self.freshness.hear_tip(sender, tip, now_ms)

    def _miss_multicast(self, lost_s: float) -> None:
        if lost_s == self.mode.lost_s:
            for each in self.listeners:
                each.lose_multicast()

    @property
    def has_multicast(self) -> bool:
        return self.mode.arrives(self.clock.now / 1000)

    def _all_learn(self, event: learner.LearnerEvent) -> None:
        self.state, _ = learner.learn(self._config, self.state, event)
        self.freshness.reached(self.state.slot)

    def _slowest_ms(self) -> float:
        """How long a datagram takes through the tree. TCP turns a loss into a delay."""
        if self.multicast or not self._loss:
            return self._depth * HOP_MS
        slowest, nodes = 0.0, [(each, 0.0) for each in self.voters]
        for node, delay_ms in nodes:
            slowest = max(slowest, delay_ms)
            for each in node.followers:
                hop_ms, resend_ms = HOP_MS, RESEND_MS
                while self.chance.random() < self._loss:
                    hop_ms, resend_ms = hop_ms + resend_ms, 2 * resend_ms
                nodes.append((each, delay_ms + hop_ms))
        return slowest

    def request(self, request: RepairRequest) -> None:
        self._reach_voters("requests", request)
        self.clock.after(HOP_MS, self._requested, request)

    def _requested(self, request: RepairRequest) -> None:
        if self.chance.random() >= self._loss:
            self.nodes[request.responder].repair(request)
        key = (int(self.clock.now), request.first, request.last)
        self._alike[key] += 1
        for each in list(self.hearing) if self._alike[key] <= ALIKE_MAX else ():
            if each.state.gap is not None and self.chance.random() >= self._loss:
                each.learn(learner.RepairHeard(request, each.now_ms))

    def report(self, listener: Listener) -> None:
        report, now_s, node = listener.report(), self.clock.now / 1000, listener
        while not self.multicast and isinstance(node, Listener):
            if node.parent is None or not node.passed_on.take(1, now_s):
                return
            node = node.parent
            if isinstance(node, Listener):
                node.pass_on(report)
        self._reach_voters("reports", report)
        if node is not listener and (node.is_isolated or not node.passed_on.take(1, now_s)):
            return
        if self._reports.take(1, now_s):
            self.roster.heard(report, int(self.clock.now))
            if self.multicast:
                able = report.ready and not report.behind_ms
                self._all_learn(learner.HelperHeard(report.instance, able, int(self.clock.now)))

    def _reach_voters(self, name: str, message: object) -> None:
        size = SEALED_BYTES + len(encode_body(message))
        for voter in self.voters:
            voter.count(name)
            voter.count("bytes_in", size)

    # --- the run ----------------------------------------------------------------------------

    def _warm_up(self) -> None:
        """Let all listeners join one by one, and report until their schedules are mixed."""
        for each in self.listeners:
            each.up = each.fed = True
            if not self.multicast:
                each.settle()
            self.roster.heard(each.report(), 0)
        self.known = self.roster.size(0)
        interval_ms = mean_interval_ms(self.known)
        for each in self.listeners:
            self.clock.at(self.chance.random() * interval_ms, each.begin_reports)
        self.clock.run(2.5 * interval_ms)

    def _fail(self) -> None:
        options, listeners = self.options, self.listeners
        match options.scenario:
            case "loss":
                self._loss = options.loss
            case "datagram":
                self._lost = (self.tip + 1, self._next_commit_ms() + 1.5 * HOP_MS)
            case "repair":
                self._lost = (self.tip + 1, self._next_commit_ms() + 130)
            case "switch":
                cut = self.chance.sample(listeners, len(listeners) // 3)
                self._cut(cut)
                self.clock.after(SWITCH_MS, self._mend, cut)
            case "start":
                for each in listeners:
                    self.clock.after(self.chance.random() * options.start_s * 1000, each.start)
            case "opened":
                for each in listeners:
                    each.is_closed = False
            case "relays":
                self._kill()
            case outage if outage in OUTAGES:
                begin_outage(self)

    def _next_commit_ms(self) -> float:
        return self._fixed_ms[self.tip] + 1000 / self.options.rate

    def _cut(self, listeners: list[Listener]) -> None:
        for each in listeners:
            each.up = False
        for each in listeners:
            each.feed(False)
            if self.multicast:
                each.lose_multicast()

    def _mend(self, listeners: list[Listener]) -> None:
        for each in listeners:
            each.up = True
            if self.multicast:
                each.feed(True)

    def _kill(self) -> None:
        """Their machines die, so nothing closes their connections. By multicast every listener is
        a relay, of repairs; these are asked for only if something is lost."""
        relays = [each for each in self.listeners if each.followers] or self.listeners
        dead = self.chance.sample(relays, max(1, len(relays) // 10))
        self._cut(dead)
        for each in dead:
            each.dead = True
            del self.behind[each]
            if each.parent is not None:
                self.clock.after(FOLLOW_LEASE_S * 1000, each.expire, each.parent)
        if self.multicast:
            self._loss = self.options.loss

    def _stragglers(self) -> list[Listener]:
        """The listeners that lack the stream, or a slot of more than a second ago."""
        old = self.tip - self.options.rate - 1
        return [each for each in self.behind if not each.hears_leader or each.state.slot < old]

    def _read_ages(self) -> None:
        """Keep the highest age of any ring. The time without a majority does not count."""
        self.clock.after(LOOK_MS, self._read_ages)
        reachable_ms = self.clock.now - self.majority_ms
        if reachable_ms > self._oldest_ms:
            now_ms = int(self.clock.now)
            age_ms = max(each.freshness.age_ms(now_ms) for each in (self, *self.behind))
            self._oldest_ms = max(self._oldest_ms, min(age_ms, reachable_ms))

    def run(self) -> dict[str, Any]:
        options, clock = self.options, self.clock
        if options.scenario != "start":
            self._warm_up()
        self._began_ms = began = clock.now
        for voter in self.voters:
            voter.meter.tenths.clear()
            first = max(0, self.tip - 4096)
            voter.publisher.reset(first, self.chains[first])
            if values := tuple(self.values[first:]):
                run = FixedRun(
                    first + 1, self.chains[first], values, tuple(self.chains[first + 1 :])
                )
                voter.publisher.fixed(run, NO_BALLOT, False)
            clock.after(voter.id, voter.begin_beats)
        clock.after(37, self._commit)
        clock.after(FAULT_MS, self._fail)
        clock.after(FAULT_MS, self._read_ages)
        least_ms = max(options.seconds * 1000, FAULT_MS + options.start_s * 1000)
        while (ms := clock.now - began) < least_ms or (
            self._stragglers() and ms < options.seconds_max * 1000
        ):
            if not self.multicast:
                self._depth = max(each.depth for each in self.listeners if not each.dead)
                self._depth_max = max(self._depth_max, self._depth)
            clock.run(clock.now + 1000)
        return self._result()

    def _result(self) -> dict[str, Any]:
        options = self.options
        for each in self._stragglers():
            self._had(max(each.state.slot + 1, options.history), self.clock.now)
        self._fixed_ms[options.history] = self._began_ms + FAULT_MS
        slots = range(options.history, self.tip + 1)
        had = accumulate((self._had_ms.get(slot, 0) for slot in slots), max)
        since_ms = self._began_ms + (FAULT_MS if options.scenario == "start" else 0)
        waits = [
            max(0, at - max(self._fixed_ms[slot], since_ms))
            for slot, at in zip(slots, had, strict=True)
        ]
        meters = [each.meter for each in self.voters]
        live = [each for each in self.listeners if not each.dead]
        return {
            **asdict(options),
            "simulated_s": round((self.clock.now - self._began_ms) / 1000),
            "starved": len(self._stragglers()),
            "overflow": [each.overflow for each in self.voters],
            "listed": self.roster.size(int(self.clock.now)),
            "depth": max(self._depth_max, *(each.depth for each in live)) * (not self.multicast),
            "last_ms": {"median": round(median(waits), 1), "max": round(max(waits), 1)},
            "oldest_ms": round(self._oldest_ms),
            "all_voters": {name: sum(each.total(name) for each in meters) for name in MEASURES},
            "total": {name: max(each.total(name) for each in meters) for name in MEASURES},
            "worst_second": {
                name: max(each.worst_second(name) for each in meters) for name in MEASURES
            },
        }


def simulate(options: Options) -> dict[str, Any]:
    """The figures of one run. ``total`` and ``worst_second`` are those of the busiest voter with
    its archive. ``last_ms`` is the time from a commit until the last listener has its slot.
    ``oldest_ms`` is the highest age of a ring, counted from the return of a majority at most."""
    return Crowd(options).run()
