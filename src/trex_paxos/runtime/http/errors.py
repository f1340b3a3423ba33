"""Refusals of HTTP services: JSON with a reason that a program can match."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from starlette.responses import Response

JSON: Final = "application/json"
PLAIN: Final = {"x-content-type-options": "nosniff", "cache-control": "no-cache"}
"""Headers of every answer: a browser takes none for a page, and asks again each time."""
RETRY_AFTER_S: Final = 1
"""When to try again what cannot be answered now, in seconds."""


class Failure(msgspec.Struct, frozen=True):
    """Why there is no answer: `error` for programs, `message` for people."""

    error: str
    message: str


class RefusedError(Exception):
    """The request is answered with ``status`` and :class:`Failure`. Who gets 429 or 503 may try
    again."""

    def __init__(
        self, status: int, reason: str, message: str, headers: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(message)
        self.status: Final = status
        self.reason: Final = reason
        self.headers: Final = dict(headers or {})

    def response(self) -> Response:
        """As an ASGI response."""
        headers = {**PLAIN, **self.headers}
        if self.status in (429, 503):
            headers["retry-after"] = str(RETRY_AFTER_S)
        body = msgspec.json.encode(Failure(self.reason, str(self)))
        return Response(body, self.status, headers, JSON)


def slot_headers(slot: int) -> dict[str, str]:
    """The headers that name the slot of an answer."""
    return {"x-trex-slot": str(slot), "etag": f'"{slot}"'}
