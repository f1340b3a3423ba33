"""The JSON gateway: etcd's calls as JSON, and how HTTP/1 carries them. ``grpc`` has HTTP/2."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Final, cast

import msgspec
from starlette.datastructures import Headers, QueryParams
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from trex_paxos.etcd.rpc import Code, Proto, RpcError
from trex_paxos.etcd.wire.calls import (
    BLOCKED_BYTES,
    JSON_CALLS_MAX,
    CallerInfo,
    OpenCall,
    Switchboard,
    url_of,
)
from trex_paxos.etcd.wire.mapping import JsonCutter, as_json, json_pieces
from trex_paxos.etcd.wire.messages import METHODS, PAGE_PATHS, RpcMethod, Unserved
from trex_paxos.listeners.http.parameters import check_body_headers
from trex_paxos.runtime.http.connection import CONNECTION, Connection
from trex_paxos.runtime.http.errors import RefusedError

SLICE_BYTES: Final = 64 << 10
"""A larger response is turned into JSON in slices of about this size, between other calls."""
PAGES: Final = {
    path: RpcMethod(path, (), Unserved, Unserved, streaming=False) for path in PAGE_PATHS
}
"""What is served for GET. The handler of a page has the page's path, and is a :data:`Unary` that
gets the ``QueryParams`` and returns the body. The handler may raise an :class:`RpcError` whose text
is a JSON object: that object is then the body, and the code decides the status."""
_ROUTES: Final = PAGES | {
    f"/{version}/{path}": method
    for version in ("v3", "v3beta", "v3alpha")
    for method in METHODS.values()
    for path in method.json_paths
}
_STATUSES: Final = {
    Code.INVALID_ARGUMENT: HTTPStatus.BAD_REQUEST,
    Code.FAILED_PRECONDITION: HTTPStatus.BAD_REQUEST,
    Code.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    Code.UNAUTHENTICATED: HTTPStatus.UNAUTHORIZED,
    Code.PERMISSION_DENIED: HTTPStatus.FORBIDDEN,
    Code.NOT_FOUND: HTTPStatus.NOT_FOUND,
    Code.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    Code.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    Code.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    Code.DEADLINE_EXCEEDED: HTTPStatus.GATEWAY_TIMEOUT,
}
_JSON: Final = "application/json"
_TEXTS: Final = dict.fromkeys(("/livez", "/readyz", "/metrics"), "text/plain; charset=utf-8")


class GatewayConnection(Connection):
    """A connection of the gateway."""

    @property
    def connections_max(self) -> int:
        """The limit on connections. It is above the limit on calls, so that a refused call can get
        an answer with the reason."""
        return JSON_CALLS_MAX + JSON_CALLS_MAX // 4 + 256


def _status_of(error: RpcError) -> HTTPStatus:
    return _STATUSES.get(error.code, HTTPStatus.INTERNAL_SERVER_ERROR)


def _plain(error: RpcError) -> str:
    return error.text.encode(errors="replace").decode()


def _failure(error: RpcError, status: HTTPStatus | None = None) -> Response:
    body = {"error": _plain(error), "message": _plain(error), "code": error.code}
    return Response(msgspec.json.encode(body), status or _status_of(error), media_type=_JSON)


def last_line(error: RpcError) -> bytes:
    """The line that reports an error in a stream that has begun."""
    status = _status_of(error)
    body = {
        "grpc_code": error.code,
        "http_code": status.value,
        "message": _plain(error),
        "http_status": status.phrase,
    }
    return msgspec.json.encode({"error": body}) + b"\n"


def json_method(verb: str, path: str, headers: Headers) -> RpcMethod | Response:
    """The method that a request calls, or the response that refuses the request. The
    ``Content-Type`` does not matter: curl sends the type of a form."""
    method = _ROUTES.get(path)
    if method is None:
        text = "Not Found: etcd's calls are below /v3/, such as POST /v3/kv/range"
        return _failure(RpcError(Code.NOT_FOUND, text))
    verbs = ("GET", "HEAD") if path in PAGES else ("POST",)
    if verb not in verbs:
        error = RpcError(Code.UNIMPLEMENTED, f"Method Not Allowed: use {verbs[0]}")
        response = _failure(error, HTTPStatus.METHOD_NOT_ALLOWED)
        response.headers["allow"] = ", ".join(verbs)
        return response
    try:
        check_body_headers(headers)
    except RefusedError as why:
        response = _failure(RpcError(Code.INVALID_ARGUMENT, str(why)), HTTPStatus(why.status))
        response.headers.update(why.headers)
        return response
    return method


class JsonCall(OpenCall):
    """A call whose requests and responses are JSON."""

    query = b""
    is_chunked = False
    """True if each response is one chunk of HTTP/1, as in etcd: some clients parse each chunk
    alone. The server would make a chunk of each piece that is sent, so the responses are framed
    here."""

    def __init__(
        self,
        board: Switchboard,
        transport: asyncio.BaseTransport,
        method: RpcMethod,
        headers: Headers,
    ) -> None:
        host, session = headers.get("host", ""), transport.get_extra_info("ssl_object")
        is_page = method.path not in PAGES and "sec-fetch-site" in headers
        origin, token = headers.get("origin"), headers.get("authorization", "")
        visitor = CallerInfo(session, host, origin, is_grpc=False, is_page=is_page, token=token)
        super().__init__(board, transport, method, visitor.at(transport, method))
        self._headers = headers
        self._cutter = JsonCutter()

    def run(self) -> None:
        """Start the call as its headers ask."""
        is_probe = self.method.path in PAGES
        # No limit refuses a probe, so a probe must not wait for a body.
        self.is_half_closed = is_probe
        needs_leader = self._headers.get("grpc-metadata-hasleader") == "true"
        url, timeout = url_of(self.transport, self.visitor.host), self._headers.get("grpc-timeout")
        self.start(url, timeout, needs_leader=needs_leader, is_exempt=is_probe)

    @property
    def media_type(self) -> bytes:
        """The ``Content-Type`` of a response with the status 200."""
        return _TEXTS.get(self.method.path, _JSON).encode()

    def refusal(self, error: RpcError) -> Response:
        """The response of a call that has ended with ``error`` before sending anything."""
        if self.method.path in PAGES and error.text.startswith("{"):
            return Response(error.text, _status_of(error), media_type=_JSON)
        return _failure(error)

    def cut(self) -> Proto | None:
        """Remove the first JSON object from the inbox, and return it as a request; None if no
        object is whole yet. Raises :class:`RpcError` if the object is malformed or too large."""
        return self._cutter.cut(self.inbox, self.method.request)

    def without_request(self) -> Proto:
        """The query of a page, or else an empty request."""
        return QueryParams(self.query) if self.method.path in PAGES else self.method.request()

    def queue(self, response: bytes) -> None:
        """Append ``response`` as JSON. Each response of a stream is one line."""
        if self.method.path in PAGES:
            self.outbox += response
            return
        fields = as_json(self.method.response.FromString(response))
        if self.method.streaming:
            line = msgspec.json.encode({"result": fields}) + b"\n"
            self.outbox += b"%x\r\n%b\r\n" % (len(line), line) if self.is_chunked else line
        else:
            self.outbox += msgspec.json.encode(fields)

    async def reply(self, response: bytes) -> None:
        """Queue ``response``. A large response is converted in slices."""
        if len(response) <= SLICE_BYTES or self.method.path in PAGES:
            self.send(response)
            return
        text, pause_at, queued = bytearray(), 0, self._board.queued
        try:
            for piece in json_pieces(self.method.response.FromString(response)):
                text += piece
                if len(text) >= pause_at:
                    pause_at = len(text) + SLICE_BYTES
                    queued.hold(self, max(len(text), len(response)))
                    await asyncio.sleep(0)
            self.outbox = text
            self.wake()
        finally:
            queued.hold(self, len(self.outbox))


class _Http1Call(JsonCall):
    """A call that is one request of HTTP/1."""

    def __init__(
        self, board: Switchboard, connection: Connection, method: RpcMethod, headers: Headers
    ) -> None:
        super().__init__(board, connection.transport, method, headers)
        self._connection = connection
        self._wanted = asyncio.Event()
        self._woken = asyncio.Event()

    def want_more(self) -> None:
        self._wanted.set()

    def wake(self) -> None:
        self._woken.set()

    async def read(self, receive: Receive) -> None:
        """Read the body as fast as the handler takes the requests."""
        while not self.is_half_closed:
            await self._wanted.wait()
            self._wanted.clear()
            message = await receive()
            if message["type"] != "http.request":
                return
            self.feed(message["body"], is_last=not message["more_body"])

    async def _more(self) -> bool:
        """Wait for something to send. Returns false if only the status is left."""
        while not self.outbox and self.status is None:
            self._woken.clear()
            await self._woken.wait()
        return bool(self.outbox)

    async def answer(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the responses as fast as the client reads them, and then the status."""
        await self._more()
        if not self.outbox and self.status is not None and self.status.code is not Code.OK:
            await self.refusal(self.status)(scope, receive, send)
            return
        headers = [(b"content-type", self.media_type)]
        if not self.method.streaming:
            headers.append((b"content-length", b"%d" % len(self.outbox)))
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        tail = whole = b"\n\r\n" if self.is_chunked else b"\n"
        while await self._more():
            data = self.take(BLOCKED_BYTES)
            tail = (tail + data[-3:])[-3:]
            if self.is_chunked and not self.transport.is_closing():
                self._connection.transport.write(data)
                data = b""  # sending this only waits until the client has read
            await send({"type": "http.response.body", "body": data, "more_body": True})
            if self.outbox:
                await asyncio.sleep(0)
        status = cast("RpcError", self.status)
        if status.code is Code.OK:
            await send({"type": "http.response.body"})
        elif self.method.streaming and tail.endswith(whole):
            await send({"type": "http.response.body", "body": last_line(status)})
        else:  # in the middle of a response
            self._connection.abort()
            await asyncio.Event().wait()  # until the loss of the connection cancels this


class JsonGateway:
    """The ASGI application."""

    def __init__(self, board: Switchboard) -> None:
        self._board = board

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request."""
        connection = cast("Connection", scope["state"][CONNECTION])
        if connection.transport.is_closing():  # then nothing would cancel the call
            return
        with connection.answering():
            method = json_method(scope["method"], scope["path"], Headers(scope=scope))
            if isinstance(method, Response):
                await method(scope, receive, send)
            else:
                await self._call(connection, method, scope, receive, send)

    async def _call(
        self, connection: Connection, method: RpcMethod, scope: Scope, receive: Receive, send: Send
    ) -> None:
        call = _Http1Call(self._board, connection, method, Headers(scope=scope))
        call.is_chunked = method.streaming and scope["http_version"] >= "1.1"
        call.query = scope["query_string"]
        call.run()
        reading = asyncio.create_task(call.read(receive))
        try:
            await call.answer(scope, receive, send)
        finally:
            reading.cancel()
            call.close()
