"""Defines the *driver*, a low-level client that sends commands to any state machine. A command is
applied only once even if it is retried, and every call has a timeout (its *deadline*).

The driver does not interpret commands. ``client.api`` builds on it to offer keys, members, leases
and locks. The driver's parts are:

- ``pipeline`` decides which commands to send or resend, and in which order.
- ``dispatcher`` finds the leader, and ``leader_connection`` exchanges messages with it.
- ``dialer`` connects to voters, and ``spares`` keeps standby connections to the followers.
- ``fleet`` has the rules that keep thousands of clients from overwhelming a leader.
- ``local_reads`` reads from any voter, and ``admin`` makes the administrative requests.
- ``topology`` tracks who the voters are, and ``contact`` tracks whether they respond.

No task outlives the ``async with open_driver(...)`` block, and no call outlives its deadline.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager
from functools import partial
from numbers import Real
from pathlib import Path
from typing import Any, Final

import anyio
import msgspec

from trex_paxos.client.driver.admin import Admin
from trex_paxos.client.driver.arguments import check_fields
from trex_paxos.client.driver.connection import _refused, answer_of
from trex_paxos.client.driver.connection_state import ConnectionState, StateRecord, States
from trex_paxos.client.driver.contact import Contact, too_late
from trex_paxos.client.driver.deadlines import Deadlines, OneShot, Pacing, Span, loop_time
from trex_paxos.client.driver.dispatcher import Dispatcher
from trex_paxos.client.driver.leader_connection import LOG, PendingRequest
from trex_paxos.client.driver.local_reads import LocalReads
from trex_paxos.client.driver.own_certificate import once_valid, status_request
from trex_paxos.client.driver.pipeline import PendingCommand, Pipeline, Ticket
from trex_paxos.client.driver.topology import Topology
from trex_paxos.client.driver.tracing import WRITE, tracer_in_use
from trex_paxos.client.machines import command_bytes_max
from trex_paxos.core.access import Grant
from trex_paxos.core.access.vouching import vouched
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.levels import AWAIT_LEVEL, LEASE_QUERY_LEVEL
from trex_paxos.core.request_errors import (
    Compacted,
    Failed,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unavailable,
    permanent,
)
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.core.wire.messages import (
    COMMAND_BYTES_MAX,
    RENEW_LEASES_MAX,
    Answer,
    Await,
    ClientReply,
    ClientRequest,
    Eras,
    Kind,
    LeaseHolder,
    LeaseQuery,
    LevelQuery,
    Levels,
    ListenerPage,
    Outcome,
    OutcomeStatus,
    Query,
    Refusal,
    Renew,
    Seat,
    SessionQuery,
    Status,
    Submit,
)
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.identity.opening import found_on_disk
from trex_paxos.runtime.output.logs import command_id, log_event

DEADLINE_S: Final = 5.0
"""Default deadline of a call, in seconds."""
IN_FLIGHT_MAX: Final = 256
"""Default maximum number of unanswered commands of one driver. Further commands wait."""
QUERY_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX
"""Maximum size of a query, in bytes. A voter closes the connection on a much larger request."""
PAUSE_S_MIN: Final = 0.01
"""First pause after a refusal, or when no leader was found. The pause grows quickly up to
PAUSE_S_MAX, and then slowly (``Pacing.grown``).
"""
PAUSE_S_MAX: Final = 0.2
FOLLOWER_S: Final = (0.001, 0.003)
"""Pauses, in seconds, before a local read is retried because the voter has not applied the wanted
slot. After the last retry the read goes to the leader."""
LOOK_S: Final = 10.0
"""Seconds between status requests, which refresh the leader and the voters, while a driver sends
requests or the connection state is watched. An idle driver that has lost the connection asks within
this time.
"""
LOOK_IDLE_S: Final = 600.0
"""Seconds between status requests of an unused driver. This is long enough that a voter may evict
the connection for a new connection (``IDLE_S_MIN`` of ``voters.net.frame_server``).
"""
CLOSE_S: Final = 0.5
"""How long a closing driver waits for its session to be closed. Otherwise the session expires."""

_random = random.SystemRandom()


def _checked_bytes(data: object, what: str, bytes_max: int) -> bytes:
    """Return ``data`` as bytes. Raises ``TypeError`` if the data is not bytes-like, and
    :class:`TooLarge` above ``bytes_max``. ``what`` names the argument in the error."""
    if type(data) is not bytes and isinstance(data, bytes | bytearray | memoryview):
        data = bytes(data)
    if not isinstance(data, bytes):
        raise TypeError(
            f"the {what} must be bytes, not {type(data).__name__}. Encode text with text.encode()"
        )
    if len(data) > bytes_max:
        raise TooLarge(f"the {what} has {len(data)} bytes, and the limit is {bytes_max}. Split it")
    return data


def _checked_ids(numbers: Iterable[int], what: str) -> tuple[int, ...]:
    """Return the ids ``numbers`` without duplicates. Raises ``TypeError`` if an id is no integer,
    and ``OverflowError`` above 63 bits. ``what`` is "lease" or "session", for the error."""
    found = tuple(dict.fromkeys(numbers))
    for number in found:
        if not isinstance(number, int):
            raise TypeError(f"the id of a {what} must be a whole number, not {number!r}")
        if number.bit_length() > 63:
            raise OverflowError(f"no {what} has the id {number}: it has more than 63 bits")
    return found


def grant_held_by(driver: Driver) -> Grant:
    """What the certificate of ``driver`` allows. Before the driver's first request, use
    :func:`known_grant` wherever a limit matters."""
    return driver._identity.grant  # noqa: SLF001 - not part of the public class


def is_grant_known(driver: Driver) -> bool:
    """False until a voter has said what a certificate of another authority allows."""
    return driver._identity.is_grant_known  # noqa: SLF001 - as above


async def known_grant(driver: Driver, deadline_s: float | None = None) -> Grant:
    """As :func:`grant_held_by`, but first ask the leader if only the voters know the rights, as
    with a certificate of another authority. Raises the errors of a read."""
    if not is_grant_known(driver):
        await driver._ask(LevelQuery, deadline_s)  # noqa: SLF001 - connecting brings the rights
    return grant_held_by(driver)


def credentials_of(driver: Driver) -> Path:
    """The folder of the credentials of ``driver``."""
    return driver._identity.folder  # noqa: SLF001 - as above


def contact_of(driver: Driver) -> Contact:
    """What ``driver`` has last seen of the cluster."""
    return driver._contact  # noqa: SLF001 - as above


def also_try(driver: Driver, seats: Callable[[], Iterable[Seat]]) -> None:
    """Have ``driver`` also look for voters at the addresses that ``seats()`` returns, which a
    listener reads in the log."""
    driver._topology.told = seats  # noqa: SLF001 - as above


def vouch_with(driver: Driver, stream: Callable[[], KeyRing | None]) -> None:
    """Give ``driver`` the keys of its listener's stream. With them, :func:`submit_for` proves to
    the voters that a listener has checked the caller."""
    driver._stream = stream  # noqa: SLF001 - as above


async def submit_for(
    driver: Driver, caller: Grant | None, command: bytes, deadline_s: float
) -> Outcome:
    """As :meth:`Driver.submit`, for a ``caller`` that a listener's port has checked. The log names
    that caller beside the driver's own certificate. ``caller`` is the name and rights of the port's
    client. With None, the log names no caller."""
    if caller is None:
        return await driver.submit(command, deadline_s)
    named = vouched(driver._stream(), grant_held_by(driver), caller.name)  # noqa: SLF001 - as above
    ticket = await driver.begin(command, driver._left_s(deadline_s))  # noqa: SLF001 - as above
    ticket.call.caller = named  # the command is sent in a later turn of the loop
    return await driver.finish(ticket, ticket.since + deadline_s - loop_time())


def check_usable(driver: Driver) -> None:
    """Raise Unavailable unless ``driver`` is open in this process and this event loop."""
    contact_of(driver).check_process()
    driver._own_loop()  # noqa: SLF001 - as above


def reaches_no_voter(driver: Driver) -> bool:
    """True if ``driver`` has never reached a voter, and has just tried every voter."""
    if contact_of(driver).answered_at >= 0:
        return False
    topology, now = driver._topology, loop_time()  # noqa: SLF001 - as above
    return not any(topology.usable_place(place.id, now) for place in topology.places)


async def until_closed(driver: Driver) -> None:
    """Wait until ``driver`` is closed. The wait causes no requests."""
    record = driver._contact.states  # noqa: SLF001 - as above
    while not record.closed:
        await record.changed()


async def lease_left_ms(driver: Driver, lease: int, deadline_s: float) -> int | None:
    """The milliseconds that ``lease`` has left by the leader's clock; None if the lease has ended.
    Raises Unavailable, NoQuorum, and Rejected below feature level 4.
    """
    return await driver._lease_left_ms(lease, deadline_s)  # noqa: SLF001 - as above


async def newest_slot(driver: Driver) -> int:
    """As :meth:`Driver.settled_slot`, but a certificate that may only read is enough."""
    reply = await driver._ask(lambda number: LeaseQuery(number, 0), None)  # noqa: SLF001 - as above
    return answer_of(reply).slot


async def leader_status(driver: Driver) -> Status:
    """The leader's status. Unlike :meth:`Driver.find_leader`, this needs no new connection."""
    return await driver._leader_status()  # noqa: SLF001 - as above


