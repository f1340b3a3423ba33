"""ASGI middleware that authenticates requests with a ``Guard``, and limits concurrent requests.

The paths in OPEN_PATHS reveal no keys or values, so they need no credentials and are exempt from
the limits.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from typing import Final, cast

import anyio
from starlette.datastructures import Headers, QueryParams
from starlette.middleware.cors import CORSMiddleware
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from trex_paxos.core.access import Grant
from trex_paxos.runtime.http.connection import CONNECTION, Connection
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import AGAIN_S, NEW_RIGHTS, Admitted, Guard, Presented
from trex_paxos.runtime.http.shares import Shares

OPEN_PATHS: Final = ("/livez", "/readyz", "/metrics")
"""The paths for health probes and Prometheus."""
SQL_PATH: Final = "/v1/sql"
"""The one path at which POST only reads."""
HOLDERS_PATHS: Final = (
    "/v1/locks/{name}",
    "/v1/elections/{name}",
    "/v1/registrations/{id}",
    "/v1/health/{id}",
)
"""The paths at which PUT renews the caller's lease."""
_HOLDERS_PREFIXES: Final = tuple(path.partition("{")[0] for path in HOLDERS_PATHS)
REQUESTS_MAX: Final = 256
"""Maximum number of concurrent requests of each kind: see :func:`_kind_of` and :class:`Shares`."""
CLIENT_REQUESTS_MAX: Final = 64
"""Maximum number of concurrent requests of each kind for one client, which is a user, certificate
or token at one address."""
UNPLACED_MAX: Final = 128
"""Maximum number of concurrent lock requests that have no place to wait. They last seconds while
the voters are down, and must leave connections for reads."""
_STREAMS: Final = "streams and long polls"
_WAITERS: Final = "waiting lock requests"
_UNPLACED: Final = "lock requests that cannot wait"
_RIVALS: Final = {_STREAMS: _WAITERS, _WAITERS: _STREAMS}
"""These two kinds share REQUESTS_MAX places, because twice as many would use up the connections."""
NO_PLACE: Final = "trex.no_place"
"""The key, in the state of an ASGI scope, of the refusal for a lock request that must not wait."""
GRANT: Final = "trex.grant"
"""The key of the caller's rights (a :class:`Grant`) in the state of an ASGI scope."""
CEILING: Final = "trex.ceiling"
"""The key, in the state of an ASGI scope, of a further grant that limits what the caller reads."""


def grant_in(scope: Scope) -> Grant | None:
    """The rights of the caller's certificate or user; None for any other caller. A certificate of
    the cluster counts even if a token or password is sent too."""
    return cast("Grant | None", scope.get("state", {}).get(GRANT))


