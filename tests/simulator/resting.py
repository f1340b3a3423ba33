"""A stream that mostly rests: the real schedule of tips and the real learner, in simulated time.

The leader commits short bursts, with long rests between them. The last datagram of each burst is
lost, and so are some of the tips after it. Only a tip can then tell the listener what it lacks.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from msgspec.structs import replace

from trex_paxos.core.chain import chain_run, chain_start
from trex_paxos.core.stream import learner
from trex_paxos.core.stream.tip_schedule import Standing, TipSchedule
from trex_paxos.core.wire.messages import (
    Ballot,
    CatchupEntries,
    SignedTip,
    StreamRun,
    StreamTip,
    VoterDigest,
)
from trex_paxos.voters.server.publisher import QUIET_TICKS

CLUSTER = b"c" * 16
BALLOT = Ballot(0, 1, 1)
LEADER, VOTERS = 1, (1, 2, 3)
TICK_MS = 20
VALUES = tuple(b"\x97\x01value-%d" % number for number in range(1, 501))
CHAINS = (chain_start(CLUSTER), *chain_run(chain_start(CLUSTER), 1, VALUES))
DIGEST = VoterDigest("leader", BALLOT, 0, 0, 0, 0, 0, 0, "1")


@dataclass
class Seen:
    """What the listener has seen."""

    repair_ms: list[int] = field(default_factory=list)
    """For each burst: the time from its last commit until the listener had that slot."""
    tips: int = 0
    catchups_ms: list[int] = field(default_factory=list)


class RestingStream:
    """Three voters and one listener. Time moves in ticks of the voters."""

    def __init__(self, seed: int, *, is_quiet: bool) -> None:
        self.chance = random.Random(seed)
        self.is_quiet = is_quiet
        self.seen = Seen()
        self.now_ms = self.slot = 0
        self.tips_to_lose = 0
        self.is_cut = False
        self._burst_end_ms: int | None = None
        self._schedules = {voter: TipSchedule() for voter in VOTERS}
        self._config = learner.LearnerConfig("one", VOTERS, seed=seed)
        self._state = learner.first_state(CLUSTER)
        self._wake_ms = 0

    def burst(self, tips_lost: int) -> None:
        """Commit a few slots, and lose the last of them and the leader's next tips."""
        for left in reversed(range(self.chance.randint(1, 4))):
            self.rest(TICK_MS)
            self.slot += 1
            self._burst_end_ms = self.now_ms + QUIET_TICKS * TICK_MS
            if left:
                self._take(learner.StreamIn(LEADER, self._run(self.slot), self.now_ms))
        self.tips_to_lose, committed_ms = tips_lost, self.now_ms
        while self._state.slot < self.slot:
            assert self.now_ms < committed_ms + 10_000, "the listener never got the last slot"
            self.rest(TICK_MS)
        self.seen.repair_ms.append(self.now_ms - committed_ms)

    def rest(self, for_ms: int) -> None:
        """Let time pass without a commit."""
        for _ in range(for_ms // TICK_MS):
            self.now_ms += TICK_MS
            if self._burst_end_ms is not None and self.now_ms >= self._burst_end_ms:
                self._schedules[LEADER].hurry()
            for voter, schedule in self._schedules.items():
                if self.now_ms >= schedule.due_ms:
                    self._tip(voter, schedule)
            if self.now_ms >= self._wake_ms:
                self._take(learner.TimeIs(self.now_ms))

    def _tip(self, voter: int, schedule: TipSchedule) -> None:
        leading = voter == LEADER
        standing = Standing(leading, BALLOT, self.slot)
        is_for_all = schedule.take(self.now_ms, standing, is_quiet=self.is_quiet)
        if leading:
            self._burst_end_ms = None
        if not is_for_all or self.is_cut:
            return
        if self.tips_to_lose:  # the followers' tips meanwhile are lost too
            self.tips_to_lose -= leading
            return
        self.seen.tips += 1
        digest = replace(DIGEST, pause_ms=schedule.pause_ms)
        tip = StreamTip(BALLOT, leading, self.slot, CHAINS[self.slot], digest)
        self._take(learner.StreamIn(voter, tip, self.now_ms))

    def _run(self, first: int, *, repair: bool = False) -> StreamRun:
        values = VALUES[first - 1 : self.slot]
        chain = CHAINS[self.slot]
        return StreamRun(BALLOT, first, CHAINS[first - 1], values, self.slot, chain, repair)

    def _take(self, event: learner.LearnerEvent) -> None:
        self._state, effects = learner.learn(self._config, self._state, event)
        self._wake_ms = effects.wake_ms or 0
        for request in effects.requests:
            repair = self._run(request.first, repair=True)
            self._take(learner.StreamIn(request.responder, repair, self.now_ms))
        for wanted in effects.catchup:
            self.seen.catchups_ms.append(self.now_ms)
            run, tip = self._run(wanted.first), SignedTip(self.slot, b"", BALLOT, LEADER, b"")
            answer = CatchupEntries(run.first, run.chain_before, run.values, tip, tip)
            self._take(learner.CatchupIn(wanted.helper, answer, self.now_ms))
