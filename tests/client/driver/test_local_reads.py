"""Local reads: any voter answers, and a client can avoid reading older state than it has seen."""

from __future__ import annotations

from collections import Counter

import anyio
import pytest
from msgspec.structs import replace

import trex_paxos.client.driver.local_reads
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.client import connect, connect_blocking
from trex_paxos.client.driver import driver
from trex_paxos.core.request_errors import Unauthorized, Unavailable
from trex_paxos.core.wire.messages import Answer, Query, RefusalReason

SOON_S = 30


class Spread(FakeCluster):
    """Notes who answers reads; ``behind`` says by how many slots, and loses one with each read."""

    def __init__(self, *, patient: bool = False) -> None:
        super().__init__(patient=patient)
        self.reads: Counter[tuple[int, bool]] = Counter()
        """(voter, whether linearizable) -> how many."""
        self.behind: dict[int, int] = {}
        self.refuse: dict[int, int] = {}

    def _answer(self, voter: int, request: object) -> object:
        if isinstance(request, Query):
            self.reads[voter, request.linearizable] += 1
            if voter in self.refuse:
                return self._refusal(request.id, self.refuse[voter])
            late = 0 if request.linearizable else self.behind.get(voter, 0)
            self.behind[voter] = max(0, late - 1)
            answer = super()._answer(voter, request)
            assert isinstance(answer, Answer)
            return Answer(answer.id, answer.slot - late, answer.body)
        return super()._answer(voter, request)

    def readers(self) -> set[int]:
        """Who answered local reads."""
        return {voter for (voter, sure), count in self.reads.items() if count and not sure}


@pytest.fixture
async def fake():
    async with Spread() as made:
        yield made


def client(fake: FakeCluster, deadline_s: float = SOON_S):
    return connect(fake.config, folder(fake.config), deadline_s=deadline_s)


async def test_a_client_reads_at_one_voter_that_does_not_lead_on_one_connection():
    async with Spread(patient=True) as fake, client(fake) as ours:
        await ours.put("a", "1")
        before = fake.connections

        async def read() -> None:
            entry = await ours.get("a", read="local")
            assert entry is not None and entry.value == "1"

        async with anyio.create_task_group() as group:
            for _ in range(100):
                group.start_soon(read)
        assert fake.connections == before + 1
    ((voter, sure),) = fake.reads
    assert voter != fake.leader and not sure
    assert fake.reads[voter, sure] == 100


async def test_clients_spread_over_the_voters(fake):
    for _ in range(60):
        async with client(fake) as each:
            await each.members(read="local")
        if len(fake.readers()) == 3:
            return
    pytest.fail(f"60 clients only read at {fake.readers()}")


@pytest.mark.parametrize("trouble", ["silent", "stopped", "busy", "learner"])
async def test_another_voter_answers_for_one_that_does_not(fake, trouble, monkeypatch):
    async with client(fake) as ours:
        await ours.put("a", "1")
        await ours.get("a", read="local")
        (first,) = fake.readers()
        match trouble:
            case "silent":
                fake.silent.add(first)
            case "stopped":
                await fake.stop(first)
            case "busy":
                fake.refuse[first] = RefusalReason.BUSY
            case _:
                real = fake.status

                def status(voter, number):
                    told = real(voter, number)
                    return replace(told, role="learner") if voter == first else told

                monkeypatch.setattr(fake, "status", status)
                fake.cut(first)
        fake.reads.clear()
        entry = await ours.get("a", read="local")
        assert entry is not None and entry.value == "1"
        assert fake.readers() - {first}


async def test_a_refusal_for_good_is_told(fake):
    async with client(fake) as ours:
        fake.refuse = dict.fromkeys((1, 2, 3), RefusalReason.UNAUTHORIZED)
        with pytest.raises(Unauthorized):
            await ours.get("a", read="local")


async def test_one_sees_ones_own_writes_at_a_voter_that_is_late(fake):
    async with client(fake) as ours:
        for _ in range(10):
            slot = (await ours.put("a", "1")).slot
        assert ours.slot == slot
        fake.behind = {2: 2, 3: 2}
        await ours.get("a", read="local")
        assert sum(fake.reads.values()) == 1, "whatever it has applied is good"
        assert ours.slot == slot
        fake.behind = {2: 2, 3: 2}
        await ours.get("a", read="local", at_least=ours.slot)
        assert not fake.reads[1, True], "it was soon there"
        fake.behind = {2: 8, 3: 8}
        await ours.get("a", read="local", at_least=ours.slot)
        assert fake.reads[1, True] == 1, "the leader has it for sure"


@pytest.mark.parametrize("left_s", [-0.1, 0.005])
async def test_a_read_that_overslept_its_deadline_says_which_slot_is_missing(monkeypatch, left_s):
    async def oversleep(_pause_s):
        fake.silent.add(fake.leader)  # in so short a time
        monkeypatch.setattr(driver, "loop_time", lambda: began_s + 20 - left_s)

    async with FakeCluster(1, patient=True) as fake, client(fake) as ours:
        slot = (await ours.put("a", "1")).slot
        began_s = driver.loop_time()
        monkeypatch.setattr(driver, "loop_time", lambda: began_s)
        monkeypatch.setattr(anyio, "sleep", oversleep)
        with pytest.raises(Unavailable, match=f"slot {slot + 1} was not reached"):
            await ours.get("a", at_least=slot + 1, deadline_s=20)
        monkeypatch.undo()  # or closing the session would wait 20 s for the real clock


async def test_a_slot_that_never_comes_is_waited_for_until_the_deadline(fake):
    async with client(fake) as ours:
        slot = (await ours.put("a", "1")).slot
        for read in ("local", "linearizable"):
            with pytest.raises(Unavailable, match=f"slot {slot + 1} was not reached"):
                await ours.get("a", read=read, at_least=slot + 1, deadline_s=0.5)
        with pytest.raises(ValueError, match='"local" or "linearizable"'):
            await ours.get("a", read="fresh")


async def test_nobody_answers(fake):
    for voter in (1, 2, 3):
        await fake.stop(voter)
    async with client(fake) as ours:
        with pytest.raises(Unavailable, match="no voter answered in"):
            await ours.get("a", read="local", deadline_s=0.3)


async def test_the_connection_ends_when_nothing_is_read(fake, monkeypatch):
    monkeypatch.setattr(trex_paxos.client.driver.local_reads, "KEEP_S", 0.01)
    async with client(fake) as ours:
        for _ in range(2):
            await ours.members(read="local")
            await fake.all_gone()


def test_programs_with_threads_have_them_too():
    async def serve(*, task_status) -> None:
        async with Spread() as fake:
            task_status.started(fake)
            await anyio.sleep_forever()

    with anyio.from_thread.start_blocking_portal() as portal:
        future, fake = portal.start_task(serve)
        with connect_blocking(fake.config, folder(fake.config), deadline_s=SOON_S) as ours:
            ours.put("a", "1")
            entry = ours.get("a", read="local", at_least=ours.slot)
            assert entry is not None and entry.value == "1"
        future.cancel()
