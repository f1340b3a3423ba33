"""Opening a TLS connection as a pair of asyncio streams, and closing a TLS connection."""

from __future__ import annotations

import asyncio
import ssl


async def open_tls(
    host: str, port: int, context: ssl.SSLContext
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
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
            lambda: protocol, host, port, ssl=context
        )
    except BaseException:
        if made:
            made.pop().transport.abort()
        raise
    return reader, made.pop()


def close_once(transport: asyncio.BaseTransport) -> None:
    """Begin to close ``transport``, unless this end or the other has begun that.

    At a second ``close()``, asyncio's TLS transport forgets the connection. A later ``abort()``
    then does nothing, or raises ``AttributeError`` on Debian 12's Python 3.11.2.
    """
    if not transport.is_closing():
        transport.close()
