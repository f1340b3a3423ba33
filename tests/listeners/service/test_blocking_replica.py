"""The read replica for threads."""

import gc
import os
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import anyio.lowlevel
import pytest

from tests.listeners.service.stage import (
    PAUSES,
    SOON_S,
    Accounts,
    Pair,
    Pause,
    SqlPair,
    call,
    pretended,
)
from trex_paxos.listeners import (
    ConfigError,
    ListenerStoppedError,
    NotReadyError,
    open_replica_blocking,
)
from trex_paxos.runtime.aio.loop_thread import LoopThread
from trex_paxos.service import query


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
    with pytest.raises(ListenerStoppedError, match="closed"):
        replica.local.both()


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


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_gets_no_answer_from_its_frozen_copy(stage_of):
    with stage_of(Pair).replica() as replica:
        replica.wait_ready()
        if not (child := os.fork()):
            try:
                replica.local.both()
            except ListenerStoppedError:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0
