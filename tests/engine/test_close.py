"""The close of a running voter, and the start after a crash."""

import asyncio
import contextlib
import signal
import sys
import threading
import traceback
from contextlib import AsyncExitStack, suppress

import pytest

from tests.core.engine.group import CLUSTER, Tape, replayed, serving
from tests.core.engine.test_deploys import Changed, reports, with_commands
from tests.engine import test_blocking
from tests.engine.test_guide import snippet
from tests.engine.test_open_engine import TICK_S, Network, Storage, alone, assert_in_use
from tests.helpers.waiting import SOON_S, until, until_async
from trex_paxos.engine import (
    EngineFailedError,
    EngineStorageError,
    FileStorage,
    MemoryNetwork,
    OutcomeUnknown,
    SqliteStorage,
    format_storage,
    open_engine,
)


def crashed():
    storage = Storage()
    storage.records = with_commands(b"b").disks[1]
    return storage


async def state_of(storage):
    async with alone(storage) as voter:
        return await voter.query(b"", SOON_S)


@pytest.mark.parametrize("end", ["return", "exception", "cancellation", "end of the loop"])
def test_each_end_of_the_block_leaves_nothing_to_replay(end):
    storage, submitted = crashed(), asyncio.Event()

    async def serve():
        async with alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            submitted.set()
            if end == "exception":
                raise LookupError
            if end == "cancellation":
                asyncio.current_task().cancel()
            if end != "return":
                await asyncio.Event().wait()

    async def main():
        task = asyncio.create_task(serve())
        await (submitted.wait() if end == "end of the loop" else task)

    with suppress(LookupError, asyncio.CancelledError):
        asyncio.run(main())
    assert replayed(storage.records) == []
    assert asyncio.run(state_of(storage)) == b"ba"


def test_the_guides_program_for_asyncio_closes_at_sigterm_and_raises_nothing():
    storage = crashed()

    async def serve():
        async with alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            signal.raise_signal(signal.SIGTERM)
            await asyncio.Event().wait()

    before = signal.getsignal(signal.SIGTERM)
    try:
        names = {"asyncio": asyncio, "contextlib": contextlib, "signal": signal, "serve": serve}
        exec(snippet("add_signal_handler"), names)
    finally:
        signal.signal(signal.SIGTERM, before)
    assert replayed(storage.records) == []


class SlowSnapshot(Storage):
    """Once ``on_snapshot`` is set, a replacement calls it, and waits for ``goes_on``."""

    on_snapshot = None

    def append(self, records):
        # The note of a commit may be appended after its answer, and must not pass for the snapshot.
        super().replace([*self.records, *records])

    def replace(self, records):
        if self.on_snapshot:
            self.on_snapshot()
            assert self.goes_on.wait(SOON_S)
        super().replace(records)


def interruptions(caplog):
    return [each for each in caplog.messages if each.startswith("engine.close.interrupted")]


def test_a_second_signal_during_a_blocking_close_is_logged(caplog):
    storage, main = SlowSnapshot(), threading.get_ident()
    storage.goes_on, handled = threading.Event(), []
    voter = test_blocking.alone(storage)
    voter.submit(b"a", SOON_S)

    def is_joining():
        frames = traceback.walk_stack(sys._current_frames()[main])
        return any(frame.f_code is threading.Thread.join.__code__ for frame, _ in frames)

    def interrupt():
        until(is_joining)
        # A signal that comes just before a wait begins does not interrupt it, so it is repeated.
        until(lambda: handled or signal.pthread_kill(main, signal.SIGTERM))

    def exit_once(number, _frame):
        if not handled:
            handled.append(number)
            sys.exit()

    storage.on_snapshot = interrupt
    before = signal.signal(signal.SIGTERM, exit_once)
    try:
        with pytest.raises(SystemExit):
            voter.close()
        storage.goes_on.set()
        assert voter.wait(SOON_S)  # first, since a late signal would end this process
    finally:
        signal.signal(signal.SIGTERM, before)
    (line,) = interruptions(caplog)
    assert "may not have been stored" in line


def test_the_end_of_the_loop_during_a_close_is_logged(caplog):
    storage, is_closing = SlowSnapshot(), threading.Event()
    storage.goes_on = threading.Event()

    async def serve():
        async with alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            storage.on_snapshot = is_closing.set

    async def main():
        task = asyncio.create_task(serve())
        await until_async(is_closing.is_set)
        for each in asyncio.all_tasks() - {asyncio.current_task()}:
            each.cancel()  # as asyncio.run does after a second Ctrl-C
        storage.goes_on.set()
        await asyncio.wait([task])

    asyncio.run(main())
    assert len(interruptions(caplog)) == 1


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_closing_follower_learns_of_what_was_answered(monkeypatch, is_cancelled):
    memory, machine, delivers = MemoryNetwork(), Tape(), asyncio.Event()

    async def delay(voter):
        if voter == 3:
            await delivers.wait()

    def opening(voter, machine, tick_s):
        network = Network(memory.endpoint(voter))
        network.before_send = delay
        return open_engine(machine, Storage(voter, (1, 2, 3)), network, tick_s=tick_s)

    delivers.set()
    async with opening(1, Tape(), 0.005) as one, opening(2, Tape(), 0.005):
        with suppress(TimeoutError), monkeypatch.context() as patch:
            patch.setattr("trex_paxos.engine.voter.LAST_COMMITS_TICKS", 200)
            # With slow ticks, voter 3 neither leads nor gives up on the leader.
            async with asyncio.timeout(None) as timeout, opening(3, machine, 0.1) as three:
                await three.submit(b"a", SOON_S)
                delivers.clear()
                await one.submit(b"b", SOON_S)
                asyncio.get_running_loop().call_later(0.05, delivers.set)
                if is_cancelled:
                    timeout.reschedule(0)
                    await asyncio.Event().wait()
    assert machine.data == b"ab"


