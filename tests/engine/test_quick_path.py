"""Appends in the event loop, and messages that pass without a task and a queue."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from tests.core.engine.group import CLUSTER, MIB, Tape
from tests.engine.test_open_engine import TICK_S, Network, Storage
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.engine import (
    FileStorage,
    MemoryNetwork,
    NoQuorum,
    OutcomeUnknown,
    format_storage,
    open_engine,
    open_engine_blocking,
)


class Watched(Storage):
    """Notes the thread of each call. By its own clock, an append takes ``append_s``."""

    def __init__(self):
        self.threads = {"append": [], "replace": []}
        self.now_s = self.append_s = 0.0
        super().__init__()
        self.threads["replace"].clear()

    def append(self, records):
        self.threads["append"].append(threading.current_thread())
        self.now_s += self.append_s
        super().replace([*self.records, *records])

    def replace(self, records):
        self.threads["replace"].append(threading.current_thread())
        super().replace(records)


@pytest.fixture
def storage(monkeypatch):
    storage = Watched()
    clock = SimpleNamespace(monotonic=lambda: storage.now_s)
    monkeypatch.setattr("trex_paxos.engine.voter.time", clock)
    return storage


def alone(storage, **options):
    return open_engine(Tape(), storage, MemoryNetwork().endpoint(1), tick_s=TICK_S, **options)


async def test_by_default_a_sync_that_hangs_does_not_stop_the_event_loop(tmp_path, monkeypatch):
    hangs, may_go_on = threading.Event(), threading.Event()

    def hang(_descriptor):
        hangs.set()
        assert may_go_on.wait(30), "the event loop has stopped"

    monkeypatch.setattr("trex_paxos.engine.voter.QUICK_APPEND_S", SOON_S)
    with FileStorage(tmp_path / "voter") as storage:
        format_storage(storage, CLUSTER, voter=1, voters=[1])
        async with alone(storage) as voter:
            await voter.submit(b"a", SOON_S)
            monkeypatch.setattr("trex_paxos.engine.file.sync_data", hang)
            request = asyncio.create_task(voter.submit(b"b", SOON_S))
            await until_async(hangs.is_set)
            assert not request.done()
            may_go_on.set()
            assert await request == b"2"


def test_by_default_a_blocking_engine_answers_while_its_disk_hangs(storage):
    hangs, may_go_on = threading.Event(), threading.Event()

    def hang(_records):
        hangs.set()
        may_go_on.wait(SOON_S)

    network = MemoryNetwork().endpoint(1)
    with open_engine_blocking(Tape(), storage, network, tick_s=TICK_S) as voter:
        voter.submit(b"a", SOON_S)
        storage.append = hang
        with ThreadPoolExecutor(1) as threads:
            request = threads.submit(voter.submit, b"b", SOON_S)
            try:
                assert hangs.wait(SOON_S)
                assert voter.status().waiting
            finally:
                may_go_on.set()
        assert request.result() == b"2"


async def test_appends_run_in_the_loop_only_while_they_are_quick(storage):
    async with alone(storage, append_in_loop=True) as voter:
        for append_s, is_in_loop in ((0.001, True), (0.006, False), (0.001, True)):
            storage.append_s = append_s
            await voter.submit(b"the first append shows the new speed", SOON_S)
            storage.threads["append"].clear()
            for _ in range(5):
                await voter.submit(b"a", SOON_S)
            here = threading.current_thread()
            assert {thread is here for thread in storage.threads["append"]} == {is_in_loop}
    assert {thread is here for thread in storage.threads["replace"]} == {False}


@pytest.mark.parametrize(("options", "is_shared"), [({}, False), ({"append_in_loop": True}, True)])
def test_a_blocking_engine_appends_in_its_own_loop_only_if_asked(storage, options, is_shared):
    class Asking(Tape):
        def query(self, _query):
            return b"%d" % (threading.current_thread() in storage.threads["append"])

    network = MemoryNetwork().endpoint(1)
    with open_engine_blocking(Asking(), storage, network, tick_s=TICK_S, **options) as voter:
        voter.submit(b"a", SOON_S)
        assert voter.query(b"", SOON_S) == b"%d" % is_shared


async def test_no_append_runs_during_a_check_of_the_lock(storage):
    checks, may_go_on = threading.Event(), threading.Event()
    overlaps = []

    def check_lock():
        if not is_armed:
            return
        before = len(storage.threads["append"])
        checks.set()
        assert may_go_on.wait(SOON_S)
        overlaps.append(len(storage.threads["append"]) - before)

    storage.check_lock, is_armed = check_lock, False
    async with alone(storage, append_in_loop=True) as voter:
        await voter.submit(b"a", SOON_S)
        is_armed = True
        await until_async(checks.is_set)
        request = asyncio.create_task(voter.submit(b"b", SOON_S))
        for _ in range(20):  # enough turns for an append in the loop
            await asyncio.sleep(0)
        may_go_on.set()
        assert await request == b"2"
    assert set(overlaps) == {0}


@pytest.mark.parametrize("append_in_loop", [False, True])
async def test_a_storage_has_one_call_at_a_time(append_in_loop):
    """The commands are large, so that replacements come between the appends."""
    calling = threading.Lock()

    class Exclusive(Watched):
        def append(self, records):
            self.alone(super().append, records)

        def replace(self, records):
            self.alone(super().replace, records)

        def check_lock(self):
            self.alone(len, [])

        def alone(self, call, records):
            assert calling.acquire(blocking=False), "two calls at once"
            os.sched_yield()
            call(records)
            calling.release()

    async def call(voter):
        for _ in range(40):
            await voter.submit(b"a".ljust(MIB // 8), SOON_S)

    storage = Exclusive()
    async with alone(storage, append_in_loop=append_in_loop) as voter:
        await asyncio.gather(*(call(voter) for _ in range(4)))
    assert len(storage.threads["replace"]) > 1
    async with alone(storage) as voter:
        assert await voter.query(b"", SOON_S) == b"a" * 160


class Quick(Network):
    """A network with both optional methods. ``send_now`` answers with ``is_ready()``."""

    def __init__(self, networks):
        super().__init__(MemoryNetwork().endpoint(0))  # on which nothing ever arrives
        self.networks = networks
        self.is_ready = lambda: True
        self.sent, self.sent_by_task = [], []

    def deliver_to(self, deliver):
        self.deliver = deliver

    def send_now(self, voter, data):
        if is_ready := self.is_ready():
            self.pass_on(voter, data)
        return is_ready

    async def send(self, voter, data):
        if self.before_send:
            await self.before_send(voter)
        self.sent_by_task.append(data)
        self.pass_on(voter, data)

    def pass_on(self, voter, data):
        self.sent.append(data)
        asyncio.get_running_loop().call_soon(self.networks[voter].deliver, data)


@asynccontextmanager
async def pair(make):
    """Voter 1 of two, and its network."""
    networks = {}
    networks.update({voter: make(voter, networks) for voter in (1, 2)})
    first, second = (
        open_engine(Tape(), Storage(voter, (1, 2)), network, tick_s=0.01)
        for voter, network in networks.items()
    )
    async with second, first as voter:
        await voter.submit(b"", SOON_S)
        yield voter, networks[1]


def quick(_voter, networks):
    return Quick(networks)


async def test_a_ready_network_needs_neither_send_nor_receive():
    async with pair(quick) as (voter, network):
        network.sent_by_task.clear()
        assert await voter.submit(b"a", SOON_S) == b"1"
        assert network.sent_by_task == []


@pytest.mark.parametrize("is_ready", [lambda: False, lambda: 1 / 0], ids=["refuses", "raises"])
async def test_a_message_that_is_not_sent_at_once_is_left_to_send(is_ready):
    async with pair(quick) as (voter, network):
        network.is_ready = is_ready
        assert await voter.submit(b"<a>", SOON_S) == b"3"
        assert any(b"<a>" in data for data in network.sent_by_task)


async def test_a_message_never_overtakes_a_queued_one():
    sends, may_go_on = asyncio.Event(), asyncio.Event()

    async def hang(_voter):
        sends.set()
        await may_go_on.wait()

    async with pair(quick) as (voter, network):
        network.before_send, network.is_ready = hang, lambda: False
        await sends.wait()
        network.is_ready = lambda: True
        network.sent.clear()
        request = asyncio.create_task(voter.submit(b"a", SOON_S))
        with pytest.raises((NoQuorum, OutcomeUnknown)):
            await voter.query(b"", 0.1)
        assert network.sent == []
        may_go_on.set()
        assert await request == b"1"


async def test_a_network_of_a_user_needs_two_methods_and_is_never_entered():
    memory = MemoryNetwork()

    class Own(Network):
        voter = "an attribute of the user's"

        async def __aenter__(self):
            pytest.fail("only the owner enters it")

        async def __aexit__(self, *_):
            pytest.fail("only the owner leaves it")

    async with pair(lambda voter, _: Own(memory.endpoint(voter))) as (voter, _):
        assert await voter.submit(b"a", SOON_S) == b"1"


async def coroutine(*_):
    pytest.fail("the engine awaits no optional method")


def ignored(caplog):
    return [message for message in caplog.messages if "engine.method.ignored" in message]


@pytest.mark.parametrize("name", ["send_now", "deliver_to"])
@pytest.mark.parametrize("own", [coroutine, lambda _a, _b, _c: True, "no method"])
async def test_a_networks_own_method_of_an_optional_name_is_logged_and_ignored(name, own, caplog):
    memory = MemoryNetwork()
    networks = {voter: Network(memory.endpoint(voter)) for voter in (1, 2)}
    setattr(networks[1], name, own)
    async with pair(lambda voter, _: networks[voter]) as (voter, _):
        assert await voter.submit(b"a", SOON_S) == b"1"
    (logged,) = ignored(caplog)
    assert f"Network.{name}" in logged


async def test_a_send_now_that_returns_an_awaitable_has_sent_nothing():
    async with pair(quick) as (voter, network):
        network.pass_on = partial(pass_on_once_awaited, network)
        network.is_ready = asyncio.get_running_loop().create_future
        assert await voter.submit(b"a", SOON_S) == b"1"


def pass_on_once_awaited(network, voter, data):
    if asyncio.current_task():
        Quick.pass_on(network, voter, data)


@pytest.mark.parametrize("own", [coroutine, lambda _name: True, True])
async def test_a_storages_own_check_lock_is_logged_and_ignored(storage, own, caplog, monkeypatch):
    monkeypatch.setattr("trex_paxos.engine.voter.REPORT_TICKS", 1)
    storage.check_lock = own
    async with alone(storage) as voter:
        with pytest.raises((NoQuorum, OutcomeUnknown)):
            await voter.change_voters(add=[2], deadline_s=5 * TICK_S)  # so that ticks pass
        assert await voter.submit(b"a", SOON_S) == b"1"
    (logged,) = ignored(caplog)
    assert "Watched.check_lock" in logged


async def test_by_default_one_other_thread_makes_all_calls_of_a_storage(storage):
    """A storage may rely on that, as with a connection that belongs to its first thread."""
    async with alone(storage) as voter:
        for _ in range(5):
            await voter.submit(b"a", SOON_S)
    threads = {*storage.threads["append"], *storage.threads["replace"]}
    assert len(threads) == 1
    assert threading.current_thread() not in threads
