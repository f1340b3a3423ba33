"""Serving an ASGI application on a socket with uvicorn."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from email.utils import formatdate
from typing import Final, NamedTuple

import anyio
from starlette.types import ASGIApp
from uvicorn.config import Config
from uvicorn.server import ServerState

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.connection import IDLE_S, Connection
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.logs import log_event
from trex_paxos.runtime.net.acceptor import Acceptor

REFRESH_S: Final = 1.0
"""Interval between checks for renewed certificates, in seconds."""
STOP_S: Final = 1.0
"""Seconds that responses in progress get to finish at shutdown."""
LOG: Final = logging.getLogger("trex.http")


class SharedPort(NamedTuple):
    """How HTTP/1 shares its socket with another protocol."""

    protocol: Callable[[Config, ServerState], asyncio.Protocol]
    """Makes the first protocol of a connection, which may hand it to a :class:`Connection`."""
    alpn: tuple[str, ...]
    """The protocols that TLS offers, the preferred one first."""


class _RenewedAcceptor(Acceptor):
    """An acceptor whose certificate can be replaced."""

    alpn: tuple[str, ...] = ()

    def refresh(self, tls: Tls) -> None:
        """Load renewed certificates for new connections. Raises :class:`ConfigError`."""
        tls.refresh()
        self.use(tls)

    def use(self, tls: Tls) -> None:
        """Give new connections the present context of ``tls``."""
        if self.alpn:
            tls.context.set_alpn_protocols(self.alpn)
        self._context = tls.context


async def _refresh(state: ServerState, acceptor: _RenewedAcceptor, tls: Tls | None) -> None:
    """Once a second, update the ``Date`` header and load renewed certificates."""
    while True:
        state.default_headers = [(b"date", formatdate(usegmt=True).encode())]
        try:
            if tls is not None:
                acceptor.refresh(tls)
        except (ConfigError, OSError) as error:
            log_event(LOG, logging.ERROR, "http.credentials.refused", {"why": str(error)})
        await anyio.sleep(REFRESH_S)


@asynccontextmanager
async def serving(
    app: ASGIApp, sock: socket.socket, tls: Tls | None = None, shared: SharedPort | None = None
) -> AsyncIterator[None]:
    """Serve ``app`` on ``sock`` until the block ends."""
    config = Config(
        app,
        http=Connection,
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        log_level=logging.ERROR,  # it warns of each malformed request
        access_log=False,
        proxy_headers=False,
        timeout_keep_alive=int(IDLE_S),
    )
    config.load()
    state = ServerState()
    context = tls.context if tls is not None else None
    protocol, alpn = shared or SharedPort(lambda config, state: Connection(config, state, {}), ())
    acceptor = _RenewedAcceptor(sock, lambda: protocol(config, state), context)
    acceptor.alpn = alpn
    if tls is not None:
        acceptor.use(tls)
    refreshing = asyncio.create_task(_refresh(state, acceptor, tls))
    try:
        yield
    finally:
        refreshing.cancel()
        try:
            await acceptor.aclose()
            for connection in tuple(state.connections):
                connection.shutdown()
            if state.tasks:
                with anyio.CancelScope(shield=True):
                    await asyncio.wait(state.tasks, timeout=STOP_S)
        finally:
            for connection in tuple(state.connections):
                connection.transport.abort()
