"""``open_engine_blocking``: threads, errors, interruptions, and an engine's thread that hangs."""

import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from uuid import uuid4

import pytest

from tests.conftest import ROOT
from tests.core.engine.group import Tape
from tests.engine.test_open_engine import TICK_S, Storage
from tests.helpers.waiting import SOON_S, until
from trex_paxos.engine import (
    EngineFailedError,
    EngineStorageError,
    Failed,
    FileStorage,
    MemoryNetwork,
    NoQuorum,
    OutcomeUnknown,
    Unavailable,
    format_storage,
    open_engine_blocking,
)


def alone(storage, machine=None, **options):
    network = MemoryNetwork().endpoint(1)
    return open_engine_blocking(machine or Tape(), storage, network, tick_s=TICK_S, **options)


@contextmanager
def cluster(count, founders):
    memory = MemoryNetwork()
    with ExitStack() as stack:
        yield {
            voter: stack.enter_context(
                open_engine_blocking(
                    Tape(), Storage(voter, founders), memory.endpoint(voter), tick_s=0.005
                )
            )
            for voter in range(1, count + 1)
        }


def test_many_threads_at_three_engines_have_each_command_applied_once():
    with cluster(3, (1, 2, 3)) as voters, ThreadPoolExecutor(16) as threads:
        results = threads.map(lambda n: voters[n % 3 + 1].submit(b"%03d," % n, SOON_S), range(200))
        ends = [int(result) for result in results]
        (tape,) = {voter.query(b"", SOON_S) for voter in voters.values()}
    assert len(tape) == 800
    assert [tape[end - 4 : end] for end in ends] == [b"%03d," % n for n in range(200)]


def test_the_voters_and_the_leader_change():
    with cluster(2, (1,)) as voters:
        voters[1].change_voters(add=[2])
        voters[1].hand_over(2, SOON_S)
        until(lambda: voters[1].leader == 2)
        voters[2].change_voters(remove=[1])
        assert voters[2].status().voters == (2,)


def test_a_saved_state_founds_a_cluster(tmp_path):
    with alone(Storage()) as voter:
        voter.submit(b"a", SOON_S)
        state = voter.save_state()
    with FileStorage(tmp_path / "voter") as storage:
        format_storage(storage, uuid4(), voter=1, voters=[1], state=state)
        with alone(storage) as voter:
            assert voter.query(b"", SOON_S) == b"a"


def test_errors_of_requests_reach_their_caller_and_end_nothing():
    with alone(Storage()) as voter:
        with pytest.raises(Failed, match="KeyError"):
            voter.submit(b"!", SOON_S)
        for deadline_s in (-1, float("nan")):
            with pytest.raises(ValueError, match="deadline_s"):
                voter.submit(b"a", deadline_s)
        assert voter.submit(b"a", float("inf")) == b"1"
    with alone(Storage(1, (1, 2))) as voter, pytest.raises(NoQuorum, match="did not run"):
        voter.submit(b"a", 0.01)


def test_a_start_that_fails_raises_and_frees_the_storage():
    storage = Storage()
    with pytest.raises(EngineStorageError, match="voter"):
        alone(storage, voter=2)
    with alone(storage) as voter:
        with pytest.raises(EngineStorageError, match="in use"):
            alone(storage)
        assert voter.submit(b"a", SOON_S) == b"1"


@pytest.mark.parametrize("append_in_loop", [False, True])
def test_a_storage_that_raises_ends_the_voter_and_all_calls_say_why(append_in_loop):
    storage = Storage()
    voter = alone(storage, append_in_loop=append_in_loop)
    voter.submit(b"a", SOON_S)
    storage.error = OSError("no disk")
    with pytest.raises((OutcomeUnknown, EngineFailedError), match="no disk"):
        voter.submit(b"b", SOON_S)
    for call in (lambda: voter.wait(SOON_S), lambda: voter.query(b""), voter.status, voter.close):
        with pytest.raises(EngineFailedError, match="no disk"):
            call()
    voter.close()
    assert storage.failures == 1


def ends(caplog):
    return [message for message in caplog.messages if message.startswith("engine.voter.")]


def test_a_voter_that_nobody_calls_logs_once_why_it_has_ended(caplog):
    caplog.set_level("INFO", "trex.engine")
    memory, storages = MemoryNetwork(), {voter: Storage(voter, (1, 2)) for voter in (1, 2)}
    one, two = (
        open_engine_blocking(Tape(), storage, memory.endpoint(voter), tick_s=0.005)
        for voter, storage in storages.items()
    )
    with ThreadPoolExecutor(1) as threads, one:
        one.submit(b"a", SOON_S)
        storages[2].error = OSError("No space left on device")
        threads.submit(one.submit, b"b", SOON_S)
        until(lambda: ends(caplog))
        with pytest.raises(EngineFailedError):
            two.close()
    failed, closed = ends(caplog)
    assert failed.startswith("engine.voter.failed voter=2")
    assert "No space left" in failed
    assert closed == "engine.voter.closed voter=1"


