"""One HTTP connection: in time, or hung up on.

uvicorn speaks HTTP. What it does not bound is bounded here: how many connections there are, how
long a client may take to ask, and how long to take what it is sent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import anyio
import msgspec
from uvicorn.config import Config
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from trex_paxos.runtime.http.errors import Failure

CONNECTIONS_MAX: Final = 512
"""Most connections. For one more, the one that has been without a request for longest is closed."""
IDLE_S: Final = 65.0
"""A connection that has sent no whole request for this many seconds is closed."""
WRITE_S: Final = 30.0
"""A client that takes nothing of what it is sent for this many seconds is hung up on."""
CONNECTION: Final = "trex_connection"
"""In the state of an ASGI scope: the :class:`Connection`."""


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
        self.idle_since_s: float | None = None
        """Since when it has been without a request, on the loop's clock; None: it has one."""
        self._requests: set[anyio.CancelScope] = set()  # the next may come before one has ended
        self._late: asyncio.TimerHandle | None = None
        self._stuck: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """A client came: make room."""
        super().connection_made(transport)
        transport.set_write_buffer_limits(high=1, low=0)  # `resume_writing`: it took all
        self._wait()
        if len(self.connections) > CONNECTIONS_MAX:
            idle = {
                each.idle_since_s: each
                for each in self.connections
                if isinstance(each, Connection) and each.idle_since_s is not None
            }
            idle[min(idle)].abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """It is over."""
        for timer in (self._late, self._stuck):
            if timer is not None:
                timer.cancel()
        super().connection_lost(exc)
        for request in self._requests:  # it may wait for minutes, and nobody wants its answer
            request.cancel()

    def pause_writing(self) -> None:
        """Something is on its way."""
        super().pause_writing()
        self._stuck = self.loop.call_later(WRITE_S, self.abort)

    def resume_writing(self) -> None:
        """The client took it."""
        if self._stuck is not None:
            self._stuck.cancel()
        super().resume_writing()

    def send_400_response(self, msg: str) -> None:
        """Answer what is no HTTP."""
        if self._requests:  # it is in the middle of another answer
            self.abort()
            return
        body = msgspec.json.encode(Failure("malformed", msg))
        head = "400 Bad Request\r\ncontent-type: application/json\r\nconnection: close"
        length = f"content-length: {len(body)}"
        self.transport.write(f"HTTP/1.1 {head}\r\n{length}\r\n\r\n".encode() + body)
        self.transport.close()

    def abort(self) -> None:
        """Hang up at once."""
        self.connections.discard(self)  # or it would make room for several new ones
        self.transport.abort()

    @contextmanager
    def answering(self) -> Iterator[None]:
        """It has a request while the block runs. The block is cancelled if the client goes."""
        if self._late is not None:
            self._late.cancel()
        self.idle_since_s = None
        with anyio.CancelScope() as request:
            self._requests.add(request)
            try:
                yield
            finally:
                self._requests.discard(request)
                if not self._requests and not self.transport.is_closing():
                    self._wait()

    def _wait(self) -> None:
        self.idle_since_s = self.loop.time()
        self._late = self.loop.call_later(IDLE_S, self.abort)
