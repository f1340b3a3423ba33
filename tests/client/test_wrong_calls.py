"""Ordinary mistakes with the client give a clear error or a correct result, never a silent one."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading
import time
import uuid
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from enum import Enum

import anyio
import pytest

from tests.helpers.readme import API, blocks
from trex_paxos import connect, connect_blocking, open_voter
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.runtime.aio.loop_thread import LoopThread
from trex_paxos.testing import open_cluster, open_cluster_blocking
from trex_paxos.voters import (
    Behind,
    Fenced,
    HeldLease,
    NotGranted,
    TooLarge,
    TrexError,
    Unavailable,
    do,
    when,
)

SOON_S = 30
LONG_MS = 600_000
CLAIMS = {
    "lock": lambda client, name: client.lock(name, ttl_ms=LONG_MS),
    "read_lock": lambda client, name: client.read_lock(name, ttl_ms=LONG_MS),
    "semaphore": lambda client, name: client.semaphore(name, 2, ttl_ms=LONG_MS),
    "election": lambda client, name: client.election(name, ttl_ms=LONG_MS),
}
BLOCKS = {
    **CLAIMS,
    "barrier": lambda client, name: client.barrier(name, ttl_ms=LONG_MS),
    "lease": lambda client, _: client.lease(LONG_MS),
}
ALL_BLOCKS = {
    **BLOCKS,
    "keep_alive": lambda client, _: client.keep_alive(1, LONG_MS),
    "registered": lambda client, name: client.registered(name),
    "counter": lambda client, name: client.counter(name),
}


class Word(Enum):
    WEB = "web"
    CONFIG = "config"


class TimeLimitError(TimeoutError):
    pass


@pytest.fixture(scope="module")
def cluster():
    with open_cluster_blocking() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with connect_blocking(cluster.config_path, cluster.credentials(), deadline_s=SOON_S) as client:
        yield client


@pytest.fixture
def name():
    return uuid.uuid4().hex


def logged(caplog, event):
    return [each for each in caplog.records if getattr(each, "trex_event", "") == event]


# --- the life of a block --------------------------------------------------------------------


@pytest.mark.parametrize("kind", [*CLAIMS, "lease", "keep_alive"])
def test_a_block_keeps_its_client_from_being_collected(cluster, kind, name):
    client = connect_blocking(cluster.config_path, cluster.credentials(), deadline_s=SOON_S)
    alive = weakref.ref(client)
    with ExitStack() as stack:
        if kind == "keep_alive":
            held = stack.enter_context(client.keep_alive(client.grant(LONG_MS).slot, LONG_MS))
        else:
            held = stack.enter_context(BLOCKS[kind](client, name))
        del client
        gc.collect()
        assert alive() is not None
        assert held.held
    give_up_s = time.monotonic() + SOON_S
    while alive() is not None:  # the loop's thread may not have dropped its references yet
        assert time.monotonic() < give_up_s
        gc.collect()


@pytest.mark.parametrize("kind", BLOCKS)
def test_closing_a_blocking_client_sets_lost(client, kind, name):
    with BLOCKS[kind](client, name) as ended:
        pass
    with suppress(Fenced), BLOCKS[kind](client, name) as held:
        client.close()
    assert held.lost.is_set()
    assert not ended.lost.is_set()


@pytest.mark.parametrize("kind", ["lock", "lease"])
async def test_closing_an_async_client_sets_lost(cluster, kind, name):
    entered = asyncio.Queue()

    async def job(client):
        async with BLOCKS[kind](client, name) as held:
            entered.put_nowait(held)
            await held.lost.wait()

    async with connect(cluster.config_path, cluster.credentials(), deadline_s=SOON_S) as client:
        task = asyncio.create_task(job(client))
        held = await entered.get()
    assert held.lost.is_set()
    with pytest.raises(Unavailable, match="closed") if kind == "lock" else nullcontext():
        await asyncio.wait_for(task, SOON_S)


@pytest.mark.parametrize("is_reading", [False, True], ids=["idle", "reading"])
@pytest.mark.parametrize(
    "options",
    [{}, {"check": lambda: True, "linger_s": 0}, {"grace_s": 60, "linger_s": 0}],
    ids=["plain", "check", "grace"],
)
async def test_closing_an_async_client_is_a_loss_for_its_registration(
    cluster, options, is_reading, name, caplog
):
    entered, lost = asyncio.Queue(), asyncio.Queue()
    read_began, is_closed, may_exit = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def job(client):
        async with client.registered(name, on_lost=lost.put_nowait, **options) as registration:
            entered.put_nowait(registration)
            await may_exit.wait()

    async def late_read(*args, **kwargs):
        read_began.set()
        await is_closed.wait()
        return await read(*args, **kwargs)

    async with asyncio.timeout(SOON_S):
        async with connect(cluster.config_path, cluster.credentials(), deadline_s=SOON_S) as client:
            task = asyncio.create_task(job(client))
            registration = await entered.get()
            if is_reading:
                read, client.member = client.member, late_read
                await client.update(name, weight=2)  # which makes the registration read the member
                await read_began.wait()
            assert registration.joined
        is_closed.set()
        assert not registration.joined
        assert await lost.get() is registration
        assert await registration.wait_lost() == 1
        (loss,) = (each for each in caplog.records if "client.member.lost" in each.getMessage())
        assert loss.trex_fields["why"].startswith("the client was closed")
        assert not task.done()  # the block is never cancelled
        may_exit.set()
        await task


def test_the_error_for_a_subclass_of_str_names_that_class(client):
    class Markup(str):
        __slots__ = ()

    with pytest.raises(TypeError, match=r"key must be str, not 'a' \(of type Markup\)"):
        client.put(Markup("a"), "1")


def test_the_exit_of_the_interpreter_does_not_set_lost(cluster, client, name):
    program = """
