"""Makes a listener's reads linearizable, even though its copy of the state may be behind.

Before such a read, the listener asks the voters for the highest slot that each has accepted. It
takes the answers of a majority, and waits until it has applied the highest slot among them. This
wait is the *read barrier*, and the technique is known as a Paxos Quorum Read. The leader plays no
special part in it, and nothing is proposed. If the slot is not committed yet, the current or the
next leader commits it, possibly with a no-op.

The first majority to answer may include a former leader, which reports a slot that no other voter
has. An idle cluster would never commit that slot. So later answers count too, and the listener uses
the majority with the lowest answers. Any answer counts if its request was sent after the read
began.

The code calls one round of requests a *question*. A question normally goes only to the majority
whose answers were used for the previous one. The other voters are asked if one of those fails, or
after HEDGE_S seconds. Timing affects only who is asked, never which answers count.

Why this is safe: a voter writes a value to its journal before voting for it. So a write that was
acknowledged before the question is in the journals of a majority of the voters of its slot's era.
Any two majorities of one era have a voter in common, so the highest answer from that era is at or
above the write's slot. The listener asks the voters of the era that it has reached itself, its
*current* era. Writes from other eras are covered too:

- Slots of an earlier era come before the current era's first slot, so the listener has already
  applied them.
- Slots of a later era are proposed only after all slots of the current era are committed. The
  highest answer is then at least the current era's last slot, and applying that slot moves the
  listener into another era. So an answer counts only if the listener is still in the same era after
  applying the slot. Otherwise, it asks the next era's voters.

Source: Charapko, Ailijiang, Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage 2019.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import anyio
import anyio.abc

from trex_paxos.core.pacing import Doubling
from trex_paxos.core.quorum import Majority, Tally
from trex_paxos.core.wire.messages import AcceptedRequest, AcceptedSlot, AskOther, Era
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError
from trex_paxos.runtime.aio.callbacks import allow_anyio_in_callback

KEEP_S: Final = 55.0
"""Idle time after which a connection to an archive is closed, in seconds: just before the archive
would close the connection. A handshake costs the archive as much as many answers, and the rate of
handshakes is limited."""
RETRY_S: Final = 0.1
"""Retry delay for a voter that fails to answer, in seconds. The first retry is immediate, the
second waits this long, and then the delay doubles up to RETRY_S_MAX."""
RETRY_S_MAX: Final = 2.0
AGAIN_S: Final = 1.0
"""If the answered slot is not applied within this time, in seconds, the voters are asked again: a
voter may have dropped the slot since, because a new leader told the voter to."""
HEDGE_S: Final = 0.01
"""If a round of requests to one quorum has not released its readers within this time, in seconds,
all voters are asked."""
ALL_S: Final = 2.0
"""A round of requests goes to all voters at once if no round has done so for this many seconds.
This finds the fastest quorum again, and keeps the connections to the other voters open."""


class _Question:
    """The callers that began before one round of requests, and the answers that count for them."""

    def __init__(self) -> None:
        self.waiting: dict[asyncio.Event, None] = {}
        """The event that wakes each waiting caller."""
        self.spared: frozenset[int] = frozenset()
        """The voters that are not asked yet."""
        self.hedge: asyncio.TimerHandle | None = None
        """The timer after which the ``spared`` voters are asked too."""
        self.slots: dict[tuple[int, int], int] = {}
        """(voter, incarnation) -> the lowest slot that this disk has answered."""
        self.heard: set[tuple[int, int]] = set()
        """The disks, as (voter, incarnation), that have answered and need not be asked now."""
        self.slot: int | None = None
        """The slot to wait for, in the era in force; None until a promise quorum has answered."""
        self.has_passed = False
        """True if each write that was acknowledged before the question is applied."""
        self.passing = anyio.CancelScope()
        """The cancel scope of the wait for :attr:`slot`."""

    def end(self) -> None:
        """End this round of requests to the voters: wake the readers that wait for it, whether or
        not it has succeeded."""
        if self.hedge is not None:
            self.hedge.cancel()
        for wakeup in self.waiting:
            wakeup.set()


class ReadBarrier:
    """The read barrier of one replica. Callers share questions to the voters: a caller that arrives
    while one question is in flight waits for the next question.

    ``conversation`` creates a connection; each voter gets a separate connection. ``applied`` waits
    until a slot is applied. The counter "barriers" in ``counters`` counts the questions.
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
        """The question in flight, or else the last question that was answered or abandoned."""
        self._next = _Question()
        self._askers: dict[int, asyncio.Event] = {}
        """Voter -> the event that wakes the task that asks this voter."""
        self._spared: frozenset[int] = frozenset()
        """The voters outside the quorum that decided last."""
        self._all_due_s = 0.0
        self._reached = -1
        """A slot that is known to be applied."""
        self._tasks: anyio.abc.TaskGroup | None = None
        self._errors: dict[int, str] = {}
        """Voter -> why the last request to this voter gave no answer that counts."""
        self._boots: dict[int, int] = {}
        """Incarnation -> the highest boot number in an answer of this incarnation."""
        self._answered: dict[_Question, None] = {}
        """Questions that a quorum has answered, and that have not passed yet; the oldest first."""
        self._closed = False

    async def run(self) -> None:
        """Ask the voters whenever a caller waits, until cancelled."""
        async with anyio.create_task_group() as self._tasks:
            self._wake_askers()
            await anyio.sleep_forever()

    def use(self, era: Era) -> None:
        """Set the era (the set of voters) that is in force from the next slot on."""
        is_new, self._era = era != self._era, era
        if is_new:
            self._spare_nobody()
        for question in self._open():
            self._decide(question)
        self._wake_askers()

    def close(self) -> None:
        """Fail all current and future calls of :meth:`passed`."""
        self._closed = True
        for question in (*self._open(), self._next):
            question.end()

    async def passed(self, wakeup: asyncio.Event | None = None) -> int:
        """Wait for the barrier. Returns an applied slot such that every write that was acknowledged
        to any client before this call is at or below that slot. Raises ``ClosedResourceError``
        after :meth:`close`, and ``TimeoutError`` if the caller ends the wait by setting ``wakeup``.
        """
        self._check_open()
        wakeup = wakeup or asyncio.Event()
        question = self._next
        if not question.waiting:
            self._ask_soon()
        question.waiting[wakeup] = None
        try:
            await wakeup.wait()
        finally:
            del question.waiting[wakeup]
            if not question.waiting:  # unless the question has passed, all callers gave up
                if question in self._answered:
                    question.passing.cancel()
                elif question is self._asked:
                    question.end()
                    self._asked = None
                    self._ask_soon()
        self._check_open()
        if not question.has_passed:
            raise TimeoutError
        assert question.slot is not None
        return question.slot

    def _check_open(self) -> None:
        if self._closed:
            raise anyio.ClosedResourceError

    def _open(self) -> list[_Question]:
        """The unfinished rounds of requests to the voters. The answer to a request that is sent now
        counts for all of them."""
        return [*self._answered, *filter(None, [self._asked])]

    async def _pass(self, question: _Question) -> None:
        """Wait until the slot that a quorum has answered to ``question`` is applied, then release
        the readers that wait for it. That slot changes with further answers, and when the voters
        change."""
        while question.waiting:
            slot = question.slot
            with anyio.move_on_after(AGAIN_S) as question.passing:
                await (anyio.sleep_forever() if slot is None else self._applied(slot))
                if slot is not None and question.slot == slot:
                    self._reached, question.has_passed = max(self._reached, slot), True
                    break
            if question.slot == slot and question is next(iter(self._answered)):
                question.heard.clear()  # the new answers count for the later questions too
                self._wake_askers()
        del self._answered[question]
        question.end()

    def missing(self) -> str:
        """What the newest round of requests to the voters is waiting for, as text for an error
        message."""
        if self._era is None:
            return "the listener has not yet received the first slot, which lists the voters"
        if slot := max((each.slot or 0 for each in self._answered), default=0):
            return f"slot {slot}, which a voter has accepted, was not applied"
        voters = self._era.voters
        slots = self._answers(self._era, self._newest)
        silent = [
            f"Voter {voter}: {self._errors.get(voter, 'no answer yet')}"
            for voter in voters
            if voter not in slots
        ]
        needed = Majority(voters).promise_weight
        summary = f"{len(slots)} of {len(voters)} voters answered, but {needed} must answer"
        return ". ".join([summary, *silent])

    def _ask_soon(self) -> None:
        """Ask the voters after the tasks that are ready have run, so that all reads that begin now
        share the next round of requests."""
        asyncio.get_running_loop().call_soon(self._ask)

    def _ask(self) -> None:
        """Start the next round of requests to the voters, if a reader waits and no round is still
        waiting for a quorum."""
        allow_anyio_in_callback()
        if self._asked is None and self._next.waiting and not self._closed:
            # Swap in one step: after an error between two assignments, later callers would get an
            # old answer.
            question, self._next = self._next, _Question()
            self._asked = self._newest = question
            self._counters["barriers"] += 1
            loop = asyncio.get_running_loop()
            if loop.time() >= self._all_due_s:
                self._all_due_s = loop.time() + ALL_S
            elif self._spared:
                question.spared = self._spared
                question.hedge = loop.call_later(HEDGE_S, self._spare_nobody)
            self._wake_askers()

    def _spare_nobody(self) -> None:
        """Ask all voters instead of only one quorum: in the unfinished rounds of requests, and in
        new rounds until a quorum has answered again."""
        self._spared = frozenset()
        for question in self._open():
            question.spared = frozenset()
        self._wake_askers()

    def _wake_askers(self) -> None:
        """Wake or start the task of each voter whose answer is needed."""
        if self._tasks is not None and self._era is not None and (questions := self._open()):
            for voter in self._era.voters:
                if self._lacks(questions, voter):
                    if voter not in self._askers:
                        self._askers[voter] = asyncio.Event()
                        self._tasks.start_soon(self._ask_voter, voter)
                    self._askers[voter].set()

    def _lacks(self, questions: list[_Question], voter: int) -> bool:
        """True if one of ``questions`` (rounds of requests to the voters) still needs an answer of
        ``voter``."""
        return self._era is not None and any(
            (seat.id, seat.incarnation) not in question.heard
            for seat in self._era.seats
            if seat.id == voter
            for question in questions
            if voter not in question.spared
        )

    async def _ask_voter(self, voter: int) -> None:
        """Ask ``voter`` whenever an answer is needed. End when no answer has been needed for KEEP_S
        seconds.
        """
        connection, wakeup, pause_s = self._conversation(), self._askers[voter], 0.0
        later_pauses = Doubling(RETRY_S, RETRY_S_MAX)
        try:
            while True:
                questions = self._open()
                if not self._lacks(questions, voter):
                    wakeup.clear()
                    with suppress(TimeoutError):
                        async with asyncio.timeout(KEEP_S):
                            await wakeup.wait()
                    if wakeup.is_set():
                        continue
                    break
                if why := await self._ask_once(questions, voter, connection):
                    self._errors[voter] = why
                    if any(each.spared and voter not in each.spared for each in self._open()):
                        self._spare_nobody()
                    await anyio.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - spreads them
                    pause_s = later_pauses.take()
                else:
                    self._errors.pop(voter, None)
                    pause_s = 0.0
                    later_pauses.reset()
        finally:
            del self._askers[voter]
            await connection.hang_up()

    async def _ask_once(
        self, questions: list[_Question], voter: int, connection: CatchupConnection
    ) -> str:
        """Ask ``voter`` for its highest accepted slot, and record the answer in each of
        ``questions`` (the unfinished rounds of requests). Returns "" on success, and else why there
        is no answer that counts."""
        try:
            frame, answer = await connection.hear(voter, AcceptedRequest())
        except CatchupError as error:
            return error.reason
        if not isinstance(answer, AcceptedSlot):
            return (
                answer.reason if isinstance(answer, AskOther) else "it sent an unexpected response"
            )
        if frame.boot < self._boots.get(frame.incarnation, 0):
            return "its disk is an old copy of the one that votes"
        self._boots[frame.incarnation] = frame.boot
        disk = (voter, frame.incarnation)
        for question in questions:
            question.heard.add(disk)
            if disk not in question.slots or answer.slot < question.slots[disk]:
                question.slots[disk] = answer.slot
                self._decide(question)
        return (
            "its disk is not the one registered for this voter"
            if self._lacks(questions, voter)
            else ""
        )

    @staticmethod
    def _answers(era: Era, question: _Question) -> dict[int, int]:
        """The slot that each voter has answered to ``question``, by voter. An answer counts only if
        it comes from the disk with which that voter votes in ``era``."""
        slots = question.slots
        return {
            seat.id: slots[seat.id, seat.incarnation]
            for seat in era.seats
            if (seat.id, seat.incarnation) in slots
        }

    def _lowest(self, era: Era, question: _Question) -> tuple[int | None, list[int]]:
        """The lowest slot that a linearizable read must wait for, and the quorum of ``era`` that
        allows it: the quorum whose highest answer to ``question`` is lowest. The slot is None if no
        quorum has answered."""
        slots, quorum = self._answers(era, question), Majority(era.voters)
        lowest: list[int] = []
        for voter in sorted(slots, key=slots.__getitem__):
            lowest.append(voter)
            if quorum.promise(lowest) is Tally.WIN:
                return max(era.first - 1, slots[voter]), lowest
        return None, []

    def _decide(self, question: _Question) -> None:
        """Work out again which slot the readers of ``question`` must wait for, after an answer or a
        change of the voters."""
        if self._era is None or not (question is self._asked or question in self._answered):
            return
        slot, quorum = self._lowest(self._era, question)
        if slot == question.slot:
            return
        question.slot = slot
        if quorum:
            self._spared = frozenset(self._era.voters).difference(quorum)
        if question is not self._asked:
            question.passing.cancel()
            return
        if slot is not None and slot <= self._reached:
            question.has_passed = True
            question.end()
        else:
            self._answered[question] = None
            assert self._tasks is not None, "somebody has talked to the voters"
            self._tasks.start_soon(self._pass, question)
        self._asked = None
        self._ask_soon()
