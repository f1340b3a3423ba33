"""Linearizable reads at a listener: each possible cause of a stale read, with scripted voters."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial

import anyio
import anyio.abc
import anyio.lowlevel
import pytest

import trex_paxos.listeners.read_barrier
from trex_paxos.core.wire.frames import Channel, Frame
from trex_paxos.core.wire.messages import AcceptedRequest, AcceptedSlot, AskOther, Era, Seat
from trex_paxos.listeners.read_barrier import ReadBarrier
from trex_paxos.listeners.source.catchup import CatchupError

SOON_S = 30


async def settle() -> None:
    """Let everything happen that waits for nothing but its turn."""
    for _ in range(20):
        await anyio.lowlevel.checkpoint()


def era(number: int, first: int, *voters: int) -> Era:
    """An era in which the disk of each voter v has the incarnation 7 · v."""
    return Era(number, first, first - 1, tuple(Seat(voter, 7 * voter) for voter in voters))


class Voter:
    """One voter's archive: a question to it waits until the test answers."""

    def __init__(self, voter: int) -> None:
        self.voter = voter
        self.incarnation = 7 * voter
        self.boot = 5
        self.asked = 0
        self._said: asyncio.Queue[int | str] = asyncio.Queue()

    def says(self, *answers: int | str) -> None:
        """Answer so many questions, now or when they come: the highest slot accepted, or why there
        is no answer."""
        for answer in answers:
            self._said.put_nowait(answer)

    async def hear(self) -> tuple[Frame, object]:
        self.asked += 1
        answer = await self._said.get()
        if answer == "hangs up":
            raise CatchupError(self.voter, answer)
        header = Frame(Channel.CATCHUP, self.voter, self.incarnation, self.boot, 0, 0, 0, 1, b"")
        return header, AskOther(0, answer) if isinstance(answer, str) else AcceptedSlot(answer)


class Talk:
    """A connection to the archive that is asked."""

    def __init__(self, world: World) -> None:
        self._world = world
        world.connections += 1

    async def hear(self, helper: int, request: object) -> tuple[Frame, object]:
        assert request == AcceptedRequest()
        return await self._world[helper].hear()

    async def hang_up(self) -> None:
        self._world.connections -= 1


class World:
    """Voters 1 to 6, of whom at first 1, 2 and 3 vote, and a listener that has applied slot 5."""

    def __init__(self, tasks: anyio.abc.TaskGroup) -> None:
        self._voters = {voter: Voter(voter) for voter in range(1, 7)}
        self._tasks = tasks
        self._moved = anyio.Event()
        self.connections = 0
        self.applied = 5
        self.counters: Counter[str] = Counter()
        self.barrier = ReadBarrier(partial(Talk, self), self.reached, self.counters)
        self.barrier.use(era(0, 1, 1, 2, 3))
        tasks.start_soon(self.barrier.run)

    def __getitem__(self, voter: int) -> Voter:
        return self._voters[voter]

    async def apply(self, slot: int, entered: Era | None = None) -> None:
        """The listener applies up to ``slot``, where ``entered`` begins."""
        self.applied = slot
        if entered is not None:
            self.barrier.use(entered)
        self._moved.set()
        self._moved = anyio.Event()
        await settle()

    async def reached(self, slot: int) -> None:
        while self.applied < slot:
            await self._moved.wait()

    async def read(self) -> list[int]:
        """Begin a read; what is returned gets its slot once it is over."""
        slots: list[int] = []

        async def passing() -> None:
            slots.append(await self.barrier.passed())

        self._tasks.start_soon(passing)
        await settle()
        return slots

    async def say(self, **answers: int | str) -> None:
        """Voters answer, such as ``v1=5``, one after the other."""
        for voter, answer in answers.items():
            self[int(voter[1:])].says(answer)
            await settle()


@pytest.fixture
async def world(monkeypatch) -> AsyncIterator[World]:
    """Each question goes to all voters."""
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "ALL_S", 0)
    with anyio.fail_after(SOON_S):
        async with anyio.create_task_group() as tasks:
            yield World(tasks)
            tasks.cancel_scope.cancel()


@pytest.fixture
async def settled(world: World, monkeypatch) -> World:
    """Voters 1 and 2 were the fastest, and no timer ends unless the test shortens it."""
    for name in ("ALL_S", "HEDGE_S", "AGAIN_S"):
        monkeypatch.setattr(trex_paxos.listeners.read_barrier, name, 2 * SOON_S)
    read = await world.read()
    await world.say(v2=5, v1=5, v3=5)
    assert read == [5]
    return world


async def asked_for_a_read(world: World, **answers: int) -> list[int]:
    """The voters that are asked for a read, which must pass by ``answers``."""
    before = {voter: world[voter].asked for voter in range(1, 7)}
    read = await world.read()
    await world.say(**answers)
    assert read == [max(answers.values())]
    return [voter for voter, asked in before.items() if world[voter].asked > asked]


async def test_only_the_fastest_quorum_is_asked(settled: World):
    for _ in range(2):
        assert await asked_for_a_read(settled, v1=5, v2=5) == [1, 2]


