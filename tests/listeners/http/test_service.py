"""The HTTP service: access control, concurrency limits, and the life cycle of its process."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from unittest.mock import Mock

import anyio
import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from tests.e2e.harness import wait_until_gone
from tests.helpers.credentials import folder, issue, papers
from tests.helpers.impatient import impatient
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.http.served import TOKEN, token_file
from tests.listeners.processes import credentials, listener_process, write_cluster_file
from tests.listeners.web import Web, listening
from tests.listeners.workload import put
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import AUTHORITY_FILE, CERTIFICATE_FILE, PRIVATE_FILE
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.children import launcher
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http import events, service
from trex_paxos.runtime.http import auth, binding, connection, guard, server
from trex_paxos.runtime.http.binding import HttpOptions, Site
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = pytest.mark.anyio
DEADLINE_S = 60


@pytest.fixture(scope="module")
async def backbone():
    made = Backbone(make_cluster())
    made.append(put("a", "1"))
    async with made.serving(heartbeat_s=0.03):
        yield made
    made.close()


@pytest.fixture(scope="module")
async def listener(backbone):
    where = folder(backbone.cluster, "listener")
    async with open_listener(backbone.cluster, where, name="web") as made:
        await made.wait_applied(backbone.tip, DEADLINE_S)
        yield made


@pytest.fixture
async def serving(backbone, listener, tmp_path):
    """Serves on a port of 127.0.0.1."""

    @asynccontextmanager
    async def start(tokens=None, tls=None, **allowed):
        sock = listening()
        port = sock.getsockname()[1]
        where = folder(backbone.cluster, "listener")
        callers = binding.Callers(is_insecure=not (tokens or tls))
        site = Site(host="127.0.0.1", callers=callers, **allowed)
        setup = HttpSetup(backbone.cluster, where, "web", tmp_path / "sql", site)
        async with service.guarded(listener, setup, sock, tokens, tls):
            yield Web(port)

    return start


async def fixed(backbone, listener, value):
    last = backbone.append(value)
    backbone.stream(last, last)
    await listener.wait_applied(last, DEADLINE_S)


# --- who may ask --------------------------------------------------------------------------------


async def test_no_web_page_reads_what_is_on_loopback(serving):
    async with serving() as web:
        for host in (
            "localhost",
            f"localhost:{web.address}",
            "127.0.0.1",
            "127.8.8.8:1",
            "[::1]:80",
        ):
            assert (await web.ask("/v1/ring", host=host)).status == 200, host
            assert (await web.ask("/v1/ring", host=host, origin=f"http://{host}")).status == 200
        assert (await web.ask("/v1/ring", host="")).status == 200, "a browser always names a host"
        for host in (
            "evil.example",
            "localhost.evil.example",
            "10.0.0.1",
            "[",
            "a@localhost.x",
        ):
            assert (await web.ask("/v1/ring", host=host)).error == (403, "foreign_host"), host
        for origin in (
            "http://evil.example",
            "null",
            "",
            "https://localhost",
            "http://localhost:1",
        ):
            answer = await web.ask("/v1/ring", origin=origin)
            assert answer.error == (403, "foreign_origin"), origin
            assert "access-control-allow-origin" not in answer.headers


async def test_the_host_and_origin_of_a_proxy_can_be_allowed_and_no_other(
    backbone, serving, tmp_path
):
    options = HttpOptions(
        hosts=("TRex.example:8443", "[FD00::7]"), origins=("https://TRex.example:443/",)
    )
    page, token = "https://trex.example", {"authorization": f"Bearer {TOKEN}"}
    with binding.bound(options, backbone.cluster, tmp_path) as site:
        allowed = {"hosts": site.hosts, "origins": site.origins}
    async with serving(Tokens(token_file(tmp_path, TOKEN)), **allowed) as web:
        for host in ("trex.example", "TREX.example:80", "[fd00::7]:1", "localhost"):
            answer = await web.ask("/v1/ring", host=host, origin=page, **token)
            assert (answer.status, answer.headers["access-control-allow-origin"]) == (200, page)
        for host in ("trex.example.other.example", "a.trex.example"):
            assert (await web.ask("/v1/ring", host=host, **token)).error == (403, "foreign_host")
        for origin in ("http://trex.example", f"{page}:1", f"{page}.other.example", "null"):
            refused = await web.ask("/v1/ring", origin=origin, **token)
            assert refused.error == (403, "foreign_origin")
            assert "--http-allow-origin" in refused.json["message"]
        assert (await web.ask("/v1/ring", origin=page)).error == (401, "unauthorized")
        preflight = {
            "access_control_request_method": "GET",
            "access_control_request_headers": "authorization, last-event-id",
        }
        assert (await web.ask("/v1/changes", "OPTIONS", origin=page, **preflight)).status == 200


async def test_with_a_token_file_nobody_asks_without_a_token(serving, tmp_path):
    file = token_file(tmp_path, TOKEN, "the-next-one-of-them")
    async with serving(Tokens(file)) as web:
        for sent in ("", TOKEN, f"Basic {TOKEN}", "Bearer", f"Bearer {TOKEN[:-1]}", "Bearer ä"):
            refused = await web.ask("/v1/ring", authorization=sent)
            assert refused.error == (401, "unauthorized"), sent
            assert refused.headers["www-authenticate"] == "Bearer"
        assert (await web.ask("/v1/ring", authorization=f"Bearer {TOKEN}")).status == 200
        file.write_text("the-next-one-of-them\n")
        assert (await web.ask("/v1/ring", authorization=f"Bearer {TOKEN}")).status == 401
        new = "bearer the-next-one-of-them"
        assert (await web.ask("/v1/ring", authorization=new)).status == 200
        file.unlink()
        assert (await web.ask("/v1/ring", authorization=new)).status == 401


@pytest.mark.parametrize(
    ("tokens", "mode", "says"),
    [((TOKEN,), 0o644, "secret"), (("short",), 0o600, "16 characters"), ((), 0o600, "openssl")],
)
def test_a_token_file_that_protects_nothing_is_refused(tmp_path, tokens, mode, says):
    with pytest.raises(ConfigError, match=says):
        Tokens(token_file(tmp_path, *tokens, mode=mode))
    with pytest.raises(ConfigError, match="No such file"):
        Tokens(tmp_path / "none")


async def test_elsewhere_a_certificate_of_the_cluster_is_needed(
    backbone, listener, serving, monkeypatch
):
    monkeypatch.setattr(auth, "AGAIN_S", 0.05)
    monkeypatch.setattr(events, "HEARTBEAT_S", 0.05)
    cluster = backbone.cluster
    reader = Credentials(issue(cluster, Grant("web-reader", "reader")), cluster.cluster_id_bytes)
    async with serving(tls=Tls(papers(cluster, "listener"), None)) as web:
        web.tls = reader.client
        assert (await web.ask("/v1/config/a", host="any.example")).json["value"] == "1"
        web.tls = ssl.create_default_context(cafile=reader.folder / AUTHORITY_FILE)
        web.tls.check_hostname = False
        assert (await web.ask("/v1/config/a")).error == (401, "unauthorized")
        assert (await web.ask("/status")).status == 401
        assert (await web.ask("/readyz")).status != 401, "probes have no certificate"
        web.tls = reader.client
        async with web.open("/v1/changes") as stream:
            await fixed(backbone, listener, put(REVOKED_KEY, revoked_text({reader.holder.serial})))
            assert (await web.ask("/v1/config/a")).error == (403, "forbidden")
            await stream.reader.read()  # it ends


async def test_a_certificate_that_expires_ends_its_streams(backbone, serving, monkeypatch):
    monkeypatch.setattr(auth, "AGAIN_S", 0.01)
    cluster = backbone.cluster
    reader = Credentials(issue(cluster, Grant("old", "reader")), cluster.cluster_id_bytes)
    async with serving(tls=Tls(papers(cluster, "listener"), None)) as web:
        web.tls = reader.client
        async with web.open("/v1/changes") as stream, asyncio.timeout(DEADLINE_S):
            monkeypatch.setattr(guard, "time", Mock(time=lambda: reader.holder.not_after_s))
            answer = await web.ask("/v1/config/a")
            assert answer.error == (403, "forbidden")
            assert answer.json["retry"] is True
            assert "certificate has expired" in answer.json["message"], "for the packages of 0.15.0"
            await stream.reader.read()  # it ends


@pytest.mark.parametrize("is_busy", [True, False])
async def test_a_revocation_ends_streams_and_polls_before_they_show_more(
    backbone, listener, serving, monkeypatch, caplog, is_busy
):
    monkeypatch.setattr(auth, "AGAIN_S", 3600 if is_busy else 0.01)
    monkeypatch.setattr(events, "HEARTBEAT_S", 3600)
    waiting, wait = asyncio.Semaphore(0), service.Watch.wait_for_change
    monkeypatch.setattr(
        service.Watch, "wait_for_change", lambda *given: waiting.release() or wait(*given)
    )
    cluster = backbone.cluster
    where = issue(cluster, Grant(f"gone-{is_busy}", "reader"))
    reader = Credentials(where, cluster.cluster_id_bytes)
    async with serving(tls=Tls(papers(cluster, "listener"), None)) as web:
        web.tls = reader.client
        poll = asyncio.create_task(web.ask(f"/v1/config?prefix=new&after={backbone.tip}&wait=5m"))
        async with web.open("/v1/changes?prefix=new") as stream, asyncio.timeout(DEADLINE_S):
            await waiting.acquire()
            await waiting.acquire()
            await fixed(backbone, listener, put(REVOKED_KEY, revoked_text({reader.holder.serial})))
            if is_busy:
                await fixed(backbone, listener, put("new", "secret"))
            assert (await poll).error == (403, "forbidden")
            assert b"secret" not in await stream.reader.read()
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


async def test_a_removed_token_gets_no_further_change(
    backbone, listener, serving, monkeypatch, tmp_path
):
    monkeypatch.setattr(auth, "AGAIN_S", 3600)
    file = token_file(tmp_path, TOKEN)
    async with (
        serving(Tokens(file)) as web,
        web.open("/v1/changes?prefix=new", authorization=f"Bearer {TOKEN}") as stream,
        asyncio.timeout(DEADLINE_S),
    ):
        file.write_text("the-next-one-of-them\n")
        await fixed(backbone, listener, put("new", "secret"))
        with pytest.raises(asyncio.IncompleteReadError):
            await stream.reader.readuntil(b"secret")


async def test_elsewhere_a_token_does_too_and_a_certificate_can_be_ones_own(
    backbone, serving, tmp_path
):
    own = tmp_path / "own.pem"
    voter = folder(backbone.cluster, "voter-1")

    def renew(name):
        where = folder(backbone.cluster, name)
        own.write_bytes(
            (where / CERTIFICATE_FILE).read_bytes() + (where / PRIVATE_FILE).read_bytes()
        )

    renew("voter-1")
    tls = Tls(papers(backbone.cluster, "listener"), own)
    async with serving(Tokens(token_file(tmp_path, TOKEN)), tls) as web:
        web.tls = ssl.create_default_context(cafile=voter / AUTHORITY_FILE)
        web.tls.check_hostname = False
        assert (await web.ask("/v1/ring")).error == (401, "unauthorized")
        assert (await web.ask("/v1/ring", authorization=f"Bearer {TOKEN}")).status == 200

        async def shown():
            _, writer = await web.connect()
            certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
            writer.close()
            return ssl.DER_cert_to_PEM_cert(certificate)

        assert await shown() in own.read_text()
        renew("voter-2")
        with anyio.fail_after(DEADLINE_S):
            while await shown() not in own.read_text():
                await anyio.sleep(0.1)


def self_signed(name, key, password=None):
    """The text of a file for ``--http-certificate``."""
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    since, until = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    made = x509.CertificateBuilder(subject, subject, key.public_key(), 1, since, until)
    encryption = BestAvailableEncryption(password) if password else NoEncryption()
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)
    return (made.sign(key, SHA256()).public_bytes(Encoding.PEM) + private).decode()


async def test_a_new_certificate_is_used_whatever_its_key_and_date(
    backbone, serving, tmp_path, monkeypatch
):
    monkeypatch.setattr(server, "REFRESH_S", 0.01)
    own, curve = tmp_path / "own.pem", ec.generate_private_key(ec.SECP256R1())

    def replace(text):
        new = tmp_path / "new.pem"
        new.write_text(text)
        os.utime(new, (1, 1))
        new.replace(own)

    async def shown():
        _, writer = await web.connect()
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.close()
        return x509.load_der_x509_certificate(certificate).subject.rfc4514_string()

    replace(self_signed("first", curve))
    tls = Tls(papers(backbone.cluster, "listener"), own)
    admin = folder(backbone.cluster, "admin")
    async with serving(tls=tls) as web:
        web.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        web.tls.check_hostname, web.tls.verify_mode = False, ssl.CERT_NONE
        web.tls.load_cert_chain(admin / CERTIFICATE_FILE, admin / PRIVATE_FILE)
        for name, key in (("rsa", rsa.generate_private_key(65537, 2048)), ("curve", curve)):
            replace(self_signed(name, key))
            with anyio.fail_after(DEADLINE_S):
                while await shown() != f"CN={name}":
                    await anyio.sleep(0.01)
            assert (await web.ask("/v1/ring")).status == 200, "clients' certificates still count"
        for unusable in ("half a file", self_signed("locked", curve, b"secret")):
            replace(unusable)
            with pytest.raises(ConfigError, match="without a password"):
                tls.refresh()
            tls.refresh()  # it is reported once
            assert await shown() == "CN=curve"


# --- how much at once ---------------------------------------------------------------------------


async def test_too_many_requests_are_refused_quickly_and_others_are_not(
    backbone, serving, monkeypatch
):
    monkeypatch.setattr(auth, "REQUESTS_MAX", 3)
    monkeypatch.setattr(auth, "CLIENT_REQUESTS_MAX", 2)
    cluster = backbone.cluster
    tls = Tls(papers(cluster, "listener"), None)
    async with serving(tls=tls) as web, serving() as local:
        web.tls = papers(cluster, "admin").client
        async with web.open("/v1/changes"), web.open("/v1/changes"):
            for waiting in ("/v1/changes", "/v1/ring?after=0"):
                refused = await web.ask(waiting)
                assert refused.error == (429, "too_many_requests")
                assert refused.headers["retry-after"]
            assert (await web.ask("/v1/ring")).status == 200
            web.tls = papers(cluster, "voter-1").client
            async with web.open("/v1/changes"):
                assert (await web.ask("/v1/changes")).error == (503, "busy")
        async with local.open("/v1/changes"), local.open("/v1/changes"), local.open("/v1/changes"):
            assert (await local.ask("/v1/changes")).error == (503, "busy")


async def test_who_goes_away_leaves_its_place(backbone, serving, monkeypatch):
    monkeypatch.setattr(auth, "REQUESTS_MAX", 1)
    async with serving() as web:
        _, writer = await web.connect()
        ask = f"GET /v1/ring?after={backbone.tip}&wait=10m HTTP/1.1\r\nHost: localhost\r\n\r\n"
        writer.write(ask.encode())
        while (await web.ask("/v1/ring?after=0&wait=1ms")).status != 503:
            await anyio.sleep(0.01)
        writer.close()
        with anyio.fail_after(DEADLINE_S):
            while (await web.ask("/v1/ring?after=0&wait=1ms")).status == 503:
                await anyio.sleep(0.01)


async def test_clients_that_go_or_talk_nonsense_are_no_errors(serving, caplog):
    head = " HTTP/1.1\r\nHost: localhost\r\n"
    async with serving() as web:
        for sent in (
            f"POST /v1/sql{head}Content-Length: 100\r\n\r\n{{",
            f"GET /v1/ring?after=99{head}\r\n",
            f"GET /v1/changes?since=0{head}\r\n",
            f"GET /v1/config{head}\r\n" * 9,
            f"GET /v1/changes{head}\r\nnonsense\r\n\r\n",
            "nonsense\r\n\r\n",
        ):
            _, writer = await web.connect()
            writer.write(sent.encode())
            assert (await web.ask("/v1/ring")).status == 200  # it has come by then
            writer.transport.abort()
        assert (await web.ask("/v1/ring")).status == 200
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


async def test_who_is_too_slow_is_hung_up_on(backbone, listener, serving, monkeypatch):
    await fixed(backbone, listener, put("large", "x" * 900_000))
    monkeypatch.setattr(connection, "IDLE_S", 0.1)
    monkeypatch.setattr(connection, "WRITE_S", 0.1)
    async with serving() as web:
        reader, writer = await web.connect()
        writer.write(b"GET /v1/ring HTTP/1.1\r\nHo")  # and no more
        assert await reader.read() == b""
        writer.close()
        reader, writer = await asyncio.open_connection("127.0.0.1", web.address, limit=1 << 10)
        writer.write(b"GET /v1/config/large HTTP/1.1\r\nHost: localhost\r\n\r\n" * 20)
        writer.transport.pause_reading()
        with anyio.fail_after(DEADLINE_S):
            while web_connections():
                await anyio.sleep(0.01)
        writer.close()


def web_connections() -> int:
    """How many connections of the service there are in this process."""
    import gc

    kept = [each for each in gc.get_objects() if isinstance(each, connection.Connection)]
    return sum(each.transport is not None and not each.transport.is_closing() for each in kept)


async def test_for_one_connection_too_many_the_longest_idle_one_goes(serving, monkeypatch):
    monkeypatch.setattr(connection, "CONNECTIONS_MAX", 2)
    async with serving() as web:
        async with web.open("/v1/changes") as stream:
            idle, first = await web.connect()
            _, second = await web.connect()
            with anyio.fail_after(DEADLINE_S):
                assert await idle.read() == b""
            assert (await web.ask("/v1/ring")).status == 200
            assert "retry" in await stream.block()
        first.close()
        second.close()


# --- its process --------------------------------------------------------------------------------


async def test_the_service_lives_beside_its_listener_and_ends_with_it(backbone, tmp_path):
    path = tmp_path / "http"
    web = Web(path)
    async with listener_process(backbone, tmp_path, TREX_LISTENER_HTTP=f"unix:{path}") as (
        process,
        until,
    ):
        ready = await until("listener.http.ready")
        assert path.stat().st_mode & 0o777 == 0o600
        answer = await web.sql(
            "SELECT value FROM config WHERE key = 'a'", f"?at_least={backbone.tip}"
        )
        assert answer.json["rows"] == [["1"]]
        os.kill(ready["pid"], signal.SIGKILL)
        assert (await web.ask("/v1/config/a")).json["value"] == "1", "it waits for the next one"
        ready = await until("listener.http.ready")
        reports = len(backbone.reports)
        await backbone.until(lambda: len(backbone.reports) > reports + 2)
        heard = [each.instance for each in backbone.reports[reports:] if each.name == "p"]
        assert len(set(heard)) == 1, "the service is no listener of its own"
        process.kill()
        await process.wait()
        assert wait_until_gone([ready["pid"]], DEADLINE_S) == []
    async with listener_process(backbone, tmp_path, TREX_LISTENER_HTTP=f"unix:{path}") as (
        process,
        until,
    ):
        ready = await until("listener.http.ready")  # the socket that was left is no obstacle
        process.terminate()
        assert await process.wait() == 0
        assert wait_until_gone([ready["pid"]], DEADLINE_S) == []
        assert not path.exists()


def test_each_line_that_the_service_logs_is_json_and_names_its_process(tmp_path):
    program = """
