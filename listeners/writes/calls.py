"""The HTTP route for calling a method of a service, which is a user's replicated class.

The requests are handled by the add-on ``service``, which is loaded when the first one arrives.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import Any, Final, Protocol

from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.add_ons import load_add_on
from trex_paxos.client.driver.driver import Driver
from trex_paxos.listeners.http.app import SERVICE_PATH
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.writes.once import OnceOnly
from trex_paxos.listeners.writes.parameters import MethodCall, OnceHeaders
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.runtime.http.errors import JSON

ADD_ON: Final = "service.listener.http_calls"


class _Calls(Protocol):
    async def answer(self, request: Request) -> Response: ...

    async def described(self, request: Request, document: dict[str, Any]) -> dict[str, Any]: ...


class CallRoute:
    """Passes requests to the add-on's ``ServiceCalls``, which gets the same arguments."""

    def __init__(
        self, sender: WriteSender, once: OnceOnly | None, reader: Callable[[], Awaitable[Driver]]
    ) -> None:
        self._arguments = (sender, once, reader)

    @cached_property
    def _calls(self) -> _Calls:
        calls: _Calls = load_add_on(ADD_ON).ServiceCalls(*self._arguments)
        return calls

    def operation(self) -> Operation:
        """The OpenAPI description that all methods of a service have in common."""
        body: dict[str, object] = {"content": {JSON: {"schema": {"type": "object"}}}}
        text = self.answer.__doc__
        return Operation("POST", SERVICE_PATH, text, MethodCall, Any, JSON, body, OnceHeaders)

    async def answer(self, _watch: Watch, request: Request) -> Response:
        """Call a command or query of the cluster's service, with its arguments by name."""
        return await self._calls.answer(request)

    async def described(self, request: Request, document: dict[str, Any]) -> dict[str, Any]:
        """The OpenAPI ``document`` with a path for each method, in place of :meth:`operation`."""
        return await self._calls.described(request, document)
