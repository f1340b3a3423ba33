"""A response that is sent in pieces, and frees them as soon as its client has left."""

from __future__ import annotations

from starlette.responses import StreamingResponse
from starlette.types import Send

from trex_paxos.runtime.interpreter.failures import freed_if_cancelled


class StreamedResponse(StreamingResponse):
    """Starlette sends the body in a task of its own, which it cancels when the client leaves. anyio
    leaves that cancellation in a reference cycle, together with this response."""

    async def stream_response(self, send: Send) -> None:
        """Send the response, and then forget its generator."""
        try:
            await freed_if_cancelled(super().stream_response, send)
        finally:
            del self.body_iterator
