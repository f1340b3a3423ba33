"""Finding the leader, and keeping a connection open for a driver's commands and requests.

After connecting, the driver asks the voter for its status. A voter that does not lead names the
leader, and the driver goes there. The driver tries the next voter when a connection is refused or
lost. For ``silence_s`` the driver ignores hints that point to a voter that was just lost.
Connections to voters that do not lead stay open until the search ends, so a search of any length
costs each voter one handshake. If the leader is lost but a follower hears it, the driver also tries
to reach the leader through that follower (``relayed``).

Once the program has read the state of the connection, the driver stays with the leader even while
there is nothing to send, and checks every ``look_s`` that this voter still leads. Otherwise an idle
client costs the voters nothing.

The driver also asks for a status periodically, and after a connection has ended. So the driver
keeps track of the voters even if all of them are replaced one after the other.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import anyio
import msgspec

from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.wire.messages import Refusal, RefusalReason, Status, StatusRequest
from trex_paxos.runtime.aio.forks import why_not_here
from trex_paxos.runtime.certificate_expiry import own_standing
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.net.reachability import is_cut_off
from trex_paxos.runtime.net.resolver import prefetch
from trex_paxos.voters.driver.connection import _Link, _link_to, _LinkLost, _TurnedAway
from trex_paxos.voters.driver.contact import Contact
from trex_paxos.voters.driver.deadlines import Pacing, loop_time
from trex_paxos.voters.driver.dialer import Attempt, Dialer
from trex_paxos.voters.driver.leader_connection import LeaderConnection, PendingRequest
from trex_paxos.voters.driver.pipeline import Pipeline
from trex_paxos.voters.driver.relayed import NoRelay, link_through
from trex_paxos.voters.driver.renewal import Renewal
from trex_paxos.voters.driver.topology import Mismatch, Topology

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


class Dispatcher:
    """Delivers the commands of ``pipeline``, and other requests, to whichever voter leads.

    :meth:`run` is the dispatcher's task. Call ``schedule_send`` after changing the pipeline.
    ``end_waits`` wakes the callers of all commands.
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
        self._followers: dict[VoterEntry, _Link] = {}
        """The open connections of the current search, to voters that did not lead."""
        self._why_lost: dict[int, str] = {}
        """Why the driver last gave up on each voter, since a leader was last found."""
        self._named = 0
        """The leader according to the last status of a search, until that leader is lost."""
        self._carrier = 0
        """The follower that has relayed the last connection to a leader. It may have died."""
        self._knock_at = self._knock_pause_s = 0.0
        """When to consider a relay again, after the leader has turned out to be only busy."""
        self._pause_s = pacing.pause_s_min
        """The next pause of the search."""
        self._wake = anyio.Event()
        self._cut_off = False
        """True if the last connection has ended, and no voter has been asked since."""
        self._stretch = 1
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
        leaders, until it is answered or :meth:`withdraw` is called."""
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
        in_flight = self._connection.in_flight() if self._connection is not None else ()
        for request in (*self._queue, *in_flight):
            request.done.set()

    async def greet(self, place: VoterEntry, *, reports: bool = False) -> tuple[_Link, Status]:
        """A connection to the voter at ``place``, which the caller must close, and the voter's
        status. ``reports`` promises that the connection will report a renewed certificate. Raises
        ``_LinkLost`` if the voter cannot be reached."""
        cluster_id, began = self._topology.cluster.cluster_id_bytes, loop_time()
        link = await _link_to(place, cluster_id, self._credentials, ATTEMPT_S)
        return await self._greeted(link, began, reports=reports)

    async def _greeted(self, link: _Link, began: float, *, reports: bool) -> tuple[_Link, Status]:
        connected = loop_time()
        status = await self._status_or_close(link, reports=reports)
        # Connecting and getting the status each take a round trip or more, and a single pause
        # stretches only one of the two.
        link.round_trip_s = min(connected - began, loop_time() - connected)
        self._contact.round_trip_s = link.round_trip_s
        return link, status

    async def _greet_again(self, place: VoterEntry) -> tuple[_Link, Status]:
        """A connection to the voter at ``place``, and the voter's status. Reuses the connection
        that the search for the leader has left open, if there is one."""
        if (link := self._followers.pop(place, None)) is not None:
            with suppress(_LinkLost):  # the voter may have been restarted
                return link, await self._status_or_close(link, reports=True)
        return await self.greet(place, reports=True)

    async def _greet_through(self, follower: VoterEntry, place: VoterEntry) -> tuple[_Link, Status]:
        """As :meth:`greet`, for the leader at ``place``, through the voter at ``follower``. Raises
        :class:`NoRelay` if the leader is not cut off, or the follower does not relay."""
        if not await is_cut_off(place.host, place.client_port):
            self._knock_pause_s = min(2 * self._knock_pause_s or 1.0, KNOCK_AGAIN_S_MAX)
            self._knock_at = loop_time() + self._pacing.jittered(self._knock_pause_s)
            raise NoRelay("the leader can be reached")
        try:
            outer, _ = await self._greet_again(follower)
        except _LinkLost as lost:
            raise NoRelay(str(lost)) from lost
        cluster_id, began = self._topology.cluster.cluster_id_bytes, loop_time()
        try:
            link = await link_through(outer, place, cluster_id, self._credentials)
        except NoRelay:
            if self._followers.setdefault(follower, outer) is not outer:
                outer.close()
            raise
        return await self._greeted(link, began, reports=True)

    async def _try_relay(self, dialer: Dialer, follower: VoterEntry, status: Status) -> None:
        """Begin an attempt through ``follower``, if it hears a leader that this client has lost."""
        places = self._topology.places_of(status.leader)
        is_due = status.leader in self._why_lost and loop_time() >= self._knock_at
        if status.offers_relay and is_due and places:
            dialer.relay(places[0], partial(self._greet_through, follower))
            await dialer.pause(self._pacing.silence_s)  # each other voter would cost a handshake

    def _after(self, place: VoterEntry) -> VoterEntry:
        """The place to try after ``place``. When the leader has just been lost, it is a random
        one, so that the clients of a leader that is cut off spread over its followers. From there
        the search goes round, so that it misses no voter."""
        others = [
            each for each in self._topology.places if each.id not in (place.id, self._carrier)
        ]
        is_leader = place.id == self._named and len(self._topology.places_of(place.id)) == 1
        if is_leader and others:
            self._named = 0
            return self._pacing.random.choice(others)
        return self._topology.after(place)

    async def _status_or_close(self, link: _Link, *, reports: bool) -> Status:
        try:
            own = own_standing(self._credentials) if reports else Standing()
            return await self._first_status(link, own)
        except BaseException:
            link.close()
            raise

    def _keep(self, attempt: Attempt, link: _Link) -> None:
        if not link.is_relayed:
            attempt.is_kept = self._followers.setdefault(attempt.place, link) is link

    def _end_search(self) -> None:
        while self._followers:
            self._followers.popitem()[1].close()

    async def run(self) -> None:
        """Visit one voter after another until cancelled. Returns only in a forked process."""
        try:
            async with anyio.create_task_group() as group:
                await self._visit(Dialer(group, self._greet_again, self._pacing.silence_s))
                group.cancel_scope.cancel()
        finally:
            if not why_not_here("client", self._contact.process):
                self._end_search()

    async def _visit(self, dialer: Dialer) -> None:
        pacing, topology, contact = self._pacing, self._topology, self._contact
        place = pacing.random.choice(topology.places)
        rest_s, hints = REST_S_MIN, 0
        while True:
            wanted = await self._wait_for_work()
            if why_not_here("client", contact.process):
                return
            prefetch(each.host for each in topology.places)
            attempt = await dialer.dial(place)
            place, voter, hint = attempt.place, attempt.place.id, 0
            try:
                with attempt as (link, status):
                    if status.role == "leader" or status.leader not in self._why_lost:
                        self._named = status.leader
                    if status.role == "leader":
                        self._knock_at = self._knock_pause_s = 0.0
                        dialer.cancel()
                        self._end_search()
                        self._pause_s, rest_s, hints = pacing.pause_s_min, REST_S_MIN, 0
                        self.leader, self._carrier = voter, status.relayed_by
                        self.connections += 1
                        if wanted:
                            hint = await self._serve(link, place, topology.mismatch(status))
                    else:
                        hint = status.leader
                        self._keep(attempt, link)
                        self._note_follower(voter, status)
                        await self._try_relay(dialer, place, status)
            except _TurnedAway as refusal:
                self._lost(place, str(refusal))
                contact.turned_away = (loop_time(), str(refusal))
                self._end_waits()
                self.close()
            except _LinkLost as lost:
                self._lost(place, str(lost))
            named = topology.usable_place(hint, loop_time()) if hint not in (0, voter) else None
            hints = hints + 1 if named else 0
            place = named or self._after(place)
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
        await dialer.pause(pacing.jittered(self._pause_s))
        self._pause_s = pacing.grown(self._pause_s, 1.5)
        if not self._contact.states.watched or self._has_work():
            return rest_s
        with anyio.move_on_after(pacing.jittered(rest_s)):
            while not self._has_work():
                await self._woken()
        return min(pacing.look_s / len(self._topology.places), rest_s * 1.5)

    async def _serve(self, link: _Link, place: VoterEntry, mismatch: Mismatch | None) -> int:
        """Work with the leader until that voter stops leading or is lost. Returns the next leader
        that the voter names, or 0. If this call is cancelled, :meth:`close` ends what is in flight.
        ``mismatch`` is set if the leader runs another state machine than this client needs:
        requests for that machine are then refused.
        """
        try:
            while True:
                renewal = Renewal(link, place, self._credentials, self._greet_again)
                hint, successor = await self._serve_on(link, place, mismatch, renewal)
                if successor is None:
                    return hint
                link.close()
                link = successor
        finally:
            link.close()

    async def _serve_on(
        self, link: _Link, place: VoterEntry, mismatch: Mismatch | None, renewal: Renewal
    ) -> tuple[int, _Link | None]:
        """:meth:`_serve` on one connection. Also returns the connection that takes over after a
        ``renewal`` of the certificate or a relay, if that is why this one has ended."""
        contact = self._contact
        silence_s = link.silence_s(self._pacing.silence_s) * self._stretch
        pacing = msgspec.structs.replace(self._pacing, silence_s=silence_s)
        connection = self._connection = LeaderConnection(
            link,
            place.id,
            self._pipeline,
            self._queue,
            self._topology,
            contact,
            pacing,
            mismatch,
            self._credentials,
        )
        self.schedule_send = connection.schedule_send
        self._why_lost.clear()
        contact.trouble = f"voter {place.id} leads, but has not answered in time"
        contact.has_leader = True
        contact.states.connected()
        successor = None
        async with renewal.watching(connection.retire):
            try:
                hint = await connection.run()
                successor = renewal.take() if connection.is_retired else None
            except _LinkLost as lost:
                self._lost(place, str(lost))
                hint = 0
                if link.has_ended and not link.is_relayed:
                    self._named = 0  # its process has probably ended, so the next voter leads (R11)
        self._stretch = min(2 * self._stretch, STRETCH_MAX) if connection.was_mute else 1
        self._pause_s = connection.backoff_s  # do not flood a busy leader again
        self._connection, self.schedule_send = None, self._wake_up
        if successor is None:
            contact.has_leader = False
            contact.states.suspended()
            self._cut_off = True
        connection.end()
        return hint, successor

    async def _wait_for_work(self) -> bool:
        """Wait for a reason to visit a voter. Returns True if a caller needs the leader or the
        state of the connection, False if it is only time to refresh the list of voters."""
        pacing = self._pacing
        while not (self._has_work() or self._contact.states.watched):
            self._end_search()
            self._pause_s = min(self._pause_s, pacing.pause_s_max)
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
            if not isinstance(reply, Status):
                why = reply.detail if isinstance(reply, Refusal) else type(reply).__name__
                raise _LinkLost(f"it refuses to send its status: {why}")
            now = self._contact.answered_at = loop_time()
            self._contact.look_at = now + self._pacing.look_s
            self._cut_off = False
            self._topology.update(reply)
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
        await self._wake.wait()
        self._wake = anyio.Event()
