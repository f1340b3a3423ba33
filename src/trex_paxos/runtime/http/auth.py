"""Access control and request limits for the HTTP services.

=================  ============================================================================
listening on       allowed clients
=================  ============================================================================
a unix socket      the socket's owner
a loopback address any local process, but no web page (``Host`` and ``Origin`` are checked)
any other address  holders of a cluster certificate or of a token, over TLS only
=================  ============================================================================

A loopback address with ``--http-certificate`` counts as any other address. If there is a token
file, every client needs a token or a certificate. OPEN_PATHS reveal no keys or values, so they need
neither and are exempt from the request limits. The operator can allow further values of ``Host``
and ``Origin``, such as those of a proxy. No web page may write, whatever its site.
"""

from __future__ import annotations

import asyncio
import ipaddress
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final, cast
from urllib.parse import urlsplit

import anyio
from starlette.datastructures import Headers
from starlette.middleware.cors import CORSMiddleware
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.credentials import other_end
from trex_paxos.runtime.http.connection import CONNECTION, Connection
from trex_paxos.runtime.http.credentials import Tokens
from trex_paxos.runtime.http.errors import RefusedError

OPEN_PATHS: Final = ("/livez", "/readyz", "/metrics")
"""The paths for health probes and Prometheus."""
SQL_PATH: Final = "/v1/sql"
"""The one path at which POST only reads."""
REQUESTS_MAX: Final = 256
"""Maximum number of concurrent requests, including streams and waiting requests."""
CLIENT_REQUESTS_MAX: Final = 64
"""The same limit per remote address or certificate, so that one client cannot use them all."""
AGAIN_S: Final = 1.0
"""Interval at which a client's access is checked again during a long request, in seconds. A
revocation is also checked before each piece of a response."""
GRANT: Final = "trex.grant"
"""The key of the caller's :class:`Grant` in the state of an ASGI scope."""
_SERIAL: Final = "trex.serial"


def grant_in(scope: Scope) -> Grant | None:
    """The grant of the caller's certificate; None for a caller without one, which is local or has a
    token. A certificate counts even if a token is sent too."""
    return cast("Grant | None", scope.get("state", {}).get(GRANT))


