"""Choosing and holding a listener's upstream connection in unicast mode (see ``mode``).

The listener tries the voters' archives, starting with one that differs between listeners. Then it
tries the listeners that full nodes suggest. It never follows a node that gets the stream through
this listener. While it has no upstream node, it relies on catch-up and retries with growing pauses.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.stream.roster import helper_address
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import VOTER_ID_MAX, Follow
from trex_paxos.listeners.source.catchup import why_not_ask
from trex_paxos.listeners.source.mode import ModeSelector
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.aio.waker import Waker
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.logs import log_event
from trex_paxos.runtime.net.fanout import AskedOtherError, FollowerFeed, open_feed

ASKED_MAX: Final = 16
"""Maximum number of voters and listeners tried before a pause."""
SLOW_S: Final = 0.5
"""Seconds without an answer after which the next node is tried in parallel."""
PATH_MAX: Final = 8
"""Maximum number of voters and listeners on the stream's path to this listener."""
UNFED_S: Final = 5.0
"""Seconds without a voter's heartbeat after which the upstream node is dropped. It may be sending
other data to keep its followers from receiving the voters."""
PAUSE_S: Final = 0.5
"""Seconds of the first pause after no upstream node was found; it doubles up to PAUSE_S_MAX. Each
pause is multiplied by a random factor from 0.5 to 1.5."""
PAUSE_S_MAX: Final = 30.0
LOG: Final = logging.getLogger("trex.listener")


class _Upstream(NamedTuple):
    """A node to follow: the archive of ``voter``, or a listener if ``voter`` is 0."""

    voter: int
    host: str
    port: int

    def __str__(self) -> str:
        return (
            f"voter {self.voter}"
            if self.voter
            else f"listener at {with_port(self.host, self.port)}"
        )


def _suggested(answer: ConnectionError) -> set[_Upstream]:
    """The listeners that a refusal suggests instead."""
    found = answer.addresses if isinstance(answer, AskedOtherError) else ()
    return {_Upstream(0, *place) for place in map(helper_address, found) if place is not None}


def _leave(asked: asyncio.Task[FollowerFeed | ConnectionError]) -> None:
    """Close a feed that lost the race to another."""
    if not asked.cancelled() and isinstance(answer := asked.result(), FollowerFeed):
        answer.leave()


