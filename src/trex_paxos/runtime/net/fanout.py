"""The stream through connections, for machines that multicast does not reach.

A follower connects to a port that serves catch-up and sends :class:`Follow`. From then on it is
sent the very datagrams that voters multicast, sealed as they are, and what it would multicast to
voters goes up the same way. Nobody on the way opens them or has to be trusted.

:class:`Fanout` is the serving half, in a voter's archive and in a listener that relays;
:func:`open_feed` and :class:`FollowerFeed` are the following half. A subscription is a
lease: a follower
that sends nothing for FOLLOW_LEASE_S has left. Nobody is waited for: a follower that does not take
what it is sent loses datagrams, as on any network, and after STUCK_S its connection.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import (
    Channel,
    FrameBuffer,
    FrameError,
    Identity,
    decode_catchup,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    CARRIED_MAX,
    DATAGRAM_BYTES_MAX,
    VOTERS_MAX,
    AskOther,
    Carried,
    CatchupMessage,
    Follow,
    FollowAccepted,
)
from trex_paxos.runtime.credentials import other_end, tls_trouble
from trex_paxos.runtime.net.sockets import resolved

FOLLOW_RENEW_S: Final = 3.0
"""A follower sends something at least this often, in seconds."""
FOLLOW_LEASE_S: Final = 10.0
"""A follower that sent no whole message for so many seconds has left."""
SILENCE_S: Final = 3.0
"""A feed without a datagram for so many seconds is broken: each voter speaks every second."""
FOLLOWER_BYTES_MAX: Final = 1 << 18
"""Most bytes waiting for one follower; what comes beyond is lost to it."""
STUCK_S: Final = 10.0
"""A follower for which that many wait for so many seconds loses its connection."""
UP_PER_S_MAX: Final = 100
"""Most datagrams a second that one follower may send up; the others are dropped."""
FLOOD_PAUSE_S: Final = 1.0
"""Who sends more is not read for so many seconds: what it sends next waits at its own end."""
ARCHIVES_MAX: Final = 2 * VOTERS_MAX
"""Most archives that follow another; they don't count as its followers."""
CONNECT_S: Final = 3.0
"""Seconds for the connection of a feed, and again for the first answer."""
_BODY_BYTES_MAX: Final = 1 << 16
"""Longest body of a message while following."""
_READ_BYTES: Final = 1 << 16

assert CARRIED_MAX * (DATAGRAM_BYTES_MAX + 16) < _BODY_BYTES_MAX, "a Carried fits"
assert SILENCE_S + FOLLOW_RENEW_S < FOLLOW_LEASE_S, "whoever still receives renews in time"


class AskedOtherError(ConnectionError):
    """Who was to be followed carries no more followers, or none now. ``addresses`` ("host:port")
    are listeners that may."""

    def __init__(self, answer: AskOther) -> None:
        super().__init__(answer.reason)
        self.addresses: Final = answer.addresses


def _carried(identity: Identity, datagrams: Sequence[bytes]) -> Iterator[bytes]:
    """Frames that hold ``datagrams``, or one that says "still here"."""
    for at in range(0, max(1, len(datagrams)), CARRIED_MAX):
        some = Carried(tuple(datagrams[at : at + CARRIED_MAX]))
        yield frame(identity, Channel.CATCHUP, encode_body(some))


# --- who is followed ------------------------------------------------------------------------


class Allowance:
    """How much may come: ``per_s`` in a second, and as many at once after a pause."""

    def __init__(self, per_s: int, now_s: float) -> None:
        self._per_s = per_s
        self._left = float(per_s)
        self._since_s = now_s

    def take(self, wanted: int, now_s: float) -> int:
        """How many of ``wanted`` may come now."""
        left = min(self._per_s, self._left + (now_s - self._since_s) * self._per_s)
        taken = min(wanted, int(left))
        self._left, self._since_s = left - taken, now_s
        return taken


class _Follower:
    """One subscription."""

    def __init__(self, transport: asyncio.WriteTransport, follow: Follow, now_s: float) -> None:
        self.follow = follow
        self._transport = transport
        self._stuck_s: float | None = None
        """Since when more wait for it than may."""
        self.up: Final = Allowance(UP_PER_S_MAX, now_s)

    def write(self, data: bytes, now_s: float) -> str:
        """Send, if not too much waits already. What is to be counted; "" if all is well."""
        if self._transport.is_closing():
            return ""
        if self._transport.get_write_buffer_size() + len(data) <= FOLLOWER_BYTES_MAX:
            self._stuck_s = None
            self._transport.write(data)
            return ""
        if self._stuck_s is None:
            self._stuck_s = now_s
        if now_s - self._stuck_s < STUCK_S:
            return "follower.lost"
        self.leave()
        return "follower.stuck"

    def leave(self) -> None:
        """End the connection."""
        self._transport.abort()