import atexit, sys
atexit.register(lambda: print(lock.held, lock.lost.is_set()))  # runs after the client's handler
from trex_paxos import connect_blocking
lock = connect_blocking(*sys.argv[1:3], deadline_s=30).lock(sys.argv[3], ttl_ms=600_000).__enter__()
assert lock.held
"""
    command = [sys.executable, "-c", program, cluster.config_path, cluster.credentials(), name]
    assert subprocess.check_output(command, text=True, timeout=120) == "False False\n"
    assert not client.locks(name)


class Block:
    """A context manager on a loop's thread, whose exit lasts until ``may_exit`` is set."""

    def __init__(self):
        self.may_exit, self.has_exited = threading.Event(), threading.Event()

    async def __aenter__(self):
        pass

    async def __aexit__(self, *_):
        await asyncio.to_thread(self.may_exit.wait, SOON_S)
        self.has_exited.set()


@pytest.mark.parametrize("moment", ["after the entry", "before the exit"])
def test_an_interrupted_block_is_exited_without_holding_up_the_interrupt(moment):
    thread, block = LoopThread("client", nullcontext), Block()
    run = thread.run

    def interrupted(work):
        if moment == "after the entry":
            run(work)
        raise KeyboardInterrupt

    try:
        if moment == "after the entry":
            thread.run = interrupted
        with pytest.raises(KeyboardInterrupt), thread.within(block):
            thread.run = interrupted
        assert not block.has_exited.is_set()
        block.may_exit.set()
        assert block.has_exited.wait(SOON_S)
    finally:
        thread.close()


def test_a_block_that_is_entered_after_its_interrupt_is_exited():
    may_enter, has_exited = threading.Event(), threading.Event()

    @asynccontextmanager
    async def late():
        os.kill(os.getpid(), signal.SIGUSR1)
        may_enter.wait(SOON_S)  # blocks the loop, so the cancellation comes too late
        try:
            yield
        finally:
            has_exited.set()

    def interrupt(*_):
        raise TimeLimitError

    thread, before = LoopThread("client", nullcontext), signal.signal(signal.SIGUSR1, interrupt)
    block = thread.within(late())
    try:
        with pytest.raises(TimeLimitError), block:
            pass
        may_enter.set()
        assert has_exited.wait(SOON_S)
    finally:
        signal.signal(signal.SIGUSR1, before)
        thread.close()


def test_a_lock_has_no_release_that_would_free_nothing(client, name):
    with client.lock(name) as lock:
        assert not hasattr(lock, "release")


@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("kind", ["lock", "lease"])
def test_a_thread_waits_until_the_loss_or_the_end_of_the_block(client, name, kind, is_lost):
    block = client.lock(name) if kind == "lock" else client.lease(60_000)
    with ThreadPoolExecutor(1) as pool:
        with suppress(Fenced), block as held:
            waiting = pool.submit(held.lost.wait, 2 * SOON_S)
            assert held.lost.wait(0.05) is False and not waiting.done()
            if is_lost:
                client.revoke(held.lease if kind == "lock" else held.id)
                assert waiting.result(SOON_S) is True
                client.run(held.lost.wait)  # on the client's loop, it is still a coroutine
        assert waiting.result(SOON_S) is held.lost.wait() is held.lost.is_set() is is_lost