class UnicastSubscriber:
    """The unicast subscription of the listener ``name``, whose id is ``instance``. ``take``
    receives the datagrams, and returns whether all earlier ones had been processed. ``moved`` is
    called when ``path`` has changed.
    ``joined`` returns whether the multicast group is joined."""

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
    ) -> None:
        self.feed: FollowerFeed | None = None
        """The upstream connection; None if there is none."""
        self._joined = joined
        self._credentials = credentials
        self._identity = Identity(cluster.cluster_id_bytes, incarnation=instance)
        self._follow = Follow(name, instance)
        self._voters = voters
        self._take = take
        self._moved = moved
        self._loop = asyncio.get_running_loop()
        self._mode = ModeSelector(cluster.stream.mode, self._loop.time())
        self._waker = Waker()
        self._place = _Upstream(0, "", 0)
        """The current or latest upstream node."""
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
        if self.feed is not None:
            way = f"unicast through {self._place}"
            if others := len(self.feed.path) - 1:
                way += f" (listeners on the way from the voter: {others})"
        else:
            way = "catch-up only"
            why.append(self._trouble or "looking for somebody to follow")
        reasons = "; ".join(filter(None, why))
        return f"{way}: {reasons}" if reasons else way

    @property
    def path(self) -> tuple[int, ...] | None:
        """The nodes between this listener's followers and the voters, starting with this listener.
        None if it is not receiving the stream."""
        own = self._follow.instance
        if self.feed is not None:
            return (own, *self.feed.path)
        return (own,) if self._mode.arrives(self._loop.time()) else None

    def heard(self, *, leader: bool) -> None:
        """Record a multicast from a voter; see :meth:`ModeSelector.heard`."""
        self._mode.heard(self._loop.time(), leader=leader)
        if self._mode.unicast and self.feed is None and not self._is_unicast():
            self._waker.wake()

    def fed(self) -> None:
        """Record a voter's heartbeat that came by unicast."""
        self._fed_s = self._loop.time()

    def leave(self) -> None:
        """Close the upstream connection. Data sent before still arrives."""
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.leave()

    async def run(self, revoked: Revoked) -> None:
        """Hold an upstream connection whenever unicast is chosen, until cancelled. After
        cancellation the connection stays open until :meth:`leave`."""
        pause_s = PAUSE_S
        while True:
            if not self._is_unicast():
                await self._waker.wait(self._mode.lost_s)
            elif (feed := await self._find_upstream(revoked)) and await self._receive(feed):
                pause_s = PAUSE_S
            elif self._mode.unicast:
                self._announce_way()
                pause = pause_s * random.uniform(0.5, 1.5)  # noqa: S311 - spreads questions
                await self._waker.wait(self._loop.time() + pause)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _is_unicast(self) -> bool:
        """Update the choice of mode, and return whether it is unicast."""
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
            log_event(LOG, logging.INFO, "listener.stream.changed", {"way": self._logged_way})

    async def _receive(self, feed: FollowerFeed) -> bool:
        """Receive from ``feed`` for as long as unicast is chosen. Returns whether it delivered a
        voter's heartbeat."""
        self.feed = feed
        self._trouble = ""
        self._announce_way()
        self._fed_s = since_s = self._loop.time()
        try:
            while self._is_unicast() and not self._has_bad_path(feed):
                path = feed.path
                datagrams = await feed.receive()
                if self._take(datagrams) and self._loop.time() - self._fed_s > UNFED_S:
                    raise ConnectionError("it brings no heartbeats of voters")
                if feed.path != path:
                    self._announce_way()
        except ConnectionError as error:
            self._trouble = f"{self._place}: {error}"
        self.feed = None
        await feed.aclose()
        return self._fed_s > since_s

    def _has_bad_path(self, feed: FollowerFeed) -> bool:
        return self._follow.instance in feed.path or len(feed.path) > PATH_MAX

    async def _find_upstream(self, revoked: Revoked) -> FollowerFeed | None:
        """Find an upstream node; None if all that were tried refuse or fail. While one is slow to
        answer, the next is tried in parallel."""
        places = deque(self._archives())
        known = set(places)
        left = ASKED_MAX
        asked: dict[asyncio.Task[FollowerFeed | ConnectionError], _Upstream] = {}
        troubles = []
        try:
            while asked or (places and left):
                if places and left:
                    left -= 1
                    place = places.popleft()
                    asked[self._loop.create_task(self._ask(place, revoked))] = place
                timeout_s = SLOW_S if places and left else None
                done, _ = await asyncio.wait(
                    asked, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    place, answer = asked.pop(task), task.result()
                    if isinstance(answer, FollowerFeed):
                        self._place = place
                        return answer
                    troubles.append(f"{place}: {answer}")
                    places.extend(others := _suggested(answer) - known)
                    known |= others
        finally:
            for task in asked:
                task.add_done_callback(_leave)
                task.cancel()
        self._trouble = "; ".join(troubles[: len(self._voters().ids)])
        return None

    async def _ask(self, place: _Upstream, revoked: Revoked) -> FollowerFeed | ConnectionError:
        """Try to follow ``place``. Returns the feed or the error."""
        check = partial(why_not_ask, place.voter or VOTER_ID_MAX + 1, revoked)
        context, own = self._credentials.client, self._identity
        try:
            return await open_feed(place.host, place.port, context, check, own, self._follow)
        except ConnectionError as error:
            return error

    def _archives(self) -> list[_Upstream]:
        """The voters' archives, in an order that differs between listeners. The latest upstream
        node comes last, because it has just failed."""
        voters = self._voters()
        at = self._follow.instance % max(1, len(voters.ids))
        ids = voters.ids[at:] + voters.ids[:at]
        places = [_Upstream(voter, *place) for voter in ids for place in voters.archives(voter)]
        return sorted(places, key=lambda place: place == self._place)
