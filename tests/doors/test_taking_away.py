"""Taking a right away never widens access at a listener's ports."""

from __future__ import annotations

import base64
import json
import re

import httpx
import pytest
from cryptography import x509

from tests.add_ons.etcd.processes import (  # noqa: F401
    SOON_S,
    client,
    cluster,
    event,
    ports,
    put,
    start,
)
from tests.doors.sites import HOST, open_site
from tests.helpers.command import Ran
from tests.helpers.outside import authority
from tests.helpers.waiting import until
from trex_paxos.core.access import Grant
from trex_paxos.core.access.outside import SHUT_OUT_PREFIX

NO_AUTHORITY = x509.UnrecognizedExtension(x509.BasicConstraints.oid, b"\x30\x03\x01\x01\x00")
"""``CA:FALSE``, spelled out. DER leaves a default out, and only OpenSSL reads this."""
COMPANY = authority("company")


@pytest.mark.parametrize("name", ["ann", "a.example.com", "spiffe://example.com/a"])
async def test_each_name_shuts_out_a_certificate_whose_extensions_cannot_be_read(name):
    async with open_site() as site:
        names = {"common_name": "Ann", "uris": ["spiffe://example.com/a"]}
        folder = site.folder(site.of_option.issue("a.example.com", more=[NO_AUTHORITY], **names))
        for shut_out, is_in in (("another", True), (name, False)):
            await site.admin.put(SHUT_OUT_PREFIX + shut_out, "")
            await site.settled()
            for door in ("http+ca", "etcd+ca"):
                assert (await site.visit(door, folder)).is_in == is_in, door


class Endpoint:
    """A real etcd endpoint, whose write credentials are of a company's authority."""

    def __init__(self, cluster, port):  # noqa: F811
        self._cluster, self._port = cluster, port
        self._ca = cluster.directory / "company.pem"
        self._ca.write_bytes(COMPANY.pem)
        self.web = client(port)

    def rule(self, *words):
        config = str(self._cluster.config_path)
        assert Ran("cert", "trust", "gate", *words, "--config", config).code == 0

    def trust(self, *limit):
        self.rule("--ca", str(self._ca), "--match", "gate", "--role", "reader", *limit)

    def restart(self, name, *more, **options):
        if old := self._cluster.children.get("here"):
            assert old.terminate(SOON_S) == 0
        own = (self._cluster.credentials() / "ca.pem").read_bytes()
        folder = COMPANY.issue("gate", **options).write(self._cluster.directory / name, own)
        words = ("--etcd", f"{HOST}:{self._port}", "--etcd-insecure", "--write-credentials", folder)
        event(start(self._cluster, *words, *more), "listener.etcd.ready")

    def status(self, key):
        return self.web.post(
            "/v3/kv/range", json={"key": base64.b64encode(key).decode()}
        ).status_code


