"""One process with ``open_engine`` and its share of the callers."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from functools import partial
from multiprocessing.connection import Connection

import msgspec
import uvloop

from benchmarks.engine.network import PlainNetwork
from benchmarks.engine.work import (
    CALLERS,
    DEADLINE_S,
    HOST,
    KEY_BYTES,
    VOTERS,
    Commit,
    Layout,
    command_of,
)
from trex_paxos import engine
from trex_paxos.engine import EngineStorage, EngineVoter, format_storage, open_engine

LARGE_VALUE = b"x" * (64 << 10)
WAITERS = 100
"""This many callers use ``wait_changed`` again and again, at voter 1."""


class Values:
    """The machine: a dictionary, with the plain snapshot that a user would write first."""

    restores = 0

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def apply(self, _slot: int, command: bytes) -> bytes:
        """Set a key."""
        self._values[command[:KEY_BYTES]] = command[KEY_BYTES:]
        return b""

    def query(self, _query: bytes) -> bytes:
        """The size of all values, in digits."""
        return b"%d" % sum(map(len, self._values.values()))

    def snapshot(self) -> list[bytes]:
        """All keys and values."""
        return [msgspec.msgpack.encode(self._values)]

    def restore(self, data: bytes) -> None:
        """Replace all keys and values."""
        Values.restores += 1
        self._values = msgspec.msgpack.decode(data)


class Controls:
    """What the benchmark may call. A command that fails ends the benchmark."""

    def __init__(self, voter: EngineVoter) -> None:
        self._voter = voter
        self._calling = False
        self._callers: list[asyncio.Task[list[Commit]]] = []

    async def leader(self) -> int | None:
        """The leader that this voter knows."""
        return self._voter.leader

    async def restores(self) -> int:
        """One for the start, and one for each snapshot that this process has downloaded."""
        return Values.restores

    async def elections(self) -> int:
        """How often this voter has seen the ballot change."""
        return self._voter.status().elections

    async def state_bytes(self) -> int:
        """The size of the state. The query is linearizable, so it waits for any catch-up."""
        return int(await self._voter.query(b"size", deadline_s=DEADLINE_S))

    async def start_callers(self, callers: range) -> None:
        """Start callers that each submit one command after another."""
        self._calling = True
        self._callers = [asyncio.create_task(self._call(caller)) for caller in callers]

    async def _call(self, caller: int) -> list[Commit]:
        commits: list[Commit] = []
        while self._calling or not commits:
            began_s = time.monotonic()
            await self._voter.submit(command_of(caller, len(commits)), deadline_s=DEADLINE_S)
            commits.append((began_s, time.monotonic()))
        return commits

    async def start_arrivals(self, per_s: float) -> None:
        """Start commands at random times, whether or not earlier ones were answered."""
        self._calling = True
        self._callers = [asyncio.create_task(self._arrive(per_s))]

    async def _arrive(self, per_s: float) -> list[Commit]:
        commits: list[Commit] = []

        async def call(began_s: float) -> None:
            await self._voter.submit(command_of(0, len(commits)), deadline_s=DEADLINE_S)
            commits.append((began_s, time.monotonic()))

        due_s = time.monotonic()
        async with asyncio.TaskGroup() as calls:
            while self._calling:
                while due_s <= time.monotonic():
                    calls.create_task(call(due_s))
                    due_s += random.expovariate(per_s)
                await asyncio.sleep(0.001)
        return commits

    async def stop_callers(self) -> list[Commit]:
        """Stop the callers, and return their commits."""
        self._calling = False
        results = await asyncio.gather(*self._callers)
        self._callers = []
        return [commit for some in results for commit in some]

    async def overwrite(self, commands: int) -> None:
        """Submit commands on a few keys. No times are kept, since they would use memory."""
        await self._submit_all(command_of(0, count) for count in range(commands))

    async def grow(self, mib: int) -> None:
        """Add so much to the state, under keys that no caller uses."""
        keys = range((mib << 20) // len(LARGE_VALUE))
        await self._submit_all(b"L" + key.to_bytes(KEY_BYTES - 1) + LARGE_VALUE for key in keys)

    async def _submit_all(self, commands: Iterator[bytes]) -> None:
        async def call() -> None:
            for command in commands:
                await self._voter.submit(command, deadline_s=DEADLINE_S)

        await asyncio.gather(*(call() for _ in range(CALLERS // len(VOTERS))))


class BlockingControls:
    """The controls for full load on a blocking voter, with a thread for each caller."""

    def __init__(self, voter: engine.BlockingEngineVoter) -> None:
        self._voter = voter
        self._calling = False
        self._callers: list[Future[list[Commit]]] = []

    async def leader(self) -> int | None:
        """The leader that this voter knows."""
        return self._voter.leader

    async def state_bytes(self) -> int:
        """The size of the state."""
        return int(self._voter.query(b"size", deadline_s=DEADLINE_S))

    async def start_callers(self, callers: range) -> None:
        """Start callers that each submit one command after another."""
        self._calling = True
        threads = ThreadPoolExecutor(max(1, len(callers)))
        self._callers = [threads.submit(self._call, caller) for caller in callers]
        threads.shutdown(wait=False)

    def _call(self, caller: int) -> list[Commit]:
        commits: list[Commit] = []
        while self._calling or not commits:
            began_s = time.monotonic()
            self._voter.submit(command_of(caller, len(commits)), deadline_s=DEADLINE_S)
            commits.append((began_s, time.monotonic()))
        return commits

    async def stop_callers(self) -> list[Commit]:
        """Stop the callers, and return their commits."""
        self._calling = False
        callers, self._callers = self._callers, []
        return [commit for caller in callers for commit in caller.result()]


@asynccontextmanager
async def _open_shipped(
    number: int, layout: Layout, *, append_in_loop: bool = False, waiters: int = 0
) -> AsyncIterator[Controls]:
    network = _tcp_network(number, layout)
    with engine.FileStorage(layout.folder(number) / "engine") as storage:
        _format_if_new(storage, number, layout)
        async with (
            open_engine(Values(), storage, network, append_in_loop=append_in_loop) as voter,
            asyncio.TaskGroup() as tasks,
        ):
            waiting = [tasks.create_task(_wait(voter)) for _ in range(waiters) if number == 1]
            yield Controls(voter)
            for task in waiting:
                task.cancel()


async def _wait(voter: EngineVoter) -> None:
    slot = 0
    while True:
        slot = await voter.wait_changed(slot)


def _wait_in_thread(voter: engine.BlockingEngineVoter) -> None:
    slot = 0
    while True:
        slot = voter.wait_changed(slot)


@asynccontextmanager
async def _open_blocking(
    number: int, layout: Layout, *, waiters: int = 0
) -> AsyncIterator[BlockingControls]:
    network = _tcp_network(number, layout)
    with engine.FileStorage(layout.folder(number) / "engine") as storage:
        _format_if_new(storage, number, layout)
        with engine.open_engine_blocking(Values(), storage, network) as voter:
            for _ in range(waiters if number == 1 else 0):
                threading.Thread(target=_wait_in_thread, args=(voter,), daemon=True).start()
            yield BlockingControls(voter)


def _tcp_network(number: int, layout: Layout) -> engine.TcpNetwork:
    addresses = {voter: f"{HOST}:{port}" for voter, port in layout.ports.items()}
    return engine.TcpNetwork(number, addresses, layout.cluster_id.hex)


@asynccontextmanager
async def _open_old(number: int, layout: Layout) -> AsyncIterator[Controls]:
    network = PlainNetwork(layout.ports)
    server = await asyncio.start_server(  # noqa: TID251 - it closes only as the process ends
        network.accept, HOST, layout.ports[number]
    )
    with closing(server), engine.SqliteStorage(layout.folder(number) / "engine") as storage:
        _format_if_new(storage, number, layout)
        async with open_engine(Values(), storage, network) as voter:
            yield Controls(voter)


SETTINGS: dict[str, Callable[[int, Layout], AbstractAsyncContextManager[object]]] = {
    "engine": partial(_open_shipped, append_in_loop=True),
    "default": _open_shipped,
    "waiters": partial(_open_shipped, waiters=WAITERS),
    "0.14.0": _open_shipped,
    "0.14.0-engine": partial(_open_shipped, append_in_loop=True),
    "0.13.0": _open_shipped,
    "0.9.0": _open_shipped,
    "0.8.0": _open_shipped,
    "blocking": _open_blocking,
    "blocking-waiters": partial(_open_blocking, waiters=WAITERS),
    "0.9.0-blocking": _open_blocking,
    "0.8.0-blocking": _open_blocking,
    "0.7.0": _open_old,
}
"""One that is named after a release runs with its code. 0.7.0 has neither a network nor
``FileStorage``."""


def _format_if_new(storage: EngineStorage, number: int, layout: Layout) -> None:
    if not storage.load():
        format_storage(storage, layout.cluster_id, voter=number, voters=VOTERS)


async def _serve(setting: str, number: int, layout: Layout, pipe: Connection) -> None:
    async with SETTINGS[setting](number, layout) as controls:
        called = asyncio.Queue[tuple[str, tuple[object, ...]] | tuple[()] | None]()

        def read_call() -> None:
            try:
                called.put_nowait(pipe.recv())
            except EOFError, ConnectionError:  # the benchmark was killed
                called.put_nowait(None)

        asyncio.get_running_loop().add_reader(pipe.fileno(), read_call)
        os.set_blocking(pipe.fileno(), True)  # uvloop has changed it, and answers can be large
        pipe.send(None)
        while call := await called.get():
            method, arguments = call
            pipe.send(await getattr(controls, method)(*arguments))
    if call is not None:  # the empty call of `Group.close`
        pipe.send(time.monotonic())


def run(number: int, layout: Layout, pipe: Connection, setting: str = "engine") -> None:
    """Be voter ``number`` until the benchmark ends."""
    logging.disable(logging.WARNING)  # the others start, and end, at other times
    layout.folder(number).mkdir(exist_ok=True)
    uvloop.run(_serve(setting, number, layout, pipe))
