"""A simulated client process: an event loop on which the real client runs unchanged.

The loop's time, network and randomness come from the simulated world. A loop iteration takes no
time. When a process is killed, its kernel closes its connections.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from tests.simulator.judge import Violation
from trex_paxos.client import base, leases, locks
from trex_paxos.client.driver import connection as link
from trex_paxos.client.driver import connection_state, dialer, driver
from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.cluster import ClusterConfig, StreamConfig, TimingConfig, VoterEntry
from trex_paxos.core.wire.frames import Channel, encode_body, frame
from trex_paxos.core.wire.messages import ClientReply
from trex_paxos.voters.server import leadership
from trex_paxos.voters.server.admin import reconfiguration

if TYPE_CHECKING:
    from tests.simulator.voter import Voter
    from tests.simulator.world import World

BOOTED_S: Final = 1000.0
"""What the clock of a machine says when the world begins."""
TURNS_MAX: Final = 20_000
"""A program that is still not idle after so many rounds of its loop never will be."""
DRIFT_MS: Final = 20
"""What a holder counts less: more than clocks of ``World.clock_rate`` differ in a lease."""


def cluster_of(world: World) -> ClusterConfig:
    """The cluster file: voter N is at 10.0.0.N. It names who votes."""
    options, reigns = world.options, world.observer.reigns
    voters = sorted(n for n, _ in reigns[-1].disks) if reigns else world.voter_ids
    return ClusterConfig(
        "simulated",
        world.cluster_id.hex(),
        tuple(VoterEntry(n, f"10.0.0.{n}", 1, 2, 3, "") for n in voters),
        StreamConfig("239.0.0.1", 4),
        TimingConfig(10, 1, 3, max(4, options.election_ticks_max), DRIFT_MS),
    )


@contextmanager
def machines_of(world: World) -> Iterator[None]:
    """Clocks, randomness, names and limits come from ``world``, and connections need no TLS."""

    def clock_s() -> float:
        return asyncio.get_running_loop().time()

    with ExitStack() as stack:
        for module, name, ours in (
            (base, "clock_s", clock_s),
            (dialer, "_random", Random(f"dialers {world.seed}")),
            (driver, "_random", Random(f"clients {world.seed}")),
            (driver, "Credentials", lambda *_: NoTls),
            (leases, "clock_s", clock_s),
            (leases, "_random", Random(f"leases {world.seed}")),
            (leadership, "window_left", world.core.window_left),
            (leadership, "wall_ms", lambda: world.now // 1000),
            (reconfiguration, "wall_ms", lambda: world.now // 1000),
            (link, "other_end", lambda session, _: session.other_end),
            (locks, "clock_s", clock_s),
            (locks, "holder_text", lambda *_: "tenant@world pid 1"),
            (connection_state, "clock_s", clock_s),
        ):
            stack.enter_context(patch.object(module, name, ours))
        yield


class NoTls:
    """As ``Credentials``."""

    still_shown = due_issuer = None
    client = None
    folder = Path("simulated")
    until_s = authority_until_s = 1 << 40
    holder = Holder(Grant("simulated", "writer"), "1", 0, until_s)
    why_unanswered = ""

    @staticmethod
    def learn_grant(_told: bytes) -> None:
        """The certificate is of the cluster."""

    @staticmethod
    def refresh(*, same_name: bool) -> None:
        """No certificate is ever renewed."""

    @staticmethod
    def why_invalid() -> str:
        """No certificate ever ends."""
        return ""


class _Task(asyncio.Task[Any]):
    """A task that makes the order of a set of tasks the same in every run."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], number: int, **options: Any) -> None:
        self.number = number
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self.number


class Loop(asyncio.BaseEventLoop):
    """The event loop of ``process``. It never blocks, but reports when it needs to run next."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self.process = process
        self.skipped_s = 0.0
        self.idle_s: float | None = None
        self.rounds = 0
        self.tasks = 0
        self._selector = self
        self.trouble = ""
        self.set_task_factory(self._new_task)
        self.set_exception_handler(self._on_exception)

    def _new_task(
        self, _: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **options: Any
    ) -> _Task:
        self.tasks += 1
        return _Task(coroutine, self.tasks, loop=self, **options)

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self.trouble = self.trouble or str(context)

    def time(self) -> float:
        return self.process.clock_s() + self.skipped_s

    def select(self, timeout_s: float | None) -> tuple[()]:
        """Called before each iteration. A non-zero timeout means the loop is idle that long."""
        self.rounds += 1
        if self.rounds > TURNS_MAX:
            self.stop()
            raise Violation(f"{self.process} is never idle")
        if timeout_s != 0:
            if self.process.up or timeout_s is None:
                self.idle_s = timeout_s
                self.stop()
            else:
                self.skipped_s += timeout_s + 1e-6
        return ()

    def _process_events(self, _: object) -> None:
        """There are none: all events arrive through ``call_soon``."""

    def _write_to_self(self) -> None:
        """No other thread wakes it."""

    async def create_connection(  # type: ignore[override]
        self, make: Callable[[], asyncio.Protocol], host: str, _: int, **__: Any
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Connect to the voter at ``host``."""
        voter = self.process.world.voters[int(host.rpartition(".")[2])]
        connection = Connection(self.process, voter)
        await connection.dial()
        connection.protocol = make()
        connection.protocol.connection_made(connection)
        return connection, connection.protocol