async def test_all_are_asked_from_time_to_time(settled: World):
    settled.barrier._all_due_s -= 2 * SOON_S
    assert await asked_for_a_read(settled, v3=5, v2=5, v1=5) == [1, 2, 3]
    assert await asked_for_a_read(settled, v2=5, v3=5) == [2, 3]


async def test_the_others_are_asked_at_once_when_one_of_the_quorum_is_dead(settled: World):
    read = await settled.read()
    await settled.say(v1="hangs up", v2=5, v3=5)
    assert read == [5]
    assert await asked_for_a_read(settled, v2=5, v3=5) == [2, 3]


@pytest.mark.parametrize("answers", [(), (9,)], ids=["frozen", "former leader"])
async def test_one_of_the_quorum_that_holds_a_read_up_is_replaced(
    settled: World, monkeypatch, answers: tuple[int, ...]
):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "HEDGE_S", 0.001)
    settled[1].says(*answers)
    settled[2].says(5)
    settled[3].says(5)
    assert await settled.barrier.passed() == 5
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "HEDGE_S", 2 * SOON_S)
    assert await asked_for_a_read(settled, v2=5, v3=5) == [2, 3]


async def test_all_voters_of_a_new_era_are_asked_at_once(settled: World):
    read = await settled.read()
    await settled.apply(20, era(1, 21, 3, 4, 5))
    await settled.say(v3=20, v4=20)
    assert read == [20]


async def test_a_slot_above_that_of_the_last_read_is_waited_for(settled: World):
    read = await settled.read()
    await settled.say(v1=5, v2=6)
    assert read == []
    await settled.apply(6)
    assert read == [6]


async def test_reads_that_begin_in_one_turn_share_a_question(settled: World):
    reads = asyncio.gather(*(settled.barrier.passed() for _ in range(3)))
    await settled.say(v1=5, v2=5)
    assert reads.done() and reads.result() == [5, 5, 5]


async def test_a_caller_that_is_woken_early_has_not_passed(settled: World):
    wakeup = asyncio.Event()
    early = asyncio.ensure_future(settled.barrier.passed(wakeup))
    other = await settled.read()
    await settled.say(v1=9, v2=9)
    wakeup.set()
    with pytest.raises(TimeoutError):
        await early
    await settled.say(v1=9, v2=9)
    await settled.apply(9)
    assert other == [9]


async def test_a_read_waits_for_the_highest_slot_that_a_majority_accepted(world: World):
    read = await world.read()
    await world.say(v3=5)
    assert read == [], "one of three is no majority"
    await world.say(v1=8)
    assert read == [], "slot 8 may have been acknowledged"
    await world.apply(7)
    assert read == []
    await world.apply(9)
    assert read == [8]
    assert world[2].asked == 1, "it is silent, and nobody waited for it"


async def test_of_five_voters_three_must_answer(world: World):
    await world.apply(5, era(1, 3, 1, 2, 3, 4, 5))
    read = await world.read()
    await world.say(v1=5, v2=5)
    assert read == []
    await world.say(v5=5)
    assert read == [5]


async def test_an_answer_to_an_earlier_question_does_not_count(world: World):
    first = await world.read()
    await world.say(v1=5, v2=5)
    assert first == [5]
    # Voters 2 and 3 accept slot 6, and it is acknowledged. Voter 3 had read its disk before.
    second = await world.read()
    await world.say(v3=5, v1=5)
    assert second == []
    await world.say(v3=6)
    await world.apply(6)
    assert second == [6]


async def test_who_comes_while_a_question_is_on_its_way_waits_for_the_next(world: World):
    first = await world.read()
    await world.say(v1=5)
    # Voters 2 and 3 accept slot 6, and it is acknowledged. Voter 2 had read its disk before.
    second = await world.read()
    await world.say(v2=5)
    assert (first, second) == ([5], [])
    await world.say(v1=5, v2=6)
    await world.apply(6)
    assert second == [6]


async def test_many_readers_cost_as_much_as_one(world: World):
    reads = [await world.read()]
    reads += [await world.read() for _ in range(50)]
    await world.say(v1=5, v2=5)
    assert [len(read) for read in reads] == [1] + [0] * 50
    await world.say(v1=5, v2=5)
    assert reads == [[5]] * 51
    assert (world.counters["barriers"], world[1].asked, world[3].asked) == (2, 2, 1)
    assert world.connections == 3


async def test_a_disk_without_a_seat_does_not_count(world: World):
    world[2].incarnation = 99
    read = await world.read()
    await world.say(v1=5, v2=5)
    assert read == []
    assert "Voter 2: its disk is not the one registered for this voter" in world.barrier.missing()
    await world.say(v3=6)
    await world.apply(6)
    assert read == [6]


async def test_an_old_copy_of_a_disk_does_not_count(world: World):
    first = await world.read()
    await world.say(v1=5, v2=5)
    assert first == [5]
    world[2].boot -= 1
    second = await world.read()
    await world.say(v1=5, v2=5)
    assert second == []
    assert "Voter 2: its disk is an old copy" in world.barrier.missing()


