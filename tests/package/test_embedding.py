"""Programs that embed a blocking client or listener: how they fork, end and are interrupted."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import asynccontextmanager
from functools import partial

import anyio
import msgspec
import pytest

from tests.helpers.credentials import folder
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.workload import put
from tests.voters.fake_gateway import Do, FakeCluster
from trex_paxos.core.wire.messages import Kind, StatusRequest, Submit
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import BlockingListener
from trex_paxos.runtime.aio.loop_thread import LoopEndedError, LoopThread
from trex_paxos.voters import Unavailable, connect, connect_blocking

pytestmark = pytest.mark.anyio
DEADLINE_S = 60
WARNINGS = (
    "-W",
    "error",
    "-W",
    "ignore:This process:DeprecationWarning",
)
"""Python 3.12 and later warn of a fork in a process with threads."""


@pytest.fixture
async def fake():
    async with FakeCluster(1, patient=True) as cluster:
        yield cluster


@asynccontextmanager
async def started(tmp_path, config_text, credentials, code):
    """A program whose output is read as it comes; it has ended when the block has."""
    (tmp_path / "cluster.toml").write_text(config_text)
    environment = {
        **os.environ,
        "TREX_CONFIG": str(tmp_path / "cluster.toml"),
        "TREX_CREDENTIALS": str(credentials),
        "HERE": str(tmp_path),
    }
    with anyio.fail_after(DEADLINE_S):
        async with await anyio.open_process(
            [sys.executable, *WARNINGS, "-c", code],
            env=environment,
            stderr=subprocess.STDOUT,
        ) as process:
            try:
                yield process
            finally:
                if process.returncode is None:
                    process.kill()


async def ran(tmp_path, fake, code) -> str:
    """What a program prints that ends by itself, with exit code 0."""
    async with started(tmp_path, fake.text, folder(fake.config), code) as process:
        output = b"".join([part async for part in process.stdout]).decode()
        assert await process.wait() == 0, output
    return output


# --- forks ----------------------------------------------------------------------------------

FORK = """
import gc, os, sys, threading
from trex_paxos import connect_blocking
client = connect_blocking(deadline_s=20)
client.put("colour", "green")
child = os.fork()
if child == 0:
    {child}
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
client.put("colour", "red")
"""


@pytest.mark.parametrize(
    "child",
    ["client.close()", "del client; gc.collect()", "pass", "client.__exit__(None, None, None)"],
)
async def test_a_forked_process_leaves_the_connection_of_its_parent_alone(fake, tmp_path, child):
    assert await ran(tmp_path, fake, FORK.format(child=child)) == ""
    assert fake.connections == 1
    assert len({submit.session for submit in fake.commands()}) == 1


async def test_it_does_so_without_uvloop(fake, tmp_path):
    plain = "from trex_paxos.runtime.aio import loop_thread\n"
    plain += "loop_thread.loop_options = lambda: {'use_uvloop': False}\n"
    code = plain + FORK.format(child="del client; gc.collect()")
    assert await ran(tmp_path, fake, code) == ""
    assert fake.connections == 1


async def test_a_forked_process_has_a_connection_and_a_session_of_its_own(fake, tmp_path):
    child = """
    work = [threading.Thread(target=client.put, args=(str(n), "")) for n in range(4)]
    [thread.start() for thread in work] and [thread.join() for thread in work]
    print(client.get("colour").value)"""
    assert await ran(tmp_path, fake, FORK.format(child=child)) == "green\n"
    assert sorted(fake.machine.state.config) == ["0", "1", "2", "3", "colour"]
    first, *middle, last = [submit.session for submit in fake.commands()]
    assert first == last and first not in middle
    assert len(fake.sessions.open) == 0, "each process closed its own"


async def test_a_process_that_was_forked_as_by_uwsgi_opens_its_own_client(fake, tmp_path):
    code = """
import ctypes, os
from trex_paxos import connect_blocking
if not ctypes.PyDLL(None).fork():  # runs none of Python's hooks
    with connect_blocking(deadline_s=20) as client:
        client.put("colour", "green")
        print(client.get("colour").value, flush=True)
    os._exit(0)
os.wait()
"""
    assert await ran(tmp_path, fake, code) == "green\n"


async def test_a_forked_process_does_not_hold_the_lease_of_its_parent(fake, tmp_path):
    code = """
