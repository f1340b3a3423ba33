"""The caller of one voter's engine, through all starts of one disk."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from tests.core.engine.simulation.disk import Disk
from tests.core.engine.simulation.judge import Request, is_outvoted
from trex_paxos.engine import RECORD_BYTES_MAX, Engine, EngineAnswer, EngineWrite

if TYPE_CHECKING:
    from tests.core.engine.simulation.world import World


class Host:
    def __init__(self, world: World, voter: int, records: list[bytes]) -> None:
        self.voter = voter
        self.disk = Disk(records, world.random, world.seen)
        self.judge = world.judge
        self.may_be_removed = False
        self.sleeps_until = 0
        """The end of a pause, or the time of the next start."""
        self.disk_hangs_until = 0
        self.has_closed = False
        """True if the last engine has finished a close."""
        self._world = world
        self._start()

    def _start(self) -> None:
        self._world.try_changed_code(self)
        self.is_closing = self.has_closed = False
        self.machine = self._world.new_machine(self)
        self.engine: Engine | None = self._world.new_engine(self)
        self.waiting: dict[int, Request] = {}
        self._chores: list[Callable[[], None]] = []
        self._writes: deque[Iterator[bool]] = deque()
        self._has_stored = False
        self._has_news = True
        self.bad_messages = 0

    @property
    def is_awake(self) -> bool:
        is_open = self.engine is not None and not self.is_closing
        return is_open and self._world.now >= self.sleeps_until

    def close(self) -> None:
        """Begin a close. Ticks and messages go on, and a crash may cut it short."""
        self.engine.close()
        self.is_closing = True
        for request in self.waiting.values():
            request.is_given_up = True

    def _finish_close(self) -> None:
        self._take_work()
        if not self._writes:
            assert not self.waiting, "a close leaves a request without an answer"
            self._world.seen["close"] += 1
            self.has_closed = True
            self.crash(self._world.random.randint(1, 30), cuts_power=True)

    def crash(self, moments: int, *, cuts_power: bool) -> None:
        if self.engine is not None:  # else the crash could hide a halt
            self._world.check_alarms(self, self.engine.status())
            self._world.seen["crash in a close"] += self.is_closing and not self.has_closed
        self.engine = None
        self.waiting = {}
        self._world.network.bandwidth.reset(self.voter)
        self.sleeps_until = self._world.now + moments
        if cuts_power:
            self.disk.cut_power()

    def expect(self, number: int, request: Request) -> Request:
        assert number not in self.waiting, "two requests have one number"
        self.waiting[number] = request
        self._has_news = True
        return request

    def give_up(self, number: int) -> None:
        self.waiting[number].is_given_up = True
        self.engine.give_up(number)
        self._has_news = True

    def deliver(self, data: bytes) -> None:
        if self.is_awake or (self.engine is not None and self._world.options.buffers_in_pause):
            self._chores.append(partial(self._receive, data))

    def deliver_bad(self, data: bytes) -> None:
        self.bad_messages += 1
        self.engine.receive(data)

    def run(self) -> None:
        """Do the work of one moment, or some of it, in any order."""
        world = self._world
        if world.now < self.sleeps_until:
            return
        if self.engine is None:
            self._start()
            if world.options.echo_rate:
                world.network.echo(self.voter, 40, "message for an earlier start")
        if (world.now + self.voter) % world.moments_per_tick == 0 and self._feels_like_it():
            self.engine.tick()
            self._has_news = True
        self._do_chores()
        while self._writes and self._disk_moves():
            if not next(self._writes[0], False):
                self._writes.popleft()
        if self._has_news and self._feels_like_it():
            self._take_work()
            self._do_chores()
        if self.is_closing:
            self._finish_close()

    def check_status(self) -> None:
        self._take_work()
        status = self.engine.status()
        assert status.waiting == len(self.waiting), f"a request has ended unanswered: {status}"
        assert not any(each.is_given_up for each in self.waiting.values()), "give_up has no answer"
        self._world.check_alarms(self, status)
        assert status.leader == self.engine.leader, status
        assert (status.leader is None) == bool(status.why_no_leader), status

    def _feels_like_it(self) -> bool:
        return self._world.is_healed or self._world.chance(self._world.options.diligence)

    def _disk_moves(self) -> bool:
        world = self._world
        if world.is_healed:
            return True
        return world.now >= self.disk_hangs_until and world.chance(world.options.disk_speed)

    def _do_chores(self) -> None:
        chores, self._chores = self._chores, []
        if not self._world.options.keeps_order:
            self._world.random.shuffle(chores)
        for chore in chores:
            if self._feels_like_it():
                chore()
            else:
                self._chores.append(chore)

    def _receive(self, data: bytes) -> None:
        world, restores = self._world, self.machine.restores
        self.engine.receive(data)
        self._has_news = True
        if self.machine.restores > restores and len(data) < world.options.state_bytes:
            world.seen["snapshot of many messages"] += 1
        if world.chance(0.2):
            self._take_work()

    def _take_work(self) -> None:
        work = self.engine.take_work()
        self._has_news = False
        for to, data in work.messages:
            assert self._has_stored, "a message leaves before the first write is stored"
            self._chores.append(partial(self._send, to, data))
        for answer in work.answers:  # at once, since that is the hardest for the engine
            self._take_answer(answer)
        self._writes.extend(map(self._write, work.writes))

    def _send(self, to: int, data: bytes) -> None:
        self._world.network.send(self.voter, to, data)

    def _take_answer(self, answer: EngineAnswer) -> None:
        assert answer.request in self.waiting, f"a second answer: {answer}"
        request = self.waiting.pop(answer.request)
        request.answer = answer
        outcome = type(answer.error).__name__ if answer.error else "done"
        self._world.seen[f"{request.kind}: {outcome}"] += 1
        if is_outvoted(request):
            self._world.check_outvoted(self)
        self.judge.answered(request, self.machine.state, may_be_removed=self.may_be_removed)

    def _write(self, write: EngineWrite) -> Iterator[bool]:
        assert write.replaces or self._has_stored, "a start builds on what may not be durable"
        size = max(map(len, write.records))
        assert size <= RECORD_BYTES_MAX, f"a record has {size} bytes"
        self._world.seen["record near the limit"] += size > 1 << 20
        for _ in self.disk.write(write):
            yield True
        self.engine.stored(write.number)
        self._has_stored = self._has_news = True
