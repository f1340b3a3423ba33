"""An ``async def`` as a command or query, at replicas with an event loop and without one."""

import asyncio
import functools
import sys
from contextlib import aclosing, asynccontextmanager, suppress

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.service import command, current, query
from trex_paxos.testing import check_deterministic, open_cluster

LOCK = asyncio.Lock()
LATE = []
"""What has run although a method had only scheduled it."""


async def late():
    LATE.append("ran")


async def numbers(log):
    try:
        yield 1
        yield 2
    finally:
        log.append("closed")


@asynccontextmanager
async def noted(log):
    log.append("in")
    yield
    log.append("out")


def passed_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


async def retry_for_ever():
    while True:
        with suppress(Exception):
            await asyncio.sleep(1)


async def wait_again():
    try:
        await asyncio.sleep(0)
    finally:
        await asyncio.sleep(0)


async def in_a_timeout():
    async with asyncio.timeout(1):
        await late()


WAITS = {
    "sleep": lambda: asyncio.sleep(1),
    "sleep(0)": lambda: asyncio.sleep(0),
    "create_task": lambda: asyncio.create_task(late()),
    "ensure_future": lambda: asyncio.ensure_future(late()),
    "gather": lambda: asyncio.gather(late()),
    "call_soon": lambda: asyncio.get_event_loop().call_soon(LATE.append, "ran"),
    "to_thread": lambda: asyncio.to_thread(LATE.append, "ran"),
    "a future": asyncio.Future,
    "an event": lambda: asyncio.Event().wait(),
    "a taken lock": LOCK.acquire,
    "timeout": in_a_timeout,
    "retries": retry_for_ever,
    "finally": wait_again,
}


class Diary:
    log: list[str]

    def __init__(self):
        self.log = []

    @command
    async def write(self, text: str, times: int = 1) -> int:
        async with LOCK, noted(self.log), aclosing(numbers(self.log)) as some:
            self.log += [f"{text} {await anext(some)} in slot {current.slot}"] * times
        return len(await self.read())

    @query
    async def read(self) -> list[str]:
        return self.log

    @query
    @passed_on
    async def entry(self, at: int) -> str:
        return self.log[at]

    @command
    async def leave_a_generator(self) -> bool:
        async for _ in numbers(self.log):
            break
        return asyncio.current_task() is None

    @command
    async def wait(self, how: str) -> None:
        async with LOCK:
            self.log.append("before")
            await WAITS[how]()
            self.log.append("after")


async def at_both(name, *args):
    """The result and the log, which must be equal on this loop and in a thread without one."""

    def run():
        diary = Local(Diary, 7)
        return diary.result(name, *args), diary.machine.instance.log

    def surroundings():
        return asyncio.get_running_loop(), asyncio.current_task(), sys.get_asyncgen_hooks()

    before, tasks = surroundings(), asyncio.all_tasks()
    result, log = run()
    assert surroundings() == before and asyncio.all_tasks() == tasks
    log_at_once = log.copy()
    assert await asyncio.to_thread(run) == (result, log_at_once)
    assert log == log_at_once and not LATE
    return result, log


async def test_it_may_await_what_never_waits():
    _, log = await at_both("write", "a")
    assert log == ["in", "a 1 in slot 2", "closed", "out"]


async def test_it_sees_no_task_and_its_generators_are_closed_at_once():
    result, log = await at_both("leave_a_generator")
    assert (result.value, log) == (b"\xc3", ["closed"])


@pytest.mark.parametrize("how", WAITS)
async def test_one_that_waits_raises_and_leaves_nothing_behind(how):
    result, log = await at_both("wait", how)
    assert result.name == "RuntimeError" and result.message.startswith("Diary.wait tried to wait")
    assert log == ["before"] and not LOCK.locked()


class Counter:
    count: int

    def __init__(self):
        self.count, self.lock = 0, asyncio.Lock()

    @command
    async def add(self, *, locks_twice: bool = False) -> int:
        async with self.lock:
            self.count += 1
            if locks_twice:
                await self.lock.acquire()
        return self.count


@pytest.mark.parametrize("form", [{}, {"state_form": "objects"}])
def test_a_lock_of_the_instance_works_after_a_restore_also_if_it_was_found_taken(form):
    counter = Local(type("Counter", (Counter,), form | {"__module__": __name__}), 7)
    for _ in range(2):
        with pytest.raises(RuntimeError, match="tried to wait"):
            counter("add", locks_twice=True)
    assert counter.restored()("add") == counter("add") == 3


async def test_callers_and_read_replicas_use_it_as_any_method():
    async with open_cluster(service=Diary) as cluster:
        diary, replica = await cluster.service(), await cluster.replica()
        assert await diary.write("a", times=2) == 5
        with pytest.raises(RuntimeError, match="tried to wait"):
            await diary.wait("create_task")
        with pytest.raises(IndexError):
            await diary.entry(9)
        await replica.barrier()
        assert replica.local.read() == await diary.read()
        assert replica.local.entry(-1) == "before"


def test_it_can_be_checked_for_determinism():
    check_deterministic(Diary, [(Diary.write, "a"), ("wait", "sleep"), "read"])
