"""A listener that replies as a test has scripted it, and records the requests."""

from __future__ import annotations

import json
import socket
import threading
import time
from contextlib import contextmanager, suppress
from http.client import HTTPMessage
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer, ThreadingUnixStreamServer
from ssl import SSLContext
from typing import NamedTuple

from tests.helpers.waiting import until
from tests.sdk.drivers import EVENT_S


class Reply(NamedTuple):
    """A ``body`` of bytes is sent as it is. With ``stays_open``, it is the start of a stream."""

    status: int
    body: object
    headers: tuple[tuple[str, str], ...] = ()
    stays_open: bool = False


class Request(NamedTuple):
    path: str
    headers: HTTPMessage
    body: object
    time_s: float
    certificate: bytes | None


SILENCE, RESET = Reply(0, None, stays_open=True), Reply(0, None)
OK = Reply(200, {"lease": 1})


def refusal(status: int, error: str, message: str = "no", **headers: str) -> Reply:
    named = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    return Reply(status, {"error": error, "message": message}, named)


class Script:
    """A *route* is a method and the word after ``/v1/``, such as ``PUT locks``."""

    def __init__(self, routes: dict[str, list[Reply]]):
        self.address = ""
        self.routes = routes
        """The replies to each route, of which the last is repeated. The default is ``OK``."""
        self._requests: dict[str, list[Request]] = {}

    def seen(self, route: str, at_least: int = 0) -> list[Request]:
        requests = self._requests.setdefault(route, [])
        until(lambda: len(requests) >= at_least, EVENT_S, every_s=0.01)
        return requests

    def reply_to(self, method: str, request: Request) -> Reply:
        route = f"{method} {request.path.partition('?')[0].split('/')[2]}"
        requests, replies = self.seen(route), self.routes.get(route, [OK])
        reply = replies[min(len(requests), len(replies) - 1)]
        requests.append(request)
        return reply


@contextmanager
def scripted(
    routes: dict[str, list[Reply]], unix: Path | None = None, tls: SSLContext | None = None
):
    script, over = Script(routes), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"  # Go repeats requests only on a connection that it reuses

        def handle(self):
            with suppress(OSError):  # the client has given up
                super().handle()

        def respond(self):
            body = json.loads(self.rfile.read(int(self.headers["content-length"] or 0)) or "null")
            certificate = self.connection.getpeercert(binary_form=True) if tls else None
            request = Request(self.path, self.headers, body, time.monotonic(), certificate)
            reply = script.reply_to(self.command, request)
            if reply.status:
                data = reply.body if type(reply.body) is bytes else json.dumps(reply.body).encode()
                self.send_response(reply.status)
                length = () if reply.stays_open else (("content-length", len(data)),)
                for header in (*reply.headers, *length):
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(data)
            if reply.stays_open:
                over.wait()
            self.close_connection = reply.stays_open or not reply.status

        do_GET = do_POST = do_PUT = do_DELETE = respond  # noqa: N815 - the library's names

        def log_message(self, *_):
            pass

    class Server(ThreadingUnixStreamServer if unix else ThreadingTCPServer):
        daemon_threads, request_queue_size = True, socket.SOMAXCONN

    with Server(str(unix) if unix else ("127.0.0.1", 0), Handler) as server:
        script.address = f"unix:{unix}" if unix else f"http://127.0.0.1:{server.server_address[1]}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            script.address = script.address.replace("http://127.0.0.1", "https://localhost")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield script
        finally:
            over.set()
            server.shutdown()
