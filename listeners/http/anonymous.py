"""Limits what a loopback port without a login serves, because every local user can call it.

Such a port serves what a program needs to route requests, and what monitoring needs. It rejects
every other request, including those for routes that are added later. It never filters a response,
because the caller would conclude that the keys do not exist.
"""

from __future__ import annotations

from typing import Final

from starlette.types import ASGIApp, Receive, Scope, Send

from trex_paxos.runtime.http.auth import OPEN_PATHS
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.monitor import STATUS

_PATHS: Final = (
    *OPEN_PATHS,
    STATUS,
    "/v1/openapi.json",
    "/v1/members",
    "/v1/rings",
    "/v1/ring",
    "/v1/partitions/route",
    "/v1/prometheus/targets",
)


def _is_public(method: str, path: str) -> bool:
    if path.startswith("/v1/ring/"):  # a store's gateway also reads the ring with POST
        return True
    return method in ("GET", "HEAD") and (path in _PATHS or path.startswith("/v1/members/"))


def without_keys(app: ASGIApp, advice: str) -> ASGIApp:
    """``app``, limited to the requests that any local user may send. The others get 403, with the
    ``advice`` on how to allow them."""
    why = (
        "This port serves only rings, members, targets, routes, status, health and metrics, "
        f"because every local user can call it without a login. {advice}"
    )

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if _is_public(scope["method"], scope["path"]):
            await app(scope, receive, send)
        else:
            await RefusedError(403, "forbidden", why).response()(scope, receive, send)

    return answer
