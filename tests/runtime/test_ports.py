"""Which connections the HTTP port and the etcd port take, and what they log of the others."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest
from starlette.responses import Response

from tests.helpers.command import trex_user
from tests.helpers.company import AUTHORITY, certificate
from tests.helpers.credentials import papers
from tests.runtime.secured import OLD, Elsewhere, client, logged, tls_of
from tests.voters.archive.scenes import CONFIG
from trex_paxos.core.cluster import ConfigError
from trex_paxos.listeners.children.etcd_launcher import EtcdSetup, etcd_tls
from trex_paxos.listeners.children.ports import PortTls, check_cert_auth, check_ports
from trex_paxos.runtime.http import connection, refusals
from trex_paxos.runtime.http.binding import Callers, Site, proofs
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Guard, Presented
from trex_paxos.runtime.http.server import serving
from trex_paxos.runtime.net.sockets import server_socket

HERE = "127.0.0.1"


@pytest.fixture(autouse=True)
def no_earlier_refusals(monkeypatch):
    """A process's plain ports share one rate limit, so an earlier test could suppress a line."""
    monkeypatch.setattr(connection, "_REFUSALS", refusals.RefusalLog())


@pytest.fixture(scope="module")
def company(tmp_path_factory):
    """A folder with root > team > app, other > visitor, and root > server."""
    made = tmp_path_factory.mktemp("company")
    for name, *rest in (
        ("root",),
        ("other",),
        ("team", "root", AUTHORITY),
        ("app", "team"),
        ("visitor", "other"),
        ("server", "root"),
    ):
        certificate(made, name, *rest)
    (made / "chain.pem").write_text(joined(made, "app.pem", "team.crt"))
    return made


def joined(where, *names):
    return "".join((where / name).read_text() for name in names)


@asynccontextmanager
async def port(tls):
    """Yields a function that tells whether a client with a TLS context gets an answer."""
    sock = server_socket(HERE, 0, 8)

    async def is_answered(context):
        with suppress(OSError), anyio.fail_after(60):
            reader, writer = await asyncio.open_connection(*sock.getsockname(), ssl=context)
            try:
                writer.write(b"GET / HTTP/1.0\r\n\r\n")
                return b"200" in await reader.readline()
            finally:
                writer.transport.abort()
        return False

    async with serving(Response(), sock, tls):
        yield is_answered


@pytest.mark.parametrize(
    ("bundle", "admitted"),
    [
        ((), set()),
        (("root.crt",), {"chain"}),
        (("team.crt",), {"chain", "app"}),
        (("other.crt", "team.crt", "root.crt"), {"chain", "app", "visitor"}),
    ],
)
async def test_tls_takes_the_authorities_of_the_bundle_and_the_clusters(
    company, tmp_path, bundle, admitted
):
    (tmp_path / "ca").write_text("# Société\n" + joined(company, *bundle))
    async with port(tls_of(client_ca=tmp_path / "ca" if bundle else "")) as is_answered:
        for name in ("chain", "app", "visitor"):
            assert await is_answered(client(company / f"{name}.pem")) == (name in admitted), name
        assert await is_answered(papers(CONFIG).client)


def test_a_changed_bundle_is_read_again_and_a_bad_one_is_refused(company, tmp_path):
    file = tmp_path / "ca"
    with pytest.raises(ConfigError, match=r"--client-ca .*No such file"):
        tls_of(client_ca=file)
    file.write_text(joined(company, "root.crt"))
    tls = tls_of(client_ca=file)

    def trusted():
        return {each["subject"][0][0][1] for each in tls.context.get_ca_certs()} & {"root", "other"}

    file.write_text(joined(company, "other.crt"))
    tls.refresh()
    assert trusted() == {"other"}
    for bad in ("", "words", joined(company, "root.key")):
        file.write_text(bad)
        with pytest.raises(ConfigError, match="one or more CA certificates"):
            tls_of(client_ca=file)
        tls.refresh()
        assert trusted() == set()


async def test_tls_12_needs_a_certificate_that_the_operator_has_named(company):
    for shown in ("", company / "server.pem", papers(CONFIG, "listener").folder):
        async with port(tls_of(shown)) as is_answered:
            assert await is_answered(client(version=OLD)) == bool(shown)


async def test_a_tls_hello_whose_random_bytes_have_a_blank_line_is_logged(caplog):
    sock = server_socket(HERE, 0, 8)
    async with (
        serving(Response(), sock, None),
        await anyio.connect_tcp(*sock.getsockname()) as stream,
    ):
        await stream.send(b"\x16\x03\x01ab\n\ncd")
        assert b"400" in await stream.receive()
    assert [line["cause"] for line in logged(caplog)] == ["tls"]


