"""The read replica for threads."""

import gc
import os
import re
import signal
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

import anyio.lowlevel
import pytest

from tests.add_ons.service.listener.stage import (
    PAUSES,
    SOON_S,
    Accounts,
    Pair,
    Pause,
    SqlPair,
    call,
    pretended,
)
from trex_paxos.core.stream.roster import NAME_BYTES_MAX
from trex_paxos.listeners import (
    BlockingListener,
    ConfigError,
    ListenerStoppedError,
    NotReadyError,
    open_replica_blocking,
)
from trex_paxos.runtime.aio.loop_thread import LoopThread
from trex_paxos.service import query
from trex_paxos.voters import Unavailable


class Stage:
    """Pretend voters in a thread of their own."""

    def __init__(self, cls):
        self.thread = LoopThread("voters", lambda: pretended(cls))
        self.voters = self.thread.value

    def call(self, name, *args):
        async def fix():
            return self.voters.fix(call(self.voters.cls, name, *args))

        return self.thread.run(fix)

    def connect(self, connected):
        async def change():
            self.voters.mute, self.voters.down = not connected, set() if connected else {1, 2, 3}

        self.thread.run(change)

    def replica(self, cls=None):
        return open_replica_blocking(cls or self.voters.cls, *self.voters.access, deadline_s=SOON_S)


@pytest.fixture
def stage_of():
    stages = []
    yield lambda cls: stages.append(Stage(cls)) or stages[-1]
    PAUSES.clear()
    for stage in stages:
        stage.thread.close()


@pytest.mark.parametrize("cls", [Pair, SqlPair])
def test_a_query_of_another_thread_waits_for_the_end_of_a_command(stage_of, cls):
    stage, pause = stage_of(cls), Pause()
    with stage.replica() as replica, ThreadPoolExecutor() as threads:
        replica.wait_applied(stage.call("bump"))
        assert threads.submit(replica.local.both).result(SOON_S) == (1, 1)
        PAUSES.append(pause)
        stage.call("bump")
        assert pause.reached.wait(SOON_S)
        asked = threads.submit(replica.local.both)
        wait([asked], 0.1)  # long enough for a query that does not wait
        pause.go_on.set()
        assert asked.result(SOON_S) == (2, 2)
    with pytest.raises(ListenerStoppedError, match="closed") as closed:
        replica.local.both()
    assert isinstance(closed.value, Unavailable)


def test_half_a_command_stays_hidden_when_it_stops_the_replica(stage_of, monkeypatch):
    stage, pause = stage_of(Pair), Pause()
    replica = stage.replica()
    replica.wait_ready()
    follower, answered = replica._replica._replica, threading.Event()
    end = follower._end
    monkeypatch.setattr(follower, "_end", lambda error: (answered.wait(SOON_S), end(error)))
    pause.error = MemoryError()
    PAUSES.append(pause)
    stage.call("bump")
    assert pause.reached.wait(SOON_S)
    pause.go_on.set()
    try:
        with pytest.raises(ListenerStoppedError, match="has stopped"):
            replica.local.both()
    finally:
        answered.set()
    with pytest.raises(MemoryError):
        replica.close()


def test_a_replica_that_waits_to_apply_comes_before_new_queries(stage_of):
    inside, leave = threading.Event(), threading.Event()

    class Slow(Pair):
        @query
        def slowly(self) -> None:
            inside.set()
            assert leave.wait(SOON_S)

    stage = stage_of(Slow)
    with stage.replica() as replica, ThreadPoolExecutor() as threads:
        replica.wait_ready()
        turns, entered = replica._replica._replica.exclusive, []
        lock, gate = turns._lock, turns._gate
        with gate:  # as the loop holds it while it waits for the lock
            asked = threads.submit(replica.local.slowly)
            entered.append(inside.wait(0.1))
        assert inside.wait(SOON_S)
        entered.append(lock.acquire(blocking=False))
        leave.set()
        asked.result(SOON_S)
    assert entered == [False, False]


def test_errors_are_those_of_the_replica_in_a_loop(stage_of):
    stage = stage_of(Accounts)
    stage.connect(False)
    with stage.replica() as replica:
        with pytest.raises(NotReadyError):
            replica.local.balance("ann")
        with pytest.raises(AttributeError, match="connect_service"):
            replica.local.deposit("ann", 1)
        stage.connect(True)
        stage.call("deposit", "ann", 5)
        replica.barrier()
        replica.local.everything().clear()
        assert replica.local.scaled("ann", plus=0) == 10
        with pytest.raises(KeyError):
            replica.local.balance("bob")


