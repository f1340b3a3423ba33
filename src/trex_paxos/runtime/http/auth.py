"""Who may ask an HTTP service, and how much at once.

=================  ============================================================================
it listens on      who may ask
=================  ============================================================================
a unix socket      whoever may open it: its owner
a loopback address whoever is on this machine; no web page (``Host``, ``Origin``)
any other address  holders of a certificate of the cluster, or of the token; by TLS only
=================  ============================================================================

With a token file, everybody needs the token or a certificate. OPEN_PATHS show no keys and no
values, so they need neither, and are answered however many ask.
"""

from __future__ import annotations

import ipaddress
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from collections.abc import Set as AbstractSet
from typing import Final, cast
from urllib.parse import urlsplit

import anyio
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.credentials import other_end
from trex_paxos.runtime.http.connection import CONNECTION, Connection
from trex_paxos.runtime.http.credentials import Tokens
from trex_paxos.runtime.http.errors import RefusedError

OPEN_PATHS: Final = ("/livez", "/readyz", "/metrics")
"""What probes and Prometheus ask for."""
REQUESTS_MAX: Final = 256
"""Most requests at once, streams and those that wait included."""
CLIENT_REQUESTS_MAX: Final = 64
"""The same of one address or certificate elsewhere: one client leaves room for others."""
AGAIN_S: Final = 10.0
"""Whether a client may still ask is looked at again while it is sent something, after this time."""


class Guard:
    """Lets requests through to ``app``, which is served on ``host`` ("": a unix socket).
    ``revoked`` are the serials of certificates that are no longer good. ``is_local``: only this
    machine can ask."""

    def __init__(
        self,
        app: ASGIApp,
        cluster_id: bytes,
        host: str,
        revoked: Callable[[], Awaitable[AbstractSet[str]]],
        tokens: Tokens | None,
        *,
        is_local: bool,
    ) -> None:
        self._app = app
        self._cluster_id = cluster_id
        self._host = host.lower()
        self._revoked = revoked
        self._tokens = tokens
        self._is_local = is_local
        self._asking: Counter[str] = Counter()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request, or refuse it."""
        connection = cast("Connection", scope["state"][CONNECTION])
        with connection.answering():
            try:
                self._check_page(scope)
                if scope["path"] in OPEN_PATHS:
                    await self._app(scope, receive, send)
                    return
                client = await self._client(scope, connection)
                self._count(client)
            except RefusedError as refusal:
                await refusal.response()(scope, receive, send)
                return
            until_s = anyio.current_time() + AGAIN_S

            async def sent(message: Message) -> None:
                nonlocal until_s
                if anyio.current_time() > until_s:
                    try:
                        await self._client(scope, connection)
                    except RefusedError:
                        connection.abort()
                    until_s = anyio.current_time() + AGAIN_S
                await send(message)

            try:
                await self._app(scope, receive, sent)
            finally:
                self._asking[client] -= 1
                self._asking += Counter()  # forget who asks nothing

    def _count(self, client: str) -> None:
        """Take ``client`` in, if there is room. Raises :class:`RefusedError`."""
        if client and self._asking[client] >= CLIENT_REQUESTS_MAX:
            why = f"{CLIENT_REQUESTS_MAX} requests of yours are being answered"
            raise RefusedError(429, "too_many_requests", why)
        if self._asking.total() >= REQUESTS_MAX:
            raise RefusedError(503, "busy", f"{REQUESTS_MAX} requests are being answered")
        self._asking[client] += 1

    def _check_page(self, scope: Scope) -> None:
        """Raise :class:`RefusedError` if a page of another site asks."""
        headers = Headers(scope=scope)
        host, origin = headers.get("host", ""), headers.get("origin")
        if self._is_local and self._host and not self._is_own(host):
            why = f"the host {host!r} is not this machine. Ask localhost, or {self._host}"
            raise RefusedError(403, "foreign_host", why)
        if origin is not None and origin != f"{scope['scheme']}://{host}":
            raise RefusedError(403, "foreign_origin", "pages of other sites may not ask")

    async def _client(self, scope: Scope, connection: Connection) -> str:
        """Who asks; "" for somebody on this machine. Raises :class:`RefusedError`."""
        headers = Headers(scope=scope)
        session = connection.transport.get_extra_info("ssl_object")
        if session is not None and session.getpeercert(binary_form=True):
            return await self._holder(session)
        if self._is_local and self._tokens is None:
            return ""
        if self._tokens is None or not self._tokens.have(headers.get("authorization", "")):
            ways = [] if self._is_local else ["show a certificate of the cluster"]
            if self._tokens is not None:
                ways.append("send a good token (Authorization: Bearer TOKEN)")
            why = " or ".join(ways)
            raise RefusedError(401, "unauthorized", why, {"www-authenticate": "Bearer"})
        return "" if self._is_local else scope["client"][0]

    async def _holder(self, session: ssl.SSLObject) -> str:
        """Whose certificate it is. Any role may read."""
        try:
            holder = other_end(session, self._cluster_id)
        except ConfigError as error:
            raise RefusedError(403, "forbidden", str(error)) from error
        if holder.serial in await self._revoked():
            raise RefusedError(403, "forbidden", "your certificate was revoked")
        return f"{holder.grant.role} {holder.grant.name}"

    def _is_own(self, host: str) -> bool:
        """Whether a ``Host`` header names this machine. A page of another site that has its name
        point here sends its own name."""
        try:
            name = urlsplit(f"//{host}").hostname or ""
            return name in ("localhost", self._host) or ipaddress.ip_address(name).is_loopback
        except ValueError:
            return False
