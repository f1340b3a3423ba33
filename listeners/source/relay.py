"""What a listener does for other listeners: catch-up from memory, and the stream by unicast.

Entries that the listener keeps are served over TCP (TLS, to holders of the cluster's certificates),
each answer ending at a tip that a voter signed, so that nobody needs to trust this listener.
Older entries and snapshots come from voters: "ask another".  Every request is answered.

Who follows is sent the stream as this listener hears it (``runtime.net.fanout``).

Requests of others cost this listener little: at most CONNECTIONS_MAX connections, one request of
each at a time, HANDSHAKES_PER_S handshakes a second, and all answers together leave at most
BYTES_PER_S.  Beside them at most FOLLOWERS_MAX follow.  Repairs by multicast have the shelf's own
cap.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.wire.frames import Channel, FrameError, Identity, encode_body, frame
from trex_paxos.core.wire.messages import (
    RUN_BYTES_MAX,
    RUN_SLOTS_MAX,
    AskOther,
    CatchupEntries,
    CatchupMessage,
    CatchupRequest,
    Follow,
    SnapshotRequest,
)
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.runtime.credentials import Credentials, other_end
from trex_paxos.runtime.net.acceptor import Acceptor
from trex_paxos.runtime.net.catchup_requests import read_request, request_reader
from trex_paxos.runtime.net.fanout import Fanout
from trex_paxos.runtime.net.sockets import ANY_INTERFACE, server_socket, source_towards

CONNECTIONS_MAX: Final = 8
"""Most others served at a time; further ones are sent elsewhere. A connection without a valid
certificate, or with a role that is not helped, does not count: HANDSHAKE_S and DENIED_S times
HANDSHAKES_PER_S bound how many of them there are."""
FOLLOWERS_MAX: Final = 8
"""Most others that the stream is carried to."""
CONNECTIONS_WAITING_MAX: Final = 64
"""Most connections that wait for being accepted."""
HANDSHAKES_PER_S: Final = 50
"""Most TLS handshakes begun in a second: each costs some 1.5 ms, and anybody can ask for one."""
GOODBYE_S: Final = 0.5
IDLE_S: Final = 10.0
"""Seconds within which the next request must have come."""
DENIED_S: Final = 1.0
"""The same for a role that is not helped; its request gets that answer."""
WRITE_S: Final = 10.0
"""Seconds within which an answer must have been taken."""
BYTES_PER_S: Final = 16 << 20
"""Most bytes a second of all answers together."""
ANSWER_S: Final = 0.002
"""Least time between two answers: finding one costs some of it."""
HELPED_ROLES: Final = ("listener", "voter", "admin")
LOG: Final = logging.getLogger("trex.listener")

Revoked = Callable[[], frozenset[str]]
"""The serials of revoked certificates."""


def answer_to(message: CatchupMessage, trust: Trust) -> CatchupMessage:
    """What the listener answers. Raises :class:`FrameError` if ``message`` is no request."""
    match message:
        case SnapshotRequest():
            return AskOther(0, "listeners serve no snapshots: ask a voter")
        case CatchupRequest(first=first):
            pass
        case _:
            raise FrameError("body")
    shelf, tip = trust.shelf, trust.proof.newest
    if tip is None or not shelf.chain:
        return AskOther(0, "this listener has no data yet")
    first = max(1, first)
    if first > tip.slot:
        return CatchupEntries(first, tip.chain, (), tip, tip)
    if first > shelf.last:
        return AskOther(0, f"this listener has only reached slot {shelf.last}")
    if first < shelf.first:
        return AskOther(0, f"this listener keeps slots from {shelf.first} on only")
    bytes_max = min(max(1, message.bytes_max), RUN_BYTES_MAX)
    end = trust.proof.tip_within(first, shelf.last_within(first, RUN_SLOTS_MAX, bytes_max))
    piece = shelf.run(first, end.slot) if end is not None else None
    if end is None or piece is None:
        return AskOther(0, f"this listener has no signed tip for slot {first}")
    return CatchupEntries(first, piece.chain_before, piece.values, end, tip)


def _helped(holder: Holder, revoked: Revoked) -> bool:
    return holder.grant.role in HELPED_ROLES and holder.serial not in revoked()


class _Port(Acceptor):
    """Keeps to HANDSHAKES_PER_S, and counts what fails."""

    def __init__(
        self,
        listening: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        context: ssl.SSLContext,
        counters: Counter[str],
    ) -> None:
        super().__init__(listening, factory, context, GOODBYE_S)
        self._counters = counters

    async def pause(self) -> None:
        await asyncio.sleep(1 / HANDSHAKES_PER_S)

    def accept_failed(self, error: OSError | MemoryError) -> None:  # noqa: ARG002
        self._counters["relay_accept_failed"] += 1

    def handshake_failed(self, error: OSError) -> None:  # noqa: ARG002
        self._counters["relay_tls_refused"] += 1


class Relay:
    """Serves what ``trust`` keeps, and what ``fanout`` carries, on a port of its own at
    ``interface``, the address of the stream's."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        trust: Trust,
        counters: Counter[str],
        interface: str,
        fanout: Fanout,
    ) -> None:
        """Bind. Raises ``OSError`` when that is not possible."""
        self._cluster_id = cluster.cluster_id_bytes
        self._identity = Identity(self._cluster_id)
        self._credentials = credentials
        self._trust = trust
        self._fanout = fanout
        self._counters = counters
        self._pace = asyncio.Lock()
        self._served = 0
        if interface == ANY_INTERFACE:
            interface = source_towards(cluster.stream.group)
        self._socket = server_socket(interface, 0, CONNECTIONS_WAITING_MAX)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # connections inherit it
        self.address: Final = with_port(*self._socket.getsockname()[:2])
        """Where others find it, by this listener's reports."""

    def close(self) -> None:
        """Accept no more connections. Again: does nothing."""
        self._socket.close()

    async def serve(self, revoked: Revoked) -> None:
        """Serve until cancelled; then the port is closed."""

        def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            tasks.create_task(self._serve(reader, writer, revoked))

        def protocol() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(request_reader(), connected)

        async with asyncio.TaskGroup() as tasks:
            port = _Port(self._socket, protocol, self._credentials.server, self._counters)
            try:
                await asyncio.Event().wait()
            finally:
                await port.aclose()

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, revoked: Revoked
    ) -> None:
        helped = False
        try:
            holder = other_end(writer.get_extra_info("ssl_object"), self._cluster_id)
            helped = _helped(holder, revoked)
            self._served += helped
            if self._served > CONNECTIONS_MAX and helped:
                self._counters["relay_too_many"] += 1
                await self._send(writer, AskOther(0, "this listener is busy: ask another"))
                return
            follow = await self._converse(reader, writer, holder, revoked)
            if follow is not None:
                self._served -= helped
                helped = False  # the fanout counts those that follow
                await self._fanout.serve(reader, writer, follow, lambda: _helped(holder, revoked))
        except ConfigError:
            self._counters["relay_denied"] += 1
        except FrameError as error:
            self._counters[f"relay_dropped_{error.reason}"] += 1
        except TimeoutError:
            self._counters["relay_too_slow"] += 1
        except (OSError, asyncio.IncompleteReadError, ssl.SSLError):
            self._counters["relay_broken"] += 1
        finally:
            self._served -= helped
            writer.transport.abort()
            with suppress(OSError):
                await writer.wait_closed()

    async def _converse(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        holder: Holder,
        revoked: Revoked,
    ) -> Follow | None:
        """Answer requests until the connection ends, or its other end wants to follow."""
        # No answer waits in memory behind another: drain() returns when all was taken.
        writer.transport.set_write_buffer_limits(high=1, low=0)
        while True:
            async with asyncio.timeout(IDLE_S if _helped(holder, revoked) else DENIED_S):
                message = await read_request(reader, self._cluster_id)
            if message is None:
                return None
            if not _helped(holder, revoked):
                self._counters["relay_denied"] += 1
                why = f"role {holder.grant.role} may not use catch-up"
                await self._send(writer, AskOther(0, why))
                return None
            if isinstance(message, Follow):
                return message
            answer = answer_to(message, self._trust)
            self._counters["relay_answers"] += 1
            if isinstance(answer, CatchupEntries):
                self._counters["relay_slots"] += len(answer.values)
            await self._send(writer, answer)

    async def _send(self, writer: asyncio.StreamWriter, answer: CatchupMessage) -> None:
        data = frame(self._identity, Channel.CATCHUP, encode_body(answer))
        async with self._pace:
            await asyncio.sleep(len(data) / BYTES_PER_S + ANSWER_S)
        writer.write(data)
        async with asyncio.timeout(WRITE_S):
            await writer.drain()
