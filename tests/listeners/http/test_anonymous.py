"""What callers without a login get at a listener's loopback ports."""

from __future__ import annotations

import ssl
from contextlib import ExitStack, closing

import pytest

from tests.helpers.command import trex_user
from tests.helpers.credentials import folder, issue, papers
from tests.listeners.http.served import TOKEN, token_file
from tests.listeners.http.test_service import backbone, fixed, listener  # noqa: F401
from tests.listeners.web import Web, listening
from tests.listeners.workload import put
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.listeners.children.etcd_launcher import EtcdSetup
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.children.ports import PortOptions, Ports
from trex_paxos.listeners.http import service
from trex_paxos.runtime.http.binding import Callers, HttpOptions, Site
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = pytest.mark.anyio
PUBLIC = (
    *("/v1/members", "/v1/rings", "/v1/ring", "/v1/ring/members", "/v1/ring/owner?key=a"),
    *("/v1/prometheus/targets", "/v1/openapi.json", "/livez"),
)
PRIVATE = (
    *(("GET", path) for path in ("/v1/config", "/v1/config?read=stale", "/v1/config/other%2Fa")),
    *(("GET", path) for path in ("/v1/changes", "/v1/changes?since=0&kind=member", "/v1/later")),
    *(("POST", path) for path in ("/v1/sql", "/v1/txn", "/v1/leases", "/v1/service/read")),
    *(("PUT", path) for path in ("/v1/config/a", "/v1/members/a", "/v1/nodes/a")),
)


@pytest.fixture
async def served(backbone, listener, tmp_path):  # noqa: F811
    """Returns the server of a loopback port, and that port."""
    await fixed(backbone, listener, put("other/a", "planted"))

    def server(tokens=None, tls=None, ceiling=None, **callers):
        sock, site = listening(), Site(host="127.0.0.1", callers=Callers(**callers))
        own = folder(backbone.cluster, "listener")
        setup = HttpSetup(backbone.cluster, own, "web", tmp_path / "sql", site, ceiling=ceiling)
        return service.guarded(listener, setup, sock, tokens, tls), sock.getsockname()[1]

    return server


async def test_a_port_without_a_login_serves_routes_but_no_keys(served):
    server, port = served()
    async with server:
        web = Web(port)
        for path in PUBLIC:
            assert (await web.ask(path)).status == 200, path
        for path in ("/v1/members/none", "/v1/partitions/route?group=none&key=a"):
            assert (await web.ask(path)).error == (404, "not_found"), path
        for method, path in PRIVATE:
            answer = await web.ask(path, method)
            assert answer.error == (403, "forbidden"), path
            assert "--http-insecure" in answer.json["message"]


async def test_an_insecure_port_serves_keys(served):
    server, port = served(is_insecure=True)
    async with server:
        assert (await Web(port).ask("/v1/config/other%2Fa")).json["value"] == "planted"


async def test_the_write_credentials_limit_a_token_but_no_certificate(served, backbone, tmp_path):  # noqa: F811
    cluster = backbone.cluster
    server, port = served(
        Tokens(token_file(tmp_path, TOKEN)),
        Tls(papers(cluster, "listener"), None),
        issue(cluster, Grant("limited", "writer", ("app/",), ("app/",))),
    )
    own = Credentials(issue(cluster, Grant("all", "reader")), cluster.cluster_id_bytes)
    async with server:
        assert (await Web(port, own.client).ask("/v1/config/other%2Fa")).status == 200
        web, token = Web(port, without_certificate()), {"authorization": f"Bearer {TOKEN}"}
        assert (await web.ask("/v1/config/other%2Fa", **token)).error == (403, "forbidden")
        assert (await web.ask("/v1/config/app%2Fa", **token)).error == (404, "not_found")
        assert (await web.ask("/v1/changes?prefix=other/", **token)).error == (403, "forbidden")
        assert (await web.ask("/v1/config?prefix=app/", **token)).json["entries"] == []


@pytest.mark.parametrize("has_token", [True, False])
async def test_the_write_credentials_never_shorten_a_list(served, backbone, tmp_path, has_token):  # noqa: F811
    server, port = served(
        Tokens(token_file(tmp_path, TOKEN)) if has_token else None,
        ceiling=issue(backbone.cluster, Grant("limited", "writer", ("app/",), ("app/",))),
        is_insecure=not has_token,
    )
    login = {"authorization": f"Bearer {TOKEN}"} if has_token else {}
    lists = "config", "config?prefix=a", "members", "rings", "prometheus/targets", "changes"
    async with server:
        for path in (*lists, "changes?kind=claim"):
            async with Web(port).open(f"/v1/{path}", **login) as stream:
                assert stream.answer.status == 403, path
        assert (await Web(port).ask("/v1/config?prefix=app/", **login)).status == 200


def without_certificate():
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.mark.parametrize(
    ("flags", "missing"),
    [
        ("http", None),
        ("http write", "--http-insecure"),
        ("http write etcd-insecure etcd", "--http-insecure"),
        ("http write http-insecure", None),
        ("http write token", None),
        ("http write users", None),
        ("http write unix", None),
        ("etcd", "--etcd-insecure"),
        ("etcd http token", "--etcd-insecure"),
        ("etcd http http-insecure", "--etcd-insecure"),
        ("etcd etcd-insecure", None),
        ("etcd users", None),
        ("etcd unix", None),
    ],
)
async def test_writes_and_etcd_start_only_with_a_login_or_consent(
    backbone,  # noqa: F811
    tmp_path,
    flags,
    missing,
):
    given, users = flags.split(), tmp_path / "users"
    trex_user(users, "add ann --role reader")

    def address(kind, port):
        place = f"unix:{tmp_path / kind}" if "unix" in given else f"127.0.0.1:{port}"
        return place if kind in given else ""

    def callers(kind):
        return Callers("", str(users) * ("users" in given), f"{kind}-insecure" in given)

    cluster, token = backbone.cluster, token_file(tmp_path, TOKEN) if "token" in given else None
    own = folder(cluster, "listener")
    etcd = EtcdSetup(cluster, own, "web", tmp_path / "none", callers=callers("etcd"))
    with closing(PortBlock()) as block, ExitStack() as stack:
        web = HttpOptions(address("http", block.ports[0]), token=token, callers=callers("http"))
        options = PortOptions(
            web, "write" in given, address("etcd", block.ports[1]), etcd, tmp_path / "sql", True
        )
        if missing:
            stack.enter_context(pytest.raises(ConfigError, match=f"every local user.*{missing}$"))
        Ports(options, stack)
