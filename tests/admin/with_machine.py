"""A cluster that `trex init` made, whose real voters run in this process with any machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import anyio.from_thread
import anyio.lowlevel

from tests.helpers.command import Ran
from tests.voters.here import SOON_S
from trex_paxos import open_driver, open_voter
from trex_paxos.core.machine import Machine
from trex_paxos.voters.server.voter import Voter


class Counter:
    """A machine of the user's. Its state depends on the slots, too."""

    def __init__(self) -> None:
        self.added: list[bytes] = [b"start"]

    def apply(self, slot: int, command: bytes) -> bytes:
        self.added.append(b"%d@%d" % (int(command), slot))
        return self.query(b"")

    def query(self, _query: bytes) -> bytes:
        return b" ".join(self.added)

    def snapshot(self) -> list[bytes]:
        return [self.query(b"")]

    def restore(self, data: bytes) -> None:
        self.added = data.split(b" ")


class Running:
    """The cluster in ``base``. No voter runs at first."""

    def __init__(
        self, base: Path, machine: Callable[[], Machine], portal: anyio.from_thread.BlockingPortal
    ) -> None:
        self.base, self.config, self.portal = base, base / "cluster.toml", portal
        self.machine = machine
        self.printed = ""
        """What `trex init` printed for the operator."""
        self.voters: dict[int, Voter] = {}
        self._opened: dict[int, AbstractContextManager[Voter]] = {}

    def start(self, *voters: int) -> None:
        for voter in voters:
            machine = self.portal.call(self.machine)
            opened = self.portal.wrap_async_context_manager(
                open_voter(self.config, voter, machine=machine)
            )
            self.voters[voter] = opened.__enter__()
            self._opened[voter] = opened

    def stop(self, *voters: int) -> None:
        for voter in voters:
            stopped = self.voters.pop(voter)
            stopped.hand_over = anyio.lowlevel.checkpoint  # it waits for nobody
            stopped._applying.writer.write_last = AsyncMock(
                return_value=""
            )  # and it leaves no snapshot
            self._opened.pop(voter).__exit__(None, None, None)

    def until(self, voter: int, holds: Callable[[], bool]) -> None:
        self.portal.call(self.voters[voter].until, holds, SOON_S)

    def trex(self, *arguments: str) -> Ran:
        return Ran(*arguments, "--config", str(self.config))

    def submit(self, command: bytes, name: str = "admin") -> bytes:
        async def submit() -> bytes:
            folder = self.base / "credentials" / name
            async with open_driver(self.config, folder, deadline_s=SOON_S) as driver:
                return (await driver.submit(command)).body

        return self.portal.call(submit)


@contextmanager
def running(
    base: Path,
    voters: int,
    machine: Callable[[], Machine] = Counter,
    *options: str,
    start: bool = True,
) -> Iterator[Running]:
    """Make a cluster, with more ``options`` of `trex init`, and ``start`` all its voters."""
    ran = Ran("init", str(base), "--voters", str(voters), "--format", *options)
    assert ran.code == 0, ran.err
    with anyio.from_thread.start_blocking_portal() as portal:
        cluster = Running(base, machine, portal)
        cluster.printed = ran.err
        try:
            if start:
                cluster.start(*range(1, voters + 1))
            yield cluster
        finally:
            cluster.stop(*cluster.voters)
