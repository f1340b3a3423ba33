"""A process that writes and reads: it carries out ``Write`` and ``Read``, as ``node.requests``."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.add_ons.node.simulation.disks import Row
from tests.add_ons.node.simulation.listener import Listener
from tests.add_ons.node.simulation.network import Answer, Request
from tests.add_ons.node.simulation.tasks import Task
from tests.add_ons.node.simulation.voters import BEGAN_MS, CLUSTER
from trex_paxos.node.core.calls import Abandon, Barrier, Call, CallAction, Sleep, Succeeded
from trex_paxos.node.core.read_pace import ReadPace
from trex_paxos.node.core.reading import Read
from trex_paxos.node.core.writing import Lags, Write

if TYPE_CHECKING:
    from tests.add_ons.node.simulation.world import World
    from trex_paxos.node.core.process import NodeProcess

DEADLINE_MS = 10_000


class Gateway:
    """The process ``name``, whose listener begins at ``slot``."""

    me: NodeProcess | None = None

    def __init__(self, world: World, name: str, slot: int, *, confirms: bool) -> None:
        self.world = world
        self.name = name
        self.listener = Listener(world.tasks, world.voters, name, slot)
        self.clock_ms = BEGAN_MS + world.chance.randint(-5000, 5000)
        """What its clock is ahead of the simulation's."""
        self._confirms = confirms
        self._lags: Lags = {}
        self._pace = ReadPace()
        world.tasks.start(self.listener.follow(self._report_applied), self)

    @property
    def now_ms(self) -> int:
        return self.clock_ms + self.world.tasks.now_ms

    def _report_applied(self) -> None:
        """Nobody waits for a gateway."""

    async def write(self, key: str, deadline_ms: int = DEADLINE_MS) -> bool:
        """Returns whether the write was acknowledged."""
        world, listener = self.world, self.listener
        value, began, slot = next(world.values), world.judge.now(), 0
        write = Write(**self._fields(key, deadline_ms))

        def step() -> list[CallAction]:
            nonlocal slot
            if not write.version:
                slot = listener.view.slot
            return write.step(listener.view, self.now_ms, self._lags)

        def row() -> Row:
            return Row(write.version, value)

        last, _ = await self._run_request(write, step, row)
        if not isinstance(last, Succeeded):
            world.tasks.note("not acknowledged", key, value, "by", self.name, last.why)
            return False
        world.judge.acknowledged(self.name, key, row(), began, slot)
        return True

    async def read(self, key: str, deadline_ms: int = DEADLINE_MS) -> bool:
        """Returns whether the read was answered."""
        world, listener, began = self.world, self.listener, self.world.judge.now()
        read = Read(confirms=self._confirms, **self._fields(key, deadline_ms))
        last, answers = await self._run_request(
            read, lambda: read.step(listener.view, self.now_ms, self._pace)
        )
        if not isinstance(last, Succeeded):
            world.tasks.note("not read", key, "by", self.name, last.why)
            return False
        answer = answers[last.id]
        world.judge.read(answer.by, key, answer.rows.get(key), began, listener.view.slot)
        return True

    def _fields(self, key: str, deadline_ms: int) -> dict[str, object]:
        return {
            "cluster": CLUSTER,
            "sender": self.name,
            "key": key.encode(),
            "id": self.world.chance.randbytes(8).hex(),
            "ends_ms": self.now_ms + deadline_ms,
        }

    async def _run_request(
        self,
        machine: Write | Read,
        step: Callable[[], list[CallAction]],
        row: Callable[[], Row | None] = lambda: None,
    ) -> tuple[CallAction, dict[int, Answer]]:
        """Returns the last action, and the answers by call."""
        world, key = self.world, machine.key.decode()
        answers: dict[int, Answer] = {}
        running: dict[int, Task] = {}

        async def run(action: Call | Barrier) -> None:
            try:
                if isinstance(action, Barrier):
                    await self.listener.barrier()
                    machine.answered(action.id, "", self.now_ms)
                else:
                    request = Request(action.kind, action.stamp, key, row())
                    answer = await world.network.call(self.name, action.member.id, request)
                    answers[action.id] = answer
                    found = answer.rows.get(key)
                    version = "" if found is None else found.version
                    machine.answered(action.id, answer.stamp, self.now_ms, version)
                    if answer.stamp and self.me is not None:
                        self.me.freshness.hear(machine.heard, self.listener.view.slot)
            except OSError as error:
                machine.failed(action.id, str(error), self.now_ms)
            woken.set()

        with self.listener.watching() as woken:
            while True:
                *actions, last = step()
                for action in actions:
                    if isinstance(action, Abandon):
                        world.tasks.cancel(running.pop(action.id))
                    else:
                        running[action.id] = world.tasks.start(run(action), self)
                if not isinstance(last, Sleep):
                    break
                await self.listener.sleep(woken, last.ms, last.slot)
        for task in running.values():
            world.tasks.cancel(task)
        return last, answers