import os
from trex_paxos import connect_blocking
from trex_paxos.voters import Fenced
with connect_blocking(deadline_s=20) as client:
    with client.lease(60_000) as lease:
        child = os.fork()
        if child:
            os.waitpid(child, 0)
        else:
            try:
                lease.ensure()
            except Fenced:
                print("fenced")
    print(len(client.leases()), flush=True)
"""
    assert await ran(tmp_path, fake, code) == "fenced\n1\n0\n", "the child revoked nothing"


ASYNC_FORK = """
import asyncio, os, sys
from trex_paxos import connect
from trex_paxos.voters import Unavailable

async def fork_in_blocks():
    async with connect(deadline_s=20) as client:
        await client.put("colour", "green")
        async with client.lease(60_000) as lease:
            child = os.fork()
            if child == 0:
                for use in (lambda: client.get("colour"), client.leases, client.hand_over):
                    try:
                        await use()
                    except Unavailable as error:
                        print("Open a new client in this process" in str(error))
                print(lease.held, flush=True)
                sys.exit(7)  # leaves both blocks
            print(os.waitpid(child, 0)[1] >> 8, lease.held, len(await client.leases()))

async def main():
    try:
        await fork_in_blocks()
    except SystemExit as end:  # asyncio cannot end a task in a forked child
        os._exit(end.code)

{run}
"""


@pytest.mark.parametrize("run", ["asyncio.run(main())", "import uvloop; uvloop.run(main())"])
async def test_an_asynchronous_client_is_left_to_the_process_that_opened_it(fake, tmp_path, run):
    output = await ran(tmp_path, fake, ASYNC_FORK.format(run=run))
    lines = [line for line in output.splitlines() if line[0] in "TF7"]
    assert lines == ["True"] * 3 + ["False", "7 True 1"], output
    assert fake.connections == 1


async def test_it_works_in_a_program_whose_event_loop_runs(fake, tmp_path):
    """As in a notebook."""
    code = """
import asyncio
from trex_paxos import connect_blocking

async def cell():
    client = connect_blocking(deadline_s=20)
    print(client.put("a", "b"))

asyncio.run(cell())
"""
    assert await ran(tmp_path, fake, code) == "Done(slot=2)\n"


@pytest.mark.parametrize(
    ("library", "advice"),
    [
        ("gevent.thread", r"gevent has .* monkey.patch_all\(thread=False\)"),
        ("eventlet.green.thread", r"eventlet has .* monkey_patch\(thread=False\)"),
    ],
)
async def test_a_program_without_real_threads_learns_at_once_what_to_do(
    fake, monkeypatch, library, advice
):
    def get_ident():
        return 1

    get_ident.__module__ = library
    monkeypatch.setattr("threading.get_ident", get_ident)
    for opener in (connect_blocking, partial(BlockingListener, name="engine")):
        with pytest.raises(RuntimeError, match=advice):
            opener(fake.config, folder(fake.config))


# --- the end --------------------------------------------------------------------------------


async def test_a_program_ends_that_never_closed_its_client(fake, tmp_path):
    code = """
import threading, time
from trex_paxos import connect_blocking
client = connect_blocking(deadline_s=20)
client.put("main", "")

def work():
    threading.main_thread().join()
    client.put("a thread that goes on after the main thread", "")

threading.Thread(target=work).start()
"""
    assert await ran(tmp_path, fake, code) == ""
    assert len(fake.machine.state.config) == 2
    assert fake.log[-1].kind == Kind.CLOSE, "it was closed in order"


async def test_a_thread_that_reads_the_states_keeps_no_program_alive(fake, tmp_path):
    code = """
import threading
from trex_paxos import connect_blocking
client = connect_blocking()
connected = threading.Event()

def follow():
    for state in client.states():
        if state == "CONNECTED":
            connected.set()
    print("over")

threading.Thread(target=follow).start()
connected.wait()
"""
    assert await ran(tmp_path, fake, code) == "over\n"


async def test_a_name_service_that_does_not_answer_keeps_no_program_alive(fake, tmp_path):
    code = """