class Fanout:
    """Carries datagrams to at most ``followers_max`` followers, and to archives beside. ``path()``
    is how this node gets them itself (None: it gets none now, so nobody may follow it); ``up`` is
    given what followers send for the voters, and whether an archive did; ``others()`` are listeners
    for whom there is no room here; ``changed`` is called when a follower came or left."""

    def __init__(
        self,
        identity: Identity,
        count: Callable[[str], None],
        *,
        followers_max: int,
        path: Callable[[], tuple[int, ...] | None],
        up: Callable[[Sequence[bytes], bool], None],
        others: Callable[[], tuple[str, ...]] = tuple,
        changed: Callable[[], None] | None = None,
    ) -> None:
        self._identity = identity
        self._count = count
        self._followers_max = followers_max
        self._path = path
        self._up = up
        self._others = others
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._followers: dict[_Follower, None] = {}

    @property
    def followers(self) -> int:
        """How many there are, without archives."""
        return self._count_of(own=False)

    @property
    def archives(self) -> int:
        """How many archives follow this one."""
        return self._count_of(own=True)

    def _count_of(self, *, own: bool) -> int:
        return sum(each.follow.own == own for each in self._followers)

    def _why_not(self, follow: Follow, path: tuple[int, ...] | None) -> str:
        """Why this node does not carry to that follower; "" if it does."""
        if path is None:
            return "it gets no stream itself now"
        if follow.instance in path:
            return "it gets the stream through you"
        most = ARCHIVES_MAX if follow.own else self._followers_max
        full = self._count_of(own=follow.own) >= most
        return f"it has {most} followers already" if full else ""

    async def serve(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        follow: Follow,
        may: Callable[[], bool] = lambda: True,
    ) -> None:
        """Carry to who sent ``follow`` until it leaves, or renews its lease and ``may`` not any
        more. The connection is to be closed then. Raises ``FrameError`` at garbage,
        ``TimeoutError`` at the end of its lease, ``OSError``."""
        if writer.is_closing():
            return
        path = self._path()
        if why := self._why_not(follow, path):
            self._count("follower.refused")
            writer.write(self._framed(AskOther(0, why, self._others())))
            async with asyncio.timeout(CONNECT_S):
                await writer.drain()
            return
        assert path is not None
        # What waits in the kernel is old when it arrives, and there may be many followers.
        sock = writer.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, FOLLOWER_BYTES_MAX)
        follower = _Follower(writer.transport, follow, self._loop.time())
        writer.write(self._framed(FollowAccepted(path)))
        self._followers[follower] = None
        self._tell()
        try:
            await self._hear(reader, follower, may)
        finally:
            del self._followers[follower]
            self._tell()

    async def _hear(
        self, reader: asyncio.StreamReader, follower: _Follower, may: Callable[[], bool]
    ) -> None:
        buffer = FrameBuffer(self._identity.cluster_id, Channel.CATCHUP, _BODY_BYTES_MAX)
        async with asyncio.timeout(FOLLOW_LEASE_S) as lease:
            while data := await reader.read(_READ_BYTES):
                for whole in buffer.feed(data):
                    message = decode_catchup(whole.body)
                    if not isinstance(message, Carried):
                        raise FrameError("body")
                    if not may():
                        self._count("follower.denied")
                        return
                    now_s = self._loop.time()
                    lease.reschedule(now_s + FOLLOW_LEASE_S)
                    sent = message.datagrams
                    wanted = max(1, len(sent))
                    taken = follower.up.take(wanted, now_s)
                    if sent[:taken]:
                        self._up(sent[:taken], follower.follow.own)
                    if taken < wanted:
                        self._count("follower.too_many_sent")
                        await asyncio.sleep(FLOOD_PAUSE_S)

    def carry(self, datagrams: Sequence[bytes], *, own: bool) -> None:
        """Send to all followers, without waiting for any; to archives only this node's ``own``."""
        to = [each for each in self._followers if own or not each.follow.own]
        if to and datagrams:
            for data in _carried(self._identity, datagrams):
                self._write(to, data)

    def moved(self) -> None:
        """``path()`` is another now: tell followers, or have them leave if there is none."""
        path = self._path()
        answer = FollowAccepted(path) if path is not None else AskOther(0, "its own stream ended")
        self._write(list(self._followers), self._framed(answer))

    def _write(self, to: Sequence[_Follower], data: bytes) -> None:
        now_s = self._loop.time()
        for follower in to:
            if trouble := follower.write(data, now_s):
                self._count(trouble)

    def _framed(self, message: CatchupMessage) -> bytes:
        return frame(self._identity, Channel.CATCHUP, encode_body(message))

    def _tell(self) -> None:
        if self._changed is not None:
            self._changed()


