"""The program's transport between processes. It loses, delays, repeats and misdirects."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from tests.add_ons.node.simulation.disks import Row
from tests.add_ons.node.simulation.tasks import Signal, Tasks, sleep
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.node.core.process import RefusalError

if TYPE_CHECKING:
    from tests.add_ons.node.simulation.process import Process

TIMEOUT_MS = 5000


class Request(NamedTuple):
    """A copy has ``ranges``, any other request a ``key``, and a write also a ``row``."""

    kind: str
    stamp: str
    key: str = ""
    row: Row | None = None
    ranges: TokenRanges | None = None


class Answer(NamedTuple):
    by: str
    stamp: str
    rows: dict[str, Row]


class Network:
    def __init__(self, tasks: Tasks) -> None:
        self.running: dict[str, Process] = {}
        """The process at the address of each node."""
        self.cuts: set[tuple[str, str]] = set()
        """Each sender with a receiver that gets nothing from it."""
        self.slowness_ms = 0
        """What each request takes longer."""
        self._tasks = tasks
        self._last: dict[tuple[str, str], Answer] = {}

    async def call(self, sender: str, to: str, request: Request) -> Answer:
        """Raises ``OSError``."""
        tasks, ended = self._tasks, Signal(self._tasks)
        outcomes: list[Answer | OSError] = []

        async def travel() -> None:
            outcome = await self._deliver(sender, to, request)
            await tasks.lag(f"{request.kind} answer", to)
            if outcome is not None and (to, sender) not in self.cuts:
                outcomes.append(outcome)
                ended.set()

        tasks.start(travel())
        if tasks.has_mishap():
            tasks.later(tasks.chance.randrange(3000), lambda: self._repeat(sender, to, request))
        await ended.wait(tasks.chance.randrange(10) if tasks.has_mishap() else TIMEOUT_MS)
        outcome = outcomes[0] if outcomes else TimeoutError(f"{to} has not answered")
        if isinstance(outcome, OSError):
            raise outcome
        if request.stamp:  # only a stamp can show that an answer belongs to an earlier request
            earlier = self._last.get((sender, to), outcome)
            self._last[sender, to] = outcome
            if tasks.has_mishap():
                return earlier
        return outcome

    def _repeat(self, sender: str, to: str, request: Request) -> None:
        self._tasks.note("repeated", request.kind, "to", to)
        self._tasks.start(self._deliver(sender, to, request))

    async def _deliver(self, sender: str, to: str, request: Request) -> Answer | OSError | None:
        tasks, task = self._tasks, self._tasks.current
        await tasks.lag(f"{request.kind} request", to)
        if (sender, to) in self.cuts:
            return None
        if request.stamp and self.running and tasks.has_mishap():
            to = tasks.chance.choice(list(self.running))
        process = self.running.get(to)
        if process is None:
            return ConnectionRefusedError(to)
        task.owner = process
        if self.slowness_ms or process in tasks.paused:
            await sleep(self.slowness_ms)
        try:
            return await process.program.answer(request)
        except (RefusalError, OSError) as error:
            return ConnectionError(str(error))
        finally:
            task.owner = None