import socket, threading
from trex_paxos import connect_blocking
from trex_paxos.runtime.aio import loop_thread
from trex_paxos.voters import Unavailable
asked = threading.Event()
socket.getaddrinfo = lambda *_: asked.set() or threading.Event().wait()
for uvloop in (True, False):
    loop_thread.loop_options = lambda: {"use_uvloop": uvloop}
    try:
        connect_blocking(deadline_s=0.1).put("a", "b")
    except Unavailable:
        print("unavailable")
asked.wait()
"""
    text = fake.text.replace('host = "127.0.0.1"', 'host = "slow.example"')
    async with started(tmp_path, text, folder(fake.config), code) as process:
        output = b"".join([part async for part in process.stdout])
        assert (await process.wait(), output) == (0, b"unavailable\n" * 2)


async def test_each_block_of_a_closed_client_is_unavailable_and_still_a_runtime_error(fake):
    def use():
        with connect_blocking(fake.config, folder(fake.config)) as client:
            blocks = [client.election("a", "me"), client.lock("a"), client.read_lock("a")]
            blocks += [client.semaphore("a", 2), client.registered("a")]
            blocks += [client.lease(5_000), client.keep_alive(1, 5_000)]
        for block in blocks:
            with pytest.raises(Unavailable, match="is closed") as raised, block:
                pytest.fail("it was entered")
            assert isinstance(raised.value, RuntimeError)

    await anyio.to_thread.run_sync(use)


def test_what_a_thread_has_not_left_is_left_when_the_loop_ends():
    left = []

    @asynccontextmanager
    async def block(name):
        try:
            yield name
        except LoopEndedError:
            left.append(name)
            raise

    thread = LoopThread("client", partial(block, "client"))
    with thread.within(block("over")), thread.within(block("lease")):
        thread.close()
        assert left == ["lease", "over"]
    assert left == ["lease", "over"]


async def test_a_call_after_the_end_fails_at_once(fake, tmp_path):
    code = """
import atexit
from trex_paxos import connect_blocking
from trex_paxos.voters import Unavailable

class Late:
    def __del__(self):
        try:
            client.put("late", "")
        except Unavailable as error:
            print(error)

late = Late()
atexit.register(late.__del__)
client = connect_blocking(deadline_s=600)
client.put("in time", "")
"""
    closed = "This client is closed. Open a new one.\n"
    assert await ran(tmp_path, fake, code) == closed * 2
    assert sorted(fake.machine.state.config) == ["in time"]


async def test_ctrl_c_ends_a_waiting_write_and_says_that_it_may_be_applied(fake, tmp_path):
    fake.script = lambda _, submit: Do.APPLY if submit.kind == Kind.OPEN else Do.MUTE
    code = """
from trex_paxos import connect_blocking
client = connect_blocking(deadline_s=600)
client.put("a", "b")
"""
    async with started(tmp_path, fake.text, folder(fake.config), code) as process:
        await fake.until(lambda: len(fake.seen) == 2)
        process.send_signal(signal.SIGINT)
        output = b"".join([part async for part in process.stdout]).decode()
        assert await process.wait() != 0
    assert "KeyboardInterrupt\nThe command was sent and may be applied." in output


async def test_ctrl_c_ends_each_kind_of_waiting(fake, tmp_path, monkeypatch):
    """All calls wait in the same way, but what they then leave behind differs."""
    fake.vote(*fake.config.voter_ids)
    answer, mute = fake._answer, set()

    def answered(voter, request):
        if isinstance(request, StatusRequest) or (isinstance(request, Submit) and not mute):
            return answer(voter, request)
        mute.add((type(request), getattr(request, "leases", ())))  # it may be sent again
        return None

    monkeypatch.setattr(fake, "_answer", answered)
    code = """
from trex_paxos import connect_blocking
with connect_blocking(deadline_s=600) as client:
    client.put("a", "b")
    for wait in (
        lambda: client.get("a"),
        lambda: client.renew((7,)),
        lambda: client.lease(60_000).__enter__(),
        lambda: client.keep_alive(8, 60_000).__enter__(),
        client.hand_over,
    ):
        try:
            wait()
        except KeyboardInterrupt:
            print("interrupted", flush=True)
    for state in client.states():
        print(state, flush=True)
