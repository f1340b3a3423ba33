"""The processes of a trial: what they hold, when they end, and what their failure means."""

import ctypes
import errno
import gc
import os
import select
import signal
import socket
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path

import anyio
import pytest

from tests.add_ons.service.local import Local
from tests.helpers.waiting import handle_of
from trex_paxos import connect, connect_service
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.service import command
from trex_paxos.service.snapshots import forking, processes, trial
from trex_paxos.service.snapshots.processes import TrialAborted
from trex_paxos.service.snapshots.state import StateWriter
from trex_paxos.voters.storage.snapshots import DRAFT_SUFFIX

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
SOON_S = 60
FAULTS = {
    "ended without an answer": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "gave no answer for": signal.pause,
    "ran out of memory": lambda: bytearray(1 << 60),
    "raised SystemExit": sys.exit,
}


def children(pid):
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return {int(each) for file in files for each in file.read_text().split()}


def descendants(pid):
    return {each for child in children(pid) for each in (child, *descendants(child))}


def counter(on_init=lambda: None):
    class Counter:
        count: int

        def __init__(self):
            on_init()
            self.count = 0

        @command
        def add(self) -> None:
            self.count += 1

    return Counter


def started(cls):
    """A replica, and the id of its template."""
    before = children(os.getpid())
    live = Local(cls, level=7)
    new = children(os.getpid()) - before
    assert len(new) == 1, "the fork of the first trial has been reaped"
    return live, new.pop()


def wait_for_end(handles):
    for each in handles:
        assert select.select([each], [], [], SOON_S)[0], "a process goes on"
        os.close(each)


@pytest.mark.parametrize("words", FAULTS)
def test_a_trial_that_is_aborted_does_not_count_and_is_no_failure_of_the_typed_form(
    words, tmp_path, monkeypatch
):
    def restoring(*args):
        if (tmp_path / "fail").exists():
            (tmp_path / "fail").rmdir()  # a folder, since a trial may change no file
            FAULTS[words]()
        return real(*args)

    real = trial.restoring
    monkeypatch.setattr(trial, "restoring", restoring)
    live, template = started(counter())
    before, own = live.snapshot(), children(os.getpid())
    (tmp_path / "fail").mkdir()
    with monkeypatch.context() as patch:
        if "no answer" in words:  # the time is over once it hangs
            patch.setattr(processes, "_limit_s", lambda: SOON_S if any(tmp_path.iterdir()) else 0)
        with pytest.raises(TrialAborted, match=words):
            live.snapshot()
    assert children(os.getpid()) <= own
    assert live.snapshot() == before and not live.machine.notices.texts
    assert template in children(os.getpid())


def test_without_a_fork_a_replica_starts_and_says_why_it_has_no_snapshot(monkeypatch):
    def refuse():
        raise OSError(errno.EAGAIN, "too many")

    with monkeypatch.context() as patch:
        patch.setattr(forking, "fork", refuse)
        live = Local(counter(), level=7)
        with pytest.raises(TrialAborted, match=r"no process could be started.*too many"):
            live.snapshot()
    live("add")
    assert live.restored().machine.instance.count == 1


def test_a_template_outlasts_signals_is_replaced_if_killed_and_ends_with_its_last_user():
    live, template = started(counter())
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        os.kill(template, number)
    live.snapshot()
    before = children(os.getpid())
    assert template in before
    handle = handle_of(template)
    os.kill(template, signal.SIGKILL)
    wait_for_end([handle])
    unread = live.machine.snapshot()
    live.snapshot()
    assert len(new := children(os.getpid()) - before) == 2
    del live, unread
    gc.collect()
    assert not children(os.getpid()) & {template, *new}


def test_no_child_holds_a_descriptor_of_its_parent():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        live = Local(counter(), level=7)
        unread = live.machine.snapshot()
        theirs.close()
        assert select.select([ours], [], [], 5)[0]
        list(unread)


