"""Linearizable reads under random schedules: writes, changes of the voters, former leaders with
slots that are never fixed, and archives whose answers arrive long after they read their disk."""

from __future__ import annotations

import asyncio
import random
from collections import Counter, deque
from itertools import pairwise

import anyio
import anyio.abc
import anyio.lowlevel
import pytest

import trex_paxos.listeners.read_barrier
from trex_paxos.core.wire.frames import Channel, Frame
from trex_paxos.core.wire.messages import AcceptedSlot, Era, Seat
from trex_paxos.listeners.read_barrier import ReadBarrier

SCHEDULES = 40
STEPS = 120
WINDOW = 3
"""In place of ERA_SLOTS."""
VOTERS = range(1, 8)
DISKS = tuple((voter, 10 * voter + copy) for voter in VOTERS for copy in (0, 1))
"""Two disks for each voter; as (voter, incarnation)."""


class Cluster:
    """What the disks have accepted, and who votes on which slot. All slots up to ``fixed`` are
    fixed and acknowledged."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.accepted = dict.fromkeys(DISKS, 0)
        self.present = {voter: (voter, 10 * voter) for voter in VOTERS}
        """The disk that each voter runs with."""
        self.fixed = 0
        self.stray: dict[tuple[int, int], int] = {}
        """A former leader's disk, and the slot that only it has."""
        self.eras = [self._era(0, 1, DISKS[0:6:2])]
        self.questions: dict[int, deque[tuple[asyncio.Future[Frame], list[int]]]] = {
            voter: deque() for voter in self.present
        }
        """Of each archive: who waits, and what was read from the disk for it."""

    @staticmethod
    def _era(number: int, first: int, disks: tuple[tuple[int, int], ...]) -> Era:
        return Era(number, first, 0, tuple(Seat(*disk) for disk in sorted(disks)))

    def era(self, slot: int) -> Era:
        """Who votes on ``slot``."""
        return next(era for era in reversed(self.eras) if era.first <= slot)

    def write(self) -> None:
        """The next slot is accepted by some of its voters, and acknowledged if they are enough."""
        slot = self.fixed + 1
        seats = self.era(slot).seats
        some = self.draw.sample(seats, self.draw.randint(1, len(seats)))
        for seat in some:
            self.accepted[seat.id, seat.incarnation] = slot
        if 2 * len(some) > len(seats):
            self.fixed = slot

    def depose(self) -> None:
        """One of three or more voters has proposed slots that reached nobody."""
        seats = self.era(self.fixed + 1).seats
        if len(seats) >= 3:
            seat = self.draw.choice(seats)
            self.stray = {(seat.id, seat.incarnation): self.fixed + self.draw.randint(1, WINDOW)}

    def change(self) -> None:
        """Other disks vote from the slot on that is WINDOW further."""
        if self.eras[-1].first <= self.fixed:
            voters = self.draw.sample(VOTERS, self.draw.choice((1, 3, 3, 5)))
            for voter in voters:
                if self.draw.random() < 0.5:
                    self.present[voter] = self.draw.choice([d for d in DISKS if d[0] == voter])
            disks = tuple(self.present[voter] for voter in voters)
            self.eras.append(self._era(len(self.eras), self.fixed + WINDOW, disks))

    async def hear(self, voter: int, _request: object) -> tuple[Frame, AcceptedSlot]:
        """A question to the archive of ``voter``."""
        read: list[int] = []
        waiting: asyncio.Future[Frame] = asyncio.get_running_loop().create_future()
        self.questions[voter].append((waiting, read))
        return await waiting, AcceptedSlot(read[0])

    async def hang_up(self) -> None: ...

    def read(self, voter: int) -> None:
        """The archive of ``voter`` reads its disk for the question that waits."""
        for _, read in self.questions[voter]:
            if not read:
                disk = self.present[voter]
                read += [max(self.accepted[disk], self.stray.get(disk, 0)), disk[1]]

    def answer(self, voter: int) -> None:
        """What it read is heard."""
        questions = self.questions[voter]
        while questions and questions[0][1]:
            waiting, (_, incarnation) = questions.popleft()
            if not waiting.done():
                header = Frame(Channel.CATCHUP, voter, incarnation, 1, 0, 0, 0, 1, b"")
                waiting.set_result(header)


