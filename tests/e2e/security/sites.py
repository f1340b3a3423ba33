"""A cluster with all kinds of ports, and callers that hold something open at them."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import grpc

from tests.add_ons.etcd.processes import SOON_S, client, event, start
from tests.e2e.security.ways import method_named
from tests.helpers.command import trex_user
from tests.helpers.company import Issued, replaced
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant

COMPANY = Issued("company")
TOKEN = b"a-token-of-enough-characters"
PUTS = ("PUT", "/v1/config/k", "v"), ("POST", "/v3/kv/put", '{"key": "aw=="}')
STREAMS = (
    ("GET", "/v1/changes?since=0", None),
    ("POST", "/v3/watch", json.dumps({"create_request": {"key": "bWFyaw=="}})),
)
BROKEN = (OSError, http.client.HTTPException, grpc.RpcError)


class Holder:
    """A caller with the PEM file ``shown`` or with ``token``, and all that it has open."""

    def __init__(self, stack: ExitStack, at, shown: Path | None = None, token: str = "") -> None:
        self._stack, self._ports = stack, at[:2]
        self._headers = {"authorization": token} if token else {}
        self._context = ssl.create_default_context(cadata=COMPANY.pem.decode())
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._context.maximum_version = ssl.TLSVersion.TLSv1_2  # the ports resume no other
        if shown:
            self._context.load_cert_chain(shown)
        self._asks = self._open(0)
        if not token.startswith("Bearer"):
            self._asks += self._open(1) + self._open_grpc(shown, token)

    def signs(self, mark: bytes) -> str:
        """A sign for each column. ``mark`` is the newest value of the key that streams watch."""
        found = ""
        for ask in self._asks:
            works = False
            with suppress(*BROKEN):
                works = ask(mark)
            found += "y" if works else "."
        return found.ljust(10, "-")

    def _connect(self, side: int, session=None) -> http.client.HTTPConnection:
        made = self._stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1")))
        made.auto_open = False
        plain = socket.create_connection(("127.0.0.1", self._ports[side]), SOON_S)
        made.sock = self._context.wrap_socket(plain, server_hostname="127.0.0.1", session=session)
        return made

    def _puts(self, side: int, connection: http.client.HTTPConnection) -> bool:
        connection.request(*PUTS[side], self._headers)
        with connection.getresponse() as response:
            response.read()
            return response.status == 200

    def _open(self, side: int) -> list:
        first = self._connect(side)
        resumed = self._connect(side, first.sock.session)
        self.has_resumed = resumed.sock.session_reused
        self._puts(side, resumed)  # before the first has sent any request
        session = self._connect(side).sock.session  # a refusal may end that of the first
        watching = self._connect(side)
        watching.request(*STREAMS[side], self._headers)
        lines = self._stack.enter_context(watching.getresponse())
        lines.readline()
        return [
            lambda _: self._puts(side, first),
            lambda _: self._puts(side, resumed),
            lambda _: self._puts(side, self._connect(side, session)),
            lambda mark: any(mark in line or b64encode(mark) in line for line in lines),
        ]

    def _open_grpc(self, shown: Path | None, token: str) -> list:
        own = [shown.read_bytes()] * 2 if shown else []
        papers = grpc.ssl_channel_credentials(COMPANY.pem, *own)
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        channel = grpc.secure_channel(f"127.0.0.1:{self._ports[1]}", papers, options)
        self._stack.enter_context(channel)

        def call(name: str, **fields):
            method = method_named(name)
            request = method.request(**fields).SerializeToString()
            metadata = [("token", token)] if token else []
            return channel.stream_stream(method.path)(iter([request]), 5 * SOON_S, metadata)

        events = call("Watch", create_request={"key": b"mark"})
        next(events)
        return [
            lambda _: bool(list(call("Put", key=b"k"))),
            lambda mark: any(mark in each for each in events),
        ]


class Site:
    """A listener with both ports on TLS, and its files."""

    def __init__(self, stack: ExitStack, here, at, *options: str) -> None:
        self.stack, self.cluster, self.ports = stack, here, at
        names = "users.json", "seen.json", "authorities.crt", "tokens", "server.pem"
        self.users, self.seen, self.bundle, self.tokens, self.own = (
            here.directory / each for each in names
        )
        self.seen.symlink_to(self.users)
        for name in ("ann", "bob"):
            trex_user(self.users, f"add {name} --role writer")
        trex_user(self.users, "add carol --role writer", "first")
        self.trust()
        replaced(self.tokens, TOKEN + b"\n" + TOKEN + b"-2")
        Issued("server", COMPANY).write(self.own)
        here.authority.issue(Grant("etcd", "writer"), here.credentials("etcd"))
        here.start_voters()
        self.listener = start(
            here,
            *(f"--http=127.0.0.1:{at[0]}", f"--http-certificate={self.own}", "--http-write"),
            *(f"--etcd=127.0.0.1:{at[1]}", f"--etcd-certificate={self.own}", "--no-store"),
            *(f"--users={self.seen}", f"--client-ca={self.bundle}", f"--http-token={self.tokens}"),
            f"--health=127.0.0.1:{at[2]}",
            *options,
        )
        self.admin = stack.enter_context(connect_blocking(here.config_path, deadline_s=SOON_S))
        self.health = stack.enter_context(client(at[2]))
        for name in ("listener.http.ready", "listener.etcd.ready"):
            event(self.listener, name)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        until(lambda: self.health.get("/readyz").is_success)

    def trust(self, *others: Issued) -> None:
        replaced(self.bundle, b"".join(each.pem for each in (COMPANY, *others)))

    def holder(self, issued: Issued | None = None, *, shown=None, token: str = "") -> Holder:
        """One for which all works. A port takes up to a second to use new authorities."""
        if issued:
            shown = issued.write(self.cluster.directory / "caller.pem")

        def attempt() -> Holder | None:
            with suppress(*BROKEN):
                made = Holder(self.stack, self.ports, shown, token)
                if made.has_resumed and "." not in made.signs(self.mark()):
                    return made
            if issued and time.time() > issued.first_end_s:
                raise TimeoutError
            return None

        return until(attempt)

    def mark(self) -> bytes:
        value = f"mark-{time.monotonic_ns()}"
        self.admin.put("mark", value)
        return value.encode()