async def test_when_an_era_ends_the_next_voters_are_asked_too(world: World):
    read = await world.read()
    await world.say(v1=20, v2=20)  # the last slot of their era: what came after, they do not know
    await world.apply(20, era(1, 21, 4, 5, 6))
    assert read == []
    await world.say(v4=23, v6=21)
    assert read == []
    await world.apply(23)
    assert read == [23]


async def test_voters_who_have_not_caught_up_do_not_hide_what_came_before_them(world: World):
    await world.apply(25, era(1, 21, 4, 5, 6))
    read = await world.read()
    await world.say(v4=12, v5=3)
    assert read == [20], "all slots of the era before are at or below its last"


async def test_voters_who_left_are_not_waited_for(world: World):
    read = await world.read()
    await world.say(v3=7)
    await world.apply(20, era(1, 21, 3, 4, 5))
    assert read == [], "one of three"
    await world.say(v5=22)
    await world.apply(22)
    assert read == [22]
    assert world[3].asked == 1, "what it said after the read began counts in each era"


async def test_a_slot_that_only_a_dead_voter_had_is_not_waited_for(world: World, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "AGAIN_S", 0.001)
    read = await world.read()
    await world.say(v1=5, v3=9)
    world[1].says(5)
    world[2].says(5, 5)  # its first answer is to the question before
    while not read:
        await anyio.sleep(0.001)
    assert read == [5]


async def test_a_later_answer_frees_a_read_from_the_slot_of_a_former_leader(
    world: World, monkeypatch
):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "AGAIN_S", 2 * SOON_S)
    first = await world.read()
    await world.say(v1=9, v2=5)
    second = await world.read()
    await world.say(v1=9, v2=5)
    assert (first, second) == ([], [])
    await world.say(v3=5)
    assert (first, second) == ([5], []), "voter 3 was asked before the second read began"
    await world.say(v3=6)
    assert second == []
    await world.apply(6)
    assert second == [6]


async def test_the_answer_of_a_slow_voter_counts_although_the_others_were_asked_again(
    world: World, monkeypatch
):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "AGAIN_S", 0.001)
    read = await world.read()
    world[1].says(9, 9, 9)
    world[2].says(5, 7, 7)
    while world[2].asked < 4:
        await anyio.sleep(0.001)
    await world.say(v3=5)
    assert read == [5]


async def test_a_slot_that_a_voter_has_dropped_since_is_not_waited_for(world: World, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "AGAIN_S", 0.001)
    world[1].says(9, 5)
    world[2].says(5)
    slot = None
    with anyio.move_on_after(SOON_S / 3):
        slot = await world.barrier.passed()
    assert slot == 5


async def test_who_fails_is_asked_again(world: World, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "RETRY_S", 0.001)
    world[1].says("hangs up", "this journal cannot be read", "hangs up", 5)
    world[2].says(5)
    assert await world.barrier.passed() == 5


async def test_what_is_missing_is_told(world: World, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "RETRY_S", SOON_S)
    await world.read()
    await world.say(v1=5, v3="hangs up")
    world[3].says("hangs up")
    await settle()
    assert world.barrier.missing() == (
        "1 of 3 voters answered, but 2 must answer. Voter 2: no answer yet. Voter 3: hangs up"
    )
    nobody = ReadBarrier(partial(Talk, world), world.reached, world.counters)
    assert "lists the voters" in nobody.missing()


async def test_connections_are_given_back_when_nobody_reads(world: World, monkeypatch):
    monkeypatch.setattr(trex_paxos.listeners.read_barrier, "KEEP_S", 0.001)
    for _ in range(2):
        for voter in (1, 2, 3):
            world[voter].says(5)
        assert await world.barrier.passed() == 5
        while world.connections:
            await anyio.sleep(0.001)


async def test_nobody_waits_once_it_is_closed(world: World):
    ended: list[str] = []

    async def reading() -> None:
        with pytest.raises(anyio.ClosedResourceError):
            await world.barrier.passed()
        ended.append("closed")

    async with anyio.create_task_group() as group:
        group.start_soon(reading)
        await settle()
        await world.say(v1=9, v2=9)  # slot 9 never comes
        assert "slot 9, which a voter has accepted" in world.barrier.missing()
        for _ in range(2):  # one has a question on its way, the other waits for the next
            group.start_soon(reading)
            await settle()
        world.barrier.close()
        await settle()
        assert len(ended) == 3
        await reading()


async def test_who_gives_up_keeps_nobody_waiting(world: World):
    with anyio.move_on_after(0):
        await world.barrier.passed()
    asked = world.counters["barriers"]
    read = await world.read()
    await world.say(v1=5, v2=5)
    await world.say(v1=5, v2=5)
    assert read == [5] and world.counters["barriers"] == asked + 1
    with anyio.move_on_after(0.001):
        world[1].says(9)
        world[2].says(9)
        await world.barrier.passed()
    await settle()
    assert not world.barrier._answered, "nobody waits for slot 9 any more"
