"""Five processes of one system, and the calls with which the benchmark controls them."""

from __future__ import annotations

import multiprocessing
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from benchmarks.engine.work import DEADLINE_S, VOTERS, Commit, Layout
from trex_paxos.admin.ports import PortBlock

Program = Callable[[int, Layout, Connection], None]
"""A voter. It sends None when it is ready, and then answers each ``(method, arguments)``."""


class Group:
    """The processes that run ``program``, by voter."""

    def __init__(self, program: Program, layout: Layout) -> None:
        self._program = program
        self.layout = layout
        self.processes: dict[int, BaseProcess] = {}
        self._pipes: dict[int, Connection] = {}

    def start(self, *voters: int) -> None:
        """Start these voters, and wait until they take calls."""
        spawn = multiprocessing.get_context("spawn")
        for voter in voters:
            self._pipes[voter], theirs = spawn.Pipe()
            with theirs:
                process = spawn.Process(target=self._program, args=(voter, self.layout, theirs))
                process.start()
            self.processes[voter] = process
        for voter in voters:
            self._answer(voter)

    def kill(self, *voters: int) -> None:
        """End these voters. Their files stay."""
        for voter in voters:
            self.processes[voter].kill()
        for voter in voters:
            self.processes.pop(voter).join()
            self._pipes.pop(voter).close()

    def close(self, *voters: int) -> float:
        """Close these engines at the same time. Returns the seconds until the last has closed."""
        began_s = time.monotonic()
        for voter in voters:
            self._pipes[voter].send(())
        ended_s = max(self._answer(voter) for voter in voters)
        self.kill(*voters)
        return ended_s - began_s

    def _answer(self, voter: int) -> Any:  # noqa: ANN401 - the result of any method
        if not self._pipes[voter].poll(2 * DEADLINE_S):
            raise TimeoutError(f"voter {voter} has not answered for {2 * DEADLINE_S} s")
        try:
            return self._pipes[voter].recv()
        except EOFError:
            raise ChildProcessError(f"voter {voter} has ended. See its error above") from None

    def call(self, voter: int, method: str, *arguments: object) -> Any:  # noqa: ANN401 - as above
        """Call a method at one voter."""
        self._pipes[voter].send((method, arguments))
        return self._answer(voter)

    def call_all(self, method: str, *arguments: object) -> dict[int, Any]:
        """Call a method at all running voters at the same time."""
        for pipe in self._pipes.values():
            pipe.send((method, arguments))
        return {voter: self._answer(voter) for voter in self._pipes}

    def leader(self) -> int:
        """Wait until all running voters name the same leader."""
        ends_s = time.monotonic() + DEADLINE_S
        while time.monotonic() < ends_s:
            named = set(self.call_all("leader").values())
            if len(named) == 1 and None not in named:
                return named.pop()
            time.sleep(0.02)
        raise TimeoutError(f"the voters have not agreed on a leader for {DEADLINE_S} s")

    def follower(self) -> int:
        """A running voter that does not lead."""
        return max(self.processes.keys() - {self.leader()})

    def start_callers(self, callers: int, voters: tuple[int, ...]) -> None:
        """Spread so many callers over these voters."""
        for index, voter in enumerate(voters):
            self.call(voter, "start_callers", range(index, callers, len(voters)))

    def stop_callers(self) -> list[Commit]:
        """Let each caller finish its command. Returns all their commits."""
        return [commit for some in self.call_all("stop_callers").values() for commit in some]


@contextmanager
def open_group(program: Program) -> Iterator[Group]:
    """A new cluster that has a leader."""
    with tempfile.TemporaryDirectory() as scratch, closing(PortBlock()) as block:
        ports = {voter: block.ports[voter] for voter in VOTERS}
        group = Group(program, Layout(uuid.uuid4(), Path(scratch), ports))
        try:
            group.start(*VOTERS)
            group.leader()
            yield group
        finally:
            group.kill(*group.processes)
