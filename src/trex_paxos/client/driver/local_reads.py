"""Local reads: any voter answers them, as of that voter's last applied slot.

Local reads use their own connection, to a randomly chosen voter, which spreads the reads of many
clients over the voters. Many reads can be in flight at once. If that voter is lost or silent, all
reads are sent again to the next voter.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import anyio

from trex_paxos.client.driver.connection import _Link, _LinkLost, _refused, _TurnedAway, answer_of
from trex_paxos.client.driver.deadlines import Pacing, loop_time
from trex_paxos.client.driver.dialer import Dialer, Greet
from trex_paxos.client.driver.failures import FAILURES
from trex_paxos.client.driver.pipeline import FINAL
from trex_paxos.client.driver.topology import Mismatch
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.request_errors import Unavailable, permanent
from trex_paxos.core.wire.messages import (
    Answer,
    ClientReply,
    ClientRequest,
    Query,
    Refusal,
    RefusalReason,
    Status,
)
from trex_paxos.runtime.net.resolver import prefetch

KEEP_S: Final = 30.0
"""The connection is closed after this many seconds without a read."""
PAUSE_S: Final = 0.05
"""The first pause after all voters were tried, in seconds."""


@dataclass(slots=True, eq=False)
class _LocalRead:
    query: Query
    done: anyio.Event = field(default_factory=anyio.Event)
    reply: ClientReply | None = None


class LocalReads:
    """The local reads of one driver. ``places`` returns the voters' addresses, in the order to try.
    A voter counts as lost if an answer is due and the voter sends nothing for ``pacing.silence_s``,
    or for longer if the voter is far away. ``mismatch_of`` is ``Topology.mismatch``, and
    ``why_invalid`` is ``Credentials.why_invalid``.
    """

    def __init__(
        self,
        places: Callable[[], list[VoterEntry]],
        greet: Greet,
        pacing: Pacing,
        mismatch_of: Callable[[Status], Mismatch | None],
        why_invalid: Callable[[], str],
    ) -> None:
        self._why_invalid = why_invalid
        self._mismatch_of = mismatch_of
        self._mismatch: Mismatch | None = None
        self._places = places
        self._greet = greet
        self._pacing = pacing
        self._silence_s = pacing.silence_s
        self._pause_s = PAUSE_S
        self._answered_at = -1.0
        self._reads: dict[int, _LocalRead] = {}
        self._last_id = 0
        self._link: _Link | None = None
        self._answer_due = False
        """True if a read was sent since the voter last answered."""
        self._wake = anyio.Event()
        self._trouble = "no voter was asked yet"

    async def ask(self, question: bytes, deadline_s: float) -> Answer:
        """Query any voter, and return the answer as of that voter's last applied slot. Raises
        Unavailable if no answer comes in time, or the error for the voter's refusal."""
        since = loop_time()
        self._answer_due = True
        self._last_id += 1
        read = self._reads[self._last_id] = _LocalRead(Query(self._last_id, question, False))
        try:
            with anyio.move_on_after(deadline_s):
                if self._link is None:
                    self._wake.set()
                elif not self._is_barred(read):
                    with suppress(_LinkLost):  # then the read goes to the next voter
                        await self._link.send([read.query])
                await read.done.wait()
        finally:
            del self._reads[read.query.id]
        if isinstance(read.reply, Refusal):
            raise _refused(read.reply)
        if read.reply is None and read.done.is_set():
            raise permanent(Unavailable("the client was closed before a voter answered"))
        if read.reply is None:
            FAILURES.add()
        if read.reply is None and self._answered_at >= since:
            raise Unavailable(
                f"no answer in {deadline_s:.1f} s: the voter is busy with other requests. Retry "
                "the read, or use a longer deadline. `trex status` shows whether it is overloaded"
            )
        if read.reply is None and (why := self._why_invalid()):
            raise Unavailable(why)
        if read.reply is None:
            raise Unavailable(
                f"no voter answered in {deadline_s:.1f} s: {self._trouble}. Check that the voters "
                "are running, and that `host`, `client_port` and `cluster_id` in the cluster file "
                "are correct"
            )
        return answer_of(read.reply)

    def close(self) -> None:
        """End all waiting reads without an answer."""
        for read in self._reads.values():
            read.done.set()

    async def run(self) -> None:
        """Stay with one voter while there are reads, until cancelled."""
        async with anyio.create_task_group() as group:
            await self._visit(Dialer(group, self._greet, self._silence_s))

    async def _visit(self, dialer: Dialer) -> None:
        while True:
            while not self._reads:
                self._wake = anyio.Event()
                await self._wake.wait()
            places = self._places()
            prefetch(place.host for place in places)
            for place in places:
                if not self._reads:
                    break
                attempt = await dialer.dial(place)
                try:
                    with attempt as (link, status):
                        if status.role == "learner":
                            raise _LinkLost("it does not vote")
                        self._mismatch = self._mismatch_of(status)
                        if self._mismatch and not status.leader:  # this voter may be the wrong one
                            raise _LinkLost(self._mismatch.refusal.detail)
                        dialer.cancel()
                        self._trouble = f"voter {attempt.place.id} has not answered in time"
                        await self._serve(link)
                except _TurnedAway as refusal:
                    FAILURES.add()
                    self._take(Refusal(0, RefusalReason.UNAUTHORIZED, 0, str(refusal)))
                except _LinkLost as lost:
                    self._trouble = f"voter {attempt.place.id}: {lost}"
                finally:
                    self._link = None
            else:
                await dialer.pause(self._pacing.jittered(self._pause_s))
                self._pause_s = self._pacing.grown(self._pause_s)

    async def _serve(self, link: _Link) -> None:
        """Send the waiting reads on ``link``, and receive answers until there has been no read for
        KEEP_S. Raises ``_LinkLost`` if the connection ends, or the voter is silent while an answer
        is due."""
        self._link = link
        waiting: list[ClientRequest] = [
            read.query for read in self._reads.values() if not self._is_barred(read)
        ]
        if waiting:
            await link.send(waiting)
        self._answer_due, idle_s = bool(waiting), 0.0
        silence_s = link.silence_s(self._silence_s)
        while idle_s < KEEP_S:
            was_due = self._answer_due
            replies = await link.receive(silence_s)
            if replies is not None:
                for reply in replies:
                    self._take(reply)
                self._answer_due, idle_s = bool(self._reads), 0.0
            elif was_due:
                raise _LinkLost(f"it has sent nothing for {silence_s:.1f} s")
            else:
                idle_s += silence_s

    def _is_barred(self, read: _LocalRead) -> bool:
        """If ``read`` is not meant for this voter's state machine, refuse the read and return
        True.
        """
        if self._mismatch is None or not self._mismatch.bars(read.query):
            return False
        read.reply = self._mismatch.refusal
        read.done.set()
        return True

    def _take(self, reply: ClientReply) -> None:
        if isinstance(reply, Refusal) and reply.reason not in FINAL:
            raise _LinkLost(reply.detail or f"refused (reason {reply.reason})")
        self._pause_s, self._answered_at = PAUSE_S, loop_time()
        # A refusal with the id 0 is meant for the whole connection.
        for read in self._reads.values() if not reply.id else (self._reads.get(reply.id),):
            if read is not None:
                read.reply = reply
                read.done.set()
