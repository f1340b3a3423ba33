"""Exchanges a client's commands and requests with the leader, over one connection.

The connection ends when the voter stops leading, when the link is cut, or when a response is due
and the voter has sent nothing for ``silence_s`` seconds. Halfway through that time, the client
requests a status, to distinguish a slow leader from a dead one. On a slow link, that request is
queued behind large commands, so the client stays connected for as long as those are making
progress. The client also waits longer if the voter has 256 or more clients (rules FL3 and FL4 in
``fleet``).

Each use of a connection gets a new :class:`LeaderConnection`, so only the unanswered commands and
requests carry over to the next leader.

To detect progress, the client uses the link's ``outflow`` object, which measures what TCP has
delivered. Each call of its ``look()`` method records in ``waiting_bytes`` how many bytes are
unacknowledged, and the next call returns how many of those have arrived since. Each call therefore
ends one measurement and begins the next.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from trex_paxos.client.driver.connection import ROUND_TRIPS, _Link, _LinkLost
from trex_paxos.client.driver.contact import Contact
from trex_paxos.client.driver.deadlines import OneShot, Pacing, Span
from trex_paxos.client.driver.own_certificate import status_request
from trex_paxos.client.driver.pipeline import FINAL, Pipeline
from trex_paxos.client.driver.send_window import SendWindow
from trex_paxos.client.driver.topology import Mismatch, Topology
from trex_paxos.core.monitoring.waits import with_holdup
from trex_paxos.core.wire.messages import (
    AwaitEnd,
    ClientReply,
    ClientRequest,
    Outcome,
    Refusal,
    RefusalReason,
    Status,
    StatusRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.runtime.output.logs import command_id, log_event

LOG: Final = logging.getLogger("trex.client")
BATCH_BYTES: Final = 256 << 10
"""Approximate maximum size of the commands in one write, in bytes."""
DRAIN_S: Final = 0.25
"""How long the driver waits for answers from a voter that has stopped leading."""
SLOW_LINK_S: Final = 3.0
"""How long a link that has just proved slow may stand still. TCP pauses after it has lost
packets, and a full link loses many."""
ACKNOWLEDGE_S: Final = 0.2
"""How long the kernel of a busy leader may delay the acknowledgement of a request."""
LEADS_NO_MORE: Final = frozenset(
    {RefusalReason.NOT_LEADER, RefusalReason.LEADERSHIP_LOST, RefusalReason.NO_QUORUM}
)
"""Reasons of a refusal after which the driver tries another voter."""


@dataclass(slots=True, eq=False)
class PendingRequest:
    """A request to the leader that may be sent any number of times, such as a read or a renewal."""

    make: Callable[[int], ClientRequest]
    """Builds the message, given a request id."""
    done: OneShot = field(default_factory=OneShot)
    id: int = 0
    given_up: bool = False
    reply: ClientReply | None = None
    is_watch: bool = False
    """True if the answer may take any time. The voter does not count as silent meanwhile."""
    maybe_done: bool = False
    """True if a copy was sent and not definitely refused, so the request may have taken effect."""
    is_urgent: bool = False
    """True if the request is sent even in the pause after another request's refusal. Renewals of
    leases are urgent.
    """
    span: Span = field(default_factory=Span)


class LeaderConnection:
    """Sends the commands of ``pipeline`` and the requests of ``queue`` to ``voter``, which leads.

    Call :meth:`run` once, and :meth:`end` after :meth:`run` has returned or lost the link.
    Meanwhile, call :meth:`schedule_send` whenever there is something new to send.

    Sending and receiving happen in callbacks of the event loop, and :meth:`run` only decides when
    to leave. So replies can change any field while :meth:`run` awaits something. Invariants:

    - A request that waits is in exactly one of ``queue``, ``_requests`` and ``_watches``. Each copy
      gets a new id, so a late reply cannot settle a later copy.
    - ``_leaving`` never becomes false again.
    - Silence counts only while an answer is due. ``_pinged`` is true from the status request
      half-way through a silence until the voter sends anything.
    """

    def __init__(
        self,
        link: _Link,
        voter: int,
        pipeline: Pipeline,
        queue: deque[PendingRequest],
        topology: Topology,
        contact: Contact,
        pacing: Pacing,
        mismatch: Mismatch | None,
        credentials: Credentials,
        silence_s: float,
    ) -> None:
        self._silence_s = silence_s
        self._credentials = credentials
        self._mismatch = mismatch
        self._link = link
        self._voter = voter
        self._pipeline = pipeline
        self._queue = queue
        self._topology = topology
        self._contact = contact
        self._pacing = pacing
        self._loop = asyncio.get_running_loop()
        self._requests: dict[int, PendingRequest] = {}
        """The requests that were sent and are not answered yet, by id."""
        self._watches: dict[int, PendingRequest] = {}
        """The watches that were sent and are not answered yet, by id."""
        self._window = SendWindow()
        self._send_scheduled = False
        self._pause_timer: asyncio.TimerHandle | None = None
        """Ends the pause after a refusal."""
        self._are_disks_full = False
        """True from a refusal for full disks until another refusal, or a command's outcome."""
        self.backoff_s = pacing.pause_s_min
        """The next pause after a refusal."""
        self._leaving = False
        """True if the voter has stopped leading, or is lost. Nothing more is sent."""
        self.is_retired = False
        """True if the connection has ended only by :meth:`retire`."""
        self._leave_at = 0.0
        """When to leave a voter that has stopped leading, even if answers are missing."""
        self.hint = 0
        """The new leader according to this voter or a follower; 0 if unknown."""
        self._ping = 0
        """The id of a status request that waits to be sent; 0 if there is none."""
        self._pinged = False
        self._slow_until = 0.0
        """Until when a slow link explains the voter's silence."""
        self._has_answered = False
        self.was_mute = False
        """True if the connection ended in silence, without a single answer."""
        self._unanswered = False
        """True if an answer is due for which no caller waits: the caller gave up, or the driver
        itself asked. Without this flag, short deadlines would keep a client at a silent voter.
        """
        self.silent_since = link.now()
        self._excused_at = 0.0
        """When the voter last turned out to be only busy, which begins the patience again."""
        self._checked_since = -1.0
        """The beginning of the last silence in which the client has looked for a cut."""
        self._timed = (0, 0.0)
        """The id of the newest status request, and when it was sent."""
        self._confirming = 0
        """Only the status for this request id or a later id proves that the voter leads. After the
        earlier requests, the client lost the session or a lease, or was paused.
        """

    async def run(
        self,
        ask_follower: Callable[[], Awaitable[int]],
        is_cut_off: Callable[[], Awaitable[bool]],
        tend: Callable[[], None],
    ) -> None:
        """Work until the voter stops leading. Raises ``_LinkLost`` if the connection is lost, or
        the voter is silent while an answer is due.

        ``ask_follower`` returns the leader that one follower names, or 0. ``is_cut_off`` tries the
        voter's port. ``tend`` is called now and then while the voter answers, to open and close
        the spare connections to followers.
        """
        self._link.deliver_to(self._on_replies, self.schedule_send)
        self.schedule_send()
        while True:
            if not (self._pinged or self._leaving):
                tend()
            now = self._link.now()
            silent_s = now - max(self.silent_since, self._excused_at)
            silence_s = max(self._silence_s, self._contact.fleet.patience_s())  # FL3
            wait_s = half_s = silence_s / 2
            if self._leaving:
                # Wait a moment for the replies on their way. Without its reply, a command that was
                # refused would count as possibly applied.
                wait_s = self._leave_at - now
                if not self._answer_due or wait_s <= 0:
                    return
            elif not self._answer_due:
                # `_next_batch` adds the periodic status request, but an idle client has no other
                # reason to send a batch.
                if self._is_look_due(busy=False):
                    self.schedule_send()
            elif silence_s > self._silence_s and self._is_check_due(silent_s):
                # In a fleet the client waits longer for a busy leader. That wait is useless if the
                # network is cut, so check for a cut early. The usual wait is too short to need it.
                await self._leave_if_cut(ask_follower, is_cut_off)
                continue
            elif silent_s < half_s:
                wait_s = half_s - silent_s
            elif not self._pinged:
                # Ask first, however long the silence was: if this process was paused, the
                # answers that came meanwhile have not been read yet.
                self._pinged = True
                self._link.outflow.look()  # only what waits now can delay the request
                self._ping = self._pipeline.new_id()
                self.schedule_send()
            elif silent_s < silence_s:
                wait_s = silence_s - silent_s
            elif not self._is_link_slow(now):
                await self._stay_if_busy(ask_follower)
                continue
            # Wake early to compute `silence_s` again: a new call with a short deadline lowers it.
            await self._link.receive(min(wait_s, self._silence_s / 2))

    def _is_check_due(self, silent_s: float) -> bool:
        """True once in a silence, when a few bytes wait for their acknowledgement. Behind much
        data on a slow link, a new connection would be late too, and look like a cut."""
        if self._checked_since == self.silent_since or silent_s < self._silence_s / 2:
            return False
        outflow = self._link.outflow
        # While much data waits, a look here would use up the progress that `_is_link_slow` must
        # see.
        if outflow.waiting_bytes < PROGRESS_BYTES:
            outflow.look()
        return 0 < outflow.waiting_bytes < PROGRESS_BYTES and not self._link.is_relayed

    async def _leave_if_cut(
        self, ask_follower: Callable[[], Awaitable[int]], is_cut_off: Callable[[], Awaitable[bool]]
    ) -> None:
        """Raise ``_LinkLost`` if this client reaches a follower, but not the voter's machine (FL3).
        Patience would then only take the time that hundreds of relays need to open.

        The follower is asked first. In the other order, a short break of the whole network that
        ended between the two questions would look like such a cut."""
        self._checked_since = since = self.silent_since
        if await self._has_all_arrived():
            return
        named = await ask_follower()
        # If `silent_since` has moved, the voter has answered during these questions.
        if named and await is_cut_off() and self.silent_since == since:
            self.hint = named
            raise _LinkLost("its machine does not answer")

    async def _stay_if_busy(self, ask_follower: Callable[[], Awaitable[int]]) -> None:
        """Raise ``_LinkLost`` unless the silent voter is only busy with a fleet (FL4).

        Each of the two signs would deceive alone. The machine of a frozen leader acknowledges
        bytes, and the followers name a leader from which only this client is cut off."""
        link, fleet = self._link, self._contact.fleet
        silent_s = link.now() - self.silent_since
        # On a relayed connection, the acknowledgements are the follower's.
        can_tell = link.outflow.is_reported and not link.is_relayed
        # If a whole fleet left a busy leader, its search and return would make that one busier.
        if can_tell and fleet.explains_silence(self.silent_since):
            named = await ask_follower()
            # Again, since the follower has also said whether other clients wait.
            is_explained = fleet.explains_silence(self.silent_since)
            if named == self._voter and is_explained and await self._has_all_arrived():
                self._excused_at = fleet.crowded_at = link.now()
                return
            if not self._pinged:
                return  # the voter has answered meanwhile
            self.hint = named
        self.was_mute = not self._has_answered
        raise _LinkLost(f"it has sent nothing for {silent_s:.1f} s")

    async def _has_all_arrived(self) -> bool:
        """True if the voter's machine acknowledges all that was sent until the last look."""
        outflow = self._link.outflow
        if waiting_bytes := outflow.waiting_bytes:  # perhaps a request of a moment ago
            await self._link.receive(ACKNOWLEDGE_S)
        return outflow.look() >= waiting_bytes

    def _is_link_slow(self, now: float) -> bool:
        """True if the status request is late because it waits, or has just waited, behind data that
        makes progress, or if the voter was busy with late commands when it last answered. A new
        connection would have to send all that data again."""
        outflow = self._link.outflow
        arrived_bytes = outflow.look()
        # The link moves and still has a backlog, so it has proved slow (see SLOW_LINK_S).
        if arrived_bytes and outflow.waiting_bytes >= PROGRESS_BYTES:
            self._slow_until = now + SLOW_LINK_S
        return arrived_bytes >= PROGRESS_BYTES or now < self._slow_until

    def retire(self) -> None:
        """Let :meth:`run` return once the answers that are due have come. The voter still leads,
        and another connection to it is ready."""
        if not self._leaving:
            self.is_retired = self._leaving = True
            self._leave_at = self._link.now() + self._link.silence_s(DRAIN_S)
            self._link.wake()

    def end(self) -> None:
        """Stop sending, and queue everything that is unanswered for the next connection."""
        self._leaving = True
        if self._pause_timer is not None:
            self._pause_timer.cancel()
        self._pipeline.cut()
        # The link may be used again (FL1). Everything then goes under new ids, as on a new link.
        self._link.deliver_no_more()
        self._link.ended_watches.extend(self._watches)
        # A request without an answer may have been carried out. A watch changes nothing.
        for request in self._requests.values():
            request.maybe_done = True
        self._queue.extendleft((*self._watches.values(), *reversed(self._requests.values())))
        self._requests.clear()  # so that a late reply settles none of them
        self._watches.clear()

    def in_flight(self) -> list[PendingRequest]:
        """The requests that were sent and are not answered yet."""
        return [*self._requests.values(), *self._watches.values()]

    def withdraw(self, request: PendingRequest) -> None:
        """Forget ``request``, if in flight, because the caller has stopped waiting."""
        if self._requests.pop(request.id, None) is not None:
            request.maybe_done = True
            self._unanswered = True
        elif request.is_watch and self._watches.pop(request.id, None) is not None:
            # The voter limits a connection's watches, and would keep this one until its row
            # changes.
            self._link.ended_watches.append(request.id)
            self.schedule_send()

    def confirm_leader(self) -> None:
        """Ask for a status now. Answers to earlier requests no longer make the state CONNECTED."""
        self._confirming = self._ping = self._pipeline.new_id()
        self.schedule_send()

    # --- sending ----------------------------------------------------------------------------

    def schedule_send(self) -> None:
        """Send soon, in one write, everything that this turn of the event loop queues."""
        if not self._send_scheduled:
            self._send_scheduled = True
            self._loop.call_soon(self._send)

    @property
    def _answer_due(self) -> bool:
        return bool(self._pipeline.in_flight or self._requests or self._unanswered)

    def _send(self) -> None:
        """Write what is queued. Nothing is written while the send buffer is full, or to a voter
        that has stopped leading. In the pause after a refusal, only urgent requests are written.
        """
        self._send_scheduled = False
        link = self._link
        if self._leaving or not link.is_writable:
            return
        now = link.now()
        # An idle time is no silence. But a further request must not restart the count, or a steady
        # writer would never leave a dead leader.
        if not self._answer_due:
            self.silent_since = now
        if self._pause_timer:
            if batch := self._next_requests(self._take_urgent()):
                link.write(batch)
            return
        batch = self._next_batch(now)
        if batch:
            link.write(batch)
            # A batch is limited in size. Only a write schedules the next: after an empty batch that
            # would spin, and a reply will make room.
            if self._pipeline.unsent:
                self.schedule_send()

    def _take_urgent(self) -> deque[PendingRequest]:
        urgent = deque(request for request in self._queue if request.is_urgent)
        for request in urgent:
            self._queue.remove(request)
        return urgent

    def _next_requests(self, queue: deque[PendingRequest]) -> list[ClientRequest]:
        batch: list[ClientRequest] = []
        if self._ping:
            batch.append(self._status_request(self._ping))
            self._ping = 0
            self._unanswered = True
        while queue:
            request = queue.popleft()
            if request.given_up:
                continue
            request.id = self._pipeline.new_id()
            message = request.make(request.id)
            # The cluster runs another state machine than this request was made for.
            if self._mismatch is not None and self._mismatch.bars(message):
                request.reply = self._mismatch.refusal
                request.done.set()
            else:
                (self._watches if request.is_watch else self._requests)[request.id] = request
                batch.append(message)
        return batch

    def _next_batch(self, now: float) -> list[ClientRequest]:
        batch = self._next_requests(self._queue)
        if ended := self._link.ended_watches:
            batch[:0] = map(AwaitEnd, ended)  # first, since a voter limits a connection's watches
            ended.clear()
        if self._mismatch is not None:
            self._pipeline.refuse_queued(self._mismatch.refusal, self._mismatch.bars_command)
        # Send no commands while the voter is suspected. The kernel of a frozen voter still
        # acknowledges data, which `_is_link_slow` would take for progress.
        free_bytes = 0 if self._pinged else self._window.free_bytes
        submits = self._pipeline.outgoing(min(BATCH_BYTES, free_bytes), now)
        self._window.sent(submits, now)
        if LOG.isEnabledFor(logging.DEBUG):
            for each in submits:
                name = command_id(each.session, each.sequence)
                fields = {"command": name, "voter": self._voter}
                log_event(LOG, logging.DEBUG, "client.command.sent", fields)
        batch.extend(submits)
        if now >= self._contact.look_at and self._is_look_due(bool(batch)):
            self._contact.look_at = self._link.now() + self._pacing.look_s
            self._unanswered = True
            batch.append(self._status_request(self._pipeline.new_id()))
        return batch

    def _status_request(self, request_id: int) -> StatusRequest:
        self._timed = request_id, self._link.now()
        return status_request(self._credentials, request_id)

    def _is_look_due(self, busy: bool) -> bool:
        """True if a status request is due, to refresh the voters and to confirm the leader. Such
        requests are rarer if the client is not ``busy`` with other requests, and watches nothing.
        """
        often = busy or self._contact.states.watched or bool(self._watches)
        later_s = 0 if often else self._pacing.look_idle_s - self._pacing.look_s
        return self._link.now() >= self._contact.look_at + later_s

    # --- receiving --------------------------------------------------------------------------

    def _on_replies(self, replies: list[ClientReply], now: float) -> None:
        # `replies` is empty if only a part of a large reply has come. That is a sign of life too.
        self.silent_since = self._contact.answered_at = now
        self._pinged = self._unanswered = False
        self._has_answered = True
        self._window.answered(replies, now)
        # A late large command suggests a full link. Without one, the extra wait ends, so that an
        # ordinary failover takes no longer.
        self._slow_until = now + SLOW_LINK_S if self._window.is_late(now) else 0.0
        for reply in replies:
            away = self._take(reply, now)
            if away is not None:
                # A reply that names no leader must not erase a hint. And the connection that was to
                # take over goes to this same voter, so it is of no use now.
                self.hint = away or self.hint
                self.is_retired = False
                if not self._leaving:
                    self._contact.states.suspended()
                    self._leaving = True
                    self._leave_at = now + self._link.silence_s(DRAIN_S)
        if self._leaving:
            self._link.wake()
        elif self._pipeline.unsent or self._queue:
            self.schedule_send()

    def _take(self, reply: ClientReply, now: float) -> int | None:
        """Handle one reply. Returns None to stay with this voter, otherwise the leader that the
        voter names (0: unknown).
        """
        if type(reply) is Status:
            self._hear(reply, now)
            if reply.role != "leader" or self._topology.is_replaced(reply):
                return reply.leader
        request = self._requests.pop(reply.id, None) or self._watches.pop(reply.id, None)
        if request is not None:
            if isinstance(reply, Refusal) and reply.reason not in FINAL:
                # This reason leaves open whether the request was proposed.
                request.maybe_done |= reply.reason == RefusalReason.LEADERSHIP_LOST
                # An urgent request that a busy leader has refused must wait out the pause too.
                # Otherwise it would be sent and refused in a tight loop.
                request.is_urgent &= reply.reason in LEADS_NO_MORE
                self._queue.append(request)
                return self._bounced(reply)
            self.backoff_s = self._pacing.pause_s_min
            request.reply = reply
            request.done.set()
            return None
        if type(reply) is not Outcome and not isinstance(reply, Refusal):
            return None  # the caller gave up, or the driver itself has asked
        expired = self._pipeline.expired
        bounced = not self._pipeline.receive(reply, now)
        # No lease depends on the session, and the pipeline opens another unless it is pinned. So
        # LOST would make a program give up leases that are alive. Their keeper reports a real loss.
        if self._pipeline.expired != expired and (
            self._pipeline.pinned or not self._contact.fleet.has_leases
        ):
            # The program sees LOST, until a status from after this moment confirms the leader.
            self._contact.states.lost()
            self.confirm_leader()
        if type(reply) is Outcome:
            self._are_disks_full = False
        if not bounced:
            self.backoff_s = self._pacing.pause_s_min
            return None
        if isinstance(reply, Refusal):
            return self._bounced(reply)
        # An outcome bounces if it was committed behind a gap (PL2). The voter still leads.
        self._pause()
        return None

    def _hear(self, status: Status, now: float) -> None:
        late = f"voter {self._voter} leads, but has not answered in time"
        why = with_holdup(late, status.waits)
        # `trouble` becomes the error of a call that times out. The general text may replace an
        # outdated holdup, but not the more useful cause of a refusal. Full disks also hold up the
        # commits, but only the refusal names them.
        is_better = why != late or self._contact.trouble.startswith(late)
        if is_better and not self._are_disks_full:
            self._contact.trouble = why
        if status.role == "leader" and status.id >= self._confirming and not self._leaving:
            self._contact.states.connected()
        self._topology.update(status)
        self._contact.fleet.hear(status)
        request_id, sent_at = self._timed
        if status.id == request_id and self._contact.fleet.is_large:
            # `_silence_s` comes from the round trip at connection time, which may have been mostly
            # a wait behind other clients. Unless a quicker answer lowers it, this client would
            # notice a pulled cable only after its leases have lapsed.
            needed_s = max(self._pacing.silence_s, ROUND_TRIPS * (now - sent_at))
            self._silence_s = min(self._silence_s, needed_s)

    def _bounced(self, refusal: Refusal) -> int | None:
        why = refusal.detail or f"refused (reason {refusal.reason})"
        self._are_disks_full = refusal.reason == RefusalReason.DISK_FULL
        is_busy = refusal.reason == RefusalReason.BUSY
        self._contact.trouble = f"voter {self._voter} leads, but is busy: {why}" if is_busy else why
        if is_busy:
            self._contact.fleet.crowded_at = self._link.now()
        if refusal.reason in LEADS_NO_MORE:
            return refusal.leader
        self._pause()
        return None

    def _pause(self) -> None:
        """Send only urgent requests for a while. Further refusals do not extend the pause: they
        answer requests that were sent before the pause.
        """
        if self._pause_timer is None:
            pause_s = self._pacing.jittered(self.backoff_s)
            self._pause_timer = self._loop.call_later(pause_s, self._resume)
            self.backoff_s = self._pacing.grown(self.backoff_s)

    def _resume(self) -> None:
        self._pause_timer = None
        self.schedule_send()