def test_init_may_read_the_program_s_files_whose_offsets_stay(tmp_path):
    (tmp_path / "rates").write_text("abc")
    with (
        closing(sqlite3.connect(tmp_path / "db")) as database,
        (tmp_path / "rates").open("rb", buffering=0) as rates,
    ):

        def read():
            rates.seek(0)
            assert rates.read() == b"abc" and not database.execute("select * from t").fetchall()

        database.execute("create table t (n)")
        live = Local(counter(read), level=7)
        rates.seek(1)
        live.snapshot()
        assert rates.tell() == 1


@pytest.fixture
def connection():
    """Stands for one that a module has opened."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield ours


@pytest.mark.parametrize("form", ["typed", "objects"])
def test_init_may_use_a_module_s_connection(form, connection):
    cls = counter(lambda: connection.send(b"a"))
    if form == "objects":
        cls.state_form = form
    live = Local(cls, level=7)
    for count in (1, 2):
        live("add")
        assert live.restored().machine.instance.count == count
    assert live.machine.service.initial.instance.count == 0 and not live.machine.notices.texts


def test_each_bucket_of_such_a_class_is_restored_into_an_unused_instance(connection):
    cls = counter(lambda: connection.send(b"a"))
    live = Local(cls, level=7)
    restore = trial.restoring

    def checked(service, loaded, new):
        assert new.count == 0
        return restore(service, loaded, new)

    instances = [cls(), cls(), cls()]
    for count, each in enumerate(instances, 1):
        each.count = count
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trial, "restoring", checked)
        live.machine.writer._template.process().close()  # the next one has the patch
        states = [b"".join(filter(None, it)) for it in live.machine.writer.captured(instances, 7)]
    assert len(set(states)) == 3 and not live.machine.notices.texts


def test_a_trial_in_this_process_leaves_the_unused_instance_alone(monkeypatch):
    faults = []
    live = Local(counter(lambda: [1 / each for each in faults]), level=7)
    live("add")
    faults.append(0)
    monkeypatch.setattr(StateWriter, "forks", False)
    with pytest.raises(TrialAborted, match="ZeroDivisionError"):
        live.snapshot()
    assert live.machine.service.initial.instance.count == 0


def test_an_own_restore_that_uses_a_module_s_connection_is_warned_of_and_the_advice_helps(
    connection,
):
    def with_own_snapshot(on_restore):
        class Own(counter()):
            def snapshot(self):
                return b"%d" % self.count

            def restore(self, data):
                on_restore()
                self.count = int(data)

        live = Local(Own, level=7)
        live("add")
        assert live.restored().machine.instance.count == 1
        return " ".join(live.machine.notices.texts)

    def connect_anew():
        for each in socket.socketpair():
            each.close()

    warning = with_own_snapshot(lambda: connection.send(b"a"))
    assert "without verification" in warning and "Open a connection in the method" in warning
    assert not with_own_snapshot(connect_anew)


def test_a_fork_that_hangs_at_its_start_is_replaced(monkeypatch):
    live = Local(counter(), level=7)
    before, own = live.snapshot(), children(os.getpid())
    real_fork, forks = forking.fork, []

    def hang_once():
        forks.append(pid := real_fork())
        if forks == [0]:
            threading.Event().wait()
        return pid

    monkeypatch.setattr(forking, "fork", hang_once)
    monkeypatch.setattr(processes, "_limit_s", lambda: SOON_S)
    assert live.snapshot() == before
    assert len(forks) >= 2 and children(os.getpid()) <= own


def test_the_program_may_ignore_its_children():
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        live, template = started(counter())
        live.restored()
        assert template in children(os.getpid())
    finally:
        signal.signal(signal.SIGCHLD, before)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_forked_program_has_its_own_template_and_leaves_its_parent_s_alone():
    live, template = started(counter())
    before = live.snapshot()
    if not (pid := os.fork()):
        code = 1
        try:
            code = int(live.snapshot() != before or len(children(os.getpid())) != 1)
        finally:
            os._exit(code)
    assert os.waitpid(pid, 0)[1] == 0
    assert live.snapshot() == before and template in children(os.getpid())


class Stuck:
    def __init__(self, pipe):
        self.pipe = pipe

    def __setstate__(self, state):
        os.close(os.open(state["pipe"], os.O_RDONLY))  # a trial may write no file
        ctypes.PyDLL(None).sleep(3 * SOON_S)  # it keeps the GIL


class Trap:
    state_form = "objects"

    @command
    def set(self, pipe: str) -> None:
        self.held = Stuck(pipe)


@pytest.mark.e2e
async def test_a_voter_that_is_killed_during_a_trial_leaves_no_process_and_no_file(tmp_path):
    (temporary := tmp_path / "temporary").mkdir()
    os.mkfifo(pipe := tmp_path / "pipe")
    root = str(Path(__file__).parents[3])
    extra = {"TREX_SERVICE": f"{__name__}:Trap", "TMPDIR": str(temporary)}
    extra["PYTHONPATH"] = os.pathsep.join(filter(None, (root, os.environ.get("PYTHONPATH"))))
    with LocalCluster(tmp_path / "cluster", 1) as cluster:
        cluster.start("voter-1", "trex_paxos.voters", "run", "--id", "1", extra=extra)
        async with (
            connect(cluster.config_path, deadline_s=SOON_S) as client,
            connect_service(Trap, cluster.config_path, deadline_s=SOON_S) as trap,
            anyio.create_task_group() as group,
        ):
            await trap.set(str(pipe))
            group.start_soon(client.driver.snapshot_now, 1)
            await anyio.to_thread.run_sync(pipe.write_text, "")
            await trap.set("commands go on")
            group.cancel_scope.cancel()
        voter = cluster.voter(1).pid
        handles = list(map(handle_of, descendants(voter)))
        assert len(handles) >= 3
        os.kill(voter, signal.SIGKILL)
        wait_for_end(handles)
        assert not [*temporary.iterdir(), *tmp_path.rglob(f"*{DRAFT_SUFFIX}")]


WITH_GRPC = """
from concurrent.futures import ThreadPoolExecutor
import grpc
from trex_paxos.service import command
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.snapshots import processes

