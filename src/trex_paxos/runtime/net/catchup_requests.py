"""Reading catch-up requests from a connection, for archives and relaying listeners."""

from __future__ import annotations

import asyncio
from typing import Final

from trex_paxos.core.wire.frames import HEADER_BYTES, Channel, body_bytes, decode_catchup, unframe
from trex_paxos.core.wire.messages import CatchupMessage

REQUEST_BYTES_MAX: Final = 4096
"""Maximum size of a request's body."""


def request_reader() -> asyncio.StreamReader:
    """A stream that buffers about one request."""
    return asyncio.StreamReader(limit=HEADER_BYTES + REQUEST_BYTES_MAX)


async def read_request(reader: asyncio.StreamReader, cluster_id: bytes) -> CatchupMessage | None:
    """Read the next request; None at the end of the connection. Raises ``FrameError`` for invalid
    data, or ``IncompleteReadError`` if the connection ends within a request."""
    try:
        header = await reader.readexactly(HEADER_BYTES)
    except asyncio.IncompleteReadError as error:
        if not error.partial:
            return None
        raise
    body = await reader.readexactly(body_bytes(header, cluster_id, REQUEST_BYTES_MAX))
    return decode_catchup(unframe(header + body, cluster_id, Channel.CATCHUP).body)
