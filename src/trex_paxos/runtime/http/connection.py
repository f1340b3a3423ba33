"""HTTP connections with limits and timeouts.

uvicorn implements HTTP. This module adds the limits that uvicorn lacks: the number of connections,
and the time that a client may take to send a request or to read a response.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import anyio
import msgspec
from uvicorn.config import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from trex_paxos.runtime.http.errors import Failure
from trex_paxos.runtime.http.refusals import RefusalLog

CONNECTIONS_MAX: Final = 512
"""Maximum number of connections. A further one evicts the connection that has been idle longest."""
IDLE_S: Final = 65.0
"""A connection that has sent no whole request for this many seconds is closed."""
WRITE_S: Final = 30.0
"""A client that reads none of a response for this many seconds is disconnected."""
CONNECTION: Final = "trex_connection"
"""The key of the :class:`Connection` in the state of an ASGI scope."""
_TLS_HELLO: Final = b"\x16\x03"
_REFUSALS: Final = RefusalLog()
_IDLE_NUMBERS: Final = itertools.count()
"""Orders the idle connections. A clock would not: uvloop's clock counts whole milliseconds."""


class Connection(H11Protocol):
    """The connection of one client."""

    def __init__(
        self,
        config: Config,
        server_state: ServerState,
        app_state: dict[str, Any],
        _loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        super().__init__(config, server_state, {**app_state, CONNECTION: self}, _loop)
        self.idle_number: int | None = None
        """Lower for a connection that became idle earlier; None during a request."""
        self.is_waiting = False
        """True during a stream, a long poll or a wait for a lock, which a client can resume."""
        self._requests: set[anyio.CancelScope] = set()  # the next may come before one has ended
        self._late: asyncio.TimerHandle | None = None
        self._stuck: asyncio.TimerHandle | None = None
        self._speaks_tls = False

    @property
    def connections_max(self) -> int:
        """Maximum number of connections. May be overridden."""
        return CONNECTIONS_MAX

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Start the idle timer, and evict an idle connection if there are too many."""
        super().connection_made(transport)
        transport.set_write_buffer_limits(high=1, low=0)  # resume only when the buffer is empty
        self._wait()
        if len(self.connections) > self.connections_max:
            idle = {
                each.idle_number: each
                for each in self.connections
                if isinstance(each, Connection) and each.idle_number is not None
            }
            idle[min(idle)].abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the connection's timers and requests."""
        for timer in (self._late, self._stuck):
            if timer is not None:
                timer.cancel()
        super().connection_lost(exc)
        for request in self._requests:  # a request could otherwise wait for minutes
            request.cancel()

    def data_received(self, data: bytes) -> None:
        """Note whether ``data`` begins a TLS handshake, and parse it as HTTP."""
        # Before the parser, which discards the start if a hello's random bytes have a blank line.
        self._speaks_tls = data.startswith(_TLS_HELLO)
        super().data_received(data)

    def pause_writing(self) -> None:
        """Start the write timeout, because data is waiting to be sent."""
        super().pause_writing()
        self._stuck = self.loop.call_later(WRITE_S, self.abort)

    def resume_writing(self) -> None:
        """Stop the write timeout, because the buffer has drained."""
        if self._stuck is not None:
            self._stuck.cancel()
        super().resume_writing()

    def send_400_response(self, msg: str) -> None:
        """Reply to malformed HTTP with a JSON error. Then close the connection. If another answer
        is in progress, abort without a reply."""
        if self._requests:  # the connection is in the middle of another answer
            self.abort()
            return
        if self._speaks_tls:
            why = (
                "the client is using TLS, but this port serves plain text. Use http://, or turn "
                "TLS on with --etcd-certificate or --http-certificate"
            )
            port, (address, _) = str(self.server and self.server[1]), self.client or ("", 0)
            _REFUSALS.add(port, "tls", address, why)
        body = msgspec.json.encode(Failure("malformed", msg))
        head = "400 Bad Request\r\ncontent-type: application/json\r\nconnection: close"
        length = f"content-length: {len(body)}"
        self.transport.write(f"HTTP/1.1 {head}\r\n{length}\r\n\r\n".encode() + body)
        self.transport.close()

    def abort(self) -> None:
        """Close the connection at once."""
        self.connections.discard(self)  # or several new ones would all evict this one
        # Uvicorn may have closed the transport twice: see close_once.
        with suppress(AttributeError):
            self.transport.abort()

    @contextmanager
    def answering(self) -> Iterator[None]:
        """Mark the connection as busy during the block. A disconnect cancels the block."""
        if self._late is not None:
            self._late.cancel()
        self.idle_number = None
        with anyio.CancelScope() as request:
            self._requests.add(request)
            try:
                yield
            finally:
                self._requests.discard(request)
                if not self._requests and not self.transport.is_closing():
                    self._wait()

    def _wait(self) -> None:
        self.idle_number = next(_IDLE_NUMBERS)
        self._late = self.loop.call_later(IDLE_S, self.abort)
