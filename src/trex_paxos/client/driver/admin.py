"""Administrative requests: statuses, hand-over, snapshots, voter changes and feature levels.

Most of these requests go to one particular voter, each over a separate connection, so they work
even in a driver that was never opened. Their results and errors are documented on the ``Driver``
methods of the same names.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from trex_paxos.client.driver.connection import Unanswered, answer_of, unreachable
from trex_paxos.client.driver.contact import Contact, revoked, too_late
from trex_paxos.client.driver.deadlines import OneShot, Pacing, loop_time
from trex_paxos.client.driver.leader_connection import PendingRequest
from trex_paxos.client.driver.pipeline import PendingCommand, Ticket
from trex_paxos.client.driver.relayed import ask_any_way
from trex_paxos.client.driver.topology import Topology
from trex_paxos.core.cluster import ConfigError, VoterEntry
from trex_paxos.core.dormancy import dormancy_of
from trex_paxos.core.request_errors import (
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TrexError,
    Unauthorized,
    Unavailable,
    permanent,
)
from trex_paxos.core.wire.messages import (
    Answer,
    AppliedWait,
    ClientReply,
    ClientRequest,
    Eras,
    HandOverRequest,
    Kind,
    LeaseHolder,
    LevelQuery,
    LevelRequest,
    Levels,
    ListenerPage,
    ListenerQuery,
    Seat,
    SnapshotNow,
    Status,
    StatusRequest,
    VoterRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials

LEVELS_S: Final = 2.0
"""Seconds for which ``raise_level`` waits for the status of a slow voter."""
POLL_S: Final = 1.0
"""The first deadline for the voters' statuses in a search for the leader. The deadline doubles
while too few voters answer in time.
"""


class Admin:
    """The administrative requests of one driver. ``ask_leader`` sends a request over the driver's
    connection to the leader, and retries until the deadline."""

    def __init__(
        self,
        topology: Topology,
        contact: Contact,
        credentials: Credentials,
        pacing: Pacing,
        ask_leader: Callable[[PendingRequest, float], Awaitable[ClientReply]],
    ) -> None:
        self._topology = topology
        self._contact = contact
        self._credentials = credentials
        self._pacing = pacing
        self._ask_leader = ask_leader

    # --- statuses ---------------------------------------------------------------------------

    async def status(self, voter: int, deadline_s: float) -> Status:
        """The status of one voter. Raises Unavailable if the voter does not answer, and ConfigError
        for an unknown id."""
        self._contact.check_process()
        if deadline_s <= 0:
            raise too_late(deadline_s)
        ends = loop_time() + deadline_s
        reply = await self._ask_voter(voter, StatusRequest(1), ends - loop_time())
        assert isinstance(reply, Status), f"a status request is answered by one, not {type(reply)}"
        self._topology.update(reply)
        eras = self._topology.eras
        if reply.seat is None or eras is None or voter not in eras.now.voters:
            return reply
        current = self._topology.cluster.voter(voter)
        if eras.now.has(voter, reply.incarnation) or (
            (reply.seat.host, reply.seat.client_port) == (current.host, current.client_port)
        ):
            return reply
        # The answer came from a disk that has no vote. The disk that votes is on another machine.
        return await self.status_at(current, max(0.0, ends - loop_time()))

    async def status_at(self, place: VoterEntry, deadline_s: float) -> Status:
        """The status of the voter at ``place``. Raises Unavailable if the voter does not answer."""
        reply = await self._ask_at(place, StatusRequest(1), deadline_s)
        assert isinstance(reply, Status), f"a status request is answered by one, not {type(reply)}"
        return reply

    async def statuses(
        self, deadline_s: float, enough_s: float = math.inf
    ) -> dict[int, Status | Unavailable]:
        """The status of each current voter, or the reason why that voter cannot be reached. Once a
        majority and their leader have answered, the others get only ``enough_s`` in all, or twice
        the time that this took. Raises Unauthorized if a voter refuses the certificate."""
        self._contact.check_process()
        topology = self._topology
        found: dict[int, Status | Unavailable] = {}
        asked: set[tuple[VoterEntry, ...]] = set()
        began, refusal = loop_time(), ""

        def ask_all() -> None:
            for entry in topology.cluster.voters:
                places = (entry, *topology.places_of(entry.id))
                if places not in asked:
                    asked.add(places)
                    group.start_soon(ask, entry)

        async def ask(entry: VoterEntry) -> None:
            nonlocal refusal
            voter = entry.id
            try:
                found[voter] = await self.status(voter, deadline_s)
            except Unauthorized as error:  # every role may ask for a status
                refusal = str(error)
                group.cancel_scope.cancel()
            except (TrexError, ConfigError) as error:  # ConfigError: the voter was removed
                if not isinstance(error, Unavailable):
                    error = Unavailable(f"voter {voter} refused to answer: {error}")
                # The voter may have been found meanwhile, or be known to be elsewhere.
                if voter not in found or (
                    isinstance(found[voter], Unavailable) and entry in topology.cluster.voters
                ):
                    found[voter] = error
            ask_all()  # the status may have named other voters, or other addresses
            if not self._is_enough(found):
                group.cancel_scope.deadline = math.inf
            elif group.cancel_scope.deadline == math.inf:
                group.cancel_scope.deadline = began + max(enough_s, 2 * (loop_time() - began))

        async with anyio.create_task_group() as group:
            ask_all()
        if refusal:
            raise revoked(refusal, is_outside=self._credentials.holder.is_outside)
        late = f"no answer in {loop_time() - began:.1f} s"
        return {
            entry.id: found[entry.id] if entry.id in found else unreachable(entry, late)
            for entry in topology.cluster.voters
        }

    def _is_enough(self, found: dict[int, Status | Unavailable]) -> bool:
        """True if a majority of the voters has answered, and so has each leader that they name."""
        voters = self._topology.cluster.voter_ids
        known = [each for voter in voters if isinstance(each := found.get(voter), Status)]
        leaders = {each.leader for each in known}.intersection(voters)
        return 2 * len(known) > len(voters) and leaders <= {each.voter for each in known}

    async def survey(self, deadline_s: float) -> dict[VoterEntry, Status | None]:
        """The status at each address that the cluster file or any voter names; None where nobody
        answers. Unlike :meth:`statuses`, this includes voters that others think were removed."""
        found: dict[VoterEntry, Status | None] = {}

        def ask_all() -> None:
            for place in set(self._topology.places) - found.keys():
                found[place] = None
                group.start_soon(ask, place)

        async def ask(place: VoterEntry) -> None:
            with suppress(TrexError):
                status = found[place] = await self.status_at(place, deadline_s)
                self._topology.update(status)
                ask_all()

        async with anyio.create_task_group() as group:
            ask_all()
        return found

    async def find_leader(self, deadline_s: float, *, or_dormant: bool = False) -> Status:
        """Poll all voters until one leads, and return the leader's status. With ``or_dormant``, a
        dormant voter will do if none leads. At the deadline, raises NoQuorum, or Unavailable if no
        voter has answered."""
        contact = self._contact
        contact.check_process()
        since = loop_time()
        pause_s, poll_s = self._pacing.pause_s_min, POLL_S
        with anyio.move_on_after(deadline_s):
            while True:
                asked_at = loop_time()
                found = await self.statuses(min(poll_s, deadline_s), POLL_S)
                if loop_time() - asked_at > poll_s / 2 and not self._is_enough(found):
                    poll_s *= 2
                known = [answer for answer in found.values() if isinstance(answer, Status)]
                current = (each for each in known if not self._topology.is_replaced(each))
                leaders = [status for status in current if status.role == "leader"]
                if known:
                    contact.answered_at = loop_time()
                    contact.trouble = contact.trouble if leaders else "no voter leads"
                else:
                    contact.trouble = str(next(iter(found.values()))).partition(". ")[0]
                if leaders:
                    leader = max(leaders, key=lambda status: status.ballot)
                    if leader.eras is not None and not leader.level_pending:
                        return leader
                    contact.trouble = f"voter {leader.voter} leads, but has committed nothing yet"
                elif or_dormant:
                    for status in (await self.survey(poll_s)).values():
                        if status and dormancy_of(status):
                            return status
                await anyio.sleep(self._pacing.jittered(pause_s))
                pause_s = self._pacing.grown(pause_s)
        raise contact.not_done(since)

    # --- requests to one voter --------------------------------------------------------------

    async def hand_over(self, to: int, deadline_s: float) -> int:
        """Move leadership to voter ``to`` (0: the leader chooses), and return the new leader's id.
        Raises Rejected if the leader refuses, and ConfigError for an unknown id."""
        ends = loop_time() + deadline_s
        before = await self.find_leader(deadline_s)
        voters = self._topology.cluster.voter_ids
        if to and to not in voters:
            raise _unknown(to, voters)
        if before.voter == to:
            return to
        since = loop_time()
        try:
            while (leader := await self._hand_over_from(before, to, ends)) is None:
                asked, before = before, await self.find_leader(max(0.0, ends - loop_time()))
                if before.voter != asked.voter and to in (0, before.voter):
                    return before.voter
        except Rejected as error:  # the leader explains why
            why = error.detail[:1].upper() + error.detail[1:]
            raise Rejected(
                error.reason,
                f"voter {before.voter} still leads. {why}. `trex doctor` checks the voters' disks "
                "and connections",
            ) from error
        except (NoQuorum, Unavailable) as error:
            raise OutcomeUnknown(
                f"voter {before.voter} was asked to hand over, but no new leader was seen in "
                f"{loop_time() - since:.1f} s. Too few voters are running, or a disk is slow or "
                "has stalled. The leader may still change",
                Ticket(PendingCommand(Kind.NOOP, b""), OneShot(), since),
                "check a voter's status to see which voter is the leader",
            ) from error
        return leader

    async def _hand_over_from(self, before: Status, to: int, ends: float) -> int | None:
        """Ask the leader ``before``, and return its successor. None if the answer was lost, or
        that voter leads no more."""
        try:
            await self._ask_voter(before.voter, HandOverRequest(1, to), ends - loop_time())
        except NoQuorum, Unavailable:
            return None
        while True:
            after = await self.find_leader(max(0.0, ends - loop_time()))
            if after.ballot > before.ballot:
                return after.voter

    async def snapshot_now(self, voter: int, deadline_s: float) -> int:
        """Make ``voter`` write a snapshot, and return the snapshot's slot."""
        reply = await self._ask_voter(voter, SnapshotNow(1), deadline_s)
        return int(msgspec.msgpack.decode(answer_of(reply).body, type=str))

    async def levels(self, voter: int, deadline_s: float) -> Levels:
        """The feature levels of the cluster and of the listeners, as ``voter`` sees them."""
        reply = await self._ask_voter(voter, LevelQuery(1), deadline_s)
        return msgspec.msgpack.decode(answer_of(reply).body, type=Levels)

    async def listeners(
        self, voter: int, after: tuple[str, int], deadline_s: float
    ) -> ListenerPage:
        """The page of ``voter``'s listeners that follows the name and instance ``after``."""
        reply = await self._ask_voter(voter, ListenerQuery(1, after), deadline_s)
        return msgspec.msgpack.decode(answer_of(reply).body, type=ListenerPage)

    async def behind(
        self,
        voter: int,
        slot: int,
        names: tuple[str, ...],
        wait_s: float,
        deadline_s: float,
        holders: tuple[LeaseHolder, ...],
    ) -> tuple[str, ...]:
        """The listeners among ``names`` that have not applied ``slot``, according to ``voter``.
        Voter 0 stands for the leader, which is asked over the driver's existing connection. Without
        such a connection, raises Unavailable. The voter waits up to ``wait_s`` for the listeners.
        ``holders[i]`` decides whose reports count for ``names[i]``.
        """

        def request(number: int) -> AppliedWait:
            return AppliedWait(number, slot, names, round(wait_s * 1000), holders)

        if voter:
            reply = await self._ask_voter(voter, request(1), deadline_s)
        elif self._contact.has_leader:
            reply = await self._ask_leader(PendingRequest(request), deadline_s)
        else:
            raise Unavailable("this client has no connection to a leader")
        return msgspec.msgpack.decode(answer_of(reply).body, type=tuple[str, ...])

    async def _ask_voter(
        self, voter: int, request: ClientRequest, deadline_s: float
    ) -> ClientReply:
        """Ask one voter, leader or not, at each known address in turn, and return the reply. Raises
        Unavailable if no address answers, ConfigError for an unknown id, or the error for the
        voter's refusal.
        """
        ends = loop_time() + deadline_s
        if not self._topology.places_of(voter):
            await self.statuses(deadline_s / 2)  # a voter may have joined since the last status
        places = self._topology.places_of(voter)
        if not places:
            raise _unknown(voter, {place.id for place in self._topology.places})
        first: Unavailable | None = None
        while True:
            place = places.pop(0)
            try:
                return await self._ask_at(place, request, (ends - loop_time()) / (len(places) + 1))
            except Unavailable as error:
                if first is None or isinstance(error, Unanswered):
                    first = error  # the first address is the current one, if that is known
                if not places:
                    raise first from first.__cause__
            except asyncio.CancelledError:
                self._contact.cancelled(request)
                raise

    async def _ask_at(
        self, place: VoterEntry, request: ClientRequest, deadline_s: float
    ) -> ClientReply:
        cluster = self._topology.cluster
        try:
            return await ask_any_way(cluster, self._credentials, place, request, deadline_s)
        except Unavailable as error:
            if self._contact.closed:  # the request has its own connection, which no close ends
                permanent(error)
            raise

    # --- changes that the leader proposes ---------------------------------------------------

    async def change_seats(
        self, add: Iterable[tuple[Seat, int]], remove: Iterable[int], after: int, deadline_s: float
    ) -> Eras:
        """Add and remove voters, and return the new eras (which voters vote from which slot on).
        ``add`` pairs each new voter with that voter's newest slot. ``after`` is the slot of the
        newest known change of voters. Raises OutcomeUnknown if the change may still happen."""
        seats, learned = tuple(zip(*add, strict=True)) or ((), ())
        ids = tuple(remove)
        answer = await self._request_change(
            lambda number: VoterRequest(number, after, seats, ids, learned),
            Kind.ERA,
            "The voters may still change",
            "repeat the request, or check the list of voters in a voter's status",
            deadline_s,
        )
        return msgspec.msgpack.decode(answer.body, type=Eras)

    async def ask_dormant(self, seat: Seat, request: VoterRequest, deadline_s: float) -> Eras:
        """Send ``request`` to the dormant voter ``seat``, and wait until the change is made.
        Returns the new eras."""
        place = VoterEntry(seat.id, seat.host, 0, seat.client_port, 0, "")
        try:
            answer = await self._ask_at(place, request, deadline_s)
        except asyncio.CancelledError:
            self._contact.cancelled(request)
            raise
        assert isinstance(answer, Answer), f"a change is answered with eras, not {type(answer)}"
        return msgspec.msgpack.decode(answer.body, type=Eras)

    @property
    def listed(self) -> tuple[int, ...]:
        """The voters of the cluster file."""
        return self._topology.file.voter_ids

    async def raise_level(self, level: int, deadline_s: float) -> int:
        """Raise the feature level of the cluster to ``level`` (0: the highest that a voter
        supports, and the service's level too), and return the new level. Raises Rejected if a voter
        or listener is too old."""
        ends = loop_time() + deadline_s
        leader = await self.find_leader(deadline_s)
        wanted = level
        if not wanted:
            # An older leader must refuse. A request for that leader's own highest level would be
            # granted, and mean nothing.
            found = await self.statuses(max(0.0, ends - loop_time()), LEVELS_S)
            known = [each.level_known for each in found.values() if isinstance(each, Status)]
            wanted = max(leader.level, leader.level_known, *known)
        answer = await self._request_change(
            lambda number: LevelRequest(number, wanted, service=not level),
            Kind.ENGINE,
            "The level may still be raised",
            "repeat the request, or check the level in a voter's status",
            ends - loop_time(),
        )
        return msgspec.msgpack.decode(answer.body, type=int)

    async def _request_change(
        self,
        make: Callable[[int], ClientRequest],
        kind: int,
        doubt: str,
        advice: str,
        deadline_s: float,
    ) -> Answer:
        """Ask the leader to propose a change of ``kind`` itself, and return the answer. ``make``
        builds the request from a request id. If the change may have been proposed without an
        answer, raises OutcomeUnknown with ``doubt`` (what may still happen) and ``advice`` (how to
        find out)."""
        since = loop_time()
        request = PendingRequest(make)
        try:
            return answer_of(await self._ask_leader(request, deadline_s))
        except (NoQuorum, Unavailable, Unauthorized, Rejected) as error:
            if not request.maybe_done:
                raise
            why = f"no answer in {loop_time() - since:.1f} s ({self._contact.trouble})"
            if isinstance(error, Rejected):  # a later leader may yet find the first proposal
                why = f"the first attempt got no answer, and the next was refused ({error.detail})"
            raise OutcomeUnknown(
                f"{why}. {doubt}",
                Ticket(PendingCommand(kind, b""), OneShot(), since),
                advice,
            ) from error


def _unknown(voter: int, known: Iterable[int]) -> ConfigError:
    listed = ", ".join(map(str, sorted(known)))
    return ConfigError(f"there is no voter {voter!r}. The known voters are {listed}")
