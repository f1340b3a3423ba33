"""Keeps standby connections, called *spares*, to the voters that are not the leader.

Every driver keeps them while it is searching for the leader. In a fleet (256 or more clients of one
voter), a client that renews leases keeps a connection to every voter at all times, so that it needs
no TLS handshake with a new leader (FL2 in ``fleet``).

An idle connection can die unnoticed: a firewall may forget it, or a proxy may lose its connection
to the voter. So when a request is sent on a spare, the spare is monitored until the voter responds.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

import anyio
from anyio.abc import TaskGroup

from trex_paxos.client.driver.connection import NotTrusted, VoterFull, _Link, _LinkLost, _TurnedAway
from trex_paxos.client.driver.deadlines import loop_time
from trex_paxos.client.driver.dialer import Greet
from trex_paxos.client.driver.fleet import Fleet
from trex_paxos.client.driver.own_certificate import look_at
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.progress import Outflow
from trex_paxos.runtime.net.reachability import is_cut_off

TEND_S: Final = 4.0
"""The longest time between two looks for missing spares. It does not grow while a voter is down.
The spares must come together after its restart, or `trex status` would see no queue there, and let
the next voter stop too early (FL8)."""
REFUSED_S_MAX: Final = 128.0
"""The longest pause after a voter has refused a spare. Each refusal has cost it a handshake."""
KNOCK_AFTER_S: Final = 5.0
"""When to check whether a spare that is still not open waits in the voter's queue."""
ACKNOWLEDGED_S: Final = 0.3
"""The time in which a kernel acknowledges a request, even if its voter is busy."""
ANSWERED_S: Final = 1.0
"""The time in which a voter answers, unless other clients keep it busy."""


@dataclass(slots=True)
class _Opening:
    scope: anyio.CancelScope = field(default_factory=anyio.CancelScope)
    ended: anyio.Event = field(default_factory=anyio.Event)