@pytest.fixture
def endpoint(cluster, ports, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
    cluster.start_voters()
    made = Endpoint(cluster, ports[0])
    with made.web:
        yield made


@pytest.mark.e2e
def test_a_restart_of_etcds_port_lifts_no_limit_that_has_expired_or_was_removed(endpoint):
    endpoint.trust("--read-prefix", "app/")
    endpoint.restart("expired", left_s=-5)
    until(lambda: endpoint.status(b"app/key") == 200)
    assert endpoint.status(b"secret") == 403
    endpoint.rule("--remove")
    until(lambda: endpoint.status(b"app/key") == 503, 20)
    endpoint.restart("valid")
    until(
        lambda: (
            "is rejecting all requests"
            in endpoint.web.post("/v3/kv/range", json={"key": "YQ=="}).text
        )
    )
    endpoint.trust("--read-prefix", "app/")
    until(lambda: endpoint.status(b"app/key") == 200)


@pytest.mark.e2e
def test_a_narrower_rule_of_the_write_credentials_ends_a_watch_at_etcds_port(endpoint):
    endpoint.trust()
    endpoint.restart("valid")
    until(lambda: endpoint.status(b"secret") == 200)
    request = {"create_request": {"key": base64.b64encode(b"secret").decode()}}
    with endpoint.web.stream("POST", "/v3/watch", json=request, timeout=20) as watch:
        lines = watch.iter_lines()
        assert json.loads(next(lines))["result"]["created"]
        endpoint.trust("--read-prefix", "app/")
        try:
            assert "Open the stream again" in next(lines)
        except httpx.ReadTimeout:
            pytest.fail("the watch has stayed open")
    assert endpoint.status(b"secret") == 403


@pytest.mark.e2e
def test_ports_whose_write_credentials_get_no_rights_are_not_ready_and_say_why(
    endpoint,
    cluster,  # noqa: F811
    ports,  # noqa: F811
):
    def blamed():
        text = health.get("/readyz").text
        assert "client ports must be open" not in text
        return text.count("or match no trust rule") == 2 and "`trex cert trust`" in text

    def shut_out(*words):
        ran = Ran("cert", "shut-out", "gate", *words, "--config", str(cluster.config_path))
        assert ran.code == 0, ran.err

    http = f"--http={HOST}:{ports[1]}", "--http-write", f"--health={HOST}:{ports[2]}"
    endpoint.restart("valid", *http, "--http-insecure")
    event(cluster.children["here"], "listener.http.ready")
    with client(ports[2]) as health:
        until(blamed)
        endpoint.trust()
        until(lambda: health.get("/readyz").is_success)
        shut_out()
        until(blamed)


class TwoPorts:
    """A real listener with an etcd port, and an HTTP port that needs a token."""

    TOKEN = "0123456789abcdef"

    def __init__(self, cluster, ports, *options):  # noqa: F811
        token = cluster.directory / "token"
        token.touch(0o600)
        token.write_text(self.TOKEN)
        self._ports = ports
        etcd = f"--etcd={HOST}:{ports[0]}", "--etcd-insecure"
        listener = start(
            cluster, *etcd, f"--http={HOST}:{ports[1]}", f"--http-token={token}", *options
        )
        for name in ("listener.etcd.ready", "listener.http.ready"):
            event(listener, name)

    def reads(self, key):
        """The statuses of a read at each port. Over HTTP, a key that is not set gets 404."""
        with client(self._ports[0]) as etcd, client(self._ports[1]) as http:
            body = {"key": base64.b64encode(key.encode()).decode(), "serializable": True}
            bearer = {"authorization": f"Bearer {self.TOKEN}"}
            return [
                etcd.post("/v3/kv/range", json=body).status_code,
                http.get(f"/v1/config/{key}?read=stale", headers=bearer).status_code,
            ]

    def readiness(self, port=1):
        with client(self._ports[port]) as web:
            return web.get("/readyz")


@pytest.mark.e2e
@pytest.mark.parametrize(
    ("role", "options"), [("reader", []), ("writer", ["--http-write"])], ids=["etcd", "http-write"]
)
def test_ports_that_start_without_their_write_certificate_wait_for_it(
    cluster,  # noqa: F811
    ports,  # noqa: F811
    role,
    options,
):
    cluster.start_voters()
    folder, two = cluster.credentials("etcd"), TwoPorts(cluster, ports, *options)
    until(lambda: "credentials are missing" in two.readiness().text, 20)
    assert two.reads("secret") == [503, 503]
    for readiness in map(two.readiness, (0, 1)):
        assert readiness.status_code == 503 and "credentials/etcd" in readiness.text
    logged = f'"port": "--etcd".*rejecting all requests.* in {folder} .* is missing'
    until(lambda: re.search(logged, cluster.children["here"].output), 20)
    doctor = "doctor", "--json", "--config", str(cluster.config_path)
    until(lambda: "--write-credentials, by default credentials/etcd" in Ran(*doctor).out)

    prefixes = ("app/",) if role == "writer" else ()
    cluster.authority.issue(Grant("etcd", role, prefixes, ("app/",)), folder)
    until(lambda: two.readiness().is_success and two.reads("app/key") == [200, 404], 20)
    assert two.reads("secret") == [403, 403]
    with client(ports[0]) as etcd:
        until(lambda: etcd.get("/readyz").is_success)
        until(lambda: put(etcd, b"app/key").status_code == (200 if role == "writer" else 403))