def test_an_exit_in_the_machine_is_logged_as_the_cause(caplog):
    class Exiting(Tape):
        def apply(self, _slot, _command):
            sys.exit("enough")

    caplog.set_level("INFO", "trex.engine")
    with pytest.raises(SystemExit), alone(Storage(), Exiting()) as voter:
        voter.submit(b"a", SOON_S)
    (failed,) = ends(caplog)
    assert failed.startswith("engine.voter.failed")
    assert "enough" in failed


def test_a_close_ends_the_calls_of_other_threads():
    with ThreadPoolExecutor(2) as threads, alone(Storage(1, (1, 2))) as voter:
        request = threads.submit(voter.submit, b"a", SOON_S)
        waiting = threads.submit(voter.wait, SOON_S)
        until(lambda: voter.status().waiting)
        assert voter.wait(0) is False
    assert isinstance(request.exception(), OutcomeUnknown)
    assert waiting.result() is True
    for call in (partial(voter.submit, b"b"), partial(voter.wait_changed, 0), voter.status):
        with pytest.raises(Unavailable, match="engine is closed") as raised:
            call()
        assert isinstance(raised.value, RuntimeError), "as up to 0.10.0"


def test_a_call_and_a_close_end_although_the_thread_hangs(monkeypatch):
    hangs, may_go_on = threading.Event(), threading.Event()

    class Hanging(Tape):
        def apply(self, slot, command):
            if not hangs.is_set():
                hangs.set()
                may_go_on.wait(15)
            return super().apply(slot, command)

    voter = alone(Storage(), Hanging())
    monkeypatch.setattr("trex_paxos.engine.blocking.STUCK_S", 0.01)
    monkeypatch.setattr("trex_paxos.runtime.aio.loop_thread.INTERRUPTED_S", 0.01)
    monkeypatch.setattr("trex_paxos.runtime.aio.loop_thread.CLOSE_S", 0.01)
    with ThreadPoolExecutor(1) as thread:
        try:
            thread.submit(voter.submit, b"hang", SOON_S)
            assert hangs.wait(SOON_S)
            with pytest.raises(OutcomeUnknown, match="thread is stuck"):
                voter.submit(b"a", 0.01)
            with pytest.raises(EngineFailedError, match=r"thread is stuck.*Exit this process"):
                voter.close()
        finally:
            may_go_on.set()
    assert voter.wait(SOON_S)


def test_a_call_from_the_machine_fails_and_does_not_wait_for_itself():
    class Calling(Tape):
        def query(self, _query):
            return voter.submit(b"inner", SOON_S)

    with alone(Storage(), Calling()) as voter:
        with pytest.raises(Failed, match="would deadlock"):
            voter.query(b"", SOON_S)
        assert voter.submit(b"a", SOON_S) == b"1"


def test_ctrl_c_withdraws_the_request_and_leaves_the_voter_running():
    def press_ctrl_c():
        until(lambda: voter.status().waiting)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with alone(Storage(1, (1, 2))) as voter, ThreadPoolExecutor(1) as thread:
            with pytest.raises(KeyboardInterrupt):  # noqa: PT012 - it may come in either line
                thread.submit(press_ctrl_c)
                voter.submit(b"a", SOON_S)
            until(lambda: not voter.status().waiting, 30)
    finally:
        signal.signal(signal.SIGINT, before)


FORKS_AND_NEVER_CLOSES = """
import os, sys
from tests.core.engine.group import CLUSTER, Tape
from trex_paxos.engine import *

storage = FileStorage(sys.argv[1])
format_storage(storage, CLUSTER, voter=1, voters=[1])
voter = open_engine_blocking(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=0.002)
voter.submit(b"a", 60)
if not os.fork():
    with storage, voter:
        for call in (lambda: voter.submit(b"child"), voter.status, voter.wait):
            try:
                call()
            except RuntimeError as error:
                print(error)
    sys.exit()
assert os.wait()[1] == 0
voter.submit(b"b", 60)
"""


def test_a_forked_child_is_refused_and_an_open_voter_lets_the_program_end(tmp_path):
    command = [sys.executable, "-c", FORKS_AND_NEVER_CLOSES, tmp_path / "voter"]
    ran = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, timeout=SOON_S)
    assert ran.returncode == 0, ran.stderr
    assert ran.stdout.count("Open a new engine in this process") == 3
    with FileStorage(tmp_path / "voter") as storage, alone(storage) as voter:
        assert voter.query(b"", SOON_S) == b"ab"
