"""``open_engine`` with storages and networks that are slow, hang or raise."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import Future
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from tests.core.engine.group import CLUSTER, MIB, Tape
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import (
    EngineFailedError,
    EngineStorageError,
    Failed,
    MemoryNetwork,
    NoQuorum,
    OutcomeUnknown,
    Unavailable,
    format_storage,
    open_engine,
)

TICK_S = 0.002


class Storage:
    """A formatted list. A write waits for ``may_write``, and then raises ``error``, if set."""

    def __init__(self, voter=1, voters=(1,)):
        self.records = []
        self.may_write = threading.Event()
        self.may_write.set()
        self.is_stuck = False
        self.error = None
        self.failures = 0
        format_storage(self, CLUSTER, voter=voter, voters=voters, joining=voter not in voters)

    def load(self):
        return self.records

    def append(self, records):
        self.replace([*self.records, *records])

    def replace(self, records):
        self.is_stuck = not self.may_write.is_set()
        assert self.may_write.wait(SOON_S)
        if self.error:
            self.failures += 1
            raise self.error
        self.records = list(records)


class Network:
    """An endpoint that awaits ``before_send(voter)`` and raises ``errors`` from ``receive``."""

    def __init__(self, endpoint):
        self.endpoint = endpoint
        self.before_send = None
        self.errors = []

    async def send(self, voter, data):
        if self.before_send:
            await self.before_send(voter)
        await self.endpoint.send(voter, data)

    async def receive(self):
        if self.errors:
            raise self.errors.pop()
        return await self.endpoint.receive()


def alone(storage):
    return open_engine(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=TICK_S)


@asynccontextmanager
async def cluster(count, founders=None):
    """The voters and their networks, by id."""
    memory, voters = MemoryNetwork(), {}
    networks = {voter: Network(memory.endpoint(voter)) for voter in range(1, count + 1)}
    async with AsyncExitStack() as stack:
        for voter, network in networks.items():
            storage = Storage(voter, founders or tuple(networks))
            opening = open_engine(Tape(), storage, network, tick_s=TICK_S)
            voters[voter] = await stack.enter_async_context(opening)
        await voters[1].submit(b"", SOON_S)
        yield voters, networks


async def test_a_reopened_voter_has_its_state_and_the_closed_one_refuses():
    storage = Storage()
    async with alone(storage) as voter:
        assert await voter.submit(b"a", SOON_S) == b"1"
        with pytest.raises(Failed, match="KeyError"):
            await voter.submit(b"!", SOON_S)
    with pytest.raises(Unavailable, match="Open it again"):
        await voter.submit(b"b")
    async with alone(storage) as voter:
        assert await voter.query(b"", SOON_S) == b"a"


async def test_the_voters_change():
    async with cluster(2, founders=(1,)) as (voters, _):
        await voters[2].change_voters(add=[2], remove=[1])
        assert await voters[2].submit(b"a", SOON_S) == b"1"
        assert voters[2].status().voters == (2,)


async def test_each_kind_of_request_ends_at_its_deadline():
    async with alone(Storage(1, (1, 2))) as voter:
        for request in (
            voter.submit(b"a", 0),
            voter.query(b"", 0.01),
            voter.hand_over(2, 0),
            voter.change_voters(remove=[2], deadline_s=0),
        ):
            with pytest.raises(NoQuorum, match="did not run"):
                await request
        assert (voter.leader, voter.status().waiting) == (None, 0)


async def test_a_hanging_storage_gives_no_answer_and_blocks_no_deadline():
    storage = Storage()
    async with alone(storage) as voter:
        await voter.submit(b"a", SOON_S)
        storage.may_write.clear()
        try:
            with pytest.raises((OutcomeUnknown, NoQuorum)) as caught:
                await voter.submit(b"b", 0.05)
        finally:
            storage.may_write.set()
        possible = {b"a"} if caught.value.ran is False else {b"a", b"ab"}
        assert await voter.query(b"", SOON_S) in possible


async def test_a_cancelled_request_is_forgotten():
    storage = Storage()
    storage.may_write.clear()
    async with alone(storage) as voter:
        task = asyncio.create_task(voter.submit(b"cancelled", SOON_S))
        await until_async(lambda: voter.status().waiting)
        task.cancel()
        await asyncio.wait([task])
        storage.may_write.set()
        assert task.cancelled()
        assert await voter.submit(b"a", SOON_S) == b"1"


async def test_the_end_of_the_block_ends_waiting_requests():
    async with alone(Storage(1, (1, 2))) as voter:
        task = asyncio.create_task(voter.submit(b"a", SOON_S))
        await until_async(lambda: voter.status().waiting)
    with pytest.raises(OutcomeUnknown, match="has stopped"):
        await task


async def test_a_cancelled_block_frees_its_storage():
    storage = Storage()
    with pytest.raises(TimeoutError):  # noqa: PT012 - the block is what raises
        async with asyncio.timeout(None) as timeout, alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            timeout.reschedule(0)
            await asyncio.Event().wait()
    async with alone(storage) as voter:
        assert await voter.query(b"", SOON_S) == b"a"


async def stay_open(storage):
    async with alone(storage):
        await asyncio.Event().wait()


@pytest.mark.parametrize("error", [OSError("disk full"), StopIteration(), SystemExit()])
async def test_a_storage_that_raises_ends_the_block_and_is_not_tried_again(error):
    storage = Storage()
    storage.error = error
    with pytest.raises(EngineFailedError, match="its storage raised") as caught:
        await stay_open(storage)
    assert (caught.value.__cause__, storage.failures) == (error, 1)


async def test_a_command_whose_write_fails_names_the_cause():
    storage = Storage()

    async def submit():
        async with alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            storage.error = OSError("disk full")
            await voter.submit(b"b", SOON_S)

    with pytest.raises((OutcomeUnknown, EngineFailedError)) as caught:
        await submit()
    assert "disk full" in f"{caught.value} {caught.value.__cause__}"


async def coroutine(*_):
    pass


def generator(*_):
    yield


@pytest.mark.parametrize("method", [coroutine, generator, lambda _: Future()])
def test_a_write_that_returns_before_its_work_is_refused(method):
    storage = Storage()
    storage.records, storage.replace = [], method
    with pytest.raises(TypeError, match="A method of the storage"):
        format_storage(storage, CLUSTER, voter=1, voters=[1])


@pytest.mark.parametrize("method", ["load", "append", "replace"])
async def test_an_async_storage_is_refused(method):
    storage = Storage()
    setattr(storage, method, coroutine)
    with pytest.raises((TypeError, EngineFailedError), match="plain function"):
        await stay_open(storage)


async def test_only_an_empty_storage_is_formatted_and_none_starts():
    storage = Storage()
    before = storage.records
    with pytest.raises(EngineStorageError, match="not empty"):
        format_storage(storage, CLUSTER, voter=1, voters=[1])
    assert storage.records == before
    storage.records = []
    with pytest.raises(EngineStorageError, match="format_storage"):
        await stay_open(storage)
    format_storage(storage, CLUSTER, voter=1, voters=[1])
    async with alone(storage) as voter:
        assert await voter.submit(b"a", SOON_S) == b"1"


async def assert_in_use(storage):
    with pytest.raises(EngineStorageError, match="in use by another engine"):
        async with alone(storage):
            pass


async def test_a_storage_serves_one_engine():
    storage = Storage()
    async with alone(storage) as voter:
        await assert_in_use(storage)
        await assert_in_use(storage)  # the refusal has not freed it
        assert await voter.submit(b"a", SOON_S) == b"1"


async def test_a_storage_that_hangs_at_the_end_stays_in_use(monkeypatch):
    monkeypatch.setattr("trex_paxos.engine.voter.LAST_WRITE_S", 0.01)
    storage = Storage()
    storage.may_write.clear()
    before = set(threading.enumerate())
    try:
        with pytest.raises(EngineFailedError, match="has still not returned"):
            async with alone(storage):
                await until_async(lambda: storage.is_stuck)
        await assert_in_use(storage)
    finally:
        storage.may_write.set()
    await until_async(lambda: set(threading.enumerate()) <= before)


@pytest.mark.parametrize("error", [None, OSError, asyncio.CancelledError])
async def test_a_send_that_hangs_or_raises_delays_no_other_voter(monkeypatch, error):
    monkeypatch.setattr("trex_paxos.engine.network.SEND_S_MAX", None)
    healed, calls = asyncio.Event(), []

    async def trouble(voter):
        if voter == 3 and not healed.is_set():
            calls.append(voter)
            if error:
                raise error
            await healed.wait()

    async with cluster(3) as (voters, networks):
        networks[1].before_send = networks[2].before_send = trouble
        await until_async(lambda: len(calls) >= 2)
        assert await voters[1].submit(b"a", SOON_S) == b"1"
        assert error or len(calls) == 2, "one send to a voter runs at a time"
        healed.set()
        assert await voters[3].query(b"", SOON_S) == b"a"


async def test_a_hanging_send_is_cancelled(monkeypatch):
    monkeypatch.setattr("trex_paxos.engine.network.SEND_S_MAX", 0.01)
    async with cluster(2) as (voters, networks):

        async def hang_once(_):
            networks[1].before_send = None
            await asyncio.Event().wait()

        networks[1].before_send = hang_once
        assert await voters[1].submit(b"a", SOON_S) == b"1"


@pytest.mark.parametrize(("count", "size"), [(256, 4), (16, MIB)])
@pytest.mark.parametrize("extra", [0, 1])
async def test_messages_that_nobody_takes_are_bounded(count, size, extra):
    endpoint = MemoryNetwork().endpoint(1)  # it has the same queue as a send that hangs
    for number in range(count + extra):
        await endpoint.send(1, (b"%d" % number).ljust(size))
    assert int(await endpoint.receive()) == extra


@pytest.mark.parametrize("error", [OSError, asyncio.CancelledError])
async def test_a_receive_that_raises_is_logged_once_and_called_again(caplog, error):
    async with cluster(2) as (voters, networks):
        networks[2].errors = [error, error]
        await until_async(lambda: not networks[2].errors)
        assert await voters[2].submit(b"a", SOON_S) == b"1"
    assert sum("engine.receive.failed" in message for message in caplog.messages) == 1


async def test_a_flood_of_messages_starves_no_request():
    class Flood(Network):
        async def receive(self):
            return b"noise"

    async with open_engine(Tape(), Storage(), Flood(None), tick_s=TICK_S) as voter:
        assert await voter.submit(b"a", SOON_S) == b"1"
        assert voter.status().dropped["short"]


async def test_wrong_arguments_are_refused():
    memory = MemoryNetwork()
    with pytest.raises(TypeError, match=r"pass its endpoint\(ID\)"):
        await open_engine(Tape(), Storage(), memory).__aenter__()
    with pytest.raises(ValueError, match="tick_s"):
        await open_engine(Tape(), Storage(), memory.endpoint(1), tick_s=0).__aenter__()
    async with alone(Storage()) as voter:
        for deadline_s in (-1, float("nan")):
            with pytest.raises(ValueError, match="deadline_s"):
                await voter.submit(b"a", deadline_s)
        with pytest.raises(RuntimeError, match="event loop that has opened it"):
            await asyncio.to_thread(asyncio.run, voter.submit(b"a"))
        assert await voter.query(b"", SOON_S) == b""


def test_it_opens_no_port_file_or_process():
    program = """
import asyncio, sys
from tests.engine.test_open_engine import cluster

def note(event, args):
    if event.startswith(("open", "socket.", "subprocess.", "os.", "sqlite3.")):
        print(event, args)

async def main():
    async with cluster(1):  # imports open files
        sys.addaudithook(note)
    async with cluster(2):
        print("served")

asyncio.run(main())
"""
    root = Path(__file__).parents[2]
    assert subprocess.check_output([sys.executable, "-c", program], cwd=root) == b"served\n"