@pytest.mark.anyio
async def test_a_thread_learns_of_an_expiry_while_the_loop_is_blocked():
    lease = HeldLease(1, 1000, clock_s() + 0.05)
    with pytest.raises(TypeError, match="only in a thread"):
        lease.lost.wait(1)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lease.lost.wait, SOON_S).result() is True


def test_a_blocking_client_runs_an_async_callback_before_the_member_rejoins(client, name):
    seen = []

    async def on_lost(registration):
        await asyncio.sleep(0)
        seen.append(client.member(registration.member))

    with client.registered(name, on_lost=on_lost) as member:
        client.revoke(member.lease)
        member.wait_lost(deadline_s=SOON_S)
        member.wait_joined(deadline_s=SOON_S)
        assert seen == [None]


@pytest.mark.parametrize("kind", CLAIMS)
def test_the_lease_of_a_claim_fences_a_transaction(client, kind, name):
    def write(value):
        return client.txn(compare=[when.lease(held.lease)], then=[do.put(name, value)]).held

    with CLAIMS[kind](client, name) as held:
        assert write("in time")
    assert not write("too late")
    assert client.get(name).value == "in time"


async def test_the_guides_transaction_stops_a_leader_that_was_replaced(cluster):
    guide = {}
    (publish,) = (each for each in blocks("py", API) if "def publish(" in each)
    exec(publish, guide)
    async with connect(cluster.config_path, cluster.credentials(), deadline_s=SOON_S) as client:
        with suppress(Fenced):
            async with client.election("scheduler") as old:
                await guide["publish"](client, old, "first")
                await client.revoke(old.lease)  # as if it had expired
        async with client.election("scheduler") as new:
            await guide["publish"](client, new, "second")
            with pytest.raises(Fenced, match="no longer the scheduler"):
                await guide["publish"](client, old, "stale")
        assert (await client.get("app/plan")).value == "second"


def test_a_transaction_keeps_the_lease_that_cas_drops(client, name):
    with client.lease(LONG_MS) as held:
        client.cas(f"{name}/cas", client.put(f"{name}/cas", "idle", lease=held.id).slot, "busy")
        slot = client.put(name, "idle", lease=held.id).slot
        keeping = do.put(name, "busy", lease=held.id)
        assert client.txn(compare=[when.config(name, slot=slot)], then=[keeping]).held
    assert [each.key for each in client.list(name)] == [f"{name}/cas"]


# --- wrong arguments ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda c: c.wait_changed("k", None), TypeError, "slot must be int, not None"),
        (lambda c: c.wait_changed(b"k", 0), TypeError, "key must be str"),
        (lambda c: c.wait_changed(object(), 0), TypeError, "key must be str"),
        (lambda c: c.wait_changed("k", 1 << 70), ValueError, "more than 64 bits"),
        (lambda c: c.wait_changed("\ud800", 0), ValueError, "surrogates"),
        (lambda c: c.wait_changed("k" * (3 << 20), 0), TooLarge, "the limit is"),
        pytest.param(
            lambda c: c.wait_changed("k", 1, table="members"),
            ValueError,
            "not 'members'",
            id="unknown table",
        ),
        (lambda c: c.raise_level("8"), TypeError, "level must be int"),
        (lambda c: c.renew((True,)), TypeError, "leases must be"),
        (lambda c: c.run(lambda: c.client.driver.behind(1, "7", (), 0, 30)), TypeError, "slot"),
        (lambda c: c.hand_over("1"), ValueError, "there is no voter '1'"),
        (lambda c: c.change_voters(remove=["3"]), TypeError, "integers, not '3'"),
        (lambda c: c.keep_alive("7", 3000, clock_s()).__enter__(), TypeError, "lease must be int"),
    ],
)
def test_a_wrong_argument_is_rejected_and_the_connection_stays(cluster, call, error, text):
    access = cluster.config_path, cluster.credentials()
    with connect_blocking(*access, deadline_s=SOON_S, in_flight_max=1) as client:
        client.get("k")
        with pytest.raises(error, match=text):
            call(client)
        assert client.get("k") is None
        assert client.renew(()) == ()


