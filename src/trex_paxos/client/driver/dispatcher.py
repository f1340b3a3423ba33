"""Finds the leader for a client, and keeps a connection to it open for commands and requests.

After connecting to a voter, the client asks for its status. A voter that is not the leader says
which voter is, and the client connects there. If a connection is refused or lost, the client tries
the next voter. For ``silence_s`` seconds after losing a voter, it ignores claims that this voter
leads.

Connections to the other voters stay open until the search ends, so a search of any length costs
each voter one TLS handshake. If the client loses the leader but a follower still hears from it, the
client also tries to reach the leader through that follower (``relayed``). ``fleet`` has the rules
that let thousands of clients search without new handshakes.

An idle client normally costs the voters nothing. But a program can read ``client.state`` to find
out whether the leader is responding, and that value has to stay up to date. So after the first such
read, the client stays connected to the leader even with nothing to send, and checks every
``look_s`` seconds that this voter still leads.

The client also asks for a status periodically, and after a connection has closed. Each status lists
the voters, so the client keeps track of them even if all are replaced one after another.

The code uses these terms:

- A *place* is one address of a voter. A voter may have several.
- A *knock* is a plain TCP connection, without TLS. Even a busy voter's kernel accepts it, so a
  voter that does not accept a knock is *cut off* from this client.
- A *spare* is an idle connection to a voter, which saves a TLS handshake later.
- A *fleet* is 256 or more clients of one voter. Their *patience* is how long they wait for an
  unresponsive leader, which may only be busy with the other clients.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import anyio

from trex_paxos.client.driver.arguments import check_request
from trex_paxos.client.driver.connection import VoterFull, _Link, _link_to, _LinkLost, _TurnedAway
from trex_paxos.client.driver.contact import Contact
from trex_paxos.client.driver.deadlines import Pacing, loop_time
from trex_paxos.client.driver.dialer import Dialer
from trex_paxos.client.driver.fleet import BUSY_S_MAX
from trex_paxos.client.driver.leader_connection import LeaderConnection, PendingRequest
from trex_paxos.client.driver.pipeline import Pipeline
from trex_paxos.client.driver.relayed import NoRelay, link_through
from trex_paxos.client.driver.renewal import Renewal
from trex_paxos.client.driver.spares import Spares
from trex_paxos.client.driver.topology import Mismatch, Topology
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.wire.messages import Refusal, RefusalReason, Status, StatusRequest
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.identity.certificate_expiry import own_standing
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.runtime.net.reachability import has_hung_up, is_cut_off
from trex_paxos.runtime.net.resolver import prefetch

REST_S_MIN: Final = 0.5
"""First pause after finding no leader, while the leader is needed only for the connection's state.
The pause grows until the driver visits each voter once in ``look_s``."""
ATTEMPT_S: Final = 60.0
"""The longest time for one attempt to connect, and again for the voter's first answer."""
HINTS_MAX: Final = 2
"""Maximum number of hints about the leader that are followed in a row without a pause. During an
election the hints may form a circle.
"""
STRETCH_MAX: Final = 32
"""The largest factor by which the wait for a slow leader grows."""
KNOCK_AGAIN_S_MAX: Final = 8.0
"""The longest pause between two checks whether a leader that does not answer is cut off."""
FOLLOWER_S: Final = 1.0
"""How long a follower gets to say whether a silent voter still leads."""
PAUSES_PER_PATIENCE: Final = 8
"""In a fleet, a search asks about this many voters in one patience, to spare the election."""
_LONGEST_ID: Final = 1 << 32
"""A request id with the longest encoding, so that no copy of a checked request is larger."""


