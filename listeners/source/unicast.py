"""Whom a listener follows while the stream comes by unicast (``mode`` says when that is).

It asks the archives of voters, each listener another one first, then the listeners that they name:
whoever has no room for it. Nobody follows who gets the stream through this listener itself. While
nobody can be followed, the listener lives by catch-up, and tries again after a growing pause.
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
"""Most voters and listeners that are asked before a pause."""
SLOW_S: Final = 0.5
"""Who has not answered after so many seconds may be dead: the next one is asked, too."""
PATH_MAX: Final = 8
"""Most voters and listeners that the stream passes on its way here."""
UNFED_S: Final = 5.0
"""Who brings no heartbeat of any voter for so many seconds is not followed any longer: it may send
something else, to keep others from hearing them."""
PAUSE_S: Final = 0.5
"""First pause after nobody could be followed, in seconds; it doubles up to PAUSE_S_MAX. Each is
drawn from half to one and a half times that."""
PAUSE_S_MAX: Final = 30.0
LOG: Final = logging.getLogger("trex.listener")


class _Upstream(NamedTuple):
    """Where to ask: the archive of ``voter``, or (0) a listener."""

    voter: int
    host: str
    port: int

    def __str__(self) -> str:
        return (
            f"voter {self.voter}"
            if self.voter
            else f"listener at {with_port(self.host, self.port)}"
        )


def _named(answer: ConnectionError) -> set[_Upstream]:
    """The listeners that are to be asked instead."""
    found = answer.addresses if isinstance(answer, AskedOtherError) else ()
    return {_Upstream(0, *place) for place in map(helper_address, found) if place is not None}


def _leave(asked: asyncio.Task[FollowerFeed | ConnectionError]) -> None:
    """Somebody else was quicker."""
    if not asked.cancelled() and isinstance(answer := asked.result(), FollowerFeed):
        answer.leave()


class UnicastSubscriber:
    """The way of the stream to listener ``name``, known to others as ``instance``. ``take`` is
    given the datagrams that come by unicast, and says whether all that came before was looked at.
    ``moved`` is called when ``path`` has changed."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        name: str,
        instance: int,
        voters: Callable[[], Voters],
        take: Callable[[Sequence[bytes]], bool],
        moved: Callable[[], None],
    ) -> None:
        self.feed: FollowerFeed | None = None
        """Where the stream comes from now, if it is unicast."""
        self.joined = True
        """Whether the multicast group is joined."""
        self._credentials = credentials
        self._identity = Identity(cluster.cluster_id_bytes, incarnation=instance)
        self._follow = Follow(name, instance)
        self._voters = voters
        self._take = take
        self._moved = moved
        self._loop = asyncio.get_running_loop()
        self._choice = ModeSelector(cluster.stream.mode, self._loop.time())
        self._waker = Waker()
        self._place = _Upstream(0, "", 0)
        """Who is followed, or was last."""
        self._fed_s = 0.0
        """When the last heartbeat came by unicast."""
        self._trouble = ""
        """Why nobody can be followed."""
        self._said = self.way

    @property
    def way(self) -> str:
        """How the stream comes, and why so; for people."""
        if not self._choice.unicast:
            lost = self._choice.is_lost(self._loop.time())
            return "catch-up only: no multicast arrives" if lost else "multicast"
        why = [self._choice.why]
        if self.feed is not None:
            way = f"unicast through {self._place}"
            if others := len(self.feed.path) - 1:
                way += f" (listeners on the way from the voter: {others})"
        else:
            way = "catch-up only"
            why.append(self._trouble or "looking for somebody to follow")
        words = "; ".join(filter(None, why))
        return f"{way}: {words}" if words else way

    @property
    def path(self) -> tuple[int, ...] | None:
        """Who stands between the voters and those that follow this listener, itself first. None: it
        gets no stream now."""
        own = self._follow.instance
        if self.feed is not None:
            return (own, *self.feed.path)
        return (own,) if self._choice.arrives(self._loop.time()) else None

    def heard(self, *, leader: bool) -> None:
        """A voter was heard by multicast, as :meth:`ModeSelector.heard` has it."""
        self._choice.heard(self._loop.time(), leader=leader)
        if self._choice.unicast and self.feed is None and not self._is_unicast():
            self._waker.wake()

    def fed(self) -> None:
        """A voter was heard by unicast."""
        self._fed_s = self._loop.time()

    def leave(self) -> None:
        """Follow nobody any more. What was sent up before still arrives."""
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.leave()

    async def run(self, revoked: Revoked) -> None:
        """Follow somebody whenever the stream is to come by unicast, until cancelled. Who was
        followed last still is then, until :meth:`leave`."""
        pause_s = PAUSE_S
        while True:
            if not self._is_unicast():
                await self._waker.wait(self._choice.lost_s)
            elif (feed := await self._found(revoked)) and await self._hear(feed):
                pause_s = PAUSE_S
            elif self._choice.unicast:
                self._say()
                pause = pause_s * random.uniform(0.5, 1.5)  # noqa: S311 - spreads questions
                await self._waker.wait(self._loop.time() + pause)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _is_unicast(self) -> bool:
        """Choose the way again."""
        before = self._choice.unicast
        self._choice.look(self._loop.time(), joined=self.joined, fed=self.feed is not None)
        if before and not self._choice.unicast:
            self._say()
        return self._choice.unicast

    def _say(self) -> None:
        """Tell followers and the log when the way has changed."""
        self._moved()
        if self.way != self._said:
            self._said = self.way
            log_event(LOG, logging.INFO, "listener.stream.changed", {"way": self._said})

    async def _hear(self, feed: FollowerFeed) -> bool:
        """Take what ``feed`` brings, as long as it is to come that way. Whether it brought what
        voters say."""
        self.feed = feed
        self._trouble = ""
        self._say()
        self._fed_s = since_s = self._loop.time()
        try:
            while self._is_unicast() and not self._is_no_way(feed):
                path = feed.path
                datagrams = await feed.receive()
                if self._take(datagrams) and self._loop.time() - self._fed_s > UNFED_S:
                    raise ConnectionError("it brings no heartbeats of voters")
                if feed.path != path:
                    self._say()
        except ConnectionError as error:
            self._trouble = f"{self._place}: {error}"
        self.feed = None
        await feed.aclose()
        return self._fed_s > since_s

    def _is_no_way(self, feed: FollowerFeed) -> bool:
        return self._follow.instance in feed.path or len(feed.path) > PATH_MAX

    async def _found(self, revoked: Revoked) -> FollowerFeed | None:
        """Somebody who carries the stream here; None if all that were asked do not. Who is slow to
        answer is not waited for: the next is asked meanwhile."""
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
                    places.extend(others := _named(answer) - known)
                    known |= others
        finally:
            for task in asked:
                task.add_done_callback(_leave)
                task.cancel()
        self._trouble = "; ".join(troubles[: len(self._voters().ids)])
        return None

    async def _ask(self, place: _Upstream, revoked: Revoked) -> FollowerFeed | ConnectionError:
        """Follow whoever is there; or why not."""
        check = partial(why_not_ask, place.voter or VOTER_ID_MAX + 1, revoked)
        context, own = self._credentials.client, self._identity
        try:
            return await open_feed(place.host, place.port, context, check, own, self._follow)
        except ConnectionError as error:
            return error

    def _archives(self) -> list[_Upstream]:
        """Those of the voters, in an order that differs from listener to listener. Who was followed
        last comes last: it has just failed."""
        voters = self._voters()
        at = self._follow.instance % max(1, len(voters.ids))
        ids = voters.ids[at:] + voters.ids[:at]
        places = [_Upstream(voter, *place) for voter in ids for place in voters.archives(voter)]
        return sorted(places, key=lambda place: place == self._place)