def test_unusual_arguments_that_a_voter_can_read_are_accepted(client):
    key = uuid.uuid4()
    slot = client.put(key, "1").slot
    assert client.wait_changed(key, -1, table=Word.CONFIG) == slot


def test_a_lease_in_place_of_its_id_is_explained(client):
    with client.lease(LONG_MS) as held:
        for call in (
            lambda: client.put("k", "v", lease=held),
            lambda: client.revoke(held),
            lambda: client.txn(compare=[when.lease(held)]),
        ):
            with pytest.raises(TypeError, match=r"lease must be int.*held\.id"):
                call()


def test_keep_alive_ignores_a_time_from_another_clock(client):
    with client.keep_alive(client.grant(LONG_MS).slot, LONG_MS, time.time()) as held:
        assert held.held
        assert held.sure_until_s < clock_s() + LONG_MS / 1000


@pytest.mark.parametrize("name", [uuid.UUID(int=7), Word.WEB], ids=["uuid", "enum"])
def test_a_closed_barrier_with_an_unusual_name_is_not_taken_for_open(client, name):
    with client.barrier(name), pytest.raises(NotGranted):
        client.barrier(name).wait(deadline_s=0)


def test_wait_applied_matches_an_enum_with_its_stored_value(client, name):
    with client.registered(name, attributes={name: Word.WEB}), pytest.raises(Behind):
        client.wait_applied(client.slot, {name: Word.WEB}, deadline_s=0.1)


def test_a_ring_gets_the_text_of_an_enum_as_its_prefix(client):
    prefix = Enum("Prefix", {"CACHE": "cache/"}, type=str).CACHE
    client.rings.create("cache", prefix=prefix)
    assert [each.prefix for each in client.rings.list() if each.name] == ["cache/"]


async def test_a_plain_with_names_the_method_and_the_blocking_api(cluster):
    opening = connect(cluster.config_path, cluster.credentials())
    with pytest.raises(TypeError, match=r"async with connect\(.*connect_blocking"), opening:
        pass
    async with opening as client:
        for kind, block in ALL_BLOCKS.items():
            advice = rf"async with {kind}\(.*connect_blocking"
            with pytest.raises(TypeError, match=advice), block(client, "x"):
                pass


async def test_a_plain_with_on_an_async_watch_names_the_blocking_api(cluster, tmp_path):
    async with connect(cluster.config_path, cluster.credentials()) as client:
        watch = client.watch(via=f"unix:{tmp_path}/port")
        with pytest.raises(TypeError, match=r"async with watch\(.*connect_blocking"), watch:
            pass


@pytest.mark.parametrize("kind", ["client", *ALL_BLOCKS])
def test_a_framework_does_not_take_a_blocking_object_for_an_async_one(client, kind, name):
    block = client if kind == "client" else ALL_BLOCKS[kind](client, name)
    assert not hasattr(block, "__aenter__")


async def test_a_lease_and_a_blocking_registration_also_work_as_decorators(cluster, client, name):
    @client.registered(name)
    def member():
        return client.member(name)

    async with connect(cluster.config_path, cluster.credentials(), deadline_s=SOON_S) as other:

        @other.lease(LONG_MS + 1)
        async def ttls():
            return [each.ttl_ms for each in await other.leases()]

        for _ in range(2):
            assert member().id == name
            assert (await ttls()).count(LONG_MS + 1) == 1
    assert client.member(name) is None


async def test_a_machine_class_is_rejected_only_if_it_needs_an_instance(tmp_path):
    class Adder:
        def apply(self, slot, command): ...

    class Static:
        @staticmethod
        def apply(slot, command): ...

    for machine, error, text in (
        (Adder, TypeError, r"Pass machine=Adder\(\)"),
        (Static, ValueError, "absent.toml"),
    ):
        with pytest.raises(error, match=text):
            async with open_voter(tmp_path / "absent.toml", 1, machine=machine):
                pass


async def test_a_blocking_call_in_the_loop_of_a_voter_is_named_in_the_error():
    async with open_cluster(voters=1) as cluster:
        with connect_blocking(cluster.config_path, cluster.credentials()) as client:
            with pytest.raises(TrexError, match="stalled the event loop that runs a voter"):
                client.get("k", deadline_s=0.1)
            assert await anyio.to_thread.run_sync(lambda: client.get("k", deadline_s=30)) is None
