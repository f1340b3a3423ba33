"""The driver: a client's one connection, to the leader, and the deadlines of its calls.

It replicates commands to any state machine. What they mean is its caller's business (``client.api``
speaks to the metadata service through it). ``pipeline`` decides which command is sent, or sent
again, and in which order.

Finding the leader: on connecting, the driver asks a voter for its status. A voter that does not
lead names the leader, and the driver leaves for it. The driver also tries the next voter when a
connection is refused or cut, or when an answer is due and the voter has been silent for
``silence_s``. Half-way through the silence it asks for a status, which tells a slow leader from a
dead one. For ``silence_s`` it ignores hints at a voter that it has lost.

Once somebody asks for the state of the connection, the driver stays with the leader also while it
has nothing to send, and asks it every ``LOOK_S`` whether it still leads. A client that nobody asks
costs the voters nothing while it is idle.

The voters change while it runs, and each status says who they are. The cluster file only says where
to begin: one voter of it that lives is enough. So that the driver does not lose them when all are
replaced one after the other, it asks again now and then, and after its connection has ended.

No task outlives the block of ``open_driver``, and no call outlives its deadline.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import random
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import chain
from numbers import Real
from pathlib import Path
from typing import Any, Final

import anyio
import msgspec

from trex_paxos.core.cluster import ClusterConfig, ConfigError, VoterEntry
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    RENEW_LEASES_MAX,
    Answer,
    AppliedWait,
    Await,
    AwaitEnd,
    ClientReply,
    ClientRequest,
    Eras,
    HandOverRequest,
    Kind,
    LevelQuery,
    LevelRequest,
    Levels,
    Outcome,
    OutcomeStatus,
    Query,
    Refusal,
    RefusalReason,
    Renew,
    Seat,
    SessionQuery,
    SnapshotNow,
    Status,
    StatusRequest,
    Submit,
    VoterRequest,
)
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import command_id, log_event
from trex_paxos.voters.driver.connection import (
    NEVER_S,
    _ask_at,
    _Link,
    _linked,
    _LinkLost,
    _refused,
)
from trex_paxos.voters.driver.connection_state import ConnectionState, StateRecord, States
from trex_paxos.voters.driver.deadlines import Deadlines, OneShot
from trex_paxos.voters.driver.errors import (
    Compacted,
    Failed,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unavailable,
)
from trex_paxos.voters.driver.local_reads import LocalReads
from trex_paxos.voters.driver.pipeline import FINAL, Call, Pipeline
from trex_paxos.voters.driver.tracing import WRITE, tracer_in_use

DEADLINE_S: Final = 5.0
"""Default deadline of a call, in seconds."""
IN_FLIGHT_MAX: Final = 256
"""Default for the most commands of one driver that are not answered yet; a further one waits."""
QUERY_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX
"""Longest query, in bytes. A voter closes the connection at a much longer request."""
LOG: Final = logging.getLogger("trex.client")
BATCH_BYTES: Final = 256 << 10
"""About so many bytes of commands are written at once."""
PAUSE_S_MIN: Final = 0.01
"""First pause after a refusal, or when no leader was found; doubles up to PAUSE_S_MAX."""
PAUSE_S_MAX: Final = 0.2
FOLLOWER_S: Final = (0.001, 0.003)
"""A voter that has not applied the slot that a local read wants is asked again after so many
seconds each; then the leader is."""
DRAIN_S: Final = 0.25
"""How long the driver waits for answers from a voter that has stopped leading."""
AWAIT_LEVEL: Final = 2
"""From this feature level on, every voter knows how to wait for a change."""
LOOK_S: Final = 10.0
"""A driver that sends requests, or whose state somebody wants to know, asks so often, in seconds,
who leads and who votes. One that lost its connection and has nothing to send does so within this
time."""
REST_S_MIN: Final = 0.5
"""First pause of a driver that found no leader while only its state is of interest. It grows until
the driver visits each voter once in LOOK_S."""
LOOK_IDLE_S: Final = 600.0
"""The same for one that nobody uses: long enough that a voter may close its connection if others
need the place (``IDLE_S_MIN`` of ``frames``)."""
CLOSE_S: Final = 0.5
"""How long the end of a driver may wait until its session is closed; otherwise it expires."""

_random = random.SystemRandom()


def _now() -> float:
    """The time of the running event loop, in seconds."""
    return asyncio.get_running_loop().time()


LEADS_NO_MORE: Final = frozenset(
    {RefusalReason.NOT_LEADER, RefusalReason.LEADERSHIP_LOST, RefusalReason.NO_QUORUM}
)
"""Reasons of a refusal after which the driver tries another voter."""

_READS: Final = (AppliedWait, LevelQuery, Query, SessionQuery, StatusRequest)
"""Requests that change nothing."""


class Ticket(msgspec.Struct, eq=False):
    """A command under way: what :meth:`Driver.begin` gives and :meth:`Driver.finish` takes."""

    call: Call
    done: OneShot
    since: float
    closed: bool = False


@dataclass(slots=True, eq=False)
class _Ask:
    """A request that may be sent any number of times: a read, a renewal, a question."""

    make: Callable[[int], ClientRequest]
    done: OneShot = field(default_factory=OneShot)
    id: int = 0
    given_up: bool = False
    reply: ClientReply | None = None
    patient: bool = False
    """Whether the answer may take any time: the voter is not lost because it does not come."""
    unsure: bool = False
    """Whether a copy of it was sent and not refused for sure: what it asks for may be done."""


# A voter closes the connection at a request that it cannot read. The driver would send it again on
# the next one, and with it all requests of other callers. So each is checked before it is queued.


def _octets(data: object, what: str, bytes_max: int) -> bytes:
    """``data``, which a caller gave as ``what``. Raises ``TypeError`` and :class:`TooLarge`."""
    if type(data) is not bytes and isinstance(data, bytearray | memoryview):
        data = bytes(data)
    if not isinstance(data, bytes):
        raise TypeError(
            f"the {what} must be bytes, not {type(data).__name__}. Encode text with text.encode()"
        )
    if len(data) > bytes_max:
        raise TooLarge(f"the {what} has {len(data)} bytes, and the limit is {bytes_max}. Split it")
    return data


def _slots(numbers: Iterable[int], what: str) -> tuple[int, ...]:
    """``numbers``, each once: the ids of leases or sessions. Raises ``TypeError`` and
    ``OverflowError``."""
    found = tuple(dict.fromkeys(numbers))
    for number in found:
        if not isinstance(number, int):
            raise TypeError(f"the id of a {what} must be a whole number, not {number!r}")
        if number.bit_length() > 63:
            raise OverflowError(f"no {what} has the id {number}: it has more than 63 bits")
    return found


def _seconds(deadline_s: object) -> float:
    """``deadline_s``. Raises ``TypeError`` or ``ValueError`` if it is no number."""
    if type(deadline_s) is not float and not isinstance(deadline_s, Real):  # the first is quicker
        raise TypeError(f"deadline_s must be a number of seconds, not {deadline_s!r}")
    if math.isnan(deadline_s):
        raise ValueError("deadline_s is not a number (NaN). Give a number of seconds")
    return float(deadline_s)


class Driver:
    """Commands and queries for the state machine of one cluster. Made by :func:`open_driver`.

    Commands begun one after another are applied in that order, each exactly once. Each call takes
    ``deadline_s`` (seconds; the driver's own by default) and raises a :class:`TrexError` at it.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        deadline_s: float = DEADLINE_S,
        in_flight_max: int = IN_FLIGHT_MAX,
        session: int = 0,
        next_sequence: int = 1,
    ) -> None:
        if _seconds(deadline_s) <= 0:
            raise ValueError(f"deadline_s is {deadline_s}. It must be above 0")
        if in_flight_max < 1:
            raise ValueError(f"in_flight_max is {in_flight_max}. It must be at least 1")
        self.cluster = cluster
        """The cluster file, with the voters of today as far as they are known."""
        self.eras: Eras | None = None
        """Who votes, as a voter said last; None: none has said it."""
        self._file = cluster
        self._places = cluster.voters
        """Where voters may be: as the log says for now and for the era to come, as they said
        themselves, and as the cluster file says."""
        self._said: dict[tuple[int, int], Seat] = {}
        """What voters said of themselves, by id and incarnation."""
        self._credentials = Credentials(credentials, cluster.cluster_id_bytes)
        self.deadline_s = deadline_s
        timing = cluster.timing
        self._silence_s = max(0.5, timing.election_ticks_max * timing.tick_ms / 1000)
        self._pipeline = Pipeline(session, next_sequence)
        self._in_flight_max = in_flight_max
        self._room = anyio.Semaphore(in_flight_max, fast_acquire=True)
        self._ask_room = anyio.Semaphore(in_flight_max, fast_acquire=True)
        self._asks: deque[_Ask] = deque()
        self._asked: dict[int, _Ask] = {}
        self._awaited: dict[int, _Ask] = {}
        """The same, of patient requests."""
        self._unawaited: list[int] = []
        """Of these, the ones that were given up; the voter is to be told."""
        self._level = 0
        """The highest feature level of the cluster that a voter has named."""
        self._level_lock = anyio.Lock()
        self._live: dict[Call, Ticket] = {}
        self._deadlines = Deadlines()
        self._wake = anyio.Event()
        self._closed = False
        self._process = os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = 0
        """In which that loop was seen to run."""
        self._tracer = tracer_in_use()
        self._link: _Link | None = None
        """To the leader, while it serves this driver."""
        self._sending = False
        """Whether :meth:`_send` is about to run."""
        self._pausing: asyncio.TimerHandle | None = None
        """Ends the pause after a refusal."""
        self._backoff_s = PAUSE_S_MIN
        self._serving = self._leaving = False
        self._leave_at = 0.0
        """When to leave a voter that has stopped leading, answered or not."""
        self._hint = 0
        """Who leads now, as it says."""
        self._ping = 0
        self._pinged = False
        self._unanswered = False
        """Whether an answer is due for which no caller waits: one gave up, or the driver itself
        asked. Without it, short deadlines would keep a client with a silent voter."""
        self._last_sign = 0.0
        self._reached = -1.0
        self._trouble = "not connected yet"
        self._shunned: dict[VoterEntry, float] = {}
        self._look_at = 0.0
        """When to ask again who votes."""
        self._cut_off = False
        """Whether its last connection has ended, and no voter was asked since."""
        self._states = StateRecord(sure_s=LOOK_S + 2 * self._silence_s)
        self._watched = False
        """Whether somebody has asked for the state."""
        self._doubted = 0
        """Only an answer to a request from this id on says that the leader answers: the client lost
        something, or stood still, after the requests before it."""
        self.leader = 0
        """The voter that last answered as the leader; 0 when none did."""
        self.slot = 0
        """The newest slot that a write had, or that a read was as of."""
        self._local = LocalReads(self._readers, self._linked, self._silence_s)
        self.uncertain = False
        """Whether a command may be applied although its caller was cancelled."""

    # --- the state of the connection --------------------------------------------------------

    @property
    def state(self) -> ConnectionState:
        """What :class:`ConnectionState` says. Raises Unavailable in a forked process."""
        self._check_process()
        if not self._watched:
            self._watched = True
            self._schedule_send()
        if self._states.is_stale:
            self._states.suspended()
            self._doubt()
        return self._states.now

    def states(self) -> States:
        """The present state, and then each newer one, until the driver is closed. A slow reader
        gets the newest, and misses no LOST. Raises Unavailable in a forked process."""
        _ = self.state
        return States(self._states, self._check_process)

    def lose(self) -> None:
        """Something that this client held is gone: its session, or a lease that it keeps."""
        self._states.lost()
        self._doubt()

    def _doubt(self) -> None:
        """Ask the leader now. Only its answer to that is a sign that it leads."""
        self._doubted = self._ping = self._pipeline.new_id()
        self._schedule_send()

    def _check_process(self, *, begun: bool = False) -> None:
        """Raises Unavailable in a process that was forked after the driver was made; if the request
        was ``begun`` before, and may be done, TrexError."""
        if why := why_not_here("client", self._process):
            raise (TrexError if begun else Unavailable)(why)

    # --- commands ---------------------------------------------------------------------------

    async def submit(self, command: bytes, deadline_s: float | None = None) -> Outcome:
        """Replicate ``command``; the outcome's ``slot`` and ``body`` are those of its first and
        only application.

        Raises: Unavailable, NoQuorum (surely not proposed), OutcomeUnknown, TooLarge, Failed (the
        state machine raised), Rejected.
        """
        deadline_s = self._left_s(deadline_s)
        if self._tracer is None:
            ticket = await self.begin(command, deadline_s)
            return await self._finish(ticket, ticket.since + deadline_s)
        with self._tracer.start_as_current_span(WRITE) as span:
            ticket = await self.begin(command, deadline_s)
            outcome = await self._finish(ticket, ticket.since + deadline_s)
            span.set_attribute(
                "trex.command", command_id(ticket.call.session, ticket.call.sequence)
            )
            span.set_attribute("trex.slot", outcome.slot)
            return outcome

    async def begin(self, command: bytes, deadline_s: float | None = None) -> Ticket:
        """Wait for room, and queue ``command`` behind all begun before it. Every ticket is to be
        given to :meth:`finish`. Raises TooLarge; Unavailable or NoQuorum when there is no room;
        ``TypeError`` if ``command`` is not bytes."""
        self._check_process()
        command = _octets(command, "command", COMMAND_BYTES_MAX)
        since = self._own_loop().time()
        try:
            self._room.acquire_nowait()
        except anyio.WouldBlock:
            await self._acquire(self._room, deadline_s, since)
        call = Call(Kind.COMMAND, command, self._ended)
        ticket = self._live[call] = Ticket(call, OneShot(), since)
        self._pipeline.add(call)
        self._schedule_send()
        return ticket

    def _ended(self, call: Call) -> None:
        if (ticket := self._live.pop(call, None)) is not None:
            ticket.done.set()
            self._room.release()

    async def finish(self, ticket: Ticket, deadline_s: float | None = None) -> Outcome:
        """Wait for the outcome of a command begun. Raises as :meth:`submit`. Cancelled or at its
        deadline, a command that may have been proposed goes on without its caller."""
        self._check_process(begun=True)
        return await self._finish(ticket, _now() + self._given_s(deadline_s))

    async def _finish(self, ticket: Ticket, ends: float) -> Outcome:
        try:
            await ticket.done.wait(self._deadlines, ends)
        except asyncio.CancelledError as error:
            if not self._give_up(ticket):
                self.uncertain = True
                error.add_note("The command was sent and may be applied.")
            raise
        if ticket.call.end is None and self._give_up(ticket):
            raise self._nobody_took_it(ticket.since)
        return self._settled(ticket)

    async def resolve(self, error: OutcomeUnknown, deadline_s: float | None = None) -> Outcome:
        """The one result of a command whose outcome was unknown. Raises as :meth:`submit`;
        ``error`` again when it is still unknown at the deadline or can never be known."""
        self._check_process(begun=True)
        ticket = error.token
        await ticket.done.wait(self._deadlines, _now() + self._given_s(deadline_s))
        return self._settled(ticket)

    def _give_up(self, ticket: Ticket) -> bool:
        """Its caller stops waiting. Returns whether the command surely is never proposed."""
        call = ticket.call
        if call.end is not None or ticket.closed:
            return False
        sure = self._pipeline.give_up(call)
        if sure and self._live.pop(call, None) is not None:
            self._room.release()
            self._schedule_send()  # a SKIP may be to be sent
        return sure

    def _settled(self, ticket: Ticket) -> Outcome:
        call = ticket.call
        match call.end:
            case Outcome() as outcome if outcome.status == OutcomeStatus.APPLIED:
                if outcome.slot > self.slot:  # noqa: PLR1730 - max() takes ten times as long
                    self.slot = outcome.slot
                if LOG.isEnabledFor(logging.DEBUG):
                    name = command_id(call.session, call.sequence)
                    fields = {"command": name, "slot": outcome.slot}
                    log_event(LOG, logging.DEBUG, "client.command.answered", fields)
                return outcome
            case None:
                waited_s = _now() - ticket.since
                raise OutcomeUnknown(
                    f"no answer in {waited_s:.1f} s ({self._trouble}). The command was sent and "
                    "may be applied, now or later",
                    ticket,
                    "resolve() waits for its result",
                )
            case Refusal() as refusal:
                raise _refused(refusal)
            case Outcome(status=OutcomeStatus.FAILED) as outcome:
                name = outcome.body.decode(errors="replace")
                raise Failed("failed", name, outcome.slot)
            case Outcome(status=OutcomeStatus.FORGOTTEN) as outcome:
                raise Compacted(
                    f"command {call.sequence} of session {call.session} was applied and "
                    "acknowledged earlier. Its result is no longer kept"
                )
            case Outcome() if call.copies:
                raise OutcomeUnknown(
                    f"session {call.session} expired before this command was answered. It may have "
                    "been applied",
                    ticket,
                    "read the state to find out",
                )
            case Outcome() if self._pipeline.pinned:
                raise Rejected("session_expired", f"session {call.session} is no longer open")
            case Outcome():
                raise NoQuorum("the session expired. The command surely was not applied")

    # --- all other requests -----------------------------------------------------------------

    async def query(
        self,
        question: bytes,
        linearizable: bool = True,
        deadline_s: float | None = None,
        at_least: int = 0,
    ) -> Answer:
        """Ask the state machine. ``linearizable``: as of now, confirmed by a quorum; otherwise
        any voter that can be reached answers as of the slot it has applied. The answer is as of
        slot ``at_least`` or a later one.

        Raises: Unavailable, NoQuorum, Rejected.
        """
        question = _octets(question, "query", QUERY_BYTES_MAX)
        deadline_s = self._left_s(deadline_s)
        ends = _now() + deadline_s
        if not linearizable:
            answer = await self._query_any(question, ends)
            for pause_s in FOLLOWER_S:
                if answer.slot >= at_least:
                    break
                await anyio.sleep(pause_s)
                answer = await self._query_any(question, ends)
            if answer.slot >= at_least:
                return self._seen(answer)
        while True:
            left_s = ends - _now()
            reply = await self._ask(lambda number: Query(number, question, True), left_s)
            assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
            if reply.slot >= at_least:
                return self._seen(reply)
            if ends - _now() >= 2 * PAUSE_S_MAX:
                await anyio.sleep(PAUSE_S_MAX)
                if ends - _now() >= PAUSE_S_MAX / 2:  # a busy machine sleeps longer
                    continue
            raise Unavailable(
                f"slot {at_least} was not there in {deadline_s:.1f} s. The newest is {reply.slot}"
            )

    async def _query_any(self, question: bytes, ends: float) -> Answer:
        left_s = self._left_s(ends - _now())
        await self._acquire(self._ask_room, left_s, _now())
        try:
            return await self._local.ask(question, ends - _now())
        finally:
            self._ask_room.release()

    def _seen(self, reply: Answer) -> Answer:
        self.slot = max(self.slot, reply.slot)
        return reply

    def _readers(self) -> list[VoterEntry]:
        """Where local reads are asked: in random order, and at the leader last."""
        places = [place for place in self._places if place.id in self.cluster.voter_ids]
        _random.shuffle(places)
        return sorted(places, key=lambda place: place.id == self.leader)

    @asynccontextmanager
    async def _linked(self, place: VoterEntry) -> AsyncIterator[tuple[_Link, Status]]:
        """A connection to the voter at ``place``, and its status. Raises ``_LinkLost``."""
        cluster_id = self._file.cluster_id_bytes
        async with _linked(place, cluster_id, self._credentials, self._silence_s) as link:
            yield link, await self._hello(link)

    async def changed(
        self, table: str, key: str, version: int, deadline_s: float | None = None
    ) -> int:
        """Wait until a row has another version than ``version`` (the slot that wrote it last, 0 if
        it is absent), and return that; at the deadline, ``version``. ``table`` is "config",
        "member", "lease" or "claim", and ``key`` is text. It costs the voters nothing meanwhile.

        Raises: Unavailable, NoQuorum, Rejected (the cluster is at feature level 1)."""
        deadline_s = self._left_s(deadline_s)
        since = _now()
        if table != "claim":  # there are none below this level
            await self._reach_level(AWAIT_LEVEL, min(deadline_s, self.deadline_s))
        ask = _Ask(lambda number: Await(number, table, key, version), patient=True)
        self._asks.append(ask)
        self._schedule_send()
        try:
            await ask.done.wait(self._deadlines, since + deadline_s)
        finally:
            ask.given_up = True
            if self._awaited.pop(ask.id, None) is not None:
                self._unawaited.append(ask.id)
                self._schedule_send()
        if isinstance(ask.reply, Refusal):
            raise _refused(ask.reply)
        if ask.reply is None:
            if self._closed or not self._serving:
                raise self._nobody_took_it(since)
            return version
        assert isinstance(ask.reply, Answer), f"an Answer was expected, not {type(ask.reply)}"
        return msgspec.msgpack.decode(ask.reply.body, type=int)

    async def _reach_level(self, level: int, deadline_s: float) -> None:
        """Make sure that the cluster has that feature level: an older voter would close the
        connection at a request that it does not know. Raises as :meth:`changed`."""
        since = _now()
        with anyio.move_on_after(deadline_s) as scope:
            async with self._level_lock:
                if self._level < level:
                    await self.find_leader(deadline_s)
        if scope.cancelled_caught:
            raise self._nobody_took_it(since)
        if self._level < level:
            raise Rejected(
                "level",
                f"To wait for a change needs feature level {level}, and the cluster is at level "
                f"{self._level}. An admin can raise it: `trex upgrade raise`",
            )

    async def next_sequence(self, session: int, deadline_s: float | None = None) -> int:
        """The sequence ``session`` expects next, as of now; 0 when it is not open."""
        _slots((session,), "session")
        reply = await self._ask(lambda number: SessionQuery(number, session), deadline_s)
        assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
        return msgspec.msgpack.decode(reply.body, type=int)

    async def settled_slot(self, deadline_s: float | None = None) -> int:
        """A slot at or above that of every write that was acknowledged before this call, whatever
        the state machine is. Raises Unavailable and NoQuorum."""
        reply = await self._ask(lambda number: SessionQuery(number, 0), deadline_s)
        assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
        return reply.slot

    async def open_session(self, deadline_s: float | None = None) -> int:
        """Open a further session, not this driver's own, and return its id. On failure one may
        have been opened that nobody uses; it expires."""
        reply = await self._ask(lambda number: Submit(number, Kind.OPEN, 0, 0, 0, b""), deadline_s)
        return _slot(reply)

    async def close_session(self, session: int, deadline_s: float | None = None) -> None:
        """Close a session. Closing one that is not open does nothing."""
        _slots((session,), "session")
        await self._ask(lambda number: Submit(number, Kind.CLOSE, session, 0, 0, b""), deadline_s)

    async def renew(
        self, leases: tuple[int, ...], deadline_s: float | None = None
    ) -> tuple[int, ...]:
        """Renew these leases, in requests of RENEW_LEASES_MAX each; returns those that are alive,
        each once. On failure some may have been renewed."""
        self._check_process()
        deadline_s = self._given_s(deadline_s)
        ends = _now() + deadline_s
        wanted = _slots(leases, "lease")
        alive: list[int] = []
        for first in range(0, len(wanted) or 1, RENEW_LEASES_MAX):
            some = wanted[first : first + RENEW_LEASES_MAX]
            reply = await self._ask(
                lambda number, some=some: Renew(number, some),  # type: ignore[misc]
                ends - _now(),
            )
            assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
            alive += msgspec.msgpack.decode(reply.body, type=tuple[int, ...])
        return tuple(alive)

    async def status(self, voter: int, deadline_s: float | None = None) -> Status:
        """What one voter reports. Raises Unavailable."""
        deadline_s = self._left_s(deadline_s)
        ends = _now() + deadline_s
        reply = await self._ask_one(voter, StatusRequest(1), ends - _now())
        assert isinstance(reply, Status), f"a status request is answered by one, not {type(reply)}"
        self._update_topology(reply)
        if reply.seat is None or self.eras is None or voter not in self.eras.now.voters:
            return reply
        today = self.cluster.voter(voter)
        if self.eras.now.has(voter, reply.incarnation) or (
            (reply.seat.host, reply.seat.client_port) == (today.host, today.client_port)
        ):
            return reply
        # That was a disk without a vote. The one that has it is on another machine.
        left_s = max(0.0, ends - _now())
        return await self._status_of(today, left_s)

    async def status_at(self, host: str, port: int, deadline_s: float | None = None) -> Status:
        """What the voter reports whose client port this is, also one that does not vote yet. Raises
        Unavailable."""
        return await self._status_of(VoterEntry(0, host, 0, port, 0, ""), self._left_s(deadline_s))

    async def _status_of(self, entry: VoterEntry, deadline_s: float) -> Status:
        cluster_id = self._file.cluster_id_bytes
        reply = await _ask_at(entry, cluster_id, self._credentials, StatusRequest(1), deadline_s)
        assert isinstance(reply, Status), f"a status request is answered by one, not {type(reply)}"
        return reply

    async def _ask_one(
        self, voter: int, request: ClientRequest, deadline_s: float
    ) -> Answer | Status | Outcome:
        """Ask one voter, leader or not, wherever it may be. Raises Unavailable, or what its refusal
        means."""
        ends = _now() + deadline_s
        if all(place.id != voter for place in self._places):
            await self.statuses(deadline_s / 2)  # it may have come since the last look
        places = [place for place in self._places if place.id == voter]
        if not places:
            raise _unknown(voter, {place.id for place in self._places})
        first: Unavailable | None = None
        while True:
            place = places.pop(0)
            left_s = (ends - _now()) / (len(places) + 1)
            try:
                return await _ask_at(
                    place, self._file.cluster_id_bytes, self._credentials, request, left_s
                )
            except Unavailable as error:
                first = first or error  # of where it is today, if that is known
                if not places:
                    raise first from None
            except asyncio.CancelledError:
                self._leave(request)
                raise

    def _leave(self, request: ClientRequest) -> None:
        """The caller of a request that may have been sent was cancelled."""
        self.uncertain |= not isinstance(request, _READS)

    def _update_topology(self, status: Status) -> None:
        """Take the voters of today, and where they are, from what one of them says."""
        self._level = max(self._level, status.level)
        eras, known = status.eras, self.eras
        if known is not None and (eras is None or _age(eras) <= _age(known)):
            eras = known
        if eras is None:
            return
        seated = [era for era in (eras.now, eras.coming) if era]
        told = {(seat.id, seat.incarnation): seat for seat in (status.seat, *status.others) if seat}
        said = {
            disk: seat
            for disk, seat in (self._said | told).items()
            if any(era.has(*disk) for era in seated)
        }
        if eras is known and said == self._said:
            return
        try:
            now, *coming = [self._file.with_seats(era.seats) for era in seated]
            found = [self._file.with_seats([seat]) for seat in said.values()]
        except ValueError:
            return  # the file knows none of them, and they say no address
        self.eras, self.cluster, self._said = eras, now, said
        places: dict[tuple[int, str, int], VoterEntry] = {}
        for entry in chain.from_iterable(
            cluster.voters for cluster in (now, *coming, *found, self._file)
        ):
            places.setdefault((entry.id, entry.host, entry.client_port), entry)
        self._places = tuple(places.values())

    async def statuses(self, deadline_s: float | None = None) -> dict[int, Status | Unavailable]:
        """What each voter of today reports, or why it cannot be reached; by their ids."""
        self._check_process()
        found: dict[int, Status | Unavailable] = {}
        asked: set[tuple[VoterEntry, ...]] = set()

        def ask_all() -> None:
            for entry in self.cluster.voters:
                places = (entry, *[place for place in self._places if place.id == entry.id])
                if places not in asked:
                    asked.add(places)
                    group.start_soon(ask, entry)

        async def ask(entry: VoterEntry) -> None:
            voter = entry.id
            try:
                found[voter] = await self.status(voter, deadline_s)
            except (TrexError, ConfigError) as error:  # ConfigError: it votes no more
                if not isinstance(error, Unavailable):
                    error = Unavailable(f"voter {voter} refused to answer: {error}")
                # It may have been found meanwhile, or be known to be elsewhere.
                if voter not in found or (
                    isinstance(found[voter], Unavailable) and entry in self.cluster.voters
                ):
                    found[voter] = error
            ask_all()  # it may have named others, or other addresses

        async with anyio.create_task_group() as group:
            ask_all()
        return {voter: found[voter] for voter in self.cluster.voter_ids}

    async def find_leader(self, deadline_s: float | None = None) -> Status:
        """The status of the leader; in a new cluster, once its first slot says who votes. Raises
        NoQuorum or Unavailable when none is found."""
        self._check_process()
        deadline_s = self._given_s(deadline_s)
        since = _now()
        pause_s = PAUSE_S_MIN
        with anyio.move_on_after(deadline_s):
            while True:
                answers = (await self.statuses(min(1.0, deadline_s))).values()
                known = [answer for answer in answers if isinstance(answer, Status)]
                if known:
                    self._reached = _now()
                    self._trouble = "no voter leads"
                leaders = [status for status in known if status.role == "leader"]
                if leaders:
                    leader = max(leaders, key=lambda status: status.ballot)
                    if leader.eras is not None or not leader.level_known:  # 0.1.0 tells neither
                        return leader
                    self._trouble = f"voter {leader.voter} leads, but has committed nothing yet"
                await anyio.sleep(pause_s)
                pause_s = min(PAUSE_S_MAX, pause_s * 2)
        raise self._nobody_took_it(since)

    async def hand_over(self, to: int = 0, deadline_s: float | None = None) -> int:
        """Hand leadership to voter ``to`` (0: the most up to date). Returns the new leader. Does
        nothing if ``to`` leads already. Raises NoQuorum and Unavailable, and Rejected with the
        cause if leadership stays where it is."""
        deadline_s = self._left_s(deadline_s)
        ends = _now() + deadline_s
        before = await self.find_leader(deadline_s)
        if to and to not in self.cluster.voter_ids:
            raise _unknown(to, self.cluster.voter_ids)
        if before.voter == to:
            return to
        request = HandOverRequest(1, to)
        left_s = ends - _now()
        try:
            await self._ask_one(before.voter, request, left_s)
        except Rejected as error:
            why = await self._why_no_heir(before, to)
            raise Rejected(error.reason, f"voter {before.voter} still leads. {why}") from error
        while True:
            after = await self.find_leader(max(0.0, ends - _now()))
            if after.ballot > before.ballot:
                return after.voter

    async def _why_no_heir(self, leader: Status, to: int) -> str:
        """Why voter ``to`` (0: any) did not take leadership over from ``leader``."""
        why: list[str] = []
        for voter, status in (await self.statuses(self._silence_s)).items():
            if voter == leader.voter or to not in (0, voter):
                continue
            if isinstance(status, Unavailable):
                why.append(str(status).replace("voter", "Voter", 1))
            elif status.fixed < leader.fixed:
                behind = leader.fixed - status.fixed
                why.append(f"Voter {voter} has to catch up first: it is {behind} slots behind")
            else:
                why.append(
                    f"Voter {voter} is running, but was not elected in time. Try again, or check "
                    "its disk and its connection to the other voters with `trex doctor`"
                )
        return ". ".join(why) or "There is no other voter"

    async def snapshot_now(self, voter: int, deadline_s: float | None = None) -> int:
        """Have ``voter`` write a snapshot now. Returns its slot when it is durable."""
        reply = await self._ask_one(voter, SnapshotNow(1), self._left_s(deadline_s))
        assert isinstance(reply, Answer), f"a snapshot is answered by an Answer, not {type(reply)}"
        return int(msgspec.msgpack.decode(reply.body, type=str))

    async def change_seats(
        self,
        add: Iterable[tuple[Seat, int]],
        remove: Iterable[int],
        after: int,
        deadline_s: float | None = None,
    ) -> Eras:
        """Ask the leader to change who votes: those of ``add`` come, each with the newest slot that
        it has; those of ``remove`` go. ``after`` is the slot of the newest change known
        (``Era.slot``). Returns once the new voters have fixed a slot. The same may be asked again.
        ``changing.change_voters`` does all that must come before.

        Raises Rejected with the reason, Unauthorized, Unavailable, NoQuorum, and OutcomeUnknown if
        the change may still come."""
        seats, learned = tuple(zip(*add, strict=True)) or ((), ())
        ids = tuple(remove)
        answer = await self._have_changed(
            lambda number: VoterRequest(number, after, seats, ids, learned),
            Kind.ERA,
            "The voters may still change",
            "ask again, or read who votes in the status of a voter",
            deadline_s,
        )
        return msgspec.msgpack.decode(answer.body, type=Eras)

    async def levels(self, voter: int, deadline_s: float | None = None) -> Levels:
        """The feature levels of the cluster and its listeners, as one voter sees them. Only a voter
        with a ``Status.level_known`` can say so. Raises Unavailable."""
        reply = await self._ask_one(voter, LevelQuery(1), self._left_s(deadline_s))
        assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
        return msgspec.msgpack.decode(reply.body, type=Levels)

    async def behind(
        self, voter: int, slot: int, names: tuple[str, ...], wait_s: float, deadline_s: float
    ) -> tuple[str, ...]:
        """Those of the listeners ``names`` that have not applied ``slot``, as far as ``voter`` has
        heard: as soon as there are none, or after ``wait_s``. Raises Unavailable, and Rejected if
        the voter is too old to know."""
        request = AppliedWait(1, slot, names, round(wait_s * 1000))
        reply = await self._ask_one(voter, request, deadline_s)
        assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
        return msgspec.msgpack.decode(reply.body, type=tuple[str, ...])

    async def raise_level(self, level: int = 0, deadline_s: float | None = None) -> int:
        """Raise the feature level of the cluster to ``level`` (0: the highest that the leader
        knows). Returns the level it has then. The same may be asked again.

        Raises Rejected with who could not follow and what to do, Unauthorized, Unavailable,
        NoQuorum, and OutcomeUnknown if the level may still be raised."""
        deadline_s = self._left_s(deadline_s)
        ends = _now() + deadline_s
        leader = await self.find_leader(deadline_s)
        if not leader.level_known:
            raise Rejected(
                "refused",
                f"Voter {leader.voter}, which leads, runs an older version, which knows feature "
                "level 1 only. Upgrade all voters first",
            )
        wanted = level or max(leader.level, leader.level_known)
        answer = await self._have_changed(
            lambda number: LevelRequest(number, wanted),
            Kind.ENGINE,
            "The level may still be raised",
            "ask again, or read the level in the status of a voter",
            ends - _now(),
        )
        return msgspec.msgpack.decode(answer.body, type=int)

    async def _have_changed(
        self,
        make: Callable[[int], ClientRequest],
        kind: int,
        doubt: str,
        advice: str,
        deadline_s: float | None,
    ) -> Answer:
        """Ask the leader to propose a change of ``kind`` by itself. Without an answer, ``doubt``
        says what may still happen, and ``advice`` how to find out."""
        since = _now()
        ask = _Ask(make)
        try:
            reply = await self._ask(ask, deadline_s)
        except (NoQuorum, Unavailable) as error:
            if not ask.unsure:
                raise
            raise OutcomeUnknown(
                f"no answer in {_now() - since:.1f} s ({self._trouble}). {doubt}",
                Ticket(Call(kind, b""), OneShot(), since),
                advice,
            ) from error
        assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
        return reply

    async def _ask(
        self, ask: _Ask | Callable[[int], ClientRequest], deadline_s: float | None
    ) -> ClientReply:
        """Ask the leader, again and again until the deadline."""
        deadline_s = self._left_s(deadline_s)
        since = _now()
        await self._acquire(self._ask_room, deadline_s, since)
        ask = ask if isinstance(ask, _Ask) else _Ask(ask)
        self._asks.append(ask)
        self._schedule_send()
        try:
            await ask.done.wait(self._deadlines, since + deadline_s)
        except asyncio.CancelledError:
            if ask.unsure or ask.reply is not None or ask.id in self._asked:
                self._leave(ask.make(0))
            raise
        finally:
            self._ask_room.release()
            ask.given_up = True
            if self._asked.pop(ask.id, None) is not None:
                ask.unsure = True
                self._unanswered = True
        if ask.reply is None:
            raise self._nobody_took_it(since)
        if isinstance(ask.reply, Refusal):
            raise _refused(ask.reply)
        return ask.reply

    def _given_s(self, deadline_s: float | None) -> float:
        """The deadline of a call."""
        return self.deadline_s if deadline_s is None else _seconds(deadline_s)

    def _left_s(self, deadline_s: float | None) -> float:
        """The same for a request to be sent now. Raises Unavailable if no time is left, and in a
        forked process."""
        self._check_process()
        left_s = self._given_s(deadline_s)
        if left_s <= 0:
            raise Unavailable(
                f"the deadline ({left_s:g} s) was over before the request was sent. Nothing was "
                "proposed. Give it more time"
            )
        return left_s

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        """The running event loop. Raises Unavailable unless this driver is open in it."""
        if self._closed:
            raise Unavailable("the client is closed. Use it inside its `async with` block")
        loop, thread = self._loop, threading.get_ident()
        if loop is not None and thread == self._thread and asyncio.current_task(loop):
            return loop  # get_running_loop is a system call, before Python 3.12
        if loop is not asyncio.get_running_loop():
            raise Unavailable(
                "the client was opened in another event loop. Open one in this event loop, or use "
                "`connect_blocking`"
            )
        self._thread = thread
        return loop

    async def _acquire(self, room: anyio.Semaphore, deadline_s: float | None, since: float) -> None:
        self._own_loop()
        try:
            room.acquire_nowait()  # most often there is room; a deadline costs more than all else
            return
        except anyio.WouldBlock:
            pass
        with anyio.move_on_after(self._given_s(deadline_s)) as scope:
            await room.acquire()
        if scope.cancelled_caught:
            self._trouble = f"{self._in_flight_max} earlier requests have not been answered yet"
            raise self._nobody_took_it(since)

    def _nobody_took_it(self, since: float) -> TrexError:
        waited_s = _now() - since
        if self._closed:
            return Unavailable("the client was closed before this request was sent")
        if self._serving or self._reached >= since:
            return NoQuorum(
                f"not done in {waited_s:.1f} s: {self._trouble}. The request surely was not "
                "proposed. Repeat it when a majority of the voters is running (see `trex status`)"
            )
        return Unavailable(
            f"no voter could be reached in {waited_s:.1f} s: {self._trouble}. Check that the "
            "voters are running, and that `host`, `client_port` and `cluster_id` in the cluster "
            "file are theirs"
        )

    # --- the connection ---------------------------------------------------------------------

    async def _run(self) -> None:
        """Visit one voter after another, for ever."""
        place = _random.choice(self._places)
        pause_s, rest_s = PAUSE_S_MIN, REST_S_MIN
        while True:
            wanted = await self._wanted()
            if why_not_here("client", self._process):
                self._end()  # the session belongs to the parent, which goes on with it
                return
            voter, hint = place.id, 0
            try:
                async with self._linked(place) as (link, status):
                    if status.role == "leader":
                        pause_s, rest_s = PAUSE_S_MIN, REST_S_MIN
                        self.leader = voter
                        if wanted:
                            hint = await self._serve(link, place)
                    else:
                        hint = status.leader
                        self._trouble = f"voter {voter} ({status.role}) knows no leader"
            except _LinkLost as lost:
                self._lost(place, str(lost))
            places = self._places
            if hint and hint != voter and (named := self._place_of(hint)):
                place = named
                continue
            at = places.index(place) if place in places else -1
            place = places[(at + 1) % len(places)]
            await anyio.sleep(pause_s * _random.uniform(0.5, 1.0))
            pause_s = min(PAUSE_S_MAX, pause_s * 1.5)
            if self._watched and not self._is_wanted():
                with anyio.move_on_after(rest_s * _random.uniform(0.5, 1.0)):
                    while not self._is_wanted():
                        await self._woken()
                rest_s = min(LOOK_S / len(places), rest_s * 1.5)

    def _place_of(self, voter: int) -> VoterEntry | None:
        """Where to try that voter; None if it is not known, or was lost just now."""
        now = _now()
        places = (each for each in self._places if each.id == voter)
        return next((each for each in places if self._shunned.get(each, now) <= now), None)

    async def _wanted(self) -> bool:
        """Wait until there is a reason to visit a voter: a caller waits for one or for the state
        (True), or it is time to ask who votes today."""
        while not (self._is_wanted() or self._watched):
            within_s = _random.uniform(0, LOOK_S) if self._cut_off else LOOK_IDLE_S
            with anyio.move_on_after(within_s if self._look_at else NEVER_S) as waited:
                await self._woken()
            if waited.cancelled_caught:
                return False
        return True

    def _is_wanted(self) -> bool:
        """Whether a caller waits for a voter. Requests whose callers gave up are dropped."""
        self._asks = deque(ask for ask in self._asks if not ask.given_up)
        return bool(self._asks) or self._pipeline.busy

    async def _hello(self, link: _Link) -> Status:
        with anyio.move_on_after(self._silence_s):
            reply = await link.ask(StatusRequest(self._pipeline.new_id()))
            if not isinstance(reply, Status):
                why = reply.detail if isinstance(reply, Refusal) else type(reply).__name__
                raise _LinkLost(f"it refuses to send its status: {why}")
            self._reached = _now()
            self._look_at = self._reached + LOOK_S
            self._cut_off = False
            self._update_topology(reply)
            return reply
        raise _LinkLost("it does not answer")

    def _lost(self, place: VoterEntry, why: str) -> None:
        self._shunned[place] = _now() + self._silence_s
        self._trouble = f"voter {place.id}: {why}"

    async def _serve(self, link: _Link, place: VoterEntry) -> int:
        """Work with the leader until it stops leading or is lost. Returns who may lead now."""
        self._leaving = self._pinged = self._unanswered = False
        self._backoff_s = PAUSE_S_MIN
        self._ping = self._hint = 0
        self._last_sign = _now()
        self._link = link
        self._serving = True
        self._states.connected()
        link.attend(self._heard, self._schedule_send)
        self._schedule_send()
        try:
            hint = await self._stay(link)
        except _LinkLost as lost:
            self._lost(place, str(lost))
            hint = 0
        self._serving = False
        if self._pausing is not None:
            self._pausing.cancel()
            self._pausing = None
        self._states.suspended()
        self._cut_off = True
        self._pipeline.cut()
        for ask in self._asked.values():
            ask.unsure = True
        self._asks.extendleft((*self._awaited.values(), *reversed(self._asked.values())))
        self._asked.clear()
        self._awaited.clear()
        self._unawaited.clear()
        return hint

    def _schedule_send(self) -> None:
        """There is something to do: to send, once for all that this turn of the loop brings, or to
        look for a voter."""
        if not self._serving:
            self._wake.set()
        elif not self._sending and self._loop is not None:
            self._sending = True
            self._loop.call_soon(self._send)

    async def _woken(self) -> None:
        await self._wake.wait()
        self._wake = anyio.Event()

    @property
    def _owed(self) -> bool:
        return bool(self._pipeline.in_flight or self._asked or self._unanswered)

    def _send(self) -> None:
        """Write what waits. After a refusal, and while the connection has no room, that is later;
        and never to a voter that has stopped leading."""
        self._sending = False
        link = self._link
        if not self._serving or self._leaving or self._pausing or link is None or not link.has_room:
            return
        now = link.now()
        if not self._owed:
            self._last_sign = now
        batch = self._gather(now)
        if batch:
            link.write(batch)
            if self._pipeline.unsent:
                self._schedule_send()

    def _gather(self, now: float) -> list[ClientRequest]:
        batch: list[ClientRequest] = []
        if self._ping:
            batch.append(StatusRequest(self._ping))
            self._ping = 0
            self._unanswered = True
        while self._asks:
            ask = self._asks.popleft()
            if not ask.given_up:
                ask.id = self._pipeline.new_id()
                (self._awaited if ask.patient else self._asked)[ask.id] = ask
                batch.append(ask.make(ask.id))
        while self._unawaited:
            batch.append(AwaitEnd(self._unawaited.pop()))
        submits = self._pipeline.outgoing(BATCH_BYTES)
        if LOG.isEnabledFor(logging.DEBUG):
            for each in submits:
                name = command_id(each.session, each.sequence)
                fields = {"command": name, "voter": self.leader}
                log_event(LOG, logging.DEBUG, "client.command.sent", fields)
        batch.extend(submits)
        if now >= self._look_at and self._is_look_due(bool(batch)):
            self._look_at = _now() + LOOK_S
            self._unanswered = True
            batch.append(StatusRequest(self._pipeline.new_id()))
        return batch

    def _is_look_due(self, busy: bool) -> bool:
        """Whether to ask the leader now who votes, and whether it still leads."""
        often = busy or self._watched or bool(self._awaited)
        return _now() >= self._look_at + (0 if often else LOOK_IDLE_S - LOOK_S)

    async def _stay(self, link: _Link) -> int:
        """Watch over the connection until this voter is to be left. Returns who may lead now.
        Raises ``_LinkLost`` if the voter is lost, or owes an answer and is silent."""
        half_s = self._silence_s / 2
        while True:
            now = _now()
            silent_s = now - self._last_sign
            wait_s = half_s
            if self._leaving:
                wait_s = self._leave_at - now
                if not self._owed or wait_s <= 0:
                    return self._hint
            elif not self._owed:
                if self._is_look_due(busy=False):
                    self._schedule_send()
            elif silent_s < half_s:
                wait_s = half_s - silent_s
            elif not self._pinged:
                # Ask first, however long the silence was: if this process was paused, the
                # answers that came meanwhile have not been read yet.
                self._pinged = True
                self._ping = self._pipeline.new_id()
                self._schedule_send()
            elif silent_s < self._silence_s:
                wait_s = self._silence_s - silent_s
            else:
                raise _LinkLost(f"it has sent nothing for {silent_s:.1f} s")
            await link.receive(wait_s)

    def _heard(self, replies: list[ClientReply], now: float) -> None:
        """Take what the voter sent."""
        self._last_sign = self._reached = now
        self._pinged = self._unanswered = False
        for reply in replies:
            away = self._take(reply)
            if away is not None:
                self._hint = away or self._hint
                if not self._leaving:
                    self._states.suspended()
                    self._leaving = True
                    self._leave_at = now + DRAIN_S
        if self._leaving and self._link is not None:
            self._link.wake()
        elif self._pipeline.unsent or self._asks:
            self._schedule_send()

    def _take(self, reply: ClientReply) -> int | None:
        """Take one reply. Returns None to stay with this voter, else the leader that it names (0:
        unknown)."""
        if type(reply) is Status:
            if reply.role == "leader" and reply.id >= self._doubted and not self._leaving:
                self._states.connected()
            self._update_topology(reply)
            return None if reply.role == "leader" else reply.leader
        ask = self._asked.pop(reply.id, None) or self._awaited.pop(reply.id, None)
        if ask is not None:
            if isinstance(reply, Refusal) and reply.reason not in FINAL:
                ask.unsure |= reply.reason == RefusalReason.LEADERSHIP_LOST
                self._asks.append(ask)
                return self._bounced(reply)
            self._backoff_s = PAUSE_S_MIN
            ask.reply = reply
            ask.done.set()
            return None
        if type(reply) is not Outcome and not isinstance(reply, Refusal):
            return None  # its caller gave up
        expired = self._pipeline.expired
        bounced = not self._pipeline.heard(reply)
        if self._pipeline.expired != expired:
            self.lose()
        if not bounced:
            self._backoff_s = PAUSE_S_MIN
            return None
        if isinstance(reply, Refusal):
            return self._bounced(reply)
        self._pause()
        return None

    def _bounced(self, refusal: Refusal) -> int | None:
        self._trouble = refusal.detail or f"refused (reason {refusal.reason})"
        if refusal.reason in LEADS_NO_MORE:
            return refusal.leader
        self._pause()
        return None

    def _pause(self) -> None:
        """Send nothing for a while; what was refused meanwhile was sent before."""
        if self._pausing is None:
            pause_s = self._backoff_s * _random.uniform(0.5, 1.0)
            self._pausing = asyncio.get_running_loop().call_later(pause_s, self._go_on)
            self._backoff_s = min(PAUSE_S_MAX, self._backoff_s * 2)

    def _go_on(self) -> None:
        self._pausing = None
        self._schedule_send()

    # --- beginning and end ------------------------------------------------------------------

    @asynccontextmanager
    async def opened(
        self, beside: Callable[[], Coroutine[Any, Any, None]] | None = None
    ) -> AsyncIterator[Driver]:
        """Work until the block ends, with ``beside`` as a further task. The block must end in the
        task in which it began; that of :func:`open_driver` need not."""
        self._loop = asyncio.get_running_loop()
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(self._run)
                group.start_soon(self._local.run)
                if beside is not None:
                    group.start_soon(beside)
                yield self
                await self._close_own_session()
                group.cancel_scope.cancel()
        finally:
            self._end()

    async def _close_own_session(self) -> None:
        session = self._pipeline.session
        if session and not self._pipeline.pinned and not self._pipeline.busy:
            try:
                await self.close_session(session, min(CLOSE_S, self.deadline_s))
            except TrexError:
                return  # it expires by itself

    def _end(self) -> None:
        """End all calls that still wait."""
        self._closed = True
        self._states.close()
        self._deadlines.close()
        for ticket in self._live.values():
            ticket.closed = True
            ticket.done.set()
        for ask in (*self._asks, *self._asked.values(), *self._awaited.values()):
            ask.done.set()
        self._local.close()


def _age(eras: Eras) -> tuple[int, int, int]:
    """What is larger of newer eras."""
    return (eras.now.number, eras.now.slot, eras.coming.slot if eras.coming else 0)


def _unknown(voter: int, known: Iterable[int]) -> ConfigError:
    return ConfigError(f"there is no voter {voter}. Known are {', '.join(map(str, sorted(known)))}")


def _slot(reply: ClientReply) -> int:
    assert isinstance(reply, Outcome | Answer), f"an answer with a slot, not {type(reply)}"
    return reply.slot


@in_own_task
async def open_driver(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
    session: int = 0,
    next_sequence: int = 1,
) -> AsyncIterator[Driver]:
    """A driver for ``cluster``. It connects when it is first used, and ends with the block.

    ``cluster`` and ``credentials`` are as in :func:`trex_paxos.voters.connect`. Raises
    ``ConfigError`` if they cannot be used.

    With ``session`` it is pinned to that open session, its first command being
    ``next_sequence`` of it: see rule 6 of ``pipeline``. Such a session is not closed at the end.
    """
    cluster, folder = find_cluster(cluster, credentials, ADMIN)
    driver = Driver(cluster, folder, deadline_s, in_flight_max, session, next_sequence)
    async with driver.opened():
        yield driver