@pytest.mark.parametrize("voters", [(1,), (1, 2, 3)])
async def test_a_brief_run_decides_the_last_commands_of_a_crash_or_warns(
    voters, caplog, monkeypatch
):
    group, memory = serving(), MemoryNetwork()
    group.submit(1, b"a")
    machines = {voter: Tape() for voter in voters}
    has_majority = len(voters) > 1
    if has_majority:
        monkeypatch.setattr("trex_paxos.engine.voter.ELECTION_S_MAX", SOON_S)
        monkeypatch.setattr("trex_paxos.engine.voter.ELECTION_TICKS", 10**6)
    async with AsyncExitStack() as stack:
        for voter, machine in machines.items():
            storage = Storage()
            storage.records = group.disks[voter]
            opening = open_engine(machine, storage, memory.endpoint(voter), tick_s=0.005)
            await stack.enter_async_context(opening)
        assert machine.data == b""
    assert machine.data == (b"a" if has_majority else b"")
    assert (f"engine.close.undecided voter={voters[-1]}" in caplog.text) != has_majority


async def test_the_snapshot_follows_a_write_that_is_open():
    storage = Storage()
    async with alone(storage) as voter:
        await voter.submit(b"a", SOON_S)
        storage.may_write.clear()
        request = asyncio.create_task(voter.submit(b"b", SOON_S))
        request.add_done_callback(lambda _: storage.may_write.set())
        await until_async(lambda: storage.is_stuck and voter.status().waiting)
    assert isinstance(request.exception(), OutcomeUnknown)
    assert replayed(storage.records) == []


@pytest.mark.parametrize("part", ["machine", "storage"])
async def test_a_last_snapshot_that_fails_is_logged_and_loses_nothing(caplog, part):
    storage, machine = Storage(), Tape()
    storage.append = lambda records: storage.records.extend(records)  # noqa: PLW0108
    async with open_engine(machine, storage, MemoryNetwork().endpoint(1), tick_s=TICK_S) as voter:
        await voter.submit(b"a", SOON_S)
        if part == "machine":
            machine.snapshot = lambda: 1 / 0
        else:
            storage.error = ZeroDivisionError()
    (message,) = caplog.messages
    assert message.startswith("engine.snapshot.failed") and "ZeroDivisionError" in message
    storage.error = None
    assert await state_of(storage) == b"a"


async def test_a_close_ends_although_its_snapshot_hangs(monkeypatch, caplog):
    storage, before, opened = Storage(), set(threading.enumerate()), AsyncExitStack()
    storage.append = lambda records: storage.records.extend(records)  # noqa: PLW0108
    voter = await opened.enter_async_context(alone(storage))
    await voter.submit(b"a", SOON_S)
    storage.may_write.clear()
    with monkeypatch.context() as patch:
        patch.setattr("trex_paxos.engine.voter.LAST_WRITE_S", 0.1)
        with pytest.raises(EngineFailedError, match="has still not returned"):
            await opened.aclose()
    assert "engine.close.failed" in caplog.text
    if storage.is_stuck:  # on a busy machine, the deadline may have come before the snapshot
        await assert_in_use(storage)
    storage.may_write.set()
    await until_async(lambda: set(threading.enumerate()) <= before)
    assert await state_of(storage) == b"a"


@pytest.mark.parametrize("error", [MemoryError, SystemExit])
def test_no_snapshot_is_taken_of_half_a_command(error):
    class Failing(Tape):
        def apply(self, slot, command):
            if command == b"c":
                self.data += b"half"
                raise error
            return super().apply(slot, command)

    storage = crashed()
    ends = pytest.raises((EngineFailedError, SystemExit))
    with ends, test_blocking.alone(storage, Failing()) as voter:
        voter.submit(b"c", SOON_S)
    assert asyncio.run(state_of(storage)) == b"bc"


@pytest.mark.parametrize("kind", [FileStorage, SqliteStorage])
async def test_a_close_does_not_overwrite_the_successor_of_a_deleted_storage(tmp_path, kind):
    with kind(tmp_path / "voter") as storage, suppress(EngineFailedError):
        storage.replace(crashed().records)
        replace, started = storage.replace, threading.Event()
        storage.replace = lambda records: (replace(records), started.set())
        async with open_engine(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=SOON_S):
            await until_async(started.is_set)
            for file in tmp_path.iterdir():
                file.unlink()
            with kind(tmp_path / "voter") as successor:
                format_storage(successor, CLUSTER, voter=1, voters=[1, 2], joining=True)
                records = successor.load()
    with kind(tmp_path / "voter") as successor:
        assert successor.load() == records


def test_accepted_results_leave_an_error_in_the_log(caplog):
    with test_blocking.alone(crashed(), Changed(), strict_replay=False) as voter:
        assert voter.query(b"", SOON_S) == b"BB"
        (warning,) = reports(voter)
    logged = [(each.levelname, each.message) for each in caplog.records]
    assert logged == [("ERROR", f"engine.replay.differs voter=1 why={warning}")]


def test_a_refused_start_writes_nothing_and_its_advice_works():
    storage = crashed()
    before = storage.records
    with pytest.raises(EngineStorageError, match="run the old code once and close it"):
        test_blocking.alone(storage, Changed())
    assert storage.records is before
    test_blocking.alone(storage).close()
    with test_blocking.alone(storage, Changed()) as voter:
        assert voter.query(b"", read="local") == b"b"