# --- who follows ----------------------------------------------------------------------------


class FollowerFeed:
    """What a follower is sent. Made by :func:`open_feed`; for one task at a time."""

    def __init__(
        self, identity: Identity, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.path: tuple[int, ...] = ()
        """Who stands between here and the voters, the nearest first. The feed goes on when this
        changes; whoever finds itself in it is to leave."""
        self._identity = identity
        self._reader = reader
        self._writer = writer
        self._buffer = FrameBuffer(identity.cluster_id, Channel.CATCHUP, _BODY_BYTES_MAX)
        self._loop = asyncio.get_running_loop()
        self._sent_s = self._loop.time()
        self._first: tuple[bytes, ...] = ()
        """What came with the answer."""

    async def begin(self, follow: Follow) -> None:
        """Ask, and wait for the answer. Raises ``ConnectionError``."""
        self._writer.write(frame(self._identity, Channel.CATCHUP, encode_body(follow)))
        while not self.path:
            self._first += await self._heard()

    async def receive(self) -> tuple[bytes, ...]:
        """The next datagrams; none if only ``path`` has changed. To be called again at once: this
        renews the subscription too. Raises ``ConnectionError`` when the feed has ended, or was
        silent for SILENCE_S."""
        for _ in range(2):  # after a time in which this loop was busy, something may wait
            with suppress(TimeoutError):
                async with asyncio.timeout(SILENCE_S / 2):
                    return await self._received()
        raise ConnectionError("it sends nothing any more")

    async def _received(self) -> tuple[bytes, ...]:
        if self._first:
            first, self._first = self._first, ()
            return first
        while True:
            if self._loop.time() - self._sent_s >= FOLLOW_RENEW_S:
                self.send(())
            path = self.path
            datagrams = await self._heard()
            if datagrams or path != self.path:
                return datagrams

    async def _heard(self) -> tuple[bytes, ...]:
        try:
            data = await self._reader.read(_READ_BYTES)
        except OSError as error:
            raise ConnectionError(_why(error)) from error
        if not data:
            raise ConnectionError("it closed the connection")
        found: list[bytes] = []
        try:
            for whole in self._buffer.feed(data):
                match decode_catchup(whole.body):
                    case Carried(datagrams=datagrams):
                        found += datagrams
                    case FollowAccepted(path=path):
                        self.path = path
                    case AskOther() as answer:
                        raise AskedOtherError(answer)
                    case _:
                        raise FrameError("body")
        except FrameError as error:
            raise ConnectionError(
                f"it sent something that is no message of this cluster ({error.reason})"
            ) from error
        return tuple(found)

    def send(self, datagrams: Sequence[bytes]) -> None:
        """Send up to the voters. Never waits: what the other end does not take is lost."""
        self._sent_s = self._loop.time()
        transport = self._writer.transport
        for data in _carried(self._identity, datagrams):
            full = transport.get_write_buffer_size() + len(data) > FOLLOWER_BYTES_MAX
            if not full and not transport.is_closing():
                transport.write(data)

    def leave(self) -> None:
        """End the connection. What was sent before is on its way, unless the network is slow."""
        self._writer.transport.abort()

    async def aclose(self) -> None:
        """Leave, and wait until that is done."""
        self.leave()
        with suppress(OSError):
            await self._writer.wait_closed()


async def open_feed(
    host: str,
    port: int,
    context: ssl.SSLContext,
    check: Callable[[Holder], str],
    identity: Identity,
    follow: Follow,
) -> FollowerFeed:
    """Follow who serves catch-up at ``host`` and ``port``. ``check`` says why not to, if whoever
    shows that certificate is there; "" to go on. Raises ``ConnectionError``, which says why it is
    not possible, and :class:`AskedOtherError` if it knows others to ask."""
    try:
        async with asyncio.timeout(CONNECT_S):
            reader, writer = await asyncio.open_connection(await resolved(host), port, ssl=context)
    except OSError as error:
        raise ConnectionError(_why(error)) from error
    feed = FollowerFeed(identity, reader, writer)
    try:
        if why := check(other_end(writer.get_extra_info("ssl_object"), identity.cluster_id)):
            raise ConnectionError(why)
        async with asyncio.timeout(CONNECT_S):
            await feed.begin(follow)
    except (ConfigError, TimeoutError) as error:
        await feed.aclose()
        raise ConnectionError(_why(error)) from error
    except BaseException:
        await feed.aclose()
        raise
    return feed


def _why(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "it does not answer"
    if trouble := tls_trouble(error):
        return trouble
    number = error.errno if isinstance(error, OSError) else None
    return os.strerror(number) if number else str(error)
