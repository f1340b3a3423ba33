"""Two faults at once: does the remedy for one of them do harm beside the other?

A seed combines a kind of disks with a trouble, and ``just simulate two-faults --seeds 32`` plays
each pair once. Callers with mixed deadlines share the product's client, which also reads and holds
a lease. Ticks and timeouts are the product's defaults.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import product
from random import Random
from typing import Final, NamedTuple

import anyio

from tests.simulator.administered import Admin, AdministeredVoter
from tests.simulator.observer import Violation
from tests.simulator.options import Options
from tests.simulator.tenant import Tenant, Told
from tests.simulator.voter import Voter
from tests.simulator.world import FOR_EVER_US, TENANTS_FROM, World
from trex_paxos.client import Client
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.cluster import TimingConfig
from trex_paxos.core.paxos.vote_gate import UNSYNCED_BYTES_MAX
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import VoterRequest

TIMING: Final = TimingConfig()
SYNCS_S: Final = {"quick": 0.0, "one-slow": 0.0, "slow": 0.8, "very-slow": 1.8}
"""The kinds of disks, with the time of a sync at most of the voters."""
TROUBLES: Final = (
    "none",
    "leader_stalls",
    "backlog",
    "follower_stalls",
    "all_stall",
    "leader_dies",
    "remove_healthy",
    "remove_stalled",
)
PAIRS: Final = list(product(SYNCS_S, TROUBLES))
CALL_EVERY_S: Final = 0.2
IMPATIENT_SHARE: Final = 0.1
LEASE_MS: Final = 5_000
TROUBLE_S: Final = 12
READ_S_MAX: Final = 1.3
ELECTION_S_MAX: Final = 6
"""With quick disks. The back-off after failed elections takes up to 4.5 s."""
ELECTION_SYNCS_MAX: Final = 9
"""After a stall: two syncs that had waited, a test, a wait of three, and three for the election."""
CHANGE_S_MAX: Final = 60
BACKLOG_BYTES: Final = 30_000
"""The writes of some seconds."""


class Call(NamedTuple):
    """A call that has ended."""

    took_s: float
    is_answered: bool


class Callers(Tenant):
    """One program with patient and impatient writers, a reader and a lease."""

    def __init__(self, world: World, patience_s: float) -> None:
        super().__init__(world, TENANTS_FROM)
        self.patience_s = patience_s
        self.ended: dict[str, list[Call]] = {"patient": [], "impatient": [], "read": []}
        self.has_lost_lease = False
        self.writes = True

    async def _live(self) -> None:
        self.driver = driver = Told(self)
        keeper, rng = LeaseKeeper(driver), self.world.rng
        async with driver.opened(keeper.run):
            client = Client(driver, keeper)
            write, read = partial(client.put, "k", "v"), partial(client.get, "other")
            lease = client.lease(LEASE_MS, deadline_s=TROUBLE_S)
            async with lease as held, anyio.create_task_group() as calls:
                while not self.stopping:
                    calls.start_soon(self._call, "read", read, 2 * READ_S_MAX)
                    if self.writes:
                        calls.start_soon(self._call, "patient", write, self.patience_s)
                    if self.writes and rng.random() < IMPATIENT_SHARE:
                        calls.start_soon(self._call, "impatient", write, rng.uniform(0.1, 1.5))
                    await anyio.sleep(CALL_EVERY_S)
                    self.has_lost_lease |= not held.held

    async def _call(
        self, kind: str, call: Callable[..., Awaitable[object]], deadline_s: float
    ) -> None:
        began_us, is_answered = self.world.now, True
        try:
            await call(deadline_s=deadline_s)
        except TrexError:
            is_answered = False
        self.answered += is_answered and kind == "patient"
        self.ended[kind].append(Call((self.world.now - began_us) / 1e6, is_answered))


class TwoFaultsWorld(World):
    """The world of one seed, which chooses the pair and its details."""

    def __init__(self, seed: int) -> None:
        self._disks, self._trouble = PAIRS[seed % len(PAIRS)]
        self.name = f"{self._disks} disks, {self._trouble}"
        rng = Random(f"two faults {seed}")
        options = Options(
            voters=5 if self._disks == "one-slow" else rng.choice((3, 3, 5)),
            listeners=0,
            clients=0,
            heartbeat_ticks=TIMING.heartbeat_ticks,
            election_ticks_min=TIMING.election_ticks_min,
            election_ticks_max=TIMING.election_ticks_max,
            retry_ticks=4,
            delay_span_us=rng.choice((100, 6_000)),
            duplication=rng.choice((0.0, 0.1)),
            sync_span_us=rng.choice((100, 15_000)),
            holds_records=True,
            unsynced_bytes_max=BACKLOG_BYTES if self._trouble == "backlog" else UNSYNCED_BYTES_MAX,
            segment_bytes=1 << 18,
        )
        super().__init__(seed, options, voter_type=AdministeredVoter)
        self.missed: dict[str, str] = {}
        """What went worse than the pair allows. The run goes on, to its last check of safety."""
        self._sync_s = SYNCS_S[self._disks]
        # A write waits for the sync that is running, and then for its own.
        self._callers = Callers(self, patience_s=max(2, 2 * self._sync_s + 0.5))
        self.tenants.append(self._callers)
        self.clients.append(self._callers)

    def _tick(self) -> int:
        return TIMING.tick_ms * 1000

    def whereabouts(self) -> str:
        """Also names the pair."""
        return f"{self.name}, {super().whereabouts()}"

    def restart_later(self, voter: Voter) -> None:
        """Only the healing starts a voter again."""

    def run_safety(self) -> None:
        """A calm start, then the slow disks, and then the trouble, which has its own judges."""
        if not self._wait(TROUBLE_S, lambda: self._callers.answered >= 3):
            raise Violation(f"nothing is written even without a fault: {self.describe()}")
        leader = self.leader()
        others = [voter for voter in self.voters.values() if voter is not leader]
        self.rng.shuffle(others)
        if self._disks == "one-slow":  # the voter that is first in turn to lead
            self.voters[leader.address % len(self.voters) + 1].slow_us = 900_000
        for voter in self.voters.values():
            voter.slow_us += round(self._sync_s * 1e6)
            self._wait(self._sync_s / len(self.voters))  # real disks do not finish in step
        self._wait(2 * self._sync_s + self.random())
        getattr(self, f"_{self._trouble}")(leader, others)
        self._callers.writes = True

    def _maybe_rest(self) -> None:
        """Half of the time the writers pause, so that no sync shows a stall."""
        if self.random() < 0.5:
            self._callers.writes = False
            self._wait(1 + 4 * self._sync_s)

    def _wait(self, time_s: float, holds: Callable[[], object] = lambda: False) -> bool:
        """Let up to ``time_s`` pass. Returns True as soon as the condition holds."""
        until_us = self.now + time_s * 1e6
        while self.now < until_us and not holds():
            self.turn()
        return bool(holds())

    # --- the troubles -----------------------------------------------------------------------

    def _none(self, _leader: Voter, _others: list[Voter]) -> None:
        self._expect_service()

    def _leader_stalls(self, leader: Voter, _others: list[Voter]) -> None:
        leader.stalled_until = FOR_EVER_US
        self._expect_service()
        if not self._sync_s:
            self._expect("hand-over", self.leader() is not leader, "a stalled leader stays")

    def _backlog(self, leader: Voter, _others: list[Voter]) -> None:
        """The stalled leader soon proposes nothing, so it must go even among slow disks."""
        leader.stalled_until = FOR_EVER_US
        has_left = self._wait(2 * TROUBLE_S, lambda: self.leader() is not leader)
        self._expect("hand-over", has_left, "a leader with a backlog stays")
        self._expect_election(ELECTION_SYNCS_MAX)

    def _follower_stalls(self, _leader: Voter, others: list[Voter]) -> None:
        others[0].stalled_until = FOR_EVER_US
        self._expect_service()

    def _all_stall(self, leader: Voter, others: list[Voter]) -> None:
        """The leader is lost during the stall. Then only a majority of the disks returns."""
        self._maybe_rest()
        for voter in (leader, *others):
            voter.stalled_until = FOR_EVER_US
        leader.paused_until = self.now + 2_000_000
        self._wait(TROUBLE_S)
        returning = [leader, *others]
        if self.random() < 0.5:  # the worst case: all have given way to one that stays stalled
            returning.remove(max(returning, key=lambda voter: voter.state.promised))
        for voter in self.rng.sample(returning, len(self.voters) // 2 + 1):
            self._wait(self.random())
            voter.stalled_until = 0
        self._expect_election(ELECTION_SYNCS_MAX)

    def _leader_dies(self, leader: Voter, _others: list[Voter]) -> None:
        leader.crash()
        self._expect_election(syncs=3)

    def _remove_healthy(self, leader: AdministeredVoter, others: list[Voter]) -> None:
        """The working disks would be no majority of the voters that stay."""
        self._maybe_rest()
        for voter in self.rng.sample([leader, *others[1:]], len(self.voters) // 2):
            voter.stalled_until = FOR_EVER_US
        self._remove(leader, others[0])

    def _remove_stalled(self, leader: AdministeredVoter, others: list[Voter]) -> None:
        others[0].stalled_until = FOR_EVER_US
        told = self._remove(leader, others[0]).told
        is_removed = others[0].address not in leader.state.eras.now.voters
        self._expect("removal", is_removed, f"a stalled voter stays. The admin is told {told}")

    def _remove(self, leader: AdministeredVoter, voter: Voter) -> Admin:
        """Whether the leader agrees or refuses, writes must go on afterwards."""
        self._wait(3 * self.random())
        admin, callers = Admin(), self._callers
        request = VoterRequest(1, leader.state.eras.now.slot, (), (voter.address,), ())
        leader.reconfiguration.take(admin, request)
        self._wait(CHANGE_S_MAX, lambda: admin.told)
        callers.writes = True
        goal = callers.answered + 10
        goes_on = self._wait(TROUBLE_S + 10 * self._sync_s, lambda: callers.answered >= goal)
        self._expect("change", goes_on, "a change of voters has stopped the writes")
        return admin

    # --- the judges -------------------------------------------------------------------------

    def _expect_service(self) -> None:
        """The leader and a majority of the disks work, so no caller may notice the trouble."""
        self._wait(TROUBLE_S)
        ended = self._callers.ended
        self._expect("lease", not self._callers.has_lost_lease, "the lease is lost")
        read_s = max(call.took_s for call in ended["read"])
        self._expect("reads", read_s <= READ_S_MAX, f"a read has taken {read_s:.1f} s")
        failed = sum(not call.is_answered for call in ended["patient"])
        self._expect("writes", not failed, f"{failed} patient writes have failed")

    def _expect_election(self, syncs: int) -> None:
        limit_s = ELECTION_S_MAX + syncs * max(each.slow_us for each in self.voters.values()) / 1e6
        is_elected = self._wait(limit_s, self.leader)
        self._expect("election", is_elected, f"a majority has no leader after {limit_s:.0f} s")

    def _expect(self, figure: str, holds: bool, otherwise: str) -> None:
        if not holds:
            self.missed[figure] = f"{self.name}: {otherwise}: {self.describe()}"