class Process:
    """One client machine, and the program that runs on it."""

    def __init__(self, world: World, address: int) -> None:
        self.world = world
        self.address = address
        self.rate = world.clock_rate()
        self.up = False
        self.paused_until = 0
        self.loop: Loop | None = None
        self.program: asyncio.Task[None] | None = None
        self.connections: list[Connection] = []
        self.wake_at = 0

    def __str__(self) -> str:
        return f"process {self.address}"

    def clock_s(self) -> float:
        """What the clock of this machine says."""
        return BOOTED_S + self.world.now * self.rate / 1e6

    def true_us(self, clock_s: float) -> int:
        """The true time at which this machine's clock shows the given time."""
        return int((clock_s - BOOTED_S) * 1e6 / self.rate)

    def run(self, program: Coroutine[Any, Any, None]) -> None:
        """Start ``program``."""
        self.up = True
        self.loop, self.wake_at = Loop(self), 0
        self.program = self.loop.create_task(program)
        self.turn()

    def turn(self) -> None:
        """Do all that is due."""
        loop = self.loop
        if loop is None or not self.up:
            return
        loop.rounds = 0
        loop.run_forever()
        if loop.trouble:
            raise Violation(f"{self}: {loop.trouble}")
        if self.program is not None and self.program.done():
            self.program.result()
        if loop.idle_s is not None:
            wait_us = 1 + math.ceil(loop.idle_s * 1e6 / self.rate)
            at = self.world.now + wait_us
            if not self.world.now < self.wake_at <= at:
                self.wake_at = at
                self.world.push(wait_us, self, self.on_wake, loop, at)

    def on_wake(self, loop: Loop, at: int) -> None:
        """The time its loop asked for."""
        if loop is self.loop and at == self.wake_at:
            self.turn()

    def kill(self) -> None:
        """End the process now. Its program is ended too, but no other node is told."""
        loop, self.loop = self.loop, None
        if loop is None:
            return
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.hang_up()
        self.up = False
        while tasks := asyncio.all_tasks(loop):
            for task in tasks:
                task.cancel()
            loop.rounds = 0
            loop.run_until_complete(asyncio.wait(tasks))
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


class Connection(asyncio.Transport):
    """A TCP connection from a process to a voter. All data arrives intact and in order until the
    path breaks. For the voter it is the ``Caller`` of its requests."""

    def __init__(self, process: Process, voter: Voter) -> None:
        super().__init__()
        self.process = process
        self.loop = process.loop
        self.voter = voter
        self.life = voter.life
        self.open = True
        """To the voter."""
        self.broken = False
        self.protocol: asyncio.Protocol | None = None
        self.holder = holder_of(f"client-{process.address}", "admin")
        self.other_end = holder_of(f"voter-{voter.address}", "voter")

    def _there(self, data: bytes, handler: Callable[[bytes, object], None]) -> None:
        if self.process.up and not self.broken:
            network = self.process.world.network
            self.broken = not network.connection(self.process.address, self.voter, data, handler)

    def _back(self, data: bytes, handler: Callable[[bytes, object], None]) -> None:
        if not self.broken:
            network = self.process.world.network
            self.broken = not network.connection(self.voter.address, self.process, data, handler)

    # --- as the process sees it -------------------------------------------------------------

    def is_closing(self) -> bool:
        """Never: a write after the end is lost, like one on a broken path."""
        return False

    async def dial(self) -> None:
        """Connect. On a path that is cut nobody ever answers."""
        assert self.loop is not None
        answered: asyncio.Future[bool] = self.loop.create_future()

        def on_dial(_: bytes, __: object) -> None:
            here = self.voter.up and self.voter.life == self.life
            if here:
                self.voter.connections.append(self)
            self._back(b"", lambda _, __: self._call(answer, here))

        def answer(here: bool) -> None:
            if not answered.done():
                answered.set_result(here)

        self._there(b"", on_dial)
        if not await answered:
            raise ConnectionRefusedError
        self.process.connections.append(self)

    def _call(self, what: Callable[..., None], *arguments: Any) -> None:
        """Deliver an event to the process."""
        if self.loop is self.process.loop and self.loop is not None:
            self.loop.call_soon(what, *arguments)
            self.process.turn()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self if name == "ssl_object" else default

    def write(self, data: bytes) -> None:  # type: ignore[override]
        self._there(data, self.on_requests)

    def abort(self) -> None:
        if self in self.process.connections:
            self.process.connections.remove(self)
            self.hang_up()
            assert self.loop is not None and self.protocol is not None
            self.loop.call_soon(self.protocol.connection_lost, None)

    def hang_up(self) -> None:
        """The kernel of the process tells the voter that the connection is closed."""
        self._there(b"", self.on_end)

    def on_replies(self, data: bytes, _: object) -> None:
        """Bytes from the voter. Empty data means that the connection is closed."""
        if self not in self.process.connections:
            return
        assert self.protocol is not None
        if data:
            self._call(self.protocol.data_received, data)
        else:
            self.process.connections.remove(self)
            self._call(self.protocol.connection_lost, None)

    # --- as the voter sees it ---------------------------------------------------------------

    def on_requests(self, data: bytes, _: object) -> None:
        """Requests arrive, at a voter that may not be the same any more."""
        if self.open and self.voter.up and self.voter.life == self.life:
            self.voter.on_requests(data, self)
        else:
            self._back(b"", self.on_replies)

    def on_end(self, _: bytes, __: object) -> None:
        """The process hung up."""
        self.open = False
        if self.voter.life == self.life:
            self.voter.forget_caller(self)

    def reply(self, message: ClientReply) -> None:
        """Part of ``leadership.Caller``."""
        if self.open:
            data = frame(self.voter.identity, Channel.CLIENT, encode_body(message))
            self._back(data, self.on_replies)

    def reset(self) -> None:
        """The voter crashed."""
        self.open = False
        self._back(b"", self.on_replies)


def holder_of(name: str, role: str) -> Holder:
    """What a certificate says."""
    return Holder(Grant(name, role), "1", 0, 1 << 40)  # type: ignore[arg-type]