class Listener:
    """A listener of ``cluster`` that applies when it is told to."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.applied = 0
        self.barrier = ReadBarrier(lambda: cluster, self.reached, Counter())
        self.begun = self.over = 0
        self._moved = anyio.Event()
        self.apply(0)

    def apply(self, slot: int) -> None:
        self.applied = slot
        self.barrier.use(self.cluster.era(slot + 1))
        self._moved.set()
        self._moved = anyio.Event()

    async def reached(self, slot: int) -> None:
        while self.applied < slot:
            await self._moved.wait()

    async def read(self) -> None:
        """A linearizable read."""
        self.begun += 1
        acknowledged = self.cluster.fixed
        slot = await self.barrier.passed()
        assert acknowledged <= slot <= self.applied, (
            f"slot {acknowledged} was acknowledged before the read began, which is as of {slot}"
        )
        self.over += 1


async def settle() -> None:
    for _ in range(15):
        await anyio.lowlevel.checkpoint()


async def read_while_idle(cluster: Cluster, listener: Listener, tasks: anyio.abc.TaskGroup) -> None:
    """Nothing is written any more. A read ends once all have answered, in whatever order."""
    while cluster.eras[-1].first > cluster.fixed or max(cluster.accepted.values()) > cluster.fixed:
        cluster.write()
    cluster.stray = {}
    cluster.depose()
    listener.apply(cluster.fixed)
    tasks.start_soon(listener.read)
    await settle()
    for _ in range(3):  # an archive may still owe an earlier answer, or be asked only later
        for voter in cluster.draw.sample(VOTERS, len(VOTERS)):
            cluster.read(voter)
            cluster.answer(voter)
            await settle()
        listener.barrier._spare_nobody()
        await settle()
    assert listener.over == listener.begun, "it waits for a slot that only a former leader has"


async def play(seed: int) -> tuple[int, int]:
    """One schedule; how many reads and eras it had."""
    draw = random.Random(seed)
    cluster = Cluster(draw)
    listener = Listener(cluster)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(listener.barrier.run)
        weights = (5, 2, 1, 7, 7, draw.choice((0, 4, 8)), draw.choice((1, 2)), 3)
        slow = draw.sample(VOTERS, 2)
        for step in range(STEPS):
            if step % (1 + seed % 20) == 0:
                listener.barrier._spare_nobody()  # as after HEDGE_S
            voter = draw.choice(VOTERS)
            match draw.choices("wcdrapAs", weights)[0]:
                case "w":
                    cluster.write()
                case "c":
                    cluster.change()
                case "d":
                    cluster.depose()
                case "r":
                    cluster.read(voter)
                case "a":
                    cluster.answer(voter)
                case "p":  # all read their disks, and all but the slow ones answer promptly
                    for each in VOTERS:
                        cluster.read(each)
                        if each not in slow:
                            cluster.answer(each)
                case "A":
                    listener.apply(draw.randint(listener.applied, cluster.fixed))
                case _:
                    tasks.start_soon(listener.read)
            await settle()
        with anyio.fail_after(30):
            while listener.over < listener.begun:  # from now on all works
                listener.barrier._spare_nobody()
                cluster.write()
                listener.apply(cluster.fixed)
                for voter in VOTERS:
                    cluster.read(voter)
                    cluster.answer(voter)
                await settle()
        await read_while_idle(cluster, listener, tasks)
        tasks.cancel_scope.cancel()
    assert all(before.first < after.first for before, after in pairwise(cluster.eras))
    return listener.over, len(cluster.eras)


@pytest.mark.parametrize("share", range(4))
async def test_no_read_misses_what_was_acknowledged_before_it(share: int, monkeypatch):
    for name in ("AGAIN_S", "HEDGE_S", "ALL_S"):
        monkeypatch.setattr(trex_paxos.listeners.read_barrier, name, 60)
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "RETRY_S", 0)
    played = [await play(seed) for seed in range(share * SCHEDULES, (share + 1) * SCHEDULES)]
    reads, eras = map(sum, zip(*played, strict=True))
    assert reads > 5 * SCHEDULES and eras > 2 * SCHEDULES
