"""The read barrier, which makes a listener's reads linearizable.

It is a Paxos Quorum Read. The listener asks a promise quorum of the voters for the highest slot
that each has accepted. Once it has applied the highest of these slots, its reads are linearizable.
No leader is asked, and nothing is proposed. If that slot is not fixed yet, the leader fixes it, or
the next leader does, possibly with a no-op.

Why it is safe: a write that was acknowledged before the question is in the journals of an accept
quorum of its slot's era, because a voter writes before it votes. Each promise quorum of that era
intersects that quorum, so the highest answer is at or above that slot. It remains to ask the right
era, which is the one in force at this listener:

- Slots of an earlier era are below its first slot, and are already applied here.
- Slots of a later era are proposed only when all slots of this era are fixed. Then the answer is at
  least this era's last slot, and once that is applied, another era is in force here. So an answer
  counts only if the era is still in force then. Otherwise the next era's voters are asked.

Source: Charapko, Ailijiang, Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage 2019.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import anyio
import anyio.abc

from trex_paxos.core.quorum import Majority, Tally
from trex_paxos.core.wire.messages import AcceptedRequest, AcceptedSlot, AskOther, Era
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError

KEEP_S: Final = 5.0
"""Idle time after which a connection to an archive is closed, in seconds. The archive accepts only
a limited number of connections."""
RETRY_S: Final = 0.1
"""Retry delay for a voter that fails to answer, in seconds. The first retry is immediate, the
second waits this long, and then the delay doubles up to RETRY_S_MAX."""
RETRY_S_MAX: Final = 2.0
AGAIN_S: Final = 1.0
"""If the answered slot is not applied within this time, in seconds, the voters are asked again:
perhaps only one voter had accepted the slot, and has failed since. A later answer is equally
valid."""


class _Question:
    """One round of requests to the voters, shared by all callers that wait for its answer."""

    def __init__(self) -> None:
        self.waiting = 0
        """Number of waiting callers."""
        self.slots: dict[tuple[int, int], int] = {}
        """(voter, incarnation) -> the highest slot that it has accepted."""
        self.slot = 0
        """The highest answer of a promise quorum; 0: there is none yet."""
        self.passed = anyio.Event()
        """Set once each write that was acknowledged before the question is applied."""
        self.passing = anyio.CancelScope()
        """The scope of the wait between the answer and :attr:`passed`."""


class ReadBarrier:
    """The read barrier of one replica. Callers share questions to the voters: a caller that arrives
    while one question is in flight waits for the next one.

    ``conversation`` creates a connection; each voter gets its own. ``applied`` waits until a slot
    is applied. The counter "barriers" in ``counters`` counts the questions.
    """

    def __init__(
        self,
        conversation: Callable[[], CatchupConnection],
        applied: Callable[[int], Awaitable[None]],
        counters: Counter[str],
    ) -> None:
        self._conversation = conversation
        self._applied = applied
        self._counters = counters
        self._era: Era | None = None
        self._asked: _Question | None = None
        """The question in flight."""
        self._newest = _Question()
        """The question in flight, or else the last one that was answered or abandoned."""
        self._next = _Question()
        self._wakeup = anyio.Event()
        """Set when there is something new to ask."""
        self._askers: set[int] = set()
        self._tasks: anyio.abc.TaskGroup | None = None
        self._errors: dict[int, str] = {}
        """Why voters did not answer."""
        self._boots: dict[int, int] = {}
        """Incarnation -> the highest boot number that it answered with."""
        self._answered: set[_Question] = set()
        """Answered questions whose slot is not applied yet."""
        self._closed = False

    async def run(self) -> None:
        """Ask the voters whenever a caller waits, until cancelled."""
        async with anyio.create_task_group() as self._tasks:
            self._wake_askers()
            await anyio.sleep_forever()

    def use(self, era: Era) -> None:
        """Set the era that is in force from the next slot on."""
        self._era = era
        self._decide()
        self._wake_askers()

    def close(self) -> None:
        """Fail all current and future calls of :meth:`passed`."""
        self._closed = True
        for question in (self._asked, self._next, *self._answered):
            if question is not None:
                question.passed.set()

    async def passed(self) -> int:
        """Wait for the barrier. Returns an applied slot such that every write that was acknowledged
        to any client before this call is at or below it. Raises ``ClosedResourceError`` after
        :meth:`close`."""
        self._check_open()
        question = self._next
        question.waiting += 1
        self._ask()
        try:
            await question.passed.wait()
        finally:
            question.waiting -= 1
            if not question.waiting:  # unless it has passed, all callers gave up
                if question in self._answered:
                    question.passing.cancel()
                elif question is self._asked:
                    self._asked = None
                    self._ask()
        self._check_open()
        return question.slot

    def _check_open(self) -> None:
        if self._closed:
            raise anyio.ClosedResourceError

    async def _pass(self, question: _Question, era: Era) -> None:
        """Release the callers of ``question``, which the voters of ``era`` have answered, once its
        slot is applied."""
        with question.passing, suppress(anyio.ClosedResourceError):
            with anyio.move_on_after(AGAIN_S) as late:
                await self._applied(question.slot)
            if late.cancelled_caught or (self._era and self._era.number != era.number):
                question.slot = 0
                question.slot = await self.passed()
        self._answered.discard(question)
        question.passed.set()

    def missing(self) -> str:
        """What the newest question is waiting for, as text for an error message."""
        if self._era is None:
            return "the first slot has not come yet, which says who votes"
        if slot := max((each.slot for each in self._answered), default=0):
            return f"slot {slot}, which a voter has accepted, was not applied"
        voters = self._era.voters
        slots = self._answers(self._era, self._newest)
        silent = [
            f"Voter {voter}: {self._errors.get(voter, 'no answer yet')}"
            for voter in voters
            if voter not in slots
        ]
        needed = Majority(voters).promise_weight
        summary = f"{len(slots)} of {len(voters)} voters answered, and {needed} must"
        return ". ".join([summary, *silent])

    def _ask(self) -> None:
        """Start the next question, if a caller waits for it and none is in flight."""
        if self._asked is None and self._next.waiting and not self._closed:
            self._asked = self._newest = self._next
            self._next = _Question()
            self._counters["barriers"] += 1
            self._wake_askers()

    def _wake_askers(self) -> None:
        """Wake the task of each voter, and start those that are not running."""
        self._wakeup.set()
        self._wakeup = anyio.Event()
        if self._tasks is not None and self._asked is not None and self._era is not None:
            for voter in self._era.voters:
                if voter not in self._askers:
                    self._askers.add(voter)
                    self._tasks.start_soon(self._ask_voter, voter)

    def _lacks(self, question: _Question, voter: int) -> bool:
        """Whether the answer of ``voter`` to ``question`` is still missing."""
        era = self._era
        return era is not None and voter in era.voters and voter not in self._answers(era, question)

    async def _ask_voter(self, voter: int) -> None:
        """Send each question to ``voter``, until there has been none for KEEP_S seconds."""
        connection, pause_s = self._conversation(), 0.0
        try:
            while True:
                question, wakeup = self._asked, self._wakeup
                if question is None or not self._lacks(question, voter):
                    with anyio.move_on_after(KEEP_S):
                        await wakeup.wait()
                    if wakeup.is_set():
                        continue
                    break
                if why := await self._ask_once(question, voter, connection):
                    self._errors[voter] = why
                    await anyio.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - spreads them
                    pause_s = min(max(RETRY_S, 2 * pause_s), RETRY_S_MAX)
                else:
                    self._errors.pop(voter, None)
                    pause_s = 0.0
        finally:
            self._askers.discard(voter)
            await connection.hang_up()

    async def _ask_once(
        self, question: _Question, voter: int, connection: CatchupConnection
    ) -> str:
        """Ask ``voter``. Returns the reason why its answer does not count, or ""."""
        try:
            frame, answer = await connection.hear(voter, AcceptedRequest())
        except CatchupError as error:
            return error.reason
        if not isinstance(answer, AcceptedSlot):
            return answer.reason if isinstance(answer, AskOther) else "it answered wrongly"
        if frame.boot < self._boots.get(frame.incarnation, 0):
            return "its disk is an old copy of the one that votes"
        self._boots[frame.incarnation] = frame.boot
        question.slots[voter, frame.incarnation] = answer.slot
        self._decide()
        if question is self._asked and self._lacks(question, voter):
            return "its disk is not the one that votes"
        return ""

    @staticmethod
    def _answers(era: Era, question: _Question) -> dict[int, int]:
        """The answers of those disks that have a seat in ``era``, by voter."""
        slots = question.slots
        return {
            seat.id: slots[seat.id, seat.incarnation]
            for seat in era.seats
            if (seat.id, seat.incarnation) in slots
        }

    def _decide(self) -> None:
        """Take the answer to the question in flight, if a promise quorum has replied."""
        question, era = self._asked, self._era
        if question is None or era is None:
            return
        slots = self._answers(era, question)
        if Majority(era.voters).promise(slots) is Tally.WIN:
            question.slot = max(era.first - 1, *slots.values())
            self._answered.add(question)
            assert self._tasks is not None, "somebody has talked to the voters"
            self._tasks.start_soon(self._pass, question, era)
            self._asked = None
            self._ask()
