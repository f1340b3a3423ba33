"""A listener's services for other listeners: catch-up from memory, repairs, and the stream by
unicast.

Cached entries are served over TLS to holders of the cluster's certificates. Each answer ends at a
tip signed by a voter, so clients need not trust this listener. For older entries and snapshots the
answer is "ask another": voters have them. Every request is answered.

Followers get the stream as this listener receives it (``runtime.net.fanout``).

Limits keep the cost low: CONNECTIONS_MAX connections with one request each at a time,
HANDSHAKES_PER_S handshakes a second, BYTES_PER_S for all answers together, and FOLLOWERS_MAX
followers in addition. Multicast repairs have the repair cache's own rate limit.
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
"""Maximum number of clients served at a time; further ones are referred elsewhere. Connections
without a valid certificate or a permitted role do not count. Their number is bounded by HANDSHAKE_S
and DENIED_S times HANDSHAKES_PER_S."""
FOLLOWERS_MAX: Final = 8
"""Maximum number of followers."""
CONNECTIONS_WAITING_MAX: Final = 64
"""The listen backlog."""
HANDSHAKES_PER_S: Final = 50
"""Maximum TLS handshakes started per second. Each costs about 1.5 ms, and needs no authentication
to start."""
GOODBYE_S: Final = 0.5
IDLE_S: Final = 10.0
"""Seconds within which the next request must arrive."""
DENIED_S: Final = 1.0
"""The same for a client that is not permitted; its request is answered with a refusal."""
WRITE_S: Final = 10.0
"""Seconds within which the client must read an answer."""
BYTES_PER_S: Final = 16 << 20
"""Maximum bytes per second of all answers together."""
ANSWER_S: Final = 0.002
"""Minimum seconds between two answers, because building one takes CPU time."""
HELPED_ROLES: Final = ("listener", "voter", "admin")
LOG: Final = logging.getLogger("trex.listener")

Revoked = Callable[[], frozenset[str]]
"""A callback that returns the serials of revoked certificates."""


def answer_to(message: CatchupMessage, trust: Trust) -> CatchupMessage:
    """The listener's answer to ``message``. Raises :class:`FrameError` if that is not a request."""
    match message:
        case SnapshotRequest():
            return AskOther(0, "listeners serve no snapshots: ask a voter")
        case CatchupRequest(first=first):
            pass
        case _:
            raise FrameError("body")
    cache, tip = trust.cache, trust.proof.newest
    if tip is None or not cache.chain:
        return AskOther(0, "this listener has no data yet")
    first = max(1, first)
    if first > tip.slot:
        return CatchupEntries(first, tip.chain, (), tip, tip)
    if first > cache.last:
        return AskOther(0, f"this listener has only reached slot {cache.last}")
    if first < cache.first:
        return AskOther(0, f"this listener keeps slots from {cache.first} on only")
    bytes_max = min(max(1, message.bytes_max), RUN_BYTES_MAX)
    end = trust.proof.tip_within(first, cache.last_within(first, RUN_SLOTS_MAX, bytes_max))
    piece = cache.run(first, end.slot) if end is not None else None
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
    """A listener's catch-up server. It serves the slots cached in ``trust`` and the stream of
    ``fanout``, on an ephemeral port at ``interface``, the address of the stream's interface."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Credentials,
        trust: Trust,
        counters: Counter[str],
        interface: str,
        fanout: Fanout,
    ) -> None:
        """Bind the port. Raises ``OSError``."""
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
        """The address that this listener announces in its reports."""

    def close(self) -> None:
        """Close the port. Idempotent."""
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
