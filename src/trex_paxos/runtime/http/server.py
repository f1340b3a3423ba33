"""Serving an ASGI application on a socket with uvicorn."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from email.utils import formatdate
from functools import partial
from typing import Final, NamedTuple, cast

import anyio
from starlette.types import ASGIApp
from uvicorn.config import Config
from uvicorn.server import ServerState

from trex_paxos.core.access.outside import OutsideRules
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.lazy_timers import sleep_about
from trex_paxos.runtime.http.connection import IDLE_S, Connection
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.http.refusals import RefusalLog, why_no_handshake
from trex_paxos.runtime.net.acceptor import Acceptor
from trex_paxos.runtime.output.logs import log_event

REFRESH_S: Final = 1.0
"""Interval between checks for renewed certificates, in seconds."""
STOP_S: Final = 1.0
"""Seconds that responses in progress get to finish at shutdown."""
DRAIN_S: Final = 2.0
"""Seconds that an open connection gets for its next request, before another server takes over."""
DRAIN_POLL_S: Final = 0.01
LOG: Final = logging.getLogger("trex.http")


class SharedPort(NamedTuple):
    """How HTTP/1 shares a socket with another protocol."""

    protocol: Callable[[Config, ServerState], asyncio.Protocol]
    """Makes the first protocol of a connection, which may hand the connection to a
    :class:`Connection`."""
    alpn: tuple[str, ...]
    """The protocols that TLS offers, the preferred one first."""


class _RenewedAcceptor(Acceptor):
    """An acceptor whose certificate can be replaced, and which logs failed handshakes."""

    def __init__(
        self,
        sock: socket.socket,
        factory: Callable[[], asyncio.Protocol],
        tls: Tls | None,
        alpn: tuple[str, ...],
    ) -> None:
        super().__init__(sock, factory, partial(self._context_now, tls) if tls else None)
        self._tls = tls
        self._alpn = alpn
        self._refusals = RefusalLog()
        self._rules: OutsideRules | None = None

    def refresh(self) -> None:
        """Load renewed certificates for new connections. If they are unusable, log that; the old
        ones then stay in use."""
        if self._tls is None:
            return
        try:
            self._tls.refresh()
            self._tls.validity.log()
        except (ConfigError, OSError) as error:
            log_event(LOG, logging.ERROR, "http.credentials.refused", {"why": str(error)})

    def _context_now(self, tls: Tls) -> ssl.SSLContext:
        if tls.rules is not self._rules:  # their holders must not be dropped until the next refresh
            self._rules = tls.rules
            self.refresh()
        if self._alpn:
            tls.context.set_alpn_protocols(self._alpn)
        return tls.context

    def connected(self, transport: asyncio.BaseTransport) -> None:
        """Note the client's certificates, even without a request: the client may resume the session
        later."""
        session = transport.get_extra_info("ssl_object")
        if session and self._tls and self._tls.knows_others:
            self._tls.chains.of(session)

    def handshake_failed(self, error: OSError, address: str) -> None:
        """Log the failure, unless the caller has only left, as a load balancer's check does."""
        has_left = isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError)
        if (tls := self._tls) and isinstance(error, ssl.SSLError) and not has_left:
            cause, why = why_no_handshake(error, tls.option, has_tls12=tls.has_tls12)
            self._refusals.add(tls.option, cause, address, why)


async def _refresh(state: ServerState, acceptor: _RenewedAcceptor) -> None:
    """Once a second, update the ``Date`` header and load renewed certificates."""
    while True:
        state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
        acceptor.refresh()
        await sleep_about(REFRESH_S)


async def _drain(state: ServerState, acceptor: Acceptor) -> None:
    """End the connections by their answers. Closing one could cross a request on its way.
    Waiting requests are broken off, because they would hold up the next server's clients."""
    connections = cast("set[Connection]", state.connections)

    def active() -> set[Connection]:
        return {each for each in connections if not each.is_waiting}

    async def wait_while(is_open: Callable[[], object]) -> None:
        with anyio.move_on_after(DRAIN_S):
            while is_open():
                await anyio.sleep(DRAIN_POLL_S)

    state.default_headers = [*state.default_headers, (b"connection", b"close")]
    old = set(connections)
    await wait_while(lambda: active() & old)
    acceptor.stop_accepting()
    await wait_while(lambda: acceptor.new or active() - old)
    for connection in connections - active():
        connection.abort()


@asynccontextmanager
async def serving(
    app: ASGIApp,
    sock: socket.socket,
    tls: Tls | None = None,
    shared: SharedPort | None = None,
    *,
    drains: bool = False,
) -> AsyncIterator[None]:
    """Serve ``app`` on ``sock`` until the block ends. ``shared`` lets another protocol use the same
    socket beside HTTP/1. ``drains`` is for a socket on which another server goes on."""
    config = Config(
        app,
        http=Connection,
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        log_level=logging.ERROR,  # uvicorn warns of each malformed request
        access_log=False,
        proxy_headers=False,
        timeout_keep_alive=int(IDLE_S),
    )
    config.load()
    state = ServerState()
    protocol, alpn = shared or SharedPort(lambda config, state: Connection(config, state, {}), ())
    acceptor = _RenewedAcceptor(sock, lambda: protocol(config, state), tls, alpn)
    refreshing = asyncio.create_task(_refresh(state, acceptor))
    lasting: set[asyncio.Task[None]] = set()
    try:
        yield
        if drains:
            refreshing.cancel()
            lasting = set(state.tasks)  # they have the time of the drain to finish
            await _drain(state, acceptor)
    finally:
        refreshing.cancel()
        try:
            await acceptor.aclose()
            for connection in tuple(state.connections):
                connection.shutdown()
            if answering := state.tasks - lasting:
                with anyio.CancelScope(shield=True):
                    await asyncio.wait(answering, timeout=STOP_S)
        finally:
            for connection in tuple(state.connections):
                cast("Connection", connection).abort()
