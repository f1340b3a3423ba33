"""One socket that serves gRPC and HTTP/1, as etcd's does. A connection's first bytes decide."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Final, cast

import anyio
from uvicorn.config import Config
from uvicorn.server import ServerState

from trex_paxos.etcd.rpc import AtOnce, Handlers
from trex_paxos.etcd.wire.calls import Admit, CallEnded, Switchboard
from trex_paxos.etcd.wire.gateway import GatewayConnection, JsonGateway
from trex_paxos.etcd.wire.grpc import GrpcConnection
from trex_paxos.runtime.http import server
from trex_paxos.runtime.http.connection import IDLE_S
from trex_paxos.runtime.http.credentials import Tls

SILENT_MAX: Final = 1024
"""Maximum number of connections that have sent nothing yet. A further connection evicts the
oldest."""
ALPN: Final = ("h2", "http/1.1")
"""The protocols that TLS offers. A proxy may offer both, and then sends gRPC by the chosen
protocol. JSON works by both."""
_HTTP2: Final = b"PRI "
_TCP_OPTIONS: Final = (
    (socket.IPPROTO_TCP, "TCP_NODELAY", 1),
    # The watches of a machine that has vanished end after a minute.
    (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
    (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 30),
    (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 10),
    (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
)


class _FirstBytes(asyncio.Protocol):
    """Reads the first bytes of a connection, and hands the connection to the protocol that
    ``choose`` makes for those bytes. ``silent`` has all connections that still wait, the oldest
    first."""

    def __init__(
        self, choose: Callable[[bytes], asyncio.Protocol], silent: dict[_FirstBytes, None]
    ) -> None:
        self._choose = choose
        self._silent = silent
        self._data = b""
        self._transport: asyncio.Transport
        self._late: asyncio.TimerHandle

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        sock = transport.get_extra_info("socket")
        for level, name, value in _TCP_OPTIONS:
            with suppress(OSError, AttributeError):  # a unix socket, or a system without the option
                sock.setsockopt(level, getattr(socket, name), value)
        self._late = asyncio.get_running_loop().call_later(IDLE_S, self.abort)
        self._silent[self] = None
        if len(self._silent) > SILENT_MAX:
            next(iter(self._silent)).abort()

    def data_received(self, data: bytes) -> None:
        self._data += data
        if len(self._data) < len(_HTTP2):
            return
        self.connection_lost(None)
        protocol = self._choose(self._data)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._data)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self._late.cancel()
        self._silent.pop(self, None)

    def abort(self) -> None:
        self.connection_lost(None)
        self._transport.abort()


@asynccontextmanager
async def serving(
    handlers: Handlers,
    sock: socket.socket,
    tls: Tls | None = None,
    admit: Admit = lambda _: None,
    *,
    has_leader: Callable[[], bool] = lambda: True,
    ended: CallEnded = lambda *_: None,
    short_cuts: Mapping[str, AtOnce] | None = None,
) -> AsyncIterator[Switchboard]:
    """Serve ``handlers`` on ``sock`` until the block ends. Without ``admit``, all who can connect
    are local callers. ``has_leader`` is asked for calls with the metadata ``hasleader``. ``ended``
    gets the path, status and duration of each call. ``short_cuts`` are handlers that may answer
    without waiting, and are tried first for gRPC. Yields what metrics may read: the open calls, and
    the bytes that they hold."""
    board = Switchboard(handlers, admit, has_leader, ended)
    board.short_cuts = short_cuts or {}
    connections: dict[GrpcConnection, None] = {}
    silent: dict[_FirstBytes, None] = {}

    def protocol(config: Config, state: ServerState) -> asyncio.Protocol:
        def choose(first: bytes) -> asyncio.Protocol:
            if first.startswith(_HTTP2):
                return GrpcConnection(board, connections)
            return GatewayConnection(config, state, {})

        return _FirstBytes(choose, silent)

    checking = asyncio.create_task(board.check_for_ever())
    try:
        async with server.serving(JsonGateway(board), sock, tls, server.SharedPort(protocol, ALPN)):
            try:
                yield board
            finally:
                for connection in connections:
                    connection.go_away()
                with anyio.CancelScope(shield=True):
                    await board.stop(server.STOP_S)
    finally:
        checking.cancel()
        for waiting in tuple(silent):
            waiting.abort()
        for connection in tuple(connections):
            connection.write()
            connection.close()
        with anyio.CancelScope(shield=True):
            await asyncio.wait([checking])  # meanwhile the transports close their sockets
