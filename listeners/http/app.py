"""The HTTP API of a listener, as an ASGI application.

The application does not authenticate callers: ``runtime.http.auth`` does that. If a caller's
certificate restricts what the caller may read, the application enforces that restriction.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias
from urllib.parse import quote

from starlette.applications import Starlette
from starlette.convertors import Convertor, register_url_convertor
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from trex_paxos.add_ons import AddOnMissingError, AddOnModule, has_add_on
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.age import AGE_HEADER, own_age, with_age
from trex_paxos.listeners.http.events import EVENTS, events
from trex_paxos.listeners.http.generators import for_generators
from trex_paxos.listeners.http.history import StoredChanges
from trex_paxos.listeners.http.openapi import Operation, document
from trex_paxos.listeners.http.parameters import (
    STEP_PATH,
    Level,
    Select,
    Since,
    asked,
    check_body_headers,
    check_repeated_name,
    converted,
)
from trex_paxos.listeners.http.queries import SqlSocketClient
from trex_paxos.listeners.http.resources import RESOURCES, in_turn, read
from trex_paxos.listeners.http.shutdown import ending_with_server
from trex_paxos.listeners.http.streaming import StreamedResponse
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import SOCKET_FILE, Listener, ListenerStoppedError
from trex_paxos.listeners.reads import NotReadyError
from trex_paxos.runtime.http.auth import HOLDERS_PATHS, SQL_PATH
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError, slot_headers
from trex_paxos.runtime.http.read_access import ReadAccess

if TYPE_CHECKING:
    from trex_paxos.node.http import ring_steps
else:
    ring_steps = AddOnModule("node.http.ring_steps")

_UNBUFFERED: Final = {"x-accel-buffering": "no"}
"""Without this header, nginx holds events back until its buffer is full."""
SERVICE_PATH: Final = "/v1/service/{method}"
NODE_PATH: Final = "/v1/nodes/{id}"
WORK_PATH: Final = "/v1/nodes/{id}/work"
BEGIN_PATH: Final = "/v1/answers/{id}/begin"
END_PATH: Final = "/v1/answers/{id}/end"
"""These two paths are not below ``/v1/nodes/``, where requests share a limit on concurrency with
long polls.
"""
_ANY_TEXT: Final = "trex_text"
_WRITE: Final = re.compile(
    r"(PUT|DELETE) .*/v1/(config|members|leases|nodes|locks|elections|registrations|health)/.*"
    r"|POST .*/v1/(txn|leases|(leases|nodes|answers)/.*)|GET .*/v1/leases/.*",
    re.DOTALL,
)
"""The method and path of the requests that ``trex_paxos.listeners.writes`` answers."""

Answer: TypeAlias = Callable[[Watch, Request], Awaitable[ASGIApp]]


class Writes(NamedTuple):
    """What an HTTP service adds as a client of the voters. ``watch`` serves all reads. ``served``
    has the operations that write, ``state`` says whether the HTTP service can write, and ``calls``
    has the operations that call the cluster's service."""

    watch: Watch
    served: Sequence[tuple[Operation, Answer]] = ()
    state: Callable[[], EtcdState] = lambda: EtcdState.ONLY_READS
    calls: Sequence[tuple[Operation, Answer]] = ()
    described: Callable[[Request, dict[str, Any]], Awaitable[dict[str, Any]]] | None = None
    """Adds the methods of the cluster's service to the OpenAPI document."""
    advice: str = "To write, or to look up a lease, start `trex-listener run` with --http-write"
    """What the caller of a missing write is told, if nothing is ``served``."""


async def _changes(stored: StoredChanges, watch: Watch, request: Request) -> Response:
    """Follow all changes as server-sent events, without a gap.

    The id of an event is its slot. A `change` event has the changes of one slot. A `reset` event
    has the whole state instead: discard your copy. It comes first with `since=0`, and whenever the
    listener does not know each change after your last event.
    """
    about, access = asked(request, Since), ReadAccess(request.scope)
    access.need_part("" if about.kind in ("lease", "claim") else about.prefix)  # keys are numbers
    watch.check_not_diverged()
    since = about.since
    if last := request.headers.get("last-event-id"):
        since = converted({"since": last}, Since).since
    if request.method == "HEAD":
        stream = in_turn(())
    else:
        if since is None:  # a listener that is not ready cannot tell which changes are new
            since = watch.listener.applied if await watch.is_ready(about.read) else 0
        stream = events(watch, stored, since, about, access)
    headers = {**PLAIN, **_UNBUFFERED, **slot_headers(watch.listener.applied)}
    return StreamedResponse(stream, 200, headers, EVENTS)


_OF_STORES: Final = WORK_PATH, BEGIN_PATH, END_PATH, STEP_PATH
_LIMIT_THEIR_READS: Final = {
    "GET": ("/v1/changes", "/v1/leases/{lease}", *(each.path for each in RESOURCES)),
    "PUT": ("/v1/config/{key}", "/v1/members/{id}", NODE_PATH, *HOLDERS_PATHS),
    "DELETE": ("/v1/config/{key}", "/v1/members/{id}", "/v1/leases/{lease}"),
    "POST": ("/v1/txn", "/v1/leases", "/v1/leases/{lease}/renew", SERVICE_PATH, *_OF_STORES),
}
"""The operations that enforce a limit on reading. Any other operation refuses a caller that has
such a limit.
"""