class Count:
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

processes.LIMIT_S, processes.LIMIT_S_PER_MIB = 20, 0
server = grpc.server(ThreadPoolExecutor(1))
port = server.add_insecure_port("127.0.0.1:0")
server.start()
with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
    grpc.channel_ready_future(channel).result(60)
    machine = ServiceMachine(Count)
    print(len({b"".join(machine.snapshot()) for _ in range(5)}))
server.stop(0).wait()
"""


def test_a_program_that_uses_grpc_gets_its_snapshots():
    ran = subprocess.run(
        [sys.executable, "-c", WITH_GRPC], capture_output=True, text=True, timeout=2 * SOON_S
    )
    assert ran.stdout == "1\n", ran.stderr


WITH_A_THREAD_IN_MALLOC = """
import ctypes, os, queue, sys, threading
from trex_paxos.service.snapshots import forking, processes

processes.LIMIT_S, processes.LIMIT_S_PER_MIB = 20, 0
sys.modules[forking._GRPC] = sys
library = ctypes.CDLL(None)
library.malloc.restype = ctypes.c_void_p
blocks = queue.SimpleQueue()

def keep_an_arena():
    blocks.put(library.malloc(2000))
    threading.Event().wait()

def free_the_block(channel):
    library.free(ctypes.c_void_p(block))
    channel.send("freed")

threading.Thread(target=keep_an_arena, daemon=True).start()
block = blocks.get()
# A thread's heap is aligned to 64 MiB. Its first word points to the lock of its arena.
arena = ctypes.c_void_p.from_address(block - block % (64 << 20)).value
lock = ctypes.c_int.from_address(arena)
lock.value = 1  # as if that thread were in malloc during the first fork
os.register_at_fork(after_in_parent=lambda: setattr(lock, "value", 0))
print(processes.Child.forked(free_the_block).receive())
"""


@pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "_Fork"), reason="it needs glibc 2.34")
def test_a_fork_beside_grpc_does_not_keep_a_lock_of_malloc():
    program = [sys.executable, "-c", WITH_A_THREAD_IN_MALLOC]
    ran = subprocess.run(program, capture_output=True, text=True, timeout=2 * SOON_S)
    assert ran.stdout == "freed\n", ran.stderr