@pytest.mark.parametrize("cls", [Pair, SqlPair])
def test_a_replica_that_has_failed_refuses_queries_with_the_reason(stage_of, cls):
    stage = stage_of(Accounts)
    stage.connect(False)
    replica = stage.replica(cls)
    stage.connect(True)
    with pytest.raises(ConfigError):
        replica.wait_ready()
    with pytest.raises(ConfigError):
        replica.close()
    with pytest.raises(ListenerStoppedError, match="runs the service Accounts"):
        replica.local.both()


def test_a_kept_method_keeps_its_replica_open(stage_of):
    stage = stage_of(Accounts)
    replica = stage.replica()
    replica.wait_applied(stage.call("deposit", "ann", 5))
    balance, thread = replica.local.balance, replica._thread
    del replica
    thread.run(anyio.lowlevel.checkpoint)  # the loop has let go of the last call
    gc.collect()
    assert (thread._ended, balance("ann")) == (False, 5)
    del balance
    gc.collect()
    assert thread._ended
    thread.close()


def test_closing_ends_the_wait_of_another_thread(stage_of):
    stage = stage_of(Pair)
    with ThreadPoolExecutor() as threads, stage.replica() as replica:
        replica.wait_ready()
        waiting = threads.submit(replica.wait_changed, replica.applied)
        assert stage.call("bump") == waiting.result(SOON_S)
        waiting = threads.submit(replica.wait_changed, replica.applied)
        assert not wait([waiting], 0.05).done
        replica.close()
        assert isinstance(waiting.exception(SOON_S), ListenerStoppedError)


# --- forks ----------------------------------------------------------------------------------

forks = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


@contextmanager
def forked(work):
    """A forked child runs ``work`` during the block, and must not raise."""
    if not (child := os.fork()):
        try:
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.alarm(2 * int(SOON_S))
            work()
            os._exit(0)
        except BaseException:  # noqa: BLE001 - the exit code reports it
            traceback.print_exc()
        finally:
            os._exit(1)
    try:
        yield
    finally:
        assert os.waitpid(child, 0)[1] == 0


@forks
@pytest.mark.parametrize("cls", [Pair, SqlPair])
def test_a_forked_child_follows_with_a_replica_of_its_own(stage_of, cls):
    stage, (fixed, tell) = stage_of(cls), os.pipe()
    with stage.replica() as replica:
        replica.wait_ready()
        both = replica.local.both

        def child():
            os.read(fixed, 1)
            with ThreadPoolExecutor() as threads:
                assert list(threads.map(lambda _: both(), range(4))) == [(1, 1)] * 4
            assert [each.name for each in threading.enumerate()].count("trex-read replica") == 1
            assert replica.status.name.endswith(f"-{os.getpid()}")
            replica.close()
            with pytest.raises(ListenerStoppedError, match="closed"):
                both()

        with forked(child):
            stage.call("bump")
            os.write(tell, b"!")
        replica.wait_applied(stage.call("bump"))
        assert both() == (2, 2)
    os.close(fixed)
    os.close(tell)

    def too_late():
        with pytest.raises(ListenerStoppedError):
            both()

    with forked(too_late):
        pass


@forks
def test_a_forked_child_gets_a_listener_but_not_the_iterators_of_its_parent(stage_of):
    stage, name = stage_of(Pair), "é" * (NAME_BYTES_MAX // 2)
    with BlockingListener(*stage.voters.access, name=name) as listener:
        listener.wait_applied(slot := stage.call("bump"), SOON_S)
        listener._ready_s, changes = SOON_S, listener.changes()

        def child():
            assert listener.applied == slot
            assert re.fullmatch(f"é+-{os.getpid()}", listener.status.name)
            assert list(listener.changes(deadline_s=0)) == []
            for iterator in (changes, listener.fetches()):
                with pytest.raises(ListenerStoppedError, match="was forked"):
                    next(iterator)

        with forked(child):
            pass


@forks
def test_a_forked_child_reads_nothing_before_it_has_caught_up(stage_of):
    stage = stage_of(Pair)
    with open_replica_blocking(Pair, *stage.voters.access, deadline_s=0.02) as replica:
        replica.wait_ready(SOON_S)
        stage.connect(False)

        def child():
            for read in (lambda: replica.state, lambda: replica.ring, replica.local.both):
                with pytest.raises(NotReadyError, match="forked"):
                    read()
            assert not replica.status.ready
            view = replica.last_known()
            assert view.applied > 0 and not view.confirmed

        with forked(child):
            pass
