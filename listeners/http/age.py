"""Adds the ``X-TRex-Age`` header, which says how stale the state may be, to each HTTP response."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from trex_paxos.core.monitoring.vitals import ListenerVitals, Vitals
from trex_paxos.listeners.listener import Listener, replica_of

AGE_HEADER: Final = "X-TRex-Age"
UNCONFIRMED: Final = "unconfirmed"


def own_age(listener: Listener) -> str:
    """The header's value for an answer from the memory of ``listener``."""
    replica = replica_of(listener)
    age_ms = replica.age_ms()
    if age_ms < 0 or not replica.view.confirmed:
        return UNCONFIRMED
    return f"{age_ms / 1000:.3f}"


def reported_age(vitals: Vitals | None) -> str:
    """The header's value for an answer of the parent listener, whose last report is ``vitals``."""
    if not isinstance(vitals, ListenerVitals) or vitals.age_ms < 0 or not vitals.ready:
        return UNCONFIRMED
    since_report_s = time.monotonic() - vitals.at_s
    return f"{vitals.age_ms / 1000 + since_report_s:.3f}"


def with_age(app: ASGIApp, age_at: Callable[[str], str]) -> ASGIApp:
    """ASGI middleware that sets the header. ``age_at`` gives the value for a request's path."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_age(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                if headers.get(AGE_HEADER) != UNCONFIRMED:  # the route may know better
                    headers[AGE_HEADER] = age_at(scope["path"])
            await send(message)

        await app(scope, receive, send_with_age)

    return answer