class Guard:
    """ASGI middleware that authenticates and limits requests to ``app``. ``host`` is the address
    served ("": a unix socket). ``revoked`` returns the serials of revoked certificates.
    ``is_local``: only this machine can connect. ``hosts`` are further names of this machine, and
    ``origins`` the other sites whose pages may send requests."""

    def __init__(
        self,
        app: ASGIApp,
        cluster_id: bytes,
        host: str,
        revoked: Callable[[], Awaitable[AbstractSet[str]]],
        tokens: Tokens | None,
        *,
        is_local: bool,
        hosts: Collection[str] = (),
        origins: Collection[str] = (),
    ) -> None:
        self._app = app
        self._cluster_id = cluster_id
        self._host = host.lower()
        self._revoked = revoked
        self._tokens = tokens
        self._is_local = is_local
        self._names = {"localhost", self._host, *hosts}
        self._origins = origins
        self._asking: Counter[str] = Counter()
        self._admit: dict[tuple[str, ...], ASGIApp] = {
            methods: CORSMiddleware(
                self._authenticated,
                allow_origins=tuple(origins),
                allow_methods=methods,
                allow_headers=("authorization", "if-none-match", "last-event-id"),
                expose_headers=("etag", "retry-after", "x-trex-slot"),
            )
            for methods in map(_reading_methods, ("/", SQL_PATH))
            if origins
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request, or refuse it."""
        with cast("Connection", scope["state"][CONNECTION]).answering():
            try:
                self._check_page(scope)
            except RefusedError as refusal:
                await refusal.response()(scope, receive, send)
            else:
                admit = self._admit.get(_reading_methods(scope["path"]), self._authenticated)
                await admit(scope, receive, send)

    async def _authenticated(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request if its client has access and no limit is reached."""
        if scope["path"] in OPEN_PATHS:
            await self._app(scope, receive, send)
            return
        connection = cast("Connection", scope["state"][CONNECTION])
        try:
            client = await self._client(scope, connection)
            self._count(client)
        except RefusedError as refusal:
            await refusal.response()(scope, receive, send)
            return
        try:
            if _SERIAL in scope["state"] or self._tokens is not None:
                await self._while_allowed(scope, receive, send, connection)
            else:
                await self._app(scope, receive, send)
        finally:
            self._asking[client] -= 1
            self._asking += Counter()  # drop clients without requests

    async def _while_allowed(
        self, scope: Scope, receive: Receive, send: Send, connection: Connection
    ) -> None:
        """Answer a request, unless its client loses its access. Then a read that has no answer yet
        is refused. Any other request is broken off: a refusal would say that nothing was done."""
        serial: str | None = scope["state"].get(_SERIAL)
        request = anyio.CancelScope()
        refusals: list[RefusedError] = []
        has_begun = False

        async def check() -> None:
            try:
                await (self._check_serial(serial) if serial else self._client(scope, connection))
            except RefusedError as refusal:
                refusals.append(refusal)
                request.cancel()

        async def keep_checking() -> None:
            while not refusals:
                await asyncio.sleep(AGAIN_S)
                await check()

        async def sent(message: Message) -> None:
            nonlocal has_begun
            if serial:  # after the piece was made, so it has nothing newer than this list
                await check()
            if not refusals:
                has_begun = True
                await send(message)

        checking = asyncio.create_task(keep_checking())
        try:
            with request:
                await self._app(scope, receive, sent)
        finally:
            checking.cancel()
        if refusals and not has_begun and scope["method"] in _reading_methods(scope["path"]):
            await refusals[0].response()(scope, receive, send)
        elif refusals:
            connection.abort()
            await anyio.sleep_forever()  # until the lost connection cancels the request

    def _count(self, client: str) -> None:
        """Count a request of ``client``. Raises :class:`RefusedError` if a limit is reached."""
        if client and self._asking[client] >= CLIENT_REQUESTS_MAX:
            why = f"{CLIENT_REQUESTS_MAX} requests of yours are being answered"
            raise RefusedError(429, "too_many_requests", why)
        if self._asking.total() >= REQUESTS_MAX:
            raise RefusedError(503, "busy", f"{REQUESTS_MAX} requests are being answered")
        self._asking[client] += 1

    def _check_page(self, scope: Scope) -> None:
        """Raise :class:`RefusedError` if the request comes from a web page of another site, or is a
        write of any page."""
        headers = Headers(scope=scope)
        host, origin = headers.get("host", ""), headers.get("origin")
        if self._is_local and self._host and not is_own_host(host, self._names):
            why = (
                f"the host {host!r} is not this machine. Ask localhost or {self._host}, or allow "
                "the name of a proxy with --http-allow-host"
            )
            raise RefusedError(403, "foreign_host", why)
        if origin not in (None, f"{scope['scheme']}://{host}", *self._origins):
            why = f"pages of {origin!r} may not send requests. --http-allow-origin allows a site"
            raise RefusedError(403, "foreign_origin", why)
        method = scope["method"]
        if method == "OPTIONS":  # a browser asks whether it may send another method
            method = headers.get("access-control-request-method", "GET")
        is_page = origin is not None or "sec-fetch-site" in headers
        if is_page and method not in _reading_methods(scope["path"]):
            why = "A web page may only read. Write from a program, which sends no header Origin"
            raise RefusedError(403, "foreign_origin", why)

    async def _client(self, scope: Scope, connection: Connection) -> str:
        """Authenticate the client and return its name; "" if local. Raises
        :class:`RefusedError`."""
        headers = Headers(scope=scope)
        session = connection.transport.get_extra_info("ssl_object")
        if session is not None and session.getpeercert(binary_form=True):
            holder = await self._holder(session)
            scope["state"].update({GRANT: holder.grant, _SERIAL: holder.serial})
            return f"{holder.grant.role} {holder.grant.name}"
        if self._is_local and self._tokens is None:
            return ""
        if self._tokens is None or not self._tokens.have(headers.get("authorization", "")):
            ways = [] if self._is_local else ["show a certificate of the cluster"]
            if self._tokens is not None:
                ways.append("send a good token (Authorization: Bearer TOKEN)")
            why = " or ".join(ways)
            raise RefusedError(401, "unauthorized", why, {"www-authenticate": "Bearer"})
        address, _ = scope["client"] or ("", 0)  # none if the connection has been reset already
        return "" if self._is_local else address

    async def _holder(self, session: ssl.SSLObject) -> Holder:
        """The holder of the client's certificate. The application decides what it allows."""
        try:
            holder = other_end(session, self._cluster_id)
        except ConfigError as error:
            raise RefusedError(403, "forbidden", str(error)) from error
        await self._check_serial(holder.serial)
        return holder

    async def _check_serial(self, serial: str) -> None:
        if serial in await self._revoked():
            raise RefusedError(403, "forbidden", "your certificate was revoked")


def _reading_methods(path: str) -> tuple[str, ...]:
    return ("GET", "HEAD", "POST") if path == SQL_PATH else ("GET", "HEAD")


def is_own_host(host: str, names: Collection[str]) -> bool:
    """Whether a ``Host`` header names this machine, by a loopback address or one of ``names``. This
    stops DNS rebinding: a page whose domain resolves to this machine still sends its own domain."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
        return name in names or ipaddress.ip_address(name).is_loopback
    except ValueError:
        return False
