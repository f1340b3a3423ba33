"""Runs a TLS session inside another TLS connection.

A client that cannot reach the leader directly can ask a follower to relay its connection. The
client already has a TLS connection to the follower, and runs a second session with the leader
through it.

``loop.start_tls`` can nest sessions too, but it delivers data to a protocol that has no transport
yet.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from typing import Any, Final

from trex_paxos.runtime.net.tls_streams import close_once

_READ_BYTES: Final = 16 << 10


class InnerTls(asyncio.Transport, asyncio.Protocol):
    """Takes over the connection ``outer``, and is the transport of ``protocol`` after a handshake.
    Without ``server_hostname``, this end is the server.

    - ``protocol`` gets data and ``connection_lost`` only after ``connection_made`` (``_is_made``).
      A handshake that fails is reported only by ``greeted``.
    - ``_error`` keeps the first error, which is the cause. After it, writes are dropped, and the
      outer connection is closed.
    - Each call passes on all that it can, in both directions. So the outer connection's flow
      control serves the inner one too.
    """

    def __init__(
        self,
        outer: asyncio.Transport,
        protocol: asyncio.Protocol,
        context: ssl.SSLContext,
        server_hostname: str | None = None,
    ) -> None:
        super().__init__()
        self.greeted: Final[asyncio.Future[OSError | None]] = asyncio.Future()
        """Done when the handshake has ended. The result is its error, if it has failed."""
        self._outer = outer
        self._below = outer.get_protocol()  # the protocol of a stream must outlive its transport
        self._protocol = protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname is None, server_hostname
        )
        self._is_made = False
        self._error: ssl.SSLError | None = None
        outer.set_protocol(self)
        self.data_received(b"")  # a client speaks first

    # --- as the protocol of the outer connection --------------------------------------------

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, and pass on what can be decrypted."""
        self._incoming.write(data)
        parts = []
        try:
            # This exception is the usual way out: the session needs more bytes.
            with suppress(ssl.SSLWantReadError):
                if not self._is_made:
                    self._greet()
                # Also right after the handshake, whose last bytes may arrive with the first data.
                while part := self._session.read(_READ_BYTES):
                    parts.append(part)
                # An empty read means that the other end has sent TLS's close_notify.
                raise ssl.SSLEOFError("the other end has closed the session")
        except ssl.SSLError as error:
            self._error = self._error or error
        self._flush()  # also an alert, which tells the other end why the session has failed
        # Before the close: what has arrived ahead of an error is valid, and may be the last reply.
        if parts:
            self._protocol.data_received(b"".join(parts))
        if self._error is not None:
            self._end_greeting(self._error)
            self.close()

    def _greet(self) -> None:
        self._session.do_handshake()
        self._is_made = True
        self._protocol.connection_made(self)
        self._end_greeting(None)

    def _end_greeting(self, error: OSError | None) -> None:
        # The first outcome counts. The error is a result, because asyncio logs an exception that no
        # task has retrieved.
        if not self.greeted.done():
            self.greeted.set_result(error)

    def _flush(self) -> None:
        data = self._outgoing.read()
        # The outer connection may be closing before `connection_lost` says so. It takes no data
        # then.
        if data and not self._outer.is_closing():
            self._outer.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end to the protocol, or as the result of the handshake."""
        self._end_greeting(ConnectionResetError("the connection to the relay was closed"))
        # The replaced protocol must learn of the end too: a stream's `wait_closed` waits for it.
        self._below.connection_lost(None)
        if self._is_made:
            # After a failure of the session, the outer connection reports only an ordinary close.
            self._protocol.connection_lost(self._error or exc)

    def pause_writing(self) -> None:
        """Pass on that the outer connection's buffer is full."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Pass on that the outer connection's buffer has space again."""
        self._protocol.resume_writing()

    # --- as the transport of the inner protocol ---------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send ``data``, unless the session has failed."""
        left = memoryview(data)
        while left and self._error is None:
            left = left[self._session.write(left) :]
        self._flush()

    def get_extra_info(self, name: str, default: Any = None) -> Any:  # noqa: ANN401
        """The inner session for "ssl_object", and else what the outer connection knows."""
        # Rights follow from this object's certificate. With the outer session, the leader would
        # take the client for the follower.
        return self._session if name == "ssl_object" else self._outer.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        """The bytes that wait in the outer connection."""
        return self._outer.get_write_buffer_size()

    def pause_reading(self) -> None:
        """Pause the outer connection."""
        self._outer.pause_reading()

    def resume_reading(self) -> None:
        """Resume the outer connection."""
        self._outer.resume_reading()

    def is_closing(self) -> bool:
        """True if the outer connection is closing or closed."""
        return self._outer.is_closing()

    def close(self) -> None:
        """Close the outer connection, after it has sent what was written."""
        close_once(self._outer)

    def abort(self) -> None:
        """Close the outer connection at once."""
        self._outer.abort()