async def listener_pages(driver: Driver, voter: int) -> list[ListenerPage]:
    """All listeners that ``voter`` knows. Raises Unavailable if the pages have not come within the
    driver's deadline."""
    ends = loop_time() + driver.deadline_s
    pages = []
    after = ("", 0)
    while True:
        left_s = max(0.0, ends - loop_time())
        page = await driver._admin.listeners(voter, after, left_s)  # noqa: SLF001 - as above
        pages.append(page)
        if page.is_last:
            return pages
        last = page.rows[-1].report
        after = (last.name, last.instance)


def _seconds(deadline_s: object) -> float:
    """Return ``deadline_s`` as a float. Raises ``TypeError`` or ``ValueError`` if it is not a
    number."""
    if type(deadline_s) is not float and not isinstance(deadline_s, Real):  # the first is quicker
        raise TypeError(f"deadline_s must be a number of seconds, not {deadline_s!r}")
    if math.isnan(deadline_s):
        raise ValueError("deadline_s is not a number (NaN). Pass a number of seconds")
    return float(deadline_s)


class Driver:
    """A low-level client that sends commands and queries, as bytes, to a cluster's state machine.

    Get one from :func:`open_driver`. Use it if the cluster runs your own :class:`Machine`.

    Commands begun one after another are applied in that order, each exactly once. Each call takes
    ``deadline_s`` (seconds; by default the driver's) and raises a :class:`TrexError` when the
    deadline passes.

    ``machine`` names the state machine that the caller needs (``client.machines.why_not_for``). On
    a cluster with another state machine, the driver's commands, queries, watches and renewals raise
    :class:`Rejected` without being sent. The administrative requests work on any cluster.
    """

    # Invariants:
    # - A command holds one permit exactly while it is in `_tickets`. One with an unknown outcome
    #   stays there after its caller has left, so the limit also bounds such commands.
    # - A ticket's `done` only ends the wait. What became of the command is in `call.end`.
    # - All state belongs to one event loop of one process, so no lock guards it.

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        deadline_s: float = DEADLINE_S,
        in_flight_max: int = IN_FLIGHT_MAX,
        session: int = 0,
        next_sequence: int = 1,
        *,
        machine: str = "",
    ) -> None:
        if _seconds(deadline_s) <= 0:
            raise ValueError(f"deadline_s is {deadline_s}. It must be above 0")
        if in_flight_max < 1:
            raise ValueError(f"in_flight_max is {in_flight_max}. It must be at least 1")
        if session:  # both numbers go into each command
            check_fields(Submit(0, Kind.COMMAND, session, next_sequence, 0, b""))
        identity = Credentials(credentials, cluster.cluster_id_bytes)
        self._identity = identity
        self.deadline_s = deadline_s
        """The default deadline of a call, in seconds."""
        self.slot = 0
        """The highest slot that a write or a read of this driver has returned."""
        # The longest election timeout: by then the followers have given up on a dead leader too.
        silence_s = max(0.5, cluster.timing.election_ticks_max * cluster.timing.tick_ms / 1000)
        pacing = Pacing(silence_s, LOOK_S, LOOK_IDLE_S, PAUSE_S_MIN, PAUSE_S_MAX, _random)
        topology = self._topology = Topology(cluster, machine)
        states = StateRecord(sure_s=LOOK_S + 2 * silence_s)
        contact = self._contact = Contact(states, identity.why_invalid, identity.holder.is_outside)
        contact.is_formed = lambda: topology.eras is not None
        contact.fleet.calls = self._calls
        self._pipeline = Pipeline(session, next_sequence)
        self._dispatcher = Dispatcher(
            self._pipeline, topology, contact, identity, pacing, self._end_waits
        )
        self._local = LocalReads(
            self._readers, self._dispatcher.greet, pacing, topology.mismatch, identity.why_invalid
        )
        self._admin = Admin(topology, contact, identity, pacing, self._ask)
        self._in_flight_max = in_flight_max
        self._command_permits = anyio.Semaphore(in_flight_max, fast_acquire=True)
        self._request_permits = anyio.Semaphore(in_flight_max, fast_acquire=True)
        self._urgent_permits = anyio.Semaphore(in_flight_max, fast_acquire=True)
        """Renewals have their own permits, so that they never wait for this client's reads."""
        self._level_lock = anyio.Lock()
        self._tickets: dict[PendingCommand, Ticket] = {}
        """The commands that hold a permit."""
        self._deadlines = Deadlines()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tracer = tracer_in_use()
        self._stream: Callable[[], KeyRing | None] = lambda: None

    # --- the cluster and the connection -----------------------------------------------------

    @property
    def cluster(self) -> ClusterConfig:
        """The cluster file, with the current voters as far as they are known."""
        return self._topology.cluster

    @property
    def eras(self) -> Eras | None:
        """The newest eras (which voters vote from which slot on) that a voter has reported; None
        before the first report."""
        return self._topology.eras

    @property
    def _places(self) -> tuple[VoterEntry, ...]:
        return self._topology.places

    @property
    def leader(self) -> int:
        """The voter that last answered as the leader; 0 if none has."""
        return self._dispatcher.leader

    @property
    def connections(self) -> int:
        """How often this client has connected to a leader. Unlike :attr:`leader`, this also changes
        when the same voter leads again after an outage."""
        return self._dispatcher.connections

    @property
    def round_trip_s(self) -> float:
        """The time that a voter needed to answer, on the newest connection; 0 before any
        connection.
        """
        return self._contact.round_trip_s

    @property
    def uncertain(self) -> bool:
        """True if a command may be applied although the caller was cancelled."""
        return self._contact.uncertain

    @property
    def state(self) -> ConnectionState:
        """The state of the connection. Raises Unavailable in a forked process."""
        self._contact.check_process()
        record = self._contact.states
        # The first read makes the dispatcher stay with the leader, even with nothing to send.
        if not record.watched:
            record.watched = True
            self._dispatcher.schedule_send()
        # The leader's last answer is too old, as after a pause of this process. Correct the state
        # here, since the dispatcher may not have run yet.
        if record.is_stale:
            record.suspended()
            self._dispatcher.confirm_leader()
        return record.now

    def states(self) -> States:
        """The current state, and then each new state, until the driver is closed. A slow reader
        gets the newest state, but never misses a LOST. Raises Unavailable in a forked process.
        """
        _ = self.state
        return States(self._contact.states, self._contact.check_process)

    def lose(self) -> None:
        """Report that this client has lost the session, or a lease that the client renews."""
        self._contact.states.lost()
        self._dispatcher.confirm_leader()

    # --- commands ---------------------------------------------------------------------------

    async def submit(self, command: bytes, deadline_s: float | None = None) -> Outcome:
        """Replicate ``command``, which is applied once. The returned outcome has the command's
        ``slot``, and its result in ``body``.

        Raises: Unavailable, NoQuorum (definitely not proposed), OutcomeUnknown, TooLarge, Failed
        (the state machine raised), Rejected.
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
        """Queue ``command`` behind all earlier ones, and return a ticket for the command. Waits
        while ``in_flight_max`` commands are unanswered. Pass every ticket to :meth:`finish`. Raises
        TooLarge; Unavailable or NoQuorum if that wait reaches the deadline; ``TypeError`` if
        ``command`` is not bytes."""
        self._contact.check_process()
        bytes_max = command_bytes_max(command) if type(command) is bytes else COMMAND_BYTES_MAX
        command = _checked_bytes(command, "command", bytes_max)
        since = self._own_loop().time()
        try:
            self._command_permits.acquire_nowait()
        except anyio.WouldBlock:
            await self._acquire(self._command_permits, deadline_s, since)
        # Nothing is awaited from here on, so a cancellation cannot lose the permit.
        call = PendingCommand(Kind.COMMAND, command, self._ended, submitted_s=since)
        ticket = self._tickets[call] = Ticket(call, OneShot(), since)
        self._pipeline.add(call)
        self._dispatcher.schedule_send()
        return ticket

    def _ended(self, call: PendingCommand) -> None:
        if (ticket := self._tickets.pop(call, None)) is not None:
            ticket.done.set()
            self._command_permits.release()

    def _end_waits(self) -> None:
        """End the wait for each command now, as if the deadline had passed."""
        for ticket in self._tickets.values():
            ticket.done.set()

    async def finish(self, ticket: Ticket, deadline_s: float | None = None) -> Outcome:
        """Wait for the outcome of a command from :meth:`begin`. Raises as :meth:`submit`. A command
        that may have been proposed goes on even after a cancellation or the deadline."""
        self._contact.check_process(begun=True)
        return await self._finish(ticket, loop_time() + self._given_s(deadline_s))

    async def _finish(self, ticket: Ticket, ends: float) -> Outcome:
        # In an overload, the pipeline does not send a command whose answer would come after this
        # deadline (PL7). The deadline of `begin` was only for the permit.
        ticket.call.ends_s = ends
        try:
            await ticket.done.wait(self._deadlines, ends)
        except asyncio.CancelledError as error:
            if not self._give_up(ticket):
                self._contact.uncertain = True
                error.add_note("The command was sent and may be applied.")
            raise
        # The wait also ends at the deadline. A command that may still be applied goes on to
        # `_settled`, which reports it as unknown.
        if ticket.call.end is None and self._give_up(ticket):
            raise self._contact.not_done(ticket.since)
        return self._settled(ticket)

    async def resolve(self, error: OutcomeUnknown, deadline_s: float | None = None) -> Outcome:
        """Wait for the result of a command whose outcome was unknown. Raises as :meth:`submit`:
        OutcomeUnknown again if the outcome is still unknown at the deadline or can never be known.
        """
        self._contact.check_process(begun=True)
        ticket: Ticket | None = error.token
        # An error loses its ticket when it is pickled, as on its way to another process.
        if ticket is None:
            advice = "only the process that sent it can resolve it. Read the state to find out"
            raise OutcomeUnknown(error.summary, None, advice)
        # A refused certificate has ended the last wait, but not the command. Wait again, for its
        # result or for the next refusal. Otherwise a loop around this call would never yield.
        if ticket.done.is_set() and ticket.call.end is None and not ticket.closed:
            ticket.done = OneShot()
        await ticket.done.wait(self._deadlines, loop_time() + self._given_s(deadline_s))
        return self._settled(ticket)

    def _give_up(self, ticket: Ticket) -> bool:
        """Stop waiting for a command. Returns True if the command surely will never be proposed.
        Otherwise the command has ended already, or may still be applied."""
        call = ticket.call
        if call.end is not None or ticket.closed:
            return False
        sure = self._pipeline.give_up(call)
        # The pipeline never ends a command that it has dropped, so `_ended` would not release this
        # permit.
        if sure and self._tickets.pop(call, None) is not None:
            self._command_permits.release()
            self._dispatcher.schedule_send()  # there may be a SKIP to send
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
                self._contact.timed_out(ticket.since)
                waited_s = loop_time() - ticket.since
                raise OutcomeUnknown(
                    f"no answer in {waited_s:.1f} s ({self._contact.trouble}). The command was "
                    "sent and may be applied, now or later",
                    ticket,
                    "resolve() waits for its result",
                )
            case Refusal() as refusal:
                raise _refused(refusal)
            case Outcome(status=OutcomeStatus.FAILED) as outcome:
                name, is_kept, message = outcome.body.decode(errors="replace").partition("\n")
                raise Failed("failed", name, outcome.slot, message, undone=not is_kept)
            case Outcome(status=OutcomeStatus.FORGOTTEN) as outcome:
                raise Compacted(
                    f"command {call.sequence} of session {call.session} was applied and "
                    "acknowledged earlier. Its result is no longer kept"
                )
            # Only SESSION_EXPIRED is left, since the pipeline sends a command again after a GAP.
            # `copies` counts earlier sendings whose answers were lost, as in a failover.
            case Outcome() if call.copies:
                raise OutcomeUnknown(
                    f"session {call.session} expired before this command was answered. It may have "
                    "been applied",
                    ticket,
                    "read the state to find out",
                )
            # The caller chose this session, and the driver opens no other. So a retry cannot help.
            case Outcome() if self._pipeline.pinned:
                raise Rejected("session_expired", f"session {call.session} is no longer open")
            case Outcome():
                raise NoQuorum("the session expired. The command definitely was not applied")

    # --- other requests ---------------------------------------------------------------------

    async def query(
        self,
        question: bytes,
        linearizable: bool = True,
        deadline_s: float | None = None,
        at_least: int = 0,
    ) -> Answer:
        """Query the state machine. If ``linearizable``, the answer is current and confirmed by a
        quorum. Otherwise any reachable voter answers, as of that voter's last applied slot. The
        answer is as of slot ``at_least`` or a later slot, or else Unavailable is raised at the
        deadline.

        Raises: Unavailable, NoQuorum, Failed (the state machine raised), Rejected.
        """
        question = _checked_bytes(question, "query", QUERY_BYTES_MAX)
        deadline_s = self._left_s(deadline_s)
        ends = loop_time() + deadline_s
        if not linearizable:
            answer = await self._query_any(question, ends)
            # A follower learns of a commit a moment after the client, so a short wait often spares
            # the leader this read.
            for pause_s in FOLLOWER_S:
                if answer.slot >= at_least:
                    break
                await anyio.sleep(pause_s)
                answer = await self._query_any(question, ends)
            if answer.slot >= at_least:
                return self._seen(answer)
        while True:
            left_s = ends - loop_time()
            reply = await self._ask(lambda number: Query(number, question, True), left_s)
            assert isinstance(reply, Answer), f"an Answer was expected, not {type(reply)}"
            if reply.slot >= at_least:
                return self._seen(reply)
            # Even the leader lacks that slot. Ask again only if there is time for the answer, or
            # the error would blame the leader and not name the slot.
            if ends - loop_time() >= 2 * PAUSE_S_MAX:
                await anyio.sleep(PAUSE_S_MAX)
                if ends - loop_time() >= PAUSE_S_MAX / 2:  # a busy machine sleeps longer
                    continue
            raise Unavailable(
                f"slot {at_least} was not reached within {deadline_s:.1f} s. The newest slot is "
                f"{reply.slot}"
            )

    async def _query_any(self, question: bytes, ends: float) -> Answer:
        left_s = self._left_s(ends - loop_time())
        await self._acquire(self._request_permits, left_s, loop_time())
        try:
            return await self._local.ask(question, ends - loop_time())
        finally:
            self._request_permits.release()

    def _seen(self, reply: Answer) -> Answer:
        self.slot = max(self.slot, reply.slot)
        return reply

    def _readers(self) -> list[VoterEntry]:
        """The voters to try for local reads: in random order, but the leader last."""
        places = [place for place in self._places if place.id in self.cluster.voter_ids]
        _random.shuffle(places)
        return sorted(places, key=lambda place: place.id == self.leader)

    async def changed(
        self, table: str, key: str, version: int, deadline_s: float | None = None
    ) -> int:
        """Wait until an item's version differs from ``version``, and return the new version.

        ``table`` is the kind of item: "config" (a key), "member", "lease" or "claim" (a request for
        a lock or an election). ``key`` is its key or id, as text. A version is the slot of the
        item's last write, or 0 if the item does not exist. If the wait times out, this returns
        ``version``. Waiting costs the voters nothing.

        Raises: Unavailable, NoQuorum, Rejected (the cluster is at feature level 1).
        """
        deadline_s = self._left_s(deadline_s)
        since = loop_time()
        # A claim (a request for a lock) cannot exist below AWAIT_LEVEL. So a caller that knows a
        # claim needs no check of the level.
        if table != "claim":
            what = "wait for a change"
            await self._reach_level(AWAIT_LEVEL, what, min(deadline_s, self.deadline_s))
        # A watch takes no permit: it may wait for hours, and would keep reads out.
        watch = PendingRequest(lambda number: Await(number, table, key, version), is_watch=True)
        watch.span = Span(since, since + deadline_s)
        self._dispatcher.add(watch)
        try:
            await watch.done.wait(self._deadlines, since + deadline_s)
        finally:
            self._dispatcher.withdraw(watch)
        if isinstance(watch.reply, Refusal):
            raise _refused(watch.reply)
        if watch.reply is None:
            # Without a leader, the row may have changed unseen, so "unchanged" could be false.
            if self._contact.closed or not self._contact.has_leader:
                raise self._contact.not_done(since)
            return version
        return msgspec.msgpack.decode(answer_of(watch.reply).body, type=int)

    async def _reach_level(self, level: int, what: str, deadline_s: float) -> None:
        """Check that the cluster has the feature level ``level``. Raises Rejected if the level is
        lower, with ``what`` as the action that needs the level, and Unavailable or NoQuorum if no
        leader is found.
        """
        since = loop_time()
        with anyio.move_on_after(deadline_s) as scope:
            # One caller asks for all that wait, since `find_leader` opens connections of its own.
            async with self._level_lock:
                if self._topology.level < level:
                    leader = await self.find_leader(deadline_s)
                    if mismatch := self._topology.mismatch(leader):
                        raise _refused(mismatch.refusal)
        if scope.cancelled_caught:
            raise self._contact.not_done(since)
        if self._topology.level < level:
            raise Rejected(
                "level",
                f"To {what}, the cluster needs feature level {level}, but it is at level "
                f"{self._topology.level}. An admin can raise it: `trex upgrade raise`",
            )

    async def next_sequence(self, session: int, deadline_s: float | None = None) -> int:
        """The next sequence number of ``session``, read linearizably; 0 if the session is not
        open.
        """
        _checked_ids((session,), "session")
        reply = await self._ask(lambda number: SessionQuery(number, session), deadline_s)
        return msgspec.msgpack.decode(answer_of(reply).body, type=int)

    async def settled_slot(self, deadline_s: float | None = None) -> int:
        """A slot at or above the slot of every write acknowledged before this call. Works with any
        state machine. Raises Unavailable and NoQuorum.
        """
        reply = await self._ask(lambda number: SessionQuery(number, 0), deadline_s)
        return answer_of(reply).slot

    async def open_session(self, deadline_s: float | None = None) -> int:
        """Open an extra session, separate from the driver's own, and return the new session's id. A
        failure may leave an unused session behind, which expires.
        """
        reply = await self._ask(lambda number: Submit(number, Kind.OPEN, 0, 0, 0, b""), deadline_s)
        return _slot(reply)

    async def close_session(self, session: int, deadline_s: float | None = None) -> None:
        """Close a session. Does nothing if the session is not open."""
        _checked_ids((session,), "session")
        await self._ask(lambda number: Submit(number, Kind.CLOSE, session, 0, 0, b""), deadline_s)

    async def renew(
        self, leases: tuple[int, ...], deadline_s: float | None = None
    ) -> tuple[int, ...]:
        """Renew ``leases``, RENEW_LEASES_MAX per request. Returns the leases that are alive,
        without duplicates. On failure some leases may have been renewed.
        """
        self._contact.check_process()
        deadline_s = self._given_s(deadline_s)
        ends = loop_time() + deadline_s
        wanted = _checked_ids(leases, "lease")
        alive: list[int] = []
        # Even without leases, one request is sent, so a return always means that a leader answered.
        for first in range(0, len(wanted) or 1, RENEW_LEASES_MAX):
            some = wanted[first : first + RENEW_LEASES_MAX]
            renewal = PendingRequest(partial(Renew, leases=some), is_urgent=True)
            reply = await self._ask(renewal, ends - loop_time())
            alive += msgspec.msgpack.decode(answer_of(reply).body, type=tuple[int, ...])
        return tuple(alive)

    async def _lease_left_ms(self, lease: int, deadline_s: float) -> int | None:
        ends = loop_time() + self._left_s(deadline_s)
        _checked_ids((lease,), "lease")
        await self._reach_level(LEASE_QUERY_LEVEL, "ask for the time of a lease", deadline_s)
        reply = await self._ask(lambda number: LeaseQuery(number, lease), ends - loop_time())
        left_ms: int | None = msgspec.msgpack.decode(answer_of(reply).body, type=int | None)
        return left_ms

    # --- administration ---------------------------------------------------------------------

    async def status(self, voter: int, deadline_s: float | None = None) -> Status:
        """The status of one voter. Raises Unavailable if the voter does not answer."""
        return await self._admin.status(voter, self._given_s(deadline_s))

    async def _leader_status(self) -> Status:
        reply = await self._ask(partial(status_request, self._identity), None)
        assert isinstance(reply, Status), f"a status request is answered by one, not {type(reply)}"
        return reply

    async def status_at(self, host: str, port: int, deadline_s: float | None = None) -> Status:
        """The status of the voter with this client port, even if that voter does not vote yet.
        Raises Unavailable if the voter does not answer.
        """
        place = VoterEntry(0, host, 0, port, 0, "")
        return await self._admin.status_at(place, self._left_s(deadline_s))

    async def statuses(
        self, deadline_s: float | None = None, enough_s: float = math.inf
    ) -> dict[int, Status | Unavailable]:
        """The status of each current voter, or the reason why that voter cannot be reached, by
        voter id. Once a majority and their leader have answered, the others get only ``enough_s``
        in all, or twice the time that this took. Raises Unauthorized if the certificate was
        revoked.
        """
        return await self._admin.statuses(self._given_s(deadline_s), enough_s)

    async def find_leader(self, deadline_s: float | None = None) -> Status:
        """The status of the leader. In a new cluster, waits until the first slots have recorded the
        voters and the feature level. Raises NoQuorum or Unavailable if no leader is found."""
        return await self._admin.find_leader(self._given_s(deadline_s))

    async def hand_over(self, to: int = 0, deadline_s: float | None = None) -> int:
        """Hand leadership to voter ``to`` (0: the leader chooses). Returns the new leader. Does
        nothing if ``to`` leads already. Raises NoQuorum and Unavailable, Rejected with the cause if
        leadership does not move, and OutcomeUnknown if it may still move."""
        return await self._admin.hand_over(to, self._left_s(deadline_s))

    async def snapshot_now(self, voter: int, deadline_s: float | None = None) -> int:
        """Make ``voter`` write a snapshot now. Returns the snapshot's slot once the file is
        durable.
        """
        return await self._admin.snapshot_now(voter, self._left_s(deadline_s))

    async def change_seats(
        self,
        add: Iterable[tuple[Seat, int]],
        remove: Iterable[int],
        after: int,
        deadline_s: float | None = None,
    ) -> Eras:
        """Ask the leader to add the voters in ``add`` (each with that voter's newest slot) and to
        remove the voters in ``remove``. ``after`` is the slot of the newest known change
        (``Era.slot``). Returns once the new voters have committed a slot. The call is safe to
        repeat. ``client.change_voters`` does all the preparation.

        Raises Rejected with the reason, Unauthorized, Unavailable, NoQuorum, and OutcomeUnknown if
        the change may still happen.
        """
        return await self._admin.change_seats(add, remove, after, self._given_s(deadline_s))

    async def levels(self, voter: int, deadline_s: float | None = None) -> Levels:
        """The feature levels of the cluster and of the listeners, as one voter sees them. Raises
        Unavailable if the voter does not answer.
        """
        return await self._admin.levels(voter, self._left_s(deadline_s))

    async def behind(
        self,
        voter: int,
        slot: int,
        names: tuple[str, ...],
        wait_s: float,
        deadline_s: float,
        holders: tuple[LeaseHolder, ...] = (),
    ) -> tuple[str, ...]:
        """The listeners among ``names`` that have not reported to ``voter`` that they have applied
        ``slot``. Returns as soon as there are none, or after ``wait_s``. ``holders[i]`` decides
        whose reports count for ``names[i]``; without ``holders``, all listeners of that name count.
        Raises Unavailable.
        """
        return await self._admin.behind(voter, slot, names, wait_s, deadline_s, holders)

    async def raise_level(self, level: int = 0, deadline_s: float | None = None) -> int:
        """Raise the feature level of the cluster to ``level`` (0: the highest that a voter
        supports, and the level of the service too). Returns the resulting feature level. The call
        is safe to repeat.

        Raises Rejected (naming the processes that do not support the level, and what to do),
        Unauthorized, Unavailable, NoQuorum, and OutcomeUnknown if the level may still be raised.
        """
        return await self._admin.raise_level(level, self._left_s(deadline_s))

    # --- deadlines and permits --------------------------------------------------------------

    async def _ask(
        self, request: PendingRequest | Callable[[int], ClientRequest], deadline_s: float | None
    ) -> ClientReply:
        """Send a request to the leader, retry until the deadline, and return the reply. ``request``
        may be a function that builds the request from a request id. Raises NoQuorum or Unavailable
        at the deadline, or the error for the leader's refusal."""
        deadline_s = self._left_s(deadline_s)
        since = loop_time()
        request = request if isinstance(request, PendingRequest) else PendingRequest(request)
        permits = self._urgent_permits if request.is_urgent else self._request_permits
        await self._acquire(permits, deadline_s, since)
        request.span = Span(since, since + deadline_s)
        try:
            self._dispatcher.add(request)
            await request.done.wait(self._deadlines, since + deadline_s)
        except asyncio.CancelledError:
            self._dispatcher.withdraw(request)  # first, since withdrawing sets maybe_done
            # The reply may have come just before the cancellation. Either way the request may have
            # taken effect without the caller's knowledge, which `uncertain` reports.
            if request.maybe_done or request.reply is not None:
                self._contact.cancelled(request.make(0))
            raise
        finally:
            permits.release()
            if request.reply is None:
                self._dispatcher.withdraw(request)
        if request.reply is None:
            raise self._contact.not_done(since)
        if isinstance(request.reply, Refusal):
            raise _refused(request.reply)
        return request.reply

    def _calls(self) -> Iterator[Span]:
        """The times of the calls that wait for the leader."""
        for call in self._tickets:
            if not call.given_up:
                yield Span(call.submitted_s, call.ends_s)
        for request in self._dispatcher.waiting():
            yield request.span

    def _given_s(self, deadline_s: float | None) -> float:
        """The deadline of a call: ``deadline_s``, or the driver's default."""
        return self.deadline_s if deadline_s is None else _seconds(deadline_s)

    def _left_s(self, deadline_s: float | None) -> float:
        """As :meth:`_given_s`, for a request to be sent now. Raises Unavailable if no time is left,
        and in a forked process.
        """
        self._contact.check_process()
        left_s = self._given_s(deadline_s)
        if left_s <= 0:
            raise too_late(left_s)
        return left_s

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        """The running event loop. Raises Unavailable unless this driver is open in that loop."""
        if self._contact.closed:
            raise permanent(
                Unavailable("the client is closed. Use it inside its `async with` block")
            )
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            why = "the client was opened in another event loop. Open one in this event loop"
            raise permanent(Unavailable(f"{why}, or use `connect_blocking`"))
        return loop

    async def _acquire(
        self, permits: anyio.Semaphore, deadline_s: float | None, since: float
    ) -> None:
        self._own_loop()
        try:
            permits.acquire_nowait()  # usually succeeds; a timeout costs more than all the rest
            return
        except anyio.WouldBlock:
            pass
        with anyio.move_on_after(self._given_s(deadline_s)) as scope:
            await permits.acquire()
        if scope.cancelled_caught:
            self._contact.trouble = (
                f"{self._in_flight_max} earlier requests have not been answered yet"
            )
            raise self._contact.not_done(since)

    # --- opening and closing ----------------------------------------------------------------

    @asynccontextmanager
    async def opened(
        self, beside: Callable[[], Coroutine[Any, Any, None]] | None = None
    ) -> AsyncIterator[Driver]:
        """Run the driver for the block, with ``beside`` as an extra task. Unlike the block of
        :func:`open_driver`, this block must end in the task in which it began.
        """
        self._loop = asyncio.get_running_loop()
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(self._dispatch)
                group.start_soon(self._local.run)
                if beside is not None:
                    group.start_soon(beside)
                yield self
                # Before the cancellation, since this request needs the dispatcher.
                await self._close_own_session()
                group.cancel_scope.cancel()
        finally:
            self._end()

    async def _close_own_session(self) -> None:
        session = self._pipeline.session
        # A pinned session is the caller's. In a busy one, commands may still be on their way, and
        # closing it could keep them from being applied.
        if session and not self._pipeline.pinned and not self._pipeline.busy:
            try:
                await self.close_session(session, min(CLOSE_S, self.deadline_s))
            except TrexError:
                return  # the session expires by itself

    async def _dispatch(self) -> None:
        await self._dispatcher.run()
        self._end()  # in a forked process: the session belongs to the parent, which still uses it

    def _end(self) -> None:
        """End all calls that still wait."""
        self._contact.closed = True
        self._contact.states.close()
        self._deadlines.close()
        for ticket in self._tickets.values():
            ticket.closed = True
            ticket.done.set()
        self._dispatcher.close()
        self._local.close()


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
    """Open a :class:`Driver`, a low-level client that sends commands and queries as bytes.

    Use it if the cluster runs your own :class:`Machine`. It connects on first use, and closes when
    the ``async with`` block exits.

    ``cluster`` and ``credentials`` are as in :func:`trex_paxos.voters.connect`. Raises
    ``ConfigError`` if they cannot be used.

    To continue a session that is already open, pass its id as ``session``, and the number of the
    next command as ``next_sequence``. The driver then uses only that session, and leaves it open
    when the block exits.
    """
    find = partial(find_cluster, cluster, credentials, ADMIN)
    cluster, folder = await found_on_disk(find, deadline_s)
    make = partial(Driver, cluster, folder, deadline_s, in_flight_max, session, next_sequence)
    driver = await once_valid(make, deadline_s)
    async with driver.opened():
        yield driver


def admin_of(driver: Driver) -> Admin:
    """The administrative requests of ``driver``, including those that only a recovery needs."""
    return driver._admin  # noqa: SLF001 - not for users