async def test_a_failed_handshake_is_logged_with_the_option_that_helps(company, caplog):
    doubting = ssl.create_default_context(cafile=company / "other.crt")
    sock = server_socket(HERE, 0, 8)

    def doubt():  # asyncio's client leaves without saying why
        with suppress(ssl.SSLError), socket.create_connection(sock.getsockname()) as plain:
            doubting.wrap_socket(plain, server_hostname=HERE)

    async with serving(Response(), sock, tls_of()):
        socket.create_connection(sock.getsockname()).close()  # a load balancer's check
        await anyio.to_thread.run_sync(doubt)
        with anyio.fail_after(60):
            while not logged(caplog):
                await anyio.sleep(0.01)
    async with port(tls_of()) as is_answered:
        for context in (None, None, client(company / "app.pem"), client(version=OLD)):
            assert not await is_answered(context)
        assert await is_answered(client())
    async with port(None) as is_answered:
        assert not await is_answered(client())
    options = {
        "server_certificate": "--http-certificate",
        "plain_text": "--http-insecure",
        "client_authority": "trex cert trust",
        "tls_version": "--http-certificate",
        "tls": "--http-certificate",
    }
    assert [line["cause"] for line in logged(caplog)] == list(options)
    for line in logged(caplog):
        assert options[line["cause"]] in line["why"] and line["caller"] == HERE


def test_refusals_of_one_cause_are_counted_between_two_lines(caplog, monkeypatch):
    log, clock = refusals.RefusalLog(), SimpleNamespace()
    monkeypatch.setattr(refusals, "time", clock)
    for now_s, cause in ((0, "a"), (1, "a"), (2, "b"), (9, "a"), (10, "a")):
        clock.monotonic = lambda now_s=now_s: now_s
        log.add("--etcd", cause, HERE, "why")
    lines = [(line["cause"], line["times"]) for line in logged(caplog)]
    assert lines == [("a", 1), ("b", 1), ("a", 3)]


@pytest.mark.parametrize("is_insecure", [False, True])
def test_other_machines_get_plain_text_only_with_the_option(is_insecure, tmp_path):
    callers, own = Callers(is_insecure=is_insecure), papers(CONFIG, "listener").folder
    assert callers.is_plain(Elsewhere()) == is_insecure
    assert (proofs(Site(callers=callers), Elsewhere(), CONFIG, own)[1] is None) == is_insecure
    setup = EtcdSetup(CONFIG, own, "here", tmp_path, callers=callers)
    if is_insecure:
        assert etcd_tls(setup, Elsewhere()) is None
    else:
        with pytest.raises(ConfigError, match="serves TLS here"):
            etcd_tls(setup, Elsewhere())


def test_plain_text_admits_programs_but_no_web_page(caplog):
    guard = Guard(b"", set, "0.0.0.0", is_local=False, is_plain=True, hosts=("trex.example.com",))

    def refusal(host, origin=None, *, only_reads=True):
        try:
            guard.admit(Presented(None, host, origin, only_reads=only_reads))
        except RefusedError as error:
            return error.reason
        return None

    for host in ("etcd:2379", "10.0.0.7", "[fd00::7]:80", "a.b.svc", "trex.example.com:80"):
        assert refusal(host) is None, host
        assert refusal(host, "http://example.org") == "foreign_origin"
        assert refusal(host, f"http://{host}", only_reads=False) == "foreign_origin"
    for host in ("example.org", "example.org.:80", "10.0.0.7.example.org", "a.local.example.org"):
        assert refusal(host) == "foreign_host", host
        assert refusal(host, only_reads=False) is None
    assert "--http-allow-host" in logged(caplog)[-1]["why"]


def test_certificates_are_demanded_at_every_port_or_not_at_all(tmp_path):
    safe, closed = (
        PortTls("--etcd", f"{HERE}:1", tmp_path, False),
        PortTls("--http", "", None, False),
    )
    check_cert_auth((closed, safe), tmp_path)
    check_cert_auth((closed._replace(address="0.0.0.0:1"), safe), tmp_path)
    with pytest.raises(ConfigError, match="Add --client-ca"):
        check_cert_auth((closed, safe), None)
    for address, is_insecure in ((f"{HERE}:2", False), ("unix:h", False), ("0.0.0.0:2", True)):
        with pytest.raises(ConfigError, match=f"--http {address} has no TLS"):
            check_cert_auth((PortTls("--http", address, None, is_insecure), safe), tmp_path)


def test_options_that_would_protect_nothing_are_refused(caplog, tmp_path):
    local, public = PortTls("--etcd", f"{HERE}:1", None, False), "192.0.2.1:1"
    plain = local._replace(address=public, is_insecure=True)
    for given, client_ca, users, words in (
        (local, None, tmp_path / "missing", "--users .* cannot be read"),
        (plain._replace(certificate=tmp_path), None, None, "Use only one of them"),
        (plain._replace(address=""), None, None, "needs an address"),
        (local, tmp_path, None, "serves TLS"),
        (plain, tmp_path, None, "serves TLS"),
        (local._replace(certificate=tmp_path), tmp_path, None, "--client-ca needs --users"),
        (local._replace(address=""), None, tmp_path, "needs a port"),
    ):
        with pytest.raises(ConfigError, match=words):
            check_ports((given,), client_ca, users)
    trex_user(users := tmp_path / "users", "add ann --role reader")
    caplog.clear()
    assert not check_ports((local._replace(is_insecure=True),), None, None)
    assert not caplog.records
    assert check_ports((plain, PortTls("--http", public, None, False)), tmp_path, users)
    assert [each.levelno for each in caplog.records] == [logging.WARNING]