class Dispatcher:
    """Delivers the commands of ``pipeline``, and other requests, to whichever voter leads.

    :meth:`run` is the dispatcher's task. Call ``schedule_send`` after changing the pipeline.
    ``end_waits`` wakes the callers of all commands.

    Invariants:

    - At most one connection carries commands. It is ended before the next one begins, so that all
      unanswered commands go again in order (PL3).
    - A request that waits is in ``_queue``, or in flight on ``_connection``. A withdrawn one may
      stay in the queue, but is never sent.
    - Each open link has one owner, which closes it or passes it on: an attempt of the dialer, the
      spares, a ``Renewal``, or :meth:`_serve`. So no two tasks read from one link.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        topology: Topology,
        contact: Contact,
        credentials: Credentials,
        pacing: Pacing,
        end_waits: Callable[[], None],
    ) -> None:
        self._end_waits = end_waits
        self._pipeline = pipeline
        self._topology = topology
        self._contact = contact
        self._credentials = credentials
        self._pacing = pacing
        self._queue: deque[PendingRequest] = deque()
        self._connection: LeaderConnection | None = None
        greet = partial(self.greet, reports=True)
        self._spares = Spares(contact.fleet, credentials, greet, pacing.jittered)
        self._asked: dict[_Link, tuple[int, float]] = {}
        """The connections on which a first status is due, each with its voter and since when."""
        self._reached_at: dict[int, float] = {}
        """When the port of each leader that did not answer last turned out to take connections."""
        self._why_lost: dict[int, str] = {}
        """Why the driver last gave up on each voter, since a leader was last found."""
        self._named = 0
        """The leader according to the last status of a search, until that leader is lost."""
        self._hung_up: set[VoterEntry] = set()
        """The places that have hung up in a handshake, and have finished none since."""
        self._carrier = 0
        """The follower that has relayed the last connection to a leader. It may have died."""
        self._knock_at = 0.0
        self._knock_pause = Doubling(1.0, KNOCK_AGAIN_S_MAX)
        """When to consider a relay again, after the leader has turned out to be only busy."""
        self._pause_s = pacing.pause_s_min
        """The next pause of the search."""
        self._wake = anyio.Event()
        self._cut_off = False
        """True if the last connection has ended, and no voter has been asked since."""
        self._stretch = Doubling(1, STRETCH_MAX)
        """The factor by which the next connection's ``silence_s`` is stretched. The factor doubles
        each time a leader sends a status and nothing else, as when a large command crosses a slow
        network.
        """
        self.leader = 0
        """The voter that last answered as the leader; 0 if none has."""
        self.connections = 0
        self.schedule_send: Callable[[], None] = self._wake_up
        """Sends what is queued, or starts the search for a leader. While there is a connection,
        this is the connection's own method, which saves a call for each command."""

    def add(self, request: PendingRequest) -> None:
        """Queue ``request`` for the leader, and return at once. The request is sent, also to later
        leaders, until it is answered or :meth:`withdraw` is called. Raises the errors of
        :func:`check_request`."""
        check_request(request.make(_LONGEST_ID))
        self._queue.append(request)
        self.schedule_send()

    def withdraw(self, request: PendingRequest) -> None:
        """Never send ``request`` again. Afterwards ``request.maybe_done`` is final."""
        request.given_up = True
        if self._connection is not None:
            self._connection.withdraw(request)

    def confirm_leader(self) -> None:
        """Ask the leader now whether it still leads. Earlier answers no longer count."""
        if self._connection is not None:
            self._connection.confirm_leader()
        else:
            self._wake_up()

    def close(self) -> None:
        """Wake the callers of all unanswered requests."""
        for request in self.waiting():
            request.done.set()

    def waiting(self) -> list[PendingRequest]:
        """The requests whose callers wait."""
        in_flight = self._connection.in_flight() if self._connection is not None else ()
        return [request for request in (*self._queue, *in_flight) if not request.given_up]

    async def greet(self, place: VoterEntry, *, reports: bool = False) -> tuple[_Link, Status]:
        """A connection to the voter at ``place``, which the caller must close, and the voter's
        status. ``reports`` promises that the connection will report a renewed certificate. Raises
        ``_LinkLost`` if the voter cannot be reached."""
        cluster_id, began = self._topology.cluster.cluster_id_bytes, loop_time()
        try:
            link = await _link_to(place, cluster_id, self._credentials, ATTEMPT_S)
        except _LinkLost as lost:
            # A proxy that cannot reach the voter accepts the connection, and then hangs up. A knock
            # (a bare TCP connection) takes that for a busy voter, so its pause ends here.
            if has_hung_up(lost.__cause__):
                self._hung_up.add(place)
                self._knock_at = 0.0
            raise
        self._hung_up.discard(place)
        return await self._greeted(link, place, began, reports=reports)

    async def _greeted(
        self, link: _Link, place: VoterEntry, began: float, *, reports: bool
    ) -> tuple[_Link, Status]:
        connected = loop_time()
        status = await self._status_on(link, place, connected, reports=reports)
        # Connecting and getting the status each take a round trip or more, and a single pause
        # stretches only one of the two.
        link.round_trip_s = min(connected - began, loop_time() - connected)
        self._contact.round_trip_s = link.round_trip_s
        return link, status

    async def _greet_again(self, place: VoterEntry) -> tuple[_Link, Status]:
        """A connection to the voter at ``place``, and the voter's status. Reuses the connection
        that is open already, if there is one."""
        if (link := await self._spares.take(place)) is not None:
            self._spares.close_if_dead(place, link)
            with suppress(_LinkLost):  # the voter may have been restarted, or the spare is dead
                began = loop_time()
                status = await self._status_on(link, place, began)
                link.round_trip_s = min(link.round_trip_s, loop_time() - began)
                return link, status
        return await self.greet(place, reports=True)

    async def _greet_silent(
        self, link: _Link, since: float, place: VoterEntry
    ) -> tuple[_Link, Status]:
        """As :meth:`greet`, on ``link``, which is silent ``since`` that time (FL1)."""
        try:
            return link, await self._status_on(link, place, since)
        except _LinkLost as lost:
            # No news of the voter. As a failure, it would make the search avoid a restarted one.
            raise NoRelay(str(lost)) from lost

    def _followers(self) -> list[VoterEntry]:
        return [each for each in self._topology.cluster.voters if each.id != self.leader]

    async def _ask_follower(self) -> int:
        """The leader according to one follower; 0 if that follower does not say in time (FL4)."""
        # In a cluster of one voter, no other can have taken over.
        if not (followers := self._followers()):
            return self.leader
        # A follower with a spare can answer without a handshake.
        connected = [each for each in followers if self._spares.has(each)]
        place = self._pacing.random.choice(connected or followers)
        self._spares.open(place)  # in the background, so that the timeout wastes no handshake
        with suppress(_LinkLost), anyio.move_on_after(FOLLOWER_S):
            link, status = await self._greet_again(place)
            self._spares.put(place, link)
            return status.leader
        return 0

    def _is_in_line(self, dialer: Dialer, voter: int) -> bool:
        """True in a fleet, if a request or a connection of this client waits at the machine of
        ``voter`` (FL4). Another connection or a relay would only add to that voter's work."""
        fleet = self._contact.fleet
        if not fleet.is_large:
            return False
        for link, (asked, since) in self._asked.items():
            # On a relayed link, the acknowledgements are the follower's and prove nothing.
            if asked == voter and fleet.explains_silence(since) and not link.is_relayed:
                link.outflow.look()
                # The voter's kernel has acknowledged the whole request, so the network works.
                if link.outflow.is_reported and not link.outflow.waiting_bytes:
                    return True
        # A handshake is taken to wait in the voter's queue if the port has answered a knock since
        # the attempt began. An earlier knock may be from before a cut.
        began, oldest = dialer.dialing_since(voter), loop_time() - BUSY_S_MAX
        return began is not None and oldest < began <= self._reached_at.get(voter, -math.inf)

    async def _greet_through(self, follower: VoterEntry, place: VoterEntry) -> tuple[_Link, Status]:
        """As :meth:`greet`, for the leader at ``place``, through the voter at ``follower``. Raises
        :class:`NoRelay` if the leader is not cut off, or the follower does not relay."""
        if not await self._is_cut_off(place):
            # The leader is only busy, and a relay would cost it one more handshake.
            self._knock_at = loop_time() + self._pacing.jittered(self._knock_pause.take())
            self._reached_at[place.id] = loop_time()
            raise NoRelay("the leader can be reached")
        try:
            outer, _ = await self._greet_again(follower)
        except _LinkLost as lost:
            # The attempt is in the leader's name, so this failure would count against it.
            raise NoRelay(str(lost)) from lost
        cluster_id, began = self._topology.cluster.cluster_id_bytes, loop_time()
        try:
            link = await link_through(outer, place, cluster_id, self._credentials)
        except NoRelay:
            self._spares.put(follower, outer)
            raise
        return await self._greeted(link, place, began, reports=True)

    async def _is_cut_off(self, place: VoterEntry) -> bool:
        return place in self._hung_up or await is_cut_off(place.host, place.client_port)

    async def _try_relay(self, dialer: Dialer, follower: VoterEntry, status: Status) -> None:
        """Begin an attempt through ``follower``, if it hears a leader that this client has lost."""
        places = self._topology.places_of(status.leader)
        # The direct way comes first, so only a leader that was tried and lost gets a relay.
        is_due = status.leader in self._why_lost and loop_time() >= self._knock_at
        if status.offers_relay and is_due and places:
            dialer.relay(places[0], partial(self._greet_through, follower))
            # Give the relay time to open. A visit to a further voter would cost it a handshake.
            await dialer.pause(self._pacing.silence_s)

    def _after(self, place: VoterEntry) -> VoterEntry:
        """The place to try after ``place``. When the leader has just been lost, it is a random
        one, so that the clients of a leader that is cut off spread over its followers. From there
        the search goes round, so that it misses no voter."""
        # A relayed connection may have ended because its follower has died, so avoid that one too.
        others = [
            each for each in self._topology.places if each.id not in (place.id, self._carrier)
        ]
        # A leader with several addresses may answer at another, which a jump could pass over.
        is_leader = place.id == self._named and len(self._topology.places_of(place.id)) == 1
        if is_leader and others:
            self._named = 0
            return self._pacing.random.choice(others)
        return self._topology.after(place)

    async def _status_on(
        self, link: _Link, place: VoterEntry, since: float, *, reports: bool = True
    ) -> Status:
        """The status of the voter at ``place``, which is silent ``since`` that time. After an
        exception, ``link`` is no longer the caller's."""
        self._asked[link] = place.id, since
        try:
            own = own_standing(self._credentials) if reports else Standing()
            return await self._first_status(link, own)
        except BaseException as error:
            # A search is cancelled when another voter was quicker, which is no fault of this link.
            # Without `reports`, the link is for a local read. That may be cancelled after the
            # spares were closed, and then nobody would close a new spare.
            if reports and isinstance(error, asyncio.CancelledError):
                self._spares.release(place, link)
            else:
                link.close()
            raise
        finally:
            del self._asked[link]

    async def run(self) -> None:
        """Visit one voter after another until cancelled. Returns only in a forked process."""
        try:
            async with anyio.create_task_group() as group:
                self._spares.group, silence_s = group, self._pacing.silence_s
                await self._visit(Dialer(group, self._greet_again, silence_s, self._spares.release))
                group.cancel_scope.cancel()
        finally:
            # In a forked process, the connections are the parent's.
            if not why_not_here("client", self._contact.process):
                self._spares.close()

    async def _visit(self, dialer: Dialer) -> None:
        pacing, topology, contact = self._pacing, self._topology, self._contact
        place = pacing.random.choice(topology.places)
        rest_s, hints = REST_S_MIN, 0
        while True:
            wanted = await self._wait_for_work()
            # A forked child must not send commands: it would use the sequence numbers of its
            # parent's session.
            if why_not_here("client", contact.process):
                return
            # All names now, so that a failover works even if the name server has died by then.
            prefetch(each.host for each in topology.places)
            # This client already waits at that voter. Ask another one whether it still leads.
            if self._is_in_line(dialer, place.id):
                place = topology.after(place)
            attempt = await dialer.dial(place)
            # An earlier attempt, at another place, may have ended first.
            place, voter, hint = attempt.place, attempt.place.id, 0
            try:
                with attempt as (link, status):
                    # Followers go on naming a lost leader. If that counted, `_after` would draw
                    # again each time, and could draw a dead follower again and again.
                    if status.role == "leader" or status.leader not in self._why_lost:
                        self._named = status.leader
                    if status.role == "leader":
                        self._knock_at = 0.0
                        self._knock_pause.reset()
                        dialer.cancel()
                        self._spares.end_search()
                        self._pause_s, rest_s, hints = pacing.pause_s_min, REST_S_MIN, 0
                        self.leader, self._carrier = voter, status.relayed_by
                        self.connections += 1
                        # Otherwise the visit was only to refresh the list of voters.
                        if wanted:
                            attempt.is_kept = True
                            hint = await self._serve(dialer, link, place, topology.mismatch(status))
                    else:
                        hint, attempt.is_kept = status.leader, True
                        self._spares.put(place, link)
                        self._note_follower(voter, status)
                        # The follower names the voter at which this client already waits. So that
                        # leader is only busy, and the best course is to go on waiting (FL4).
                        if self._is_in_line(dialer, hint):
                            contact.fleet.crowded_at = loop_time()
                            await dialer.pause(max(pacing.silence_s, contact.fleet.patience_s()))
                            continue  # to the same follower, unless the leader has answered
                        await self._try_relay(dialer, place, status)
            except _TurnedAway as refusal:
                # The certificate is refused, and a retry would not help. The callers wake now, and
                # make their error from `turned_away`.
                self._lost(place, str(refusal))
                contact.turned_away = (loop_time(), str(refusal))
                self._end_waits()
                self.close()
            except _LinkLost as lost:
                self._lost(place, str(lost))
            named = topology.usable_place(hint, loop_time()) if hint not in (0, voter) else None
            hints = hints + 1 if named else 0
            place = named or self._after(place)
            # Go to a named leader at once. Pause if none was named, or if the hints may form a
            # circle.
            if not 0 < hints <= HINTS_MAX:
                rest_s = await self._pause(dialer, rest_s)

    def _note_follower(self, voter: int, status: Status) -> None:
        if not status.leader:
            self._contact.trouble = f"voter {voter} ({status.role}) knows no leader"
        else:
            why = self._why_lost.get(status.leader, "it has not answered yet")
            self._contact.trouble = f"voter {voter} follows voter {status.leader}: {why}"

    async def _pause(self, dialer: Dialer, rest_s: float) -> float:
        """Wait before trying the next voter, and for up to ``rest_s`` more if the connection's
        state is watched but no caller needs the leader. Returns the next ``rest_s``."""
        pacing = self._pacing
        # A fleet searches slowly, since its requests would delay the voters' election (FL5).
        least_s = self._contact.fleet.patience_s() / PAUSES_PER_PATIENCE
        await dialer.pause(pacing.jittered(max(self._pause_s, least_s)))
        self._pause_s = pacing.grown(self._pause_s, 1.5)
        if not self._contact.states.watched or self._has_work():
            return rest_s
        with anyio.move_on_after(pacing.jittered(rest_s)):
            while not self._has_work():
                await self._woken()
        return min(pacing.look_s / len(self._topology.places), rest_s * 1.5)

    async def _serve(
        self, dialer: Dialer, link: _Link, place: VoterEntry, mismatch: Mismatch | None
    ) -> int:
        """Take ``link``, and work with the leader until that voter stops leading or is lost.
        Returns the next leader, if one was named, or 0. If this call is cancelled, :meth:`close`
        ends what is in flight. ``mismatch`` is set if the leader runs another state machine than
        this client needs: requests for that machine are then refused.
        """
        try:
            while True:
                renewal = Renewal(link, place, self._credentials, self._greet_again)
                connection, successor = await self._serve_on(link, place, mismatch, renewal)
                # A successor is a new link to the same leader, with a renewed certificate or
                # without the relay. The work goes on there without a search.
                if successor is None:
                    break
                link.close()
                link = successor
        except BaseException:
            link.close()
            raise
        # `_serve_on` has cleared `_why_lost`, so an entry is about this connection.
        is_silent = place.id in self._why_lost and not link.has_ended
        link.outflow.look()
        # Much unsent data would compete with its own copy on the next connection.
        if link.outflow.waiting_bytes >= PROGRESS_BYTES or not self._spares.is_usable(link):
            link.close()
        elif is_silent:
            # The leader may only be slow. If it answers on this link during the search, the driver
            # returns to it without a handshake (FL1).
            dialer.listen(place, partial(self._greet_silent, link, connection.silent_since))
        else:
            self._spares.release(place, link)
        # No holding back after a silence: the leader may answer on the silent link meanwhile, and
        # the dialer drops an answer that nobody takes within `silence_s`.
        if not is_silent and self._contact.fleet.is_large:
            await self._hold_back()
        return connection.hint

    async def _hold_back(self) -> None:
        """Put off the search while this client has nothing but watches to send (FL5). All clients
        lose a leader at the same moment. Any command or other request ends this wait, so those
        whose leases need a renewal reach the next leader first."""
        with anyio.move_on_after(self._pacing.jittered(self._contact.fleet.hold_back_s())) as scope:
            while not self._pipeline.busy and all(each.is_watch for each in self.waiting()):
                await self._woken()
                # A new watch may have an earlier deadline.
                scope.deadline = min(
                    scope.deadline, loop_time() + self._contact.fleet.hold_back_s()
                )

    async def _serve_on(
        self, link: _Link, place: VoterEntry, mismatch: Mismatch | None, renewal: Renewal
    ) -> tuple[LeaderConnection, _Link | None]:
        """:meth:`_serve` on one connection, which is returned when it has ended. Also returns the
        connection that takes over after a ``renewal`` of the certificate or a relay, if that is why
        this one has ended."""
        contact = self._contact
        connection = self._connection = LeaderConnection(
            link,
            place.id,
            self._pipeline,
            self._queue,
            self._topology,
            contact,
            self._pacing,
            mismatch,
            self._credentials,
            link.silence_s(self._pacing.silence_s) * self._stretch.current,
        )
        self.schedule_send = connection.schedule_send
        self._why_lost.clear()
        contact.trouble = f"voter {place.id} leads, but has not answered in time"
        contact.has_leader = True
        contact.states.connected()
        successor = None
        async with renewal.watching(connection.retire):
            try:
                await connection.run(
                    self._ask_follower,
                    partial(is_cut_off, place.host, place.client_port),
                    lambda: self._spares.tend(self._followers()),
                )
                successor = renewal.take() if connection.is_retired else None
            except _LinkLost as lost:
                self._lost(place, str(lost))
                if link.has_ended and not link.is_relayed:
                    # The leader's process has probably ended. The voters then stand for election in
                    # id order (R11), so `_after` should try the next one, not a random one.
                    self._named = 0
        if connection.was_mute:
            self._stretch.double()
        else:
            self._stretch.reset()
        self._pause_s = connection.backoff_s  # do not flood a busy leader again
        self._connection, self.schedule_send = None, self._wake_up
        # A move to another link with the same leader is no outage, so the program sees none.
        if successor is None:
            contact.has_leader = False
            contact.states.suspended()
            self._cut_off = True
        connection.end()
        return connection, successor

    async def _wait_for_work(self) -> bool:
        """Wait for a reason to visit a voter. Returns True if a caller needs the leader or the
        state of the connection, False if it is only time to refresh the list of voters."""
        pacing = self._pacing
        while not (self._has_work() or self._contact.states.watched):
            # No caller waits, so the search is over. The next call must not inherit the long pauses
            # of an outage.
            self._spares.end_search()
            self._pause_s = min(self._pause_s, pacing.pause_s_max)
            # After a lost connection, the voters may be changing, so look soon. The time is random,
            # since all idle clients have lost theirs together.
            idle_s = (
                pacing.random.uniform(0, pacing.look_s) if self._cut_off else pacing.look_idle_s
            )
            with anyio.move_on_after(idle_s) as waited:
                await self._woken()
            if waited.cancelled_caught:
                return False
        return True

    def _has_work(self) -> bool:
        """True if a caller waits for the leader. Drops withdrawn requests. This method replaces the
        queue, so do not call it while a connection uses the queue.
        """
        self._queue = deque(request for request in self._queue if not request.given_up)
        return bool(self._queue) or self._pipeline.busy

    async def _first_status(self, link: _Link, own: Standing) -> Status:
        with anyio.move_on_after(ATTEMPT_S):
            request = StatusRequest(
                self._pipeline.new_id(),
                compares=True,
                certificate_until_s=own.until_s,
                is_certificate_due=own.is_due,
            )
            reply = await link.ask(request)
            if isinstance(reply, Refusal) and reply.reason == RefusalReason.UNAUTHORIZED:
                raise _TurnedAway(reply.detail)  # every role may ask for a status
            if isinstance(reply, Refusal):
                # A follower that refuses the certificate may lack the newest access rules, so
                # normally the leader decides. But if the leader is cut off, this refusal is final:
                # the client would need a relay, and no follower would give it one.
                places = self._topology.places_of(reply.leader)
                if places and await self._is_cut_off(places[0]):
                    raise _TurnedAway(reply.detail)
            if not isinstance(reply, Status):
                why = reply.detail if isinstance(reply, Refusal) else type(reply).__name__
                is_full = isinstance(reply, Refusal) and reply.reason == RefusalReason.BUSY
                raise (VoterFull if is_full else _LinkLost)(f"it refuses to send its status: {why}")
            now = self._contact.answered_at = loop_time()
            if not self._contact.has_leader:  # a spare's status does not confirm the leader
                self._contact.look_at = now + self._pacing.look_s
            self._cut_off = False
            self._topology.update(reply)
            if self._topology.is_replaced(reply):
                raise _LinkLost("it has missed a recovery of the cluster")
            self._contact.fleet.hear(reply)
            self._credentials.learn_grant(reply.grant)
            return reply
        raise _LinkLost("it does not answer")

    def _lost(self, place: VoterEntry, why: str) -> None:
        self._topology.avoid(place, loop_time() + self._pacing.silence_s)
        self._why_lost[place.id] = why
        self._contact.trouble = f"voter {place.id}: {why}"

    def _wake_up(self) -> None:
        self._wake.set()

    async def _woken(self) -> None:
        # The event is replaced only after the wait, so a wake-up before this call is not lost. It
        # may be stale, so each caller checks its condition again.
        await self._wake.wait()
        self._wake = anyio.Event()
