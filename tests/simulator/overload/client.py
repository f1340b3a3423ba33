"""A client beside the leader that has deadlines, and the shipped pipeline and window."""

from __future__ import annotations

from bisect import insort
from collections import deque
from functools import partial

from tests.simulator.overload.trial import Write
from tests.simulator.process import holder_of
from tests.simulator.world import World
from trex_paxos.client.driver.pipeline import PendingCommand, Pipeline
from trex_paxos.client.driver.send_window import SendWindow
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire.messages import ClientReply, Kind, Outcome, OutcomeStatus, Submit


class Client:
    """A ``Caller`` that keeps one connection to one leader."""

    open = True

    def __init__(self, world: World, name: str) -> None:
        self.holder = holder_of(name, "writer")
        self._world = world
        self._pipeline = Pipeline()
        self._window = SendWindow()
        self._calls: deque[PendingCommand] = deque()
        """The commands whose deadline has not come, in the order of their deadlines."""
        self._never_run: set[PendingCommand] = set()

    @property
    def is_busy(self) -> bool:
        """True while a command has not ended."""
        return self._pipeline.busy or any(call.end is None for call in self._calls)

    def add(self, write: Write) -> None:
        """Take a new command."""
        command = encode_command(ConfigPut(self.holder.grant.name, write.value.decode()))
        call = PendingCommand(Kind.COMMAND, command, partial(self._ended, write))
        call.submitted_s, call.ends_s = write.submitted_s, write.ends_s
        insort(self._calls, call, key=lambda each: each.ends_s)
        self._pipeline.add(call)

    def outgoing(self) -> list[Submit]:
        """Give up what has reached its deadline, and return what to send now."""
        now_s = self._world.now / 1e6
        while self._calls and self._calls[0].ends_s <= now_s:
            call = self._calls.popleft()
            if call.end is None and self._pipeline.give_up(call):
                self._never_run.add(call)
        submits = self._pipeline.outgoing(self._window.free_bytes, now_s)
        self._window.sent(submits, now_s)
        return submits

    def reply(self, message: ClientReply) -> None:
        """Part of ``Caller``."""
        assert isinstance(message, Outcome), message
        self._window.answered([message], self._world.now / 1e6)
        self._pipeline.receive(message, self._world.now / 1e6)

    def _ended(self, write: Write, call: PendingCommand) -> None:
        assert call not in self._never_run, "a command ran, but its caller was told otherwise"
        assert isinstance(call.end, Outcome) and call.end.status == OutcomeStatus.APPLIED
        self._world.observer.on_answer(self, call.place, call.end.slot, call.end.body)
        write.answered_s = self._world.now / 1e6