class Guarded:
    """ASGI middleware that passes to ``app`` the requests that ``guard`` admits, up to the limits.
    ``caught_up`` waits until the guard knows more than now, or raises :class:`RefusedError`."""

    def __init__(
        self, app: ASGIApp, guard: Guard, caught_up: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self._app = app
        self._guard = guard
        self._caught_up = caught_up
        self._shares: defaultdict[str, Shares] = defaultdict(Shares)
        """The places in use, by the kind of request."""
        self._asking: Counter[tuple[str, str, str]] = Counter()
        """The number of open requests by the kind of request, the caller's name, and the caller's
        address."""
        self._admit: dict[tuple[str, ...], ASGIApp] = {
            methods: CORSMiddleware(
                self._authenticated,
                allow_origins=tuple(guard.origins),
                allow_methods=methods,
                allow_headers=("authorization", "if-none-match", "last-event-id"),
                expose_headers=("etag", "retry-after", "x-trex-slot", "x-trex-age"),
            )
            for methods in map(_reading_methods, ("/", SQL_PATH))
            if guard.origins
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer or refuse a request."""
        with cast("Connection", scope["state"][CONNECTION]).answering():
            try:
                self._guard.check_page(_presented(scope))
            except RefusedError as refusal:
                await refusal.response()(scope, receive, send)
            else:
                admit = self._admit.get(_reading_methods(scope["path"]), self._authenticated)
                await admit(scope, receive, send)

    async def _authenticated(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request if the client has access and no limit is reached. Otherwise send the
        refusal. The paths in OPEN_PATHS are answered without these checks."""
        if scope["path"] in OPEN_PATHS:
            await self._app(scope, receive, send)
            return
        try:
            shown = await self._guard.with_token(_presented(scope))
            caller = await self._caller(shown)
            kind = self._place_for(scope, caller.name, shown.address)
        except RefusedError as refusal:
            await refusal.response()(scope, receive, send)
            return
        scope["state"][GRANT] = caller.grant
        scope["state"][CEILING] = caller.ceiling
        connection = cast("Connection", scope["state"][CONNECTION])
        connection.is_waiting = kind in _RIVALS
        self._count(kind, caller.name, shown.address, 1)
        try:
            if caller.proof is None and self._guard.ceiling is None:
                await self._app(scope, receive, send)
            else:
                await self._while_allowed(scope, receive, send, shown, caller)
        finally:
            connection.is_waiting = False
            self._count(kind, caller.name, shown.address, -1)

    async def _caller(self, shown: Presented) -> Admitted:
        """The admitted caller of a request, who has presented the credentials ``shown``. Raises
        :class:`RefusedError` if the caller has no access. If the listener has just started and does
        not know enough to decide, wait first."""
        for _ in range(2):  # for the stored state, and for the newest
            try:
                return self._guard.admit(shown)
            except RefusedError as refusal:
                if refusal.reason != "not_ready" or self._caught_up is None:
                    raise
                await self._caught_up()
        return self._guard.admit(shown)

    async def _while_allowed(
        self, scope: Scope, receive: Receive, send: Send, shown: Presented, caller: Admitted
    ) -> None:
        """Answer a request, unless the client loses access meanwhile. Then a read that has no
        answer yet is refused. Any other request is broken off: a refusal would say that nothing was
        done. Access is checked again from the credentials ``shown``, and must still give the rights
        of ``caller``."""
        loop, request = asyncio.get_running_loop(), anyio.CancelScope()
        timer: asyncio.TimerHandle
        refusals: list[RefusedError] = []
        has_begun = False

        def check() -> None:
            try:
                if self._guard.admit(shown) != caller:
                    refusals.append(RefusedError(503, "unavailable", NEW_RIGHTS))
            except RefusedError as refusal:
                refusals.append(refusal)
            if refusals:
                request.cancel()

        def keep_checking() -> None:
            nonlocal timer
            check()
            if not refusals:
                timer = loop.call_later(AGAIN_S, keep_checking)

        async def sent(message: Message) -> None:
            nonlocal has_begun
            # Check after the piece was made, so that the piece has nothing newer than the list of
            # revocations.
            if caller.proof is not None:
                check()
            if not refusals:
                has_begun = True
                await send(message)

        timer = loop.call_later(AGAIN_S, keep_checking)
        try:
            with request:
                await self._app(scope, receive, sent)
        finally:
            timer.cancel()
        if refusals and not has_begun and scope["method"] in _reading_methods(scope["path"]):
            await refusals[0].response()(scope, receive, send)
        elif refusals:
            cast("Connection", scope["state"][CONNECTION]).abort()
            await anyio.sleep_forever()  # until the lost connection cancels the request

    def _place_for(self, scope: Scope, name: str, address: str) -> str:
        """The kind of place that a request takes. Raises as :meth:`_check_limits` does. A lock
        request that has no place to wait is still served, because it must renew its lease, and may
        own the lock already. It takes no place from the renewals of holders."""
        kind = _kind_of(scope)
        try:
            self._check_limits(kind, name, address)
        except RefusedError as refusal:
            if kind != _WAITERS:
                raise
            kind, scope["state"][NO_PLACE] = _UNPLACED, refusal
            self._check_limits(kind, name, address)
        return kind

    def _check_limits(self, kind: str, name: str, address: str) -> None:
        """Raise :class:`RefusedError` if too many requests of ``kind`` are being answered, for this
        client or in all. The client is the caller ``name`` at ``address``. A caller without a name
        has no limit of its own."""
        if name and self._asking[kind, name, address] >= CLIENT_REQUESTS_MAX:
            why = f"you already have {CLIENT_REQUESTS_MAX} {kind} in progress, which is the limit"
            raise RefusedError(429, "too_many_requests", why)
        limit = room = UNPLACED_MAX if kind == _UNPLACED else REQUESTS_MAX
        if (rival := _RIVALS.get(kind)) and (taken := self._shares[rival].total):
            room = max(limit - taken, limit // 4)  # neither kind can lock the other out
        if not self._shares[kind].has_room(name, room):
            what = kind if room == limit else f"{_WAITERS}, {_STREAMS}"
            why = f"the server has reached its limit of {limit} concurrent {what}"
            raise RefusedError(503, "busy", why)

    def _count(self, kind: str, name: str, address: str, places: int) -> None:
        self._shares[kind].add(name, places)
        self._asking[kind, name, address] += places
        if not self._asking[kind, name, address]:
            del self._asking[kind, name, address]


def _kind_of(scope: Scope) -> str:
    """The kind of a request: "renewals", _STREAMS, _WAITERS or "requests". Each kind is counted
    separately, because streams and long polls last for minutes, and a renewal that is refused can
    cost a lease."""
    path, is_post = scope["path"], scope["method"] == "POST"
    if is_post and path.startswith("/v1/leases/"):
        return "renewals"
    if scope["method"] == "PUT" and path.startswith(_HOLDERS_PREFIXES):
        blocks = QueryParams(scope["query_string"]).get("block", "").lower() in ("true", "1")
        return _WAITERS if blocks else "renewals"
    waits_for_work = is_post and path.startswith("/v1/nodes/")
    if path == "/v1/changes" or waits_for_work or "after" in QueryParams(scope["query_string"]):
        return _STREAMS
    return "requests"


def _presented(scope: Scope) -> Presented:
    headers, method = Headers(scope=scope), scope["method"]
    if method == "OPTIONS":  # a browser asks whether it may send another method
        method = headers.get("access-control-request-method", "GET")
    address, _ = scope["client"] or ("", 0)  # none if the connection has been reset already
    return Presented(
        cast("Connection", scope["state"][CONNECTION]).transport.get_extra_info("ssl_object"),
        headers.get("host", ""),
        headers.get("origin"),
        is_page="sec-fetch-site" in headers,
        only_reads=method in _reading_methods(scope["path"]),
        authorization=headers.get("authorization", ""),
        address=address,
    )


def _reading_methods(path: str) -> tuple[str, ...]:
    return ("GET", "HEAD", "POST") if path == SQL_PATH else ("GET", "HEAD")
