"""One part of a cluster is sick for a long time. Do writes, reads and a lease go on?

``just simulate sickness --seeds 100`` runs the scenes in turn. The product's client
writes and reads all the time, and holds a lease. Timeouts have as many ticks as the product's
defaults, so a second of the manual is 50 ticks here.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Final, NamedTuple

import anyio

from tests.simulator.observer import Violation
from tests.simulator.options import TICK_US, Options
from tests.simulator.tenant import Tenant, Told
from tests.simulator.voter import Voter
from tests.simulator.world import TENANTS_FROM, World
from trex_paxos.client import Client
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.paxos.vote_gate import UNSYNCED_BYTES_MAX
from trex_paxos.core.request_errors import TrexError

SECOND_US: Final = 50 * TICK_US
CALL_EVERY_US: Final = SECOND_US // 4
DEADLINE_US: Final = 5 * SECOND_US
TTL_US: Final = 10 * SECOND_US
SICK_US: Final = 16 * SECOND_US
"""Longer than a lease, and than two attempts to resign."""
LARGE_BYTES: Final = 20_000
"""Too large for datagrams."""


class User(Tenant):
    """A program that holds a lease, and begins a write and a read at a steady rate."""

    def __init__(self, world: World, value_bytes: int) -> None:
        super().__init__(world, TENANTS_FROM)
        self.value_bytes = value_bytes
        self.failed_us: dict[str, list[int]] = {"write": [], "read": []}
        """When the calls that have failed were begun."""
        self.has_lost_lease = False

    async def _live(self) -> None:
        self.driver = driver = Told(self)
        keeper = LeaseKeeper(driver)
        async with driver.opened(keeper.run):
            client = Client(driver, keeper)
            lease = client.lease(TTL_US // 1000, deadline_s=TTL_US / 1e6)
            async with lease as held, anyio.create_task_group() as calls:
                while not self.stopping:
                    calls.start_soon(self._call, "write", client.put, "k", "x" * self.value_bytes)
                    calls.start_soon(self._call, "read", client.get, "other")
                    await anyio.sleep(CALL_EVERY_US / 1e6)
                    self.has_lost_lease |= not held.held

    async def _call(self, kind: str, call: Callable[..., Awaitable[Any]], *arguments: str) -> None:
        began_us = self.world.now
        try:
            await call(*arguments, deadline_s=DEADLINE_US / 1e6)
        except TrexError:
            self.failed_us[kind].append(began_us)
        else:
            self.answered += kind == "write"


class Scene(NamedTuple):
    """``begin`` makes a part sick. Then the leader resigns for ``reason`` ("": it stays). Writes
    that are begun more than ``outage_us`` later must succeed."""

    begin: Callable[[SickWorld, Voter, list[Voter]], None]
    reason: str = ""
    outage_us: int = -1
    voters: tuple[int, ...] = (3, 5)
    bytes_per_s: int = 0


def _stall(world: SickWorld, *voters: Voter) -> None:
    for voter in voters:
        voter.stalled_until = world.now + SICK_US + world.rng.randrange(SECOND_US)


def _leader_disk(world: SickWorld, leader: Voter, _others: list[Voter]) -> None:
    _stall(world, leader)


def _follower_disk(world: SickWorld, _leader: Voter, others: list[Voter]) -> None:
    _stall(world, others[0])


def _two_disks(world: SickWorld, leader: Voter, others: list[Voter]) -> None:
    _stall(world, leader, others[0])


def _all_disks(world: SickWorld, leader: Voter, others: list[Voter]) -> None:
    _stall(world, leader, *others)


def _no_tcp(world: SickWorld, leader: Voter, others: list[Voter]) -> None:
    is_mutual = world.random() < 0.5
    for other in others:
        world.network.small_only.add((leader.address, other.address))
        if is_mutual:
            world.network.small_only.add((other.address, leader.address))


def _no_tcp_and_no_majority(world: SickWorld, leader: Voter, others: list[Voter]) -> None:
    _no_tcp(world, leader, others)
    for other in others[: len(others) // 2]:
        other.paused_until = world.now + SICK_US


def _lossy_leader(world: SickWorld, leader: Voter, others: list[Voter]) -> None:
    for other in others:
        world.network.lossy[leader.address, other.address] = 0.1


def _slow_leader(world: SickWorld, leader: Voter, _others: list[Voter]) -> None:
    assert world.network.bandwidth is not None
    world.network.bandwidth.slow_down(leader.address)


ALWAYS: Final = 2 * SICK_US
SCENES: Final = {
    "leader-disk": Scene(_leader_disk, "disk"),
    "follower-disk": Scene(_follower_disk),
    "two-disks": Scene(_two_disks, "disk", voters=(5,)),
    "all-disks": Scene(_all_disks, outage_us=SICK_US),
    "no-tcp": Scene(_no_tcp, "links", outage_us=SECOND_US),
    "no-tcp-no-majority": Scene(_no_tcp_and_no_majority, outage_us=ALWAYS),
    "lossy-leader": Scene(_lossy_leader),
    "slow-leader": Scene(_slow_leader, outage_us=ALWAYS, bytes_per_s=1_000_000),
}


class SickWorld(World):
    """The world of one seed, which chooses the scene and its details."""

    def __init__(self, seed: int, voter_type: type[Voter] = Voter) -> None:
        self.name = list(SCENES)[seed % len(SCENES)]
        self.scene = SCENES[self.name]
        rng = Random(f"sickness {seed}")
        options = Options(
            voters=rng.choice(self.scene.voters),
            listeners=0,
            clients=0,
            heartbeat_ticks=4,
            election_ticks_min=25,
            election_ticks_max=50,
            retry_ticks=4,
            skew=rng.choice((0.0, 0.02)),
            delay_span_us=rng.choice((100, 6_000)),
            loss=rng.choice((0.0, 0.01)),
            duplication=rng.choice((0.0, 0.1)),
            link_bytes_per_s=self.scene.bytes_per_s,
            link_queue_bytes=8_000,
            sync_span_us=rng.choice((100, 15_000)),
            holds_records=True,
            unsynced_bytes_max=rng.choice((5 * LARGE_BYTES, UNSYNCED_BYTES_MAX)),
            segment_bytes=1 << 18,
        )
        super().__init__(seed, options, voter_type=voter_type)
        self.missed: dict[str, str] = {}
        """What went worse than the scene allows. The run goes on, to its last check of safety."""
        self.user = User(self, LARGE_BYTES)
        self.tenants.append(self.user)
        self.clients.append(self.user)

    def whereabouts(self) -> str:
        """Also names the scene."""
        return f"{self.name}, {super().whereabouts()}"

    def run_safety(self) -> None:
        """A calm start, the sickness, and the judgement."""
        while self.user.answered < 3:
            if self.now >= SICK_US:
                raise Violation(f"nothing is written even without a fault: {self.describe()}")
            self.turn()
        self._wait(self.rng.randrange(SECOND_US))
        leader, began_us, elections = self.leader(), self.now, self.counts["elections"]
        assert leader is not None
        self.scene.begin(self, leader, [v for v in self.voters.values() if v is not leader])
        self._wait(SICK_US + 2 * SECOND_US)
        self._judge(began_us, self.counts["elections"] - elections)

    def _wait(self, time_us: int) -> None:
        until_us = self.now + time_us
        while self.now < until_us:
            self.turn()

    def _judge(self, began_us: int, elections: int) -> None:
        scene, user = self.scene, self.user
        self._expect("lease", not user.has_lost_lease, "the lease is lost")
        self._expect("reads", not user.failed_us["read"], "a read has failed")
        late = [each for each in user.failed_us["write"] if each > began_us + scene.outage_us]
        self._expect("writes", not late, f"{len(late)} writes have failed")
        for reason in ("disk", "links"):
            count = self.counts[f"resigned_for_{reason}"]
            problem = f"{count} resignations for {reason}"
            self._expect(reason, count == (reason == scene.reason), problem)
        self._expect("elections", elections == bool(scene.reason), f"{elections} elections")

    def _expect(self, figure: str, holds: bool, otherwise: str) -> None:
        if not holds:
            self.missed[figure] = f"{otherwise}: {self.describe()}"
