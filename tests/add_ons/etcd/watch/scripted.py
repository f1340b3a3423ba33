"""An endpoint whose follower the test drives: no voters, no sockets and no clock."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace
from typing import Any

from tests.add_ons.etcd.here import DirectStream, Here
from trex_paxos.core.machine import METADATA
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.core.metadata.kv.commands import KvPut
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.etcd.endpoint import EndpointOptions, open_endpoint
from trex_paxos.etcd.rpc import Proto
from trex_paxos.etcd.wire import messages
from trex_paxos.listeners.changes import ChangeLog, Reset, SlotChanges, Subscription, Window
from trex_paxos.listeners.following.news import ClusterNews


class Script:
    """What an endpoint uses of a listener and of its replica."""

    name, cluster_id, machine = "scripted", b"scripted", METADATA
    news = ClusterNews()

    def __init__(self) -> None:
        self.state, self.applied = EMPTY, 0
        self.revisions_from: tuple[int, tuple[str, ...]] = 0, ()
        self.kept = ChangeLog(0, 1 << 20, 1 << 30)
        self.ready = asyncio.Event()
        self.ready.set()
        self.differences = SimpleNamespace(why="")
        self._replica = self.network = self

    def changes(self) -> Subscription:
        return Subscription(Window(self.kept), 0, kind=None, prefix="", progress=False)

    def past(self) -> None: ...

    def join(self, _: object, *, counts: bool = True) -> None: ...

    def leave(self, _: object) -> None: ...

    def apply(self, command: Any, *, by_snapshot: bool = False) -> None:
        before, slot = self.state, self.applied + 1
        self.state, _, changes = apply(before, slot, encode_command(command))
        if by_snapshot:
            self.kept.add(Reset(slot - 1, slot, ()), 0)
        elif changes:
            self.kept.add(SlotChanges(slot, changes), 0)
        if by_snapshot or before.level < self.state.level:
            self.revisions_from = self.state.revision, self.state.deleted
        self.applied = self.kept.applied = slot


class Scripted:
    """The endpoint of a :class:`Script`."""

    def __init__(self, script: Script, here: Here, stack: AsyncExitStack) -> None:
        self.script, self.history, self.hub = script, here.history, here.endpoint.watches
        self.keyspace = here.keyspace
        self._here, self._stack = here, stack

    def write(self, *commands: Any, by_snapshot: bool = False) -> int:
        """Apply ``commands`` in one turn of the follower, and return the revision."""
        for command in commands:
            self.script.apply(command, by_snapshot=by_snapshot)
        self.history.refresh()
        return self.history.revision

    def put(self, key: bytes, value: bytes = b"") -> int:
        return self.write(KvPut(key, value))

    async def stream(self, grant=None) -> DirectStream:
        return await self._stack.enter_async_context(self._here.stream("Watch", grant))

    async def settle(self) -> None:
        """Run the loop until the watches have done all that they can."""
        quiet = 0
        while quiet < 8:
            await asyncio.sleep(0)
            budgets = self.hub.catch_up_pace, self.hub._pace
            quiet = 0 if any(each._is_refilling for each in budgets) else quiet + 1

    async def answers(self, stream: DirectStream) -> list[Proto]:
        """All responses that are due on ``stream``."""
        await self.settle()
        return read(stream)

    async def watch(self, stream: DirectStream, key: bytes, **fields: Any) -> list[Proto]:
        """Create a watcher, and return the responses that are due then."""
        stream.ask(create_request={"key": key, **fields})
        return await self.answers(stream)


def read(stream: DirectStream) -> list[Proto]:
    """The responses that ``stream`` has now."""
    found = [stream.responses.get_nowait() for _ in range(stream.responses.qsize())]
    assert None not in found, stream.task.result()
    return [messages.WatchResponse.FromString(data) for data in found]


@asynccontextmanager
async def scripted(**options: Any) -> AsyncIterator[Scripted]:
    """An endpoint at level 4. ``options`` are those of ``EndpointOptions``."""
    script: Any = Script()
    async with (
        open_endpoint(script, None, EndpointOptions(**options)) as endpoint,
        AsyncExitStack() as stack,
    ):
        made = Scripted(script, Here(script, endpoint, stack), stack)
        made.write(LevelRaise(4))
        await made.settle()
        yield made