"""
    async with started(tmp_path, fake.text, folder(fake.config), code) as process:
        output = b""
        for count in range(1, 6):
            await fake.until(lambda count=count: len(mute) == count)
            process.send_signal(signal.SIGINT)
            while output.count(b"interrupted") < count:
                output += await process.stdout.receive()
        while b"ED\n" not in output:
            output += await process.stdout.receive()
        process.send_signal(signal.SIGINT)
        output += b"".join([part async for part in process.stdout])
        assert await process.wait() == -signal.SIGINT
    assert output.rstrip().endswith(b"KeyboardInterrupt")


# --- listeners ------------------------------------------------------------------------------


FORKED_LISTENER = """
import os, sys, msgspec
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.listeners import BlockingListener, ListenerStoppedError
cluster = msgspec.json.decode(sys.stdin.readline(), type=ClusterConfig)
with BlockingListener(cluster, name="a", directory=os.environ["HERE"]) as listener:
    listener.wait_applied(1, 20)
    child = os.fork()
    if child == 0:
        held = [os.path.realpath(f"/proc/self/fd/{each}") for each in os.listdir("/proc/self/fd")]
        assert not [each for each in held if each.endswith(".lock")], "it could outlive its parent"
        for use in (lambda: listener.state, lambda: listener.wait_applied(2, 600)):
            try:
                use()
            except ListenerStoppedError as error:
                print("Open a new listener in this process" in str(error))
        listener.close()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    print("the child has ended", flush=True)
    listener.wait_stored(2, 20)
"""


async def test_in_a_forked_process_a_listener_says_at_once_what_to_do(tmp_path):
    backbone = Backbone(make_cluster())
    listener = folder(backbone.cluster, "listener")
    async with (
        backbone.serving(heartbeat_s=0.03),
        started(tmp_path, "", listener, FORKED_LISTENER) as process,
    ):
        await process.stdin.send(msgspec.json.encode(backbone.cluster) + b"\n")
        output = b""
        while b"ended\n" not in output:
            output += await process.stdout.receive()
        assert output == b"True\nTrue\nthe child has ended\n"
        backbone.append(put("a", "b"))
        assert await process.wait() == 0
    backbone.close()


# --- all openers ----------------------------------------------------------------------------


async def test_a_client_used_without_async_with_says_how_to_open_it(fake):
    client = connect(fake.config, folder(fake.config))
    advice = r"Use `async with connect\(...\)"
    with pytest.raises(AttributeError, match=advice):
        _ = client.put
    with pytest.raises(TypeError, match=advice):
        await client
    with pytest.raises(TypeError, match=advice), client:
        pass
    async with client as opened:
        await opened.put("a", "b")


def test_without_asyncio_an_opener_says_that_it_is_needed():
    with pytest.raises(RuntimeError, match=r"connect\(\) needs asyncio"):
        connect().__aenter__().send(None)  # as in another event loop


OPENED_AND_CLOSED = """
import asyncio, sys
from trex_paxos import connect, open_driver, open_listener, open_voter, read_cluster

async def main():
    openers = [
        open_voter(voter_id=1),
        open_driver(deadline_s=30),
        open_listener(name="a", directory=sys.argv[1]),
        connect(deadline_s=30),
    ]
    opened = [await asyncio.create_task(each.__aenter__()) for each in openers]
    slot = (await opened[-1].put("a", "b")).slot
    await opened[-2].wait_stored(slot, 30)
    for each in reversed(openers):
        await asyncio.create_task(each.__aexit__(None, None, None))
    read = read_cluster()
    async with open_voter(read, 1), open_driver(read), open_listener(read, name="b"), connect(read):
        sys.exit(3)

asyncio.run(main())
"""


def test_each_opener_is_closed_in_another_task_and_lets_sys_exit_pass(tmp_path):
    with LocalCluster(tmp_path / "c", voters=1) as cluster:
        environment = {**os.environ, "TREX_CONFIG": str(cluster.config_path)}
        environment.pop("TREX_CREDENTIALS", None)
        ran = subprocess.run(
            [sys.executable, *WARNINGS, "-c", OPENED_AND_CLOSED, str(tmp_path / "a")],
            env=environment, capture_output=True, text=True, timeout=DEADLINE_S,
        )  # fmt: skip
    assert (ran.returncode, "Traceback" in ran.stderr) == (3, False), ran.stderr
