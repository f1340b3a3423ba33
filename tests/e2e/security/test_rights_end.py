"""The table of rights, continued: each way in which a right can end, against all that was open.

Each row has a caller of its own at a real listener. The columns are what it had before the end: a
connection, one that has resumed a TLS session, a session that it resumes only afterwards, and a
stream. They are at the HTTP port, and at the etcd port by JSON and by gRPC.

    y   it still writes, or gets the next change
    .   it is refused, or has ended
    -   not tried: a token of --http-token holds only at the HTTP port
"""

from __future__ import annotations

import http.client
import json
import re
import socket
import ssl
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import grpc
import pytest
from typer.testing import CliRunner

from tests.command import trex_user
from tests.company import Issued, replaced
from tests.e2e.harness import config_of
from tests.e2e.security.ways import method_named
from tests.etcd.processes import SOON_S, event, start
from tests.etcd.test_process import client, cluster, ports, until  # noqa: F401
from tests.runtime.test_authorities import as_mounted
from trex_paxos import connect_blocking
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.dashboard.cli.__main__ import app
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.http.users import read_users

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
TABLE = """
                          http  json  grpc
nothing ends              yyyy  yyyy  yy
certificate expires       ....  ....  ..
intermediate expires      ....  ....  ..
authority expires         ....  ....  ..
certificate revoked       ....  ....  ..
user removed              ....  ....  ..
password changed          ....  ....  ..
token removed             ....  ----  --
authority renewed         yyyy  yyyy  yy
authority removed         ....  ....  ..
authorities emptied       ....  ....  ..
authorities damaged       ....  ....  ..
authorities deleted       ....  ....  ..
tokens exposed            ....  ----  --
users exposed             ....  ....  ..
users mounted singly      ....  ....  ..
"""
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


def expiring(site: Site, left_s: int = 3) -> dict[str, Holder]:
    """Callers whose rights have just expired. A slow machine gets more time to connect them."""
    root = Issued("short", left_s=left_s)
    site.trust(root)
    issued = {
        "authority expires": Issued("ann", root),
        "intermediate expires": Issued("ann", Issued("team", COMPANY, left_s)),
        "certificate expires": Issued("ann", COMPANY, left_s),
    }
    try:
        holders = {row: site.holder(each) for row, each in issued.items()}
    except TimeoutError:
        return expiring(site, 2 * left_s)
    until(lambda: time.time() > max(each.first_end_s for each in issued.values()))
    return holders


def endings(site: Site):
    """Yields each row, with a caller whose right has just ended in that way."""
    bystander = site.holder(Issued("ann", COMPANY))
    yield from expiring(site).items()

    folder = site.cluster.credentials("gone")
    site.cluster.authority.issue(Grant("gone", "writer"), folder, for_etcd=True)
    both = b"".join((folder / each).read_bytes() for each in ("node.pem", "node.key"))
    holder = site.holder(shown=replaced(folder / "both.pem", both))
    serial = Credentials(folder, config_of(site.cluster).cluster_id_bytes).holder.serial
    site.admin.put(REVOKED_KEY, revoked_text({serial}))
    bystander.signs(site.mark())  # now both ports have applied it
    yield "certificate revoked", holder

    holder = site.holder(Issued("bob", COMPANY))
    trex_user(site.users, "remove bob")
    yield "user removed", holder
    holder = site.holder(token=read_users(site.users)["carol"].password.token)
    trex_user(site.users, "add carol", "second")
    yield "password changed", holder
    holder = site.holder(token=f"Bearer {TOKEN.decode()}-2")
    replaced(site.tokens, TOKEN)
    yield "token removed", holder

    partner = Issued("partner")
    site.trust(partner)
    holder = site.holder(Issued("ann", partner))
    site.trust(Issued("partner", renews=partner))
    yield "authority renewed", holder
    site.trust()
    yield "authority removed", holder
    yield "nothing ends", bystander

    for row, damage in (
        ("authorities emptied", partial(site.bundle.write_bytes, b"")),
        ("authorities damaged", partial(site.bundle.write_bytes, COMPANY.pem + partner.pem[40:])),
        ("authorities deleted", site.bundle.unlink),
    ):
        holder = site.holder(Issued("ann", COMPANY))
        damage()
        yield row, holder
        until(lambda: site.health.get("/readyz").text.count("--client-ca") == 2)
        site.trust()
        site.wait_until_ready()

    holder = site.holder(token=f"Bearer {TOKEN.decode()}")
    site.tokens.chmod(0o644)
    yield "tokens exposed", holder
    until(lambda: "--http-token" in site.health.get("/readyz").text)
    site.tokens.chmod(0o600)
    holder = site.holder(Issued("ann", COMPANY))
    site.users.chmod(0o644)
    yield "users exposed", holder
    site.users.chmod(0o600)

    with site.users.open() as mounted:
        site.seen.unlink()
        site.seen.symlink_to(as_mounted(mounted))
        holder = site.holder(Issued("ann", COMPANY))
        trex_user(site.users, "remove ann")
        yield "users mounted singly", holder
    site.seen.unlink()
    site.seen.symlink_to(site.users)


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it needs Linux")
def test_every_end_of_a_right_against_all_that_is_open(cluster, ports):  # noqa: F811
    _, *rows = (line.split() for line in TABLE.splitlines() if line)
    with ExitStack() as stack:
        site = Site(stack, cluster, ports)
        found = {row: holder.signs(site.mark()) for row, holder in endings(site)}
        assert found == {" ".join(row[:-3]): "".join(row[-3:]) for row in rows}
        the_ports_own_certificate_expires(site)


def the_ports_own_certificate_expires(site: Site) -> None:
    """Readiness, metrics, the log and the doctor say so, until the file is replaced."""
    site.wait_until_ready()
    expired = Issued("server", COMPANY, -1)
    expired.write(site.own)
    until(lambda: site.health.get("/readyz").text.count("certificate that has expired") == 2)
    assert str(site.own) in event(site.listener, "port.certificate.invalid")["why"]
    lines = site.health.get("/metrics").text.splitlines()
    ends = [line.split()[1] for line in lines if re.match(r"trex_\w+_port_certificate", line)]
    assert list(map(float, ends)) == [expired.until_s] * 2
    doctor = ["--config", str(site.cluster.config_path), "doctor", "--json"]
    until(lambda: "at its HTTP or etcd port" in CliRunner().invoke(app, doctor).output)
    Issued("server", COMPANY).write(site.own)
    site.wait_until_ready()