import logging
from trex_paxos.listeners.http import service

async def run(_setup, _open_writes):
    logging.getLogger("trex.listener").info("listener.ready")  # the listener itself logs that
    for name in ("trex.http", "trex.listener", "uvicorn.error", "asyncio"):
        logging.getLogger(name).error("trouble")

service._run = run
service.main()
"""
    setup = msgspec.json.encode(HttpSetup(make_cluster(), tmp_path, "web", tmp_path), enc_hook=str)
    done = subprocess.run(
        [sys.executable, "-c", program, setup], capture_output=True, check=True, timeout=DEADLINE_S
    )
    lines = [msgspec.json.decode(line) for line in done.stderr.splitlines()]
    assert [(each["name"], each["process"]) for each in lines] == [("web", "http")] * 4


def test_what_is_wrong_with_its_address_or_files_is_an_error_at_once(tmp_path):
    cluster = make_cluster()
    setup = HttpSetup(cluster, folder(cluster, "listener"), "x", tmp_path / "sql")
    exposed = token_file(tmp_path, TOKEN, mode=0o644)
    (tmp_path / "taken").write_text("a file")
    with listening() as taken:
        for options, says in (
            (HttpOptions("8270"), "HOST:PORT"),
            (HttpOptions("::1:8270"), "HOST:PORT"),
            (HttpOptions("127.0.0.1:0"), "HOST:PORT"),
            (HttpOptions("unix:"), "HOST:PORT"),
            (HttpOptions(health="8270"), "--health 8270: expected HOST:PORT"),
            (HttpOptions(f"127.0.0.1:{taken.getsockname()[1]}"), "in use"),
            (HttpOptions(f"unix:{tmp_path}/taken"), "taken is a file, not a socket"),
            (HttpOptions(hosts=("*",)), "one host name or address"),
            (HttpOptions(hosts=("https://trex.example",)), "one host name or address"),
            (HttpOptions(origins=("*",)), "scheme and host"),
            (HttpOptions(origins=("trex.example",)), "scheme and host"),
            (HttpOptions(origins=("https://trex.example/app",)), "without a path"),
            (HttpOptions("nowhere.invalid:80"), "nowhere.invalid"),
            (HttpOptions(f"unix:{tmp_path}/new", token=exposed), "must be secret"),
            (HttpOptions(f"unix:{tmp_path}/new", certificate=exposed), "other machines"),
        ):
            with pytest.raises(ConfigError, match=says), launcher.service(options, setup):
                pass
    assert sorted(each.name for each in tmp_path.iterdir()) == ["taken", "token"]


def test_only_what_this_machine_alone_reaches_does_without_tls():
    cluster = make_cluster()
    credentials = folder(cluster, "listener")
    for address in ("127.0.0.1", "127.8.0.1", "::1"):
        assert binding.proofs(Site(), Bound(address), cluster, credentials)[1] is None, address
    for address in ("0.0.0.0", "::", "10.0.0.7", "fd00::7", "169.254.1.1"):
        assert binding.proofs(Site(), Bound(address), cluster, credentials)[1] is not None, address


class Bound:
    """A socket that would listen on ``address``."""

    family = socket.AF_INET

    def __init__(self, address):
        self.address = address

    def getsockname(self):
        return self.address, 8270


async def test_a_port_that_is_taken_is_one_line(backbone, tmp_path):
    file = write_cluster_file(backbone, tmp_path)
    with listening() as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        run = ("run", "--name", "x", "--dir", tmp_path / "x", "--http", address)
        with anyio.fail_after(DEADLINE_S):
            done = await anyio.run_process(
                impatient("trex_paxos.listeners", *run),
                env={**os.environ, "TREX_CONFIG": str(file), **credentials(backbone)},
                check=False,
            )
    said = done.stderr.decode()
    assert (done.returncode, "in use" in said, "Traceback" in said) == (1, True, False), said
