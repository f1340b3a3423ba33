"""Error responses of the HTTP services: JSON with a reason that a program can match."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType
from starlette.responses import Response

JSON: Final = "application/json"
PLAIN: Final = {"x-content-type-options": "nosniff", "cache-control": "no-cache"}
"""Headers of every response. They stop a browser from caching the response or treating it as a
page."""
RETRY_AFTER_S: Final = 1
"""The ``Retry-After`` value for a request that cannot be served now, in seconds."""


class Failure(msgspec.Struct, frozen=True):
    """Why there is no answer: `error` for programs, `message` for people. With status 403, `retry`
    is true if a certificate has expired, so that the request can succeed after its renewal. With
    504, it is true if a request with the same Idempotency-Key can still learn the outcome here."""

    error: str
    message: str
    retry: bool | UnsetType = UNSET


class RefusedError(Exception):
    """An error that is sent to the client as ``status`` and a :class:`Failure`. After 429 or 503
    the client may retry.

    The packages of 0.15.0 do not know ``retry``. Where it is true, they need "certificate" and then
    "has expired", or "Idempotency-Key", in the message.
    """

    def __init__(
        self,
        status: int,
        reason: str,
        message: str,
        headers: Mapping[str, str] | None = None,
        *,
        retry: bool | UnsetType = UNSET,
    ) -> None:
        super().__init__(message)
        self.status: Final = status
        self.reason: Final = reason
        self.headers: Final = dict(headers or {})
        self.retry: Final = retry

    def response(self) -> Response:
        """This error as an ASGI response."""
        headers = {**PLAIN, **self.headers}
        if self.status in (429, 503):
            headers["retry-after"] = str(RETRY_AFTER_S)
        body = msgspec.json.encode(Failure(self.reason, str(self), self.retry))
        return Response(body, self.status, headers, JSON)


def slot_headers(slot: int) -> dict[str, str]:
    """The headers that give the slot of a response."""
    return {"x-trex-slot": str(slot), "etag": f'"{slot}"'}


def not_caught_up() -> RefusedError:
    """The refusal of a port that lacks the state on which a caller's rights rest."""
    why = "this endpoint has not caught up, so it cannot check certificates yet. Try again"
    return RefusedError(503, "not_ready", why)
