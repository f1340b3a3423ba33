"""Ends long-running requests when the server that hosts a mounted application shuts down.

uvicorn waits for all responses to finish before it asks an application to stop, and ASGI offers no
earlier notification. Without this module, a single client that is following changes would keep the
server running indefinitely.
"""

from __future__ import annotations

import asyncio
import signal
from typing import Final

import anyio
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from trex_paxos.listeners.http.events import EVENTS
from trex_paxos.runtime.http.errors import RefusedError

LOOK_S: Final = 1.0
"""Interval at which a long request checks whether the server is stopping, in seconds."""


def _is_stopping() -> bool:
    """True if uvicorn is shutting down. uvicorn's handler of SIGTERM is a method of the server
    object, and so leads to that object.
    """
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    return getattr(server, "should_exit", False) is True


def ending_with_server(app: ASGIApp) -> ASGIApp:
    """ASGI middleware. When the server stops, event streams end and waiting requests get 503. Any
    other response is broken off, so that the client sees that the response is incomplete."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await app(scope, receive, send)
            return
        # From ASGI 2.4 on, starlette expects `send` to fail once the client has left. uvicorn
        # before 0.32.1 claims 2.4 without doing so, and a stream would never end.
        scope["asgi"] = {**scope.get("asgi", {}), "spec_version": "2.3"}
        loop, request = asyncio.get_running_loop(), anyio.CancelScope()
        media: str | None = None
        timer: asyncio.TimerHandle

        def look() -> None:
            nonlocal timer
            if _is_stopping():
                request.cancel()
            else:
                timer = loop.call_later(LOOK_S, look)

        async def sent(message: Message) -> None:
            nonlocal media
            await send(message)
            if message["type"] == "http.response.start":
                media = Headers(raw=message["headers"]).get("content-type", "")

        timer = loop.call_later(LOOK_S, look)
        try:
            with request:
                await app(scope, receive, sent)
                return
        finally:
            timer.cancel()
        if media is None:
            refusal = RefusedError(503, "stopped", "The server is stopping. Send the request again")
            await refusal.response()(scope, receive, send)
        elif media.startswith(EVENTS):
            await send({"type": "http.response.body"})

    return answer