class Spares:
    """At most one idle, direct connection for each place.

    A connection is either here or with its one user, who has it from :meth:`take`. So no two tasks
    read from it. It may still get late replies, which match no id of its next user."""

    group: TaskGroup
    """Runs the openings. The dispatcher sets it when it starts."""

    def __init__(
        self,
        fleet: Fleet,
        credentials: Credentials,
        greet: Greet,
        jittered: Callable[[float], float],
    ) -> None:
        self._fleet = fleet
        self._credentials = credentials
        self._greet = greet
        self._jittered = jittered
        self._links: dict[VoterEntry, _Link] = {}
        self._openings: dict[VoterEntry, _Opening] = {}
        self._refused: dict[VoterEntry, tuple[Doubling[float], float]] = {}
        """For each voter that has refused the last spare: the pause, and when it ends."""
        self._tend_at = 0.0

    def has(self, place: VoterEntry) -> bool:
        """True if there is a spare for ``place``, and it is not known to have ended."""
        return place in self._links and not self._links[place].has_ended

    def is_usable(self, link: _Link) -> bool:
        """True if ``link`` may be used again. One that has shown an earlier certificate would keep
        that certificate's rights, and the doctor's warning that it is due."""
        return link.is_writable and not link.is_relayed and link.shown == self._credentials.holder

    async def take(self, place: VoterEntry) -> _Link | None:
        """Remove and return the spare for ``place``, if there is one. Waits for one that is being
        opened, since that already has a place in the voter's queue."""
        if opening := self._openings.get(place):
            await opening.ended.wait()
        if (link := self._links.pop(place, None)) is not None:
            # Load a renewed certificate first, so that `is_usable` compares with the newest.
            look_at(self._credentials)
            if self.is_usable(link):
                return link
            link.close()
        return None

    def close_if_dead(self, place: VoterEntry, link: _Link) -> None:
        """Watch ``link``, which is about to carry a request, until its voter answers (FL2). That
        goes on if the user gives up and returns the link, so that the next need not begin again."""
        if not self._fleet.is_large:
            return
        # TCP's pauses count from the first request that is unanswered, and a later one waits behind
        # it. By the later one's time, a break would make the spare look dead.
        if link.heard_at >= link.asked_at:
            link.asked_at = loop_time()
        self.group.start_soon(self._watch, place, link, link.asked_at)

    async def _watch(self, place: VoterEntry, link: _Link, since: float) -> None:
        is_reached = False
        await anyio.sleep(ACKNOWLEDGED_S)
        while link.heard_at < since and not link.has_ended:
            # Not `link.outflow`: each look at that one ends a measurement of its other users.
            if not Outflow(link.transport).waiting_bytes:
                # A busy voter's kernel has the request, or else a proxy.
                is_late = loop_time() - since > link.silence_s(ANSWERED_S)
                if is_late and not self._fleet.explains_silence(since):
                    link.close()
                await anyio.sleep(ACKNOWLEDGED_S)
            elif is_reached:
                link.close()
                return
            elif await is_cut_off(place.host, place.client_port):
                # The spare's next use tries again. If a fleet kept trying in a break, its
                # connections would all arrive at the end, just when the renewals are urgent.
                return
            else:
                is_reached = True
                # A break may have just ended, and must not cost a fleet its spares. So wait until
                # TCP has repeated the request, which it does after twice the time so far.
                await anyio.sleep(loop_time() - since + ACKNOWLEDGED_S)

    def put(self, place: VoterEntry, link: _Link) -> None:
        """Keep ``link`` at least until the search ends, or close it if it is of no use."""
        if self.is_usable(link) and not self.has(place):
            self._links[place] = link
        else:
            link.close()

    def release(self, place: VoterEntry, link: _Link) -> None:
        """Take ``link``, which no search needs. It stays open only by FL2."""
        if self._fleet.keeps_spares:
            self.put(place, link)
        else:
            link.close()

    def end_search(self) -> None:
        """Close all connections, unless FL2 keeps them."""
        if not self._fleet.keeps_spares:
            self.close()

    def close(self) -> None:
        """Close all connections, also those that are being opened."""
        for opening in self._openings.values():
            opening.scope.cancel()
        while self._links:
            self._links.popitem()[1].close()

    def tend(self, followers: Collection[VoterEntry]) -> None:
        """Open the missing spares, and close the useless ones. Call this often while the leader
        answers. Meanwhile no search runs, whose connections this would close."""
        now = loop_time()
        if not self._fleet.wants_spares:
            self.end_search()
            return
        if now < self._tend_at:
            return
        self._tend_at = now + self._jittered(TEND_S)
        for place, link in list(self._links.items()):
            if place not in followers or not self.is_usable(link) or _is_stuck(link):
                self._note_end(place, is_refused=link.has_refusal)
                self._links.pop(place).close()
        for place in followers:
            self.open(place)

    def open(self, place: VoterEntry) -> None:
        """Begin to open a spare for ``place``, unless there is one or the voter wants none."""
        _, again_at = self._refused.get(place, (None, 0.0))
        if not self.has(place) and place not in self._openings and loop_time() >= again_at:
            self._openings[place] = _Opening()
            self.group.start_soon(self._open, place)

    async def _open(self, place: VoterEntry) -> None:
        scope = self._openings[place].scope
        try:
            with scope:
                async with anyio.create_task_group() as group:
                    group.start_soon(_cancel_if_cut_off, place, scope)
                    await self._connect(place)
                    # The attempt is over. Without this, the group would wait for the check above.
                    scope.cancel()
        finally:
            self._openings.pop(place).ended.set()

    async def _connect(self, place: VoterEntry) -> None:
        try:
            link, _ = await self._greet(place)
        except _LinkLost as lost:
            # These failures cost the voter a handshake, and will probably recur. A voter that is
            # only down gets no longer pause (see TEND_S).
            is_distrusted = isinstance(lost.__cause__, ssl.SSLCertVerificationError)
            is_refused = isinstance(lost, NotTrusted | _TurnedAway | VoterFull)
            self._note_end(place, is_refused=is_refused or is_distrusted)
        else:
            self.put(place, link)

    def _note_end(self, place: VoterEntry, *, is_refused: bool) -> None:
        """Back off from a voter that refuses spares. A full voter greets a spare and closes it
        later, so a greeting does not reset the pause. Only an end without a refusal does."""
        pause, _ = self._refused.pop(place, (Doubling(TEND_S, REFUSED_S_MAX), 0.0))
        if is_refused:
            pause.double()
            self._refused[place] = pause, loop_time() + self._jittered(pause.current)


def _is_stuck(link: _Link) -> bool:
    """True if bytes have waited since the last look. TCP repeats them ever more seldom, so this
    spare would stay silent for many seconds after its voter's return."""
    waited_bytes = link.outflow.waiting_bytes
    return link.outflow.look() < waited_bytes


async def _cancel_if_cut_off(place: VoterEntry, opening: anyio.CancelScope) -> None:
    """End an opening whose voter's machine is off. TCP repeats its first packet ever more seldom,
    so this attempt would reach the voter up to half a minute after its return."""
    await anyio.sleep(KNOCK_AFTER_S)
    if await is_cut_off(place.host, place.client_port):
        opening.cancel()
