"""Opening a TLS connection as a pair of asyncio streams, and closing a TLS connection."""

from __future__ import annotations

import asyncio

# TLS encodes host names with this codec. If Python's first search for the codec fails, as it can in
# a child that was forked during that search, Python never searches again.
import encodings.idna  # noqa: F401
import ssl
from functools import partial
from typing import TypeAlias

from trex_paxos.runtime.net.connecting import connect_to_any

Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def _abort(streams: Streams) -> None:
    streams[1].transport.abort()


async def open_plain(host: str, port: int) -> Streams:
    """A connection without TLS to any address of ``host``. Raises ``OSError``."""
    return await connect_to_any(host, partial(asyncio.open_connection, port=port), _abort)


async def open_tls(host: str, port: int, context: ssl.SSLContext) -> Streams:
    """A TLS connection to any address of ``host``. Raises ``OSError``."""
    connect = partial(_open_tls_at, host=host, port=port, context=context)
    return await connect_to_any(host, connect, _abort)


async def _open_tls_at(address: str, host: str, port: int, context: ssl.SSLContext) -> Streams:
    """Like ``asyncio.open_connection``, but safe to cancel at any moment.

    On a busy machine the handshake can end before the connecting task runs again. If that task was
    cancelled, uvloop closes the socket without telling the TLS layer, which then writes to the
    socket and logs a fatal error. Aborting the connection tells the TLS layer.
    """
    reader = asyncio.StreamReader()
    made: list[asyncio.StreamWriter] = []
    protocol = asyncio.StreamReaderProtocol(reader, lambda _, writer: made.append(writer))
    try:
        await asyncio.get_running_loop().create_connection(
            lambda: protocol, address, port, ssl=context, server_hostname=host
        )
    except BaseException:
        if made:
            writer = made.pop()  # a writer that is dropped closes gracefully
            writer.transport.abort()
        raise
    return reader, made.pop()


def close_once(transport: asyncio.BaseTransport) -> None:
    """Begin to close ``transport``, unless this end or the other has begun that.

    At a second ``close()``, asyncio's TLS transport forgets the connection. A later ``abort()``
    then does nothing.
    """
    if not transport.is_closing():
        transport.close()
