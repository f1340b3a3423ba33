"""Linearizable reads: from which slot on the state here holds all that anybody was told of.

A Paxos Quorum Read.  A promise quorum of the voters is asked for the highest slot that each has
accepted; once the highest answer is applied here, what is read here is linearizable.  No leader is
asked, and nothing is proposed.  A slot that nobody has fixed yet is fixed by the leader, or by the
next one, which may put a no-op there.

Why it is safe.  A write that was acknowledged before the question is in the journals of an accept
quorum of its slot's era, because a voter writes before it votes.  Each promise quorum of that era
meets it, so the highest answer is at or above that slot.  It remains to ask the right era, the one
in force here:

- Slots of an earlier era are below its first slot, and already applied here.
- Slots of a later era are proposed only when all of this one are fixed.  Then the answer reaches
  its last slot at least, and once that is applied, another era is in force here.  So the answer
  counts only if the era is still in force then; otherwise the voters of the next are asked.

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
"""A connection to an archive is closed when nothing was asked for so long, in seconds: others may
need its place there."""
RETRY_S: Final = 0.1
"""A voter that fails to answer is asked again at once, then after so many seconds, then after twice
as many, up to RETRY_S_MAX."""
RETRY_S_MAX: Final = 2.0
AGAIN_S: Final = 1.0
"""A slot that is not applied so long after the answer, in seconds, is asked for again: perhaps only
one voter had accepted it, and is gone. A later answer is as good."""


class _Question:
    """One question to the voters, and all who wait for its answer."""

    def __init__(self) -> None:
        self.waiting = 0
        """How many do."""
        self.slots: dict[tuple[int, int], int] = {}
        """(voter, incarnation) -> the highest slot that it has accepted."""
        self.slot = 0
        """The highest answer of a promise quorum; 0: there is none yet."""
        self.passed = anyio.Event()
        """Set once each write that was acknowledged before the question is applied."""
        self.passing = anyio.CancelScope()
        """Until then, from the answer on."""


class ReadBarrier:
    """Asks the voters for all who wait at one listener: while one question is on its way, whoever
    comes waits for the next one.  ``conversation`` makes a connection, one for each voter.
    ``applied`` waits until a slot is applied.  ``counters`` counts "barriers", the questions."""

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
        """The question that is on its way."""
        self._newest = _Question()
        """The same; or the one that was answered, or given up, last."""
        self._next = _Question()
        self._stirred = anyio.Event()
        """Set when there is something new to ask."""
        self._talking: set[int] = set()
        self._tasks: anyio.abc.TaskGroup | None = None
        self._trouble: dict[int, str] = {}
        """Why voters did not answer."""
        self._boots: dict[int, int] = {}
        """Incarnation -> the highest boot number that it answered with."""
        self._answered: set[_Question] = set()
        """Those whose slot is not applied yet."""
        self._closed = False

    async def run(self) -> None:
        """Talk to the voters when somebody waits, until cancelled."""
        async with anyio.create_task_group() as self._tasks:
            self._stir()
            await anyio.sleep_forever()

    def use(self, era: Era) -> None:
        """``era`` is in force from the next slot on."""
        self._era = era
        self._decide()
        self._stir()

    def close(self) -> None:
        """Nobody is answered any more."""
        self._closed = True
        for question in (self._asked, self._next, *self._answered):
            if question is not None:
                question.passed.set()

    async def passed(self) -> int:
        """A slot that is applied, such that every write that was acknowledged to anybody before
        this call is at or below it. Raises ``ClosedResourceError`` once :meth:`close` was
        called."""
        self._check_open()
        question = self._next
        question.waiting += 1
        self._ask()
        try:
            await question.passed.wait()
        finally:
            question.waiting -= 1
            if not question.waiting:  # if it is not over, all gave up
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
        """Let go who waits for ``question``, which the voters of ``era`` have answered, once its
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
        """What the newest question waits for, for people."""
        if self._era is None:
            return "the first slot has not come yet, which says who votes"
        if slot := max((each.slot for each in self._answered), default=0):
            return f"slot {slot}, which a voter has accepted, was not applied"
        voters = self._era.voters
        slots = self._answers(self._era, self._newest)
        silent = [
            f"Voter {voter}: {self._trouble.get(voter, 'no answer yet')}"
            for voter in voters
            if voter not in slots
        ]
        needed = Majority(voters).promise_weight
        told = f"{len(slots)} of {len(voters)} voters answered, and {needed} must"
        return ". ".join([told, *silent])

    def _ask(self) -> None:
        """Put the next question, if somebody waits for it and none is on its way."""
        if self._asked is None and self._next.waiting and not self._closed:
            self._asked = self._newest = self._next
            self._next = _Question()
            self._counters["barriers"] += 1
            self._stir()

    def _stir(self) -> None:
        """Have all voters talked to whose answer is missing."""
        self._stirred.set()
        self._stirred = anyio.Event()
        if self._tasks is not None and self._asked is not None and self._era is not None:
            for voter in self._era.voters:
                if voter not in self._talking:
                    self._talking.add(voter)
                    self._tasks.start_soon(self._talk, voter)

    def _lacks(self, question: _Question, voter: int) -> bool:
        """Whether the answer of ``voter`` to ``question`` is still missing."""
        era = self._era
        return era is not None and voter in era.voters and voter not in self._answers(era, question)

    async def _talk(self, voter: int) -> None:
        """Put each question to ``voter``, until there was none for KEEP_S seconds."""
        talk, pause_s = self._conversation(), 0.0
        try:
            while True:
                question, stirred = self._asked, self._stirred
                if question is None or not self._lacks(question, voter):
                    with anyio.move_on_after(KEEP_S):
                        await stirred.wait()
                    if stirred.is_set():
                        continue
                    break
                if trouble := await self._put(question, voter, talk):
                    self._trouble[voter] = trouble
                    await anyio.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - spreads them
                    pause_s = min(max(RETRY_S, 2 * pause_s), RETRY_S_MAX)
                else:
                    self._trouble.pop(voter, None)
                    pause_s = 0.0
        finally:
            self._talking.discard(voter)
            await talk.hang_up()

    async def _put(self, question: _Question, voter: int, talk: CatchupConnection) -> str:
        """Ask ``voter``; why its answer does not count, or ""."""
        try:
            frame, answer = await talk.hear(voter, AcceptedRequest())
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
        """Answer those who wait, if a promise quorum has answered."""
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
