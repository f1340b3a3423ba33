"""Finding and holding a listener's upstream connection in unicast mode (see ``mode``).

``upstream`` decides whom to ask. A listener never follows a node that gets the stream through this
listener. Without an upstream node, a listener relies on catch-up and retries with growing pauses.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.stream.freshness import ListenerFreshness
from trex_paxos.core.stream.turns import turns_ms
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import VOTER_ID_MAX, Follow
from trex_paxos.listeners.source.catchup import why_not_ask
from trex_paxos.listeners.source.feed_renewal import FeedRenewal, leave_unused
from trex_paxos.listeners.source.mode import ModeSelector
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.upstream import Upstream, UpstreamChoice
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import log_event
from trex_paxos.runtime.net.fanout import AskedOtherError, FollowerFeed, open_feed
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.runtime.net.resolver import until_known
from trex_paxos.runtime.portable import clock_ms

SLOW_S: Final = 0.5
"""Seconds without an answer after which the next node is tried in parallel."""
UNFED_S: Final = 5.0
"""Seconds without a voter's heartbeat after which the upstream node is dropped. That node may be
sending other data to keep its followers from receiving the voters."""
LOG: Final = logging.getLogger("trex.listener")


class UnicastSubscriber:
    """The unicast subscription of the listener ``name``, whose id is ``instance``. ``take``
    receives the datagrams, and returns True if all earlier datagrams had been processed. ``moved``
    is called when ``path`` has changed. ``joined`` returns True if the multicast group is joined.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        name: str,
        instance: int,
        voters: Callable[[], Voters],
        take: Callable[[Sequence[bytes]], bool],
        moved: Callable[[], None],
        joined: Callable[[], bool],
        freshness: ListenerFreshness,
        gate: Gate,
    ) -> None:
        self.feed: FollowerFeed | None = None
        """The upstream connection; None if there is none."""
        self.helps = ""
        """The address at which this listener relays the stream; "" if the listener does not
        relay.
        """
        self.crowd = 0
        """The number of listeners that the leader knows."""
        self._joined = joined
        self._freshness = freshness
        self._credentials = credentials
        self._gate = gate
        self._shown = credentials.holder
        """The own certificate with which the last connection was opened."""
        self._identity = Identity(cluster.cluster_id_bytes, incarnation=instance)
        self._follow = Follow(name, instance)
        self._voters = voters
        self._take = take
        self._moved = moved
        self._loop = asyncio.get_running_loop()
        self._mode = ModeSelector(cluster.stream.mode, self._loop.time())
        self._waker = Waker()
        self._choice = UpstreamChoice(instance, random.random)
        self._fed_s = 0.0
        """When the last heartbeat came by unicast."""
        self._trouble = ""
        """Why there is no upstream node."""
        self._logged_way = self.way

    @property
    def way(self) -> str:
        """How the stream is received, and why, as text for users."""
        if not self._mode.unicast:
            lost = self._mode.is_lost(self._loop.time())
            return "catch-up only: no multicast arrives" if lost else "multicast"
        why = [self._mode.why]
        if (feed := self.feed) is not None:  # read once, because other threads ask too
            way = f"unicast through {self._choice.place}"
            if others := len(feed.path) - 1:
                way += f" (listeners on the way from the voter: {others})"
        else:
            way = "multicast" if self._mode.is_unheard and self.has_multicast else "catch-up only"
            why.append(self._trouble or "looking for somebody to follow")
        reasons = "; ".join(filter(None, why))
        return f"{way}: {reasons}" if reasons else way

    @property
    def path(self) -> tuple[int, ...] | None:
        """The nodes between this listener's followers and the voters, starting with this listener.
        None if this listener is not receiving the stream."""
        own = self._follow.instance
        if self.feed is not None:
            return (own, *self.feed.path)
        return (own,) if self.has_multicast else None

    @property
    def has_multicast(self) -> bool:
        """True if multicast is arriving, whichever way is chosen."""
        return self._mode.arrives(self._loop.time())

    @property
    def place(self) -> Upstream:
        """The current or latest upstream node."""
        return self._choice.place

    def heard(self, *, leader: bool) -> None:
        """Record a multicast from a voter. ``leader`` is true if that voter leads or knows of no
        leader. Only then does the multicast count as evidence that the stream arrives."""
        self._mode.heard(self._loop.time(), leader=leader)
        if not self._mode.unicast:
            self._waker.postpone(self._mode.lost_s)
        elif self.feed is None and not self._is_unicast():
            self._waker.wake()

    def expect_pause(self, pause_s: float) -> None:
        """Record the pause that the leader has announced between its heartbeats."""
        self._mode.pause_s = pause_s

    def unheard(self) -> None:
        """Record that the leader does not hear this listener's multicast."""
        self._mode.unheard(self._loop.time())
        self._waker.wake()

    def fed(self) -> None:
        """Record a voter's heartbeat that came by unicast."""
        self._fed_s = self._loop.time()

    def relay_at(self, address: str) -> None:
        """Record the new address of this listener's relay. An upstream node learns that address
        only at the start of a connection, so the present connection is ended."""
        self.helps = address
        if self.feed is not None:
            self.feed.leave()

    def leave(self) -> None:
        """Close the upstream connection. Data sent before still arrives."""
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.leave()

    async def run(self, revoked: Revoked) -> None:
        """Hold an upstream connection whenever unicast is chosen, until cancelled. After
        cancellation the connection stays open until :meth:`leave`."""
        # A search that waits for the name server would take the archives for overloaded.
        hosts = [voter.host for voter in self._voters().cluster.voters]
        await until_known(hosts, spare=len(hosts) - 1)
        while True:
            if not self._is_unicast():
                self._choice.rest()
                await self._waker.wait(self._mode.lost_s)
            elif (feed := await self._find_upstream(revoked)) and await self._receive(
                feed, revoked
            ):
                self._choice.rest()
            elif self._mode.unicast:
                self._announce_way()
                await self._waker.wait(self._choice.again_s(self._loop.time()))

    def _is_unicast(self) -> bool:
        """Update the choice of mode, and return True if unicast is chosen."""
        before = self._mode.unicast
        self._mode.look(self._loop.time(), joined=self._joined(), fed=self.feed is not None)
        if before and not self._mode.unicast:
            self._announce_way()
        return self._mode.unicast

    def _announce_way(self) -> None:
        """Send the current path to followers, and log a change of ``way``."""
        self._moved()
        if self.way != self._logged_way:
            self._logged_way = self.way
            level = logging.WARNING if self._mode.is_unheard else logging.INFO
            log_event(LOG, level, "listener.stream.changed", {"way": self._logged_way})

    async def _receive(self, feed: FollowerFeed, revoked: Revoked) -> bool:
        """Receive from ``feed`` for as long as unicast is chosen and the feed works, then close the
        feed. Returns True if the feed delivered a voter's heartbeat."""
        self.feed = feed
        self._trouble = ""
        self._announce_way()
        self._fed_s = since_s = self._loop.time()
        self._freshness.feed_opened(clock_ms())
        renewal = FeedRenewal(feed, self._shown, self._credentials, self._gate)
        connect = partial(self._ask, self.place, revoked)
        try:
            while self._is_unicast() and not self._choice.is_bad(feed.path):
                path = feed.path
                feed = self.feed = renewal.current(connect)
                datagrams = await feed.receive()
                if self._take(datagrams) and self._loop.time() - self._fed_s > UNFED_S:
                    raise ConnectionError("it brings no heartbeats of voters")
                if self._freshness.must_leave_feed:
                    self._choice.prefer(self._freshness.polled_voter)
                    raise ConnectionError("it is not in touch with a majority of the voters")
                if feed.path != path:
                    self._announce_way()
        except ConnectionError as error:
            self._trouble = f"{self.place}: {error}"
        finally:
            renewal.close()
        self.feed = None
        await feed.aclose()
        return self._fed_s > since_s

    async def _find_upstream(self, revoked: Revoked) -> FollowerFeed | None:
        """Find a node that forwards the stream, and return the open feed from it; None if all that
        were tried refuse or fail. While a node is slow to answer, the next node is tried in
        parallel."""
        choice, voters = self._choice, self._voters()
        archives = [Upstream(each, *at) for each in voters.ids for at in voters.archives(each)]
        choice.begin(archives, self._loop.time(), turns_ms(self.crowd, len(voters.ids)) / 1000)
        asked: dict[asyncio.Task[FollowerFeed | ConnectionError], Upstream] = {}
        troubles = []
        try:
            while asked or choice.has_next:
                if choice.has_next:
                    place = choice.take()
                    asked[self._loop.create_task(self._ask(place, revoked))] = place
                timeout_s = SLOW_S if choice.has_next else None
                done, _ = await asyncio.wait(
                    asked, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    place, answer = asked.pop(task), task.result()
                    if isinstance(answer, FollowerFeed):
                        choice.found(place)
                        return answer
                    troubles.append(f"{place}: {answer}")
                    named = answer.addresses if isinstance(answer, AskedOtherError) else ()
                    choice.refused(place, named)
        finally:
            for task in asked:
                task.add_done_callback(leave_unused)
                task.cancel()
        of_others = "; ".join(troubles[: len(self._voters().ids)])
        self._trouble = self._credentials.why_invalid() or of_others
        return None

    async def _ask(self, place: Upstream, revoked: Revoked) -> FollowerFeed | ConnectionError:
        """Try to follow ``place``. Returns the feed or the error."""
        check = partial(why_not_ask, place.voter or VOTER_ID_MAX + 1, revoked)
        trust = self._credentials if place.voter else self._gate
        self._shown = self._credentials.holder
        follow = replace(self._follow, has_rules=bool(self._gate.rules.rules))
        if self._shown.is_outside:
            follow = replace(follow, outside_helps=self.helps)
        else:
            follow = replace(follow, helps=self.helps)
        try:
            return await open_feed(place.host, place.port, trust, check, self._identity, follow)
        except ConnectionError as error:
            return error
