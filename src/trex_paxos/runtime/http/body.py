"""Reading the body of a request, within limits."""

from __future__ import annotations

import anyio
from starlette.requests import ClientDisconnect, Request

from trex_paxos.runtime.http.errors import RefusedError


async def body_of(request: Request, bytes_max: int, wait_s: float) -> bytes:
    """The whole body, which must have at most ``bytes_max`` bytes and arrive within ``wait_s``
    seconds. Raises :class:`RefusedError` with 413 if the body is larger, 408 if it is late, and 400
    if the client disconnects."""
    body = bytearray()
    try:
        with anyio.move_on_after(wait_s):
            async for part in request.stream():
                body += part
                if len(body) > bytes_max:
                    raise RefusedError(413, "too_large", f"the body is over {bytes_max} bytes")
            return bytes(body)
    except ClientDisconnect as error:
        raise RefusedError(
            400, "invalid", "the client disconnected while sending the body"
        ) from error
    raise RefusedError(408, "too_slow", f"the body did not arrive within {wait_s:g} s")