async def _if_readable(
    operation: Operation, answer: Answer, watch: Watch, request: Request
) -> ASGIApp:
    if operation.path not in _LIMIT_THEIR_READS.get(operation.method, ()):
        ReadAccess(request.scope).need("", f"{operation.path}, which may show anything")
    return await answer(watch, request)


class _Text(Convertor[str]):
    """The rest of a path, line breaks and slashes included."""

    regex = r"[\s\S]*"

    def convert(self, value: str) -> str:
        return value

    def to_string(self, value: str) -> str:
        return value


register_url_convertor(_ANY_TEXT, _Text())


async def _refused(_request: Request, error: Exception) -> Response:
    assert isinstance(error, RefusedError)
    return error.response()


async def _unserved(writes: Writes, request: Request, error: Exception) -> Response:
    """The response to an unknown path or method, which Starlette rejects. If no ``writes`` are
    served, a request to write gets 405 with advice on how to allow them."""
    assert isinstance(error, HTTPException)
    if not writes.served and _WRITE.fullmatch(f"{request.method} {request.scope['path']}"):
        why = f"This service is read-only. {writes.advice}"
        headers = error.headers or {"allow": ""}
        return RefusedError(405, "method_not_allowed", why, headers).response()
    if error.status_code == 405:
        why = f"{request.method} is not allowed for this path"
        return RefusedError(405, "method_not_allowed", why, error.headers).response()
    why = "This path does not exist. GET /v1/openapi.json lists the available paths"
    return RefusedError(error.status_code, "unknown_path", why).response()


async def _stopped(_request: Request, error: Exception) -> Response:
    return RefusedError(503, "stopped", str(error)).response()


async def _not_ready(_request: Request, error: Exception) -> Response:
    return RefusedError(503, "not_ready", str(error)).response()


async def _no_add_on(_request: Request, error: Exception) -> Response:
    return RefusedError(404, "unknown_path", str(error)).response()


async def _failed(listener: Listener, _request: Request, error: Exception) -> Response:
    age = {AGE_HEADER: own_age(listener)}  # this response passes no middleware
    why = f"{type(error).__name__}. See the listener's log for details"
    return RefusedError(500, "internal", why, age).response()


def application(listener: Listener, sql: Path | None = None) -> Starlette:
    """The HTTP API of ``listener``. Serve the result, or mount it in your own ASGI application, on
    the listener's event loop. ``sql`` is the SQL socket that answers queries (default: the socket
    that ``listener.serve_sql()`` serves).

    The API answers every request: access control is up to your application.
    """
    if sql is None and listener.directory is not None:
        sql = listener.directory / SOCKET_FILE
    app = application_with(Writes(Watch(listener)), sql)
    app.user_middleware.append(Middleware(ending_with_server))  # TRex's own server needs none
    return app


def application_with(writes: Writes, sql: Path | None) -> Starlette:
    """As :func:`application`, with the operations of ``writes`` too, for TRex's own server."""
    watch, client = writes.watch, SqlSocketClient(sql)
    listener = watch.listener
    query = client.answer
    served: list[tuple[Operation, Answer]] = [
        (
            Operation("GET", each.path, each.content.__doc__, each.question, each.answer),
            partial(read, each),
        )
        for each in RESOURCES
    ]
    if has_add_on("node"):
        steps = ring_steps.RingSteps()
        served.append((steps.operation(), steps.answer))
    served += [
        (
            Operation("GET", "/v1/changes", _changes.__doc__, Since, responses.Event, EVENTS),
            partial(_changes, StoredChanges(listener, client)),
        ),
        (
            Operation("POST", SQL_PATH, query.__doc__, Level, responses.SqlAnswer, body=Select),
            query,
        ),
        *writes.served,
        *writes.calls,
    ]
    described = document(operation for operation, _ in served)
    served = [(each, partial(_if_readable, each, answer)) for each, answer in served]

    async def openapi(request: Request) -> Response:
        servers = [{"url": quote(request.scope.get("root_path") or "/")}]  # the mount point
        whole = await writes.described(request, described) if writes.described else described
        whole = for_generators({**whole, "servers": servers})
        return Response(responses.encode(whole), 200, PLAIN, JSON)

    def route(path: str) -> Route:
        answers = {each.method: answer for each, answer in served if each.path == path}

        async def handle(request: Request) -> ASGIApp:
            check_body_headers(request.headers)
            check_repeated_name(request)
            method = "GET" if request.method == "HEAD" else request.method
            watch.check_running()
            try:
                return await answers[method](watch, request)
            except Exception:
                if method == "GET" or path == SQL_PATH:  # 503 would deny the effect of a write
                    watch.check_running()
                raise

        pattern = re.sub(r"{(\w+)}", rf"{{\1:{_ANY_TEXT}}}", path)
        return Route(pattern, handle, methods=list(answers))

    return Starlette(
        routes=[
            *map(route, dict.fromkeys(operation.path for operation, _ in served)),
            Route("/v1/openapi.json", openapi),
        ],
        middleware=[Middleware(with_age, age_at=lambda _path: own_age(listener))],
        exception_handlers={
            RefusedError: _refused,
            HTTPException: partial(_unserved, writes),
            ListenerStoppedError: _stopped,
            NotReadyError: _not_ready,
            AddOnMissingError: _no_add_on,
            Exception: partial(_failed, listener),
        },
    )
