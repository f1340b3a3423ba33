"""The client side of catch-up, by which voters and listeners download the slots that they missed.

This module connects, passes the server's certificate to a check that the caller supplies, and
exchanges frames. The caller decides what to trust: a voter trusts the certificate, whereas a
listener trusts only signatures.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, cast

import anyio

from trex_paxos.core.access import Holder
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import (
    Channel,
    Frame,
    FrameBuffer,
    FrameError,
    Identity,
    encode_body,
    frame,
)
from trex_paxos.core.wire.messages import (
    CatchupMessage,
    KeysRequest,
    RelayRequest,
    StatusRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials, other_end
from trex_paxos.runtime.net.connecting import connect_to_any, unknown_name
from trex_paxos.runtime.net.gate import Gate
from trex_paxos.runtime.net.inner_tls import InnerTls
from trex_paxos.runtime.net.progress import PROGRESS_BYTES
from trex_paxos.runtime.net.resolver import until_known
from trex_paxos.runtime.net.sender_version import with_version
from trex_paxos.runtime.net.tls_streams import open_tls

CONNECT_S: Final = 2.0
"""Seconds to connect to a host and finish the TLS handshake."""
_READ_BYTES: Final = 1 << 18

Check = Callable[[Holder], str]
"""A callback that returns why a server's certificate is rejected, or "" to accept the
certificate."""


async def connect_checked(
    host: str,
    port: int,
    trust: Credentials | Gate,
    check: Check,
    timeout_s: float,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, Holder]:
    """Open a TLS connection, and return the streams and the holder of the server's certificate.
    Raises ``OSError`` (including ``TimeoutError``), or :class:`ConfigError` if the certificate is
    rejected. ``check`` returns why that certificate is rejected, or "". Only with a gate as
    ``trust`` can the certificate be of another authority."""
    await until_known([host])
    connect = partial(_connect_at, port=port, trust=trust, check=check)
    try:
        async with asyncio.timeout(timeout_s):
            return await connect_to_any(host, connect, lambda opened: opened[1].transport.abort())
    except TimeoutError as error:
        raise unknown_name(host) or error from None


async def _connect_at(
    address: str, port: int, trust: Credentials | Gate, check: Check
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, Holder]:
    context = trust.client() if isinstance(trust, Gate) else trust.client
    reader, writer = await open_tls(address, port, context)
    try:
        session = writer.get_extra_info("ssl_object")
        holder = trust.identify(session) if isinstance(trust, Gate) else other_end(session, trust)
        if why := check(holder):
            raise ConfigError(why)
    except BaseException:
        writer.transport.abort()
        await _closed(writer)
        raise
    return reader, writer, holder


async def _closed(writer: asyncio.StreamWriter) -> None:
    """Wait until the socket of an aborted connection is closed, which takes a few loop passes."""
    with anyio.CancelScope(shield=True), suppress(OSError):
        await writer.wait_closed()


class CatchupLink:
    """A connection to a catch-up port, with one request at a time. Create a link with :meth:`open`.
    After a failed or cancelled request the link must be closed."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        holder: Holder,
        identity: Identity,
        channel: int = Channel.CATCHUP,
    ) -> None:
        self.holder: Final = holder
        """The holder of the server's certificate."""
        self._reader = reader
        self._writer = writer
        self._identity = identity
        self._channel = channel
        self._buffer = FrameBuffer(identity.cluster_id, channel)
        self.has_answered = False
        self._aborted = False
        self._outer: CatchupLink | None = None
        """The link that carries this one. A writer that is dropped closes its connection."""

    @classmethod
    async def open(
        cls,
        places: Sequence[tuple[str, int]],
        trust: Credentials | Gate,
        identity: Identity,
        check: Check,
        channel: int = Channel.CATCHUP,
    ) -> CatchupLink:
        """Connect to the first of ``places`` (at least one host and port) that answers and passes
        ``check``. If none does, raises the error of the last, as :func:`connect_checked` does.
        Another ``channel`` is for a voter's client port, where a listener asks for keys."""

        async def connect(host: str, port: int) -> CatchupLink:
            opened = await connect_checked(host, port, trust, check, CONNECT_S)
            return cls(*opened, identity, channel)

        for place in places[:-1]:
            with suppress(OSError, ConfigError):
                return await connect(*place)
        return await connect(*places[-1])

    async def inner(self, host: str, credentials: Credentials, check: Check) -> CatchupLink:
        """A link to the voter at ``host``, inside this link to a follower that has opened a relay.
        Closing either link closes both. Raises as :func:`connect_checked` does."""
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        outer = cast("asyncio.Transport", self._writer.transport)
        inner = InnerTls(outer, protocol, credentials.client, host)
        async with asyncio.timeout(CONNECT_S):
            if error := await inner.greeted:
                raise error
        holder = other_end(inner.get_extra_info("ssl_object"), credentials)
        if refusal := check(holder):
            raise ConfigError(refusal)
        writer = asyncio.StreamWriter(inner, protocol, reader, asyncio.get_running_loop())
        link = CatchupLink(reader, writer, holder, self._identity, self._channel)
        link._outer = self
        return link

    async def ask(
        self,
        request: CatchupMessage | KeysRequest | RelayRequest | StatusRequest,
        timeout_s: float,
        on_read: Callable[[int], None] = lambda _size: None,
    ) -> Frame:
        """Send ``request`` and return the frame of the answer. ``on_read`` gets the size of each
        read. Raises ``OSError`` if the connection fails or closes, ``TimeoutError`` after
        ``timeout_s`` without progress, and :class:`FrameError` unless the answer is one valid
        frame."""
        # No drain(): a request is small, and a server that has refused and closed the connection
        # has left a reason to be read.
        if not self._writer.is_closing():
            body = encode_body(with_version(request))
            self._writer.write(frame(self._identity, self._channel, body))
        new_bytes = 0
        async with asyncio.timeout(timeout_s) as deadline:
            while True:
                data = await self._reader.read(_READ_BYTES)
                if not data or self._aborted:
                    raise ConnectionResetError("it closed the connection")
                self.has_answered = True
                on_read(len(data))
                frames = self._buffer.feed(data)
                if len(frames) > 1:
                    raise FrameError("length")
                if frames:
                    return frames[0]
                new_bytes += len(data)
                if new_bytes >= PROGRESS_BYTES:
                    new_bytes = 0
                    deadline.reschedule(asyncio.get_running_loop().time() + timeout_s)

    def abort(self) -> None:
        """Close at once. A running :meth:`ask` fails, even if the answer has already arrived."""
        if not self._aborted:
            self._aborted = True
            self._writer.transport.abort()

    async def aclose(self) -> None:
        """Abort, and wait until the socket is closed."""
        self.abort()
        await _closed(self._writer)
