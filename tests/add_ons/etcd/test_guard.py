"""Who may ask an endpoint: certificates, roles and prefixes with real clients over TLS."""

from __future__ import annotations

import shutil
import ssl
import subprocess
import time
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import aetcd
import grpc
import httpx
import pytest

from tests.add_ons.etcd.here import endpoint_of, open_here
from tests.add_ons.etcd.processes import SOON_S
from tests.core.metadata.members.controlled import joining, kept
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.admin.authority import read_authority
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.etcd.guard import admitting
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.wire.calls import CallerInfo
from trex_paxos.runtime.http import guard
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import etcd_hosts

needs_etcdctl = pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
DENIED = "etcdserver: permission denied"
GRANTS = (
    Grant("all", "writer"),
    Grant("app", "writer", ("app/",)),
    Grant("wide", "writer", ("app/", "beyond/")),
    Grant("look", "reader"),
    Grant("gone", "writer"),
    Grant("team", "writer", ("team/",), ("shared/",)),
)


class Site:
    """A cluster with two endpoints on TLS: ``port`` may write all, ``limited`` only ``app/``."""

    def __init__(self, cluster, ports):
        self.cluster = cluster
        self.port, self.limited, self.health = ports[:3]
        self.holders = {
            grant.name: cluster.authority.issue(
                grant, cluster.credentials(grant.name), for_etcd=True, hosts=["127.0.0.1"]
            )
            for grant in GRANTS
        }
        cluster.start_voters()
        both = cluster.directory / "both.pem"
        both.write_bytes(b"".join(file.read_bytes() for file in self.files("all")[1:]))
        for name, port, *more in (
            ("all", self.port, f"--etcd-certificate={both}", f"--health=127.0.0.1:{self.health}"),
            ("app", self.limited, f"--etcd-certificate={cluster.credentials('app')}"),
        ):
            place = ("--name", name, "--dir", cluster.directory / name, f"--etcd=127.0.0.1:{port}")
            writer = f"--write-credentials={cluster.credentials(name)}"
            cluster.start(name, "trex_paxos.listeners", "run", *place, writer, *more)

    def files(self, name):
        return [self.cluster.credentials(name) / f for f in ("ca.pem", "node.pem", "node.key")]

    def command(self, name, words, port=None):
        flags = map("--{}={}".format, ("cacert", "cert", "key"), self.files(name), strict=False)
        patience = ("--dial-timeout=60s", "--command-timeout=60s")
        endpoint = f"--endpoints=https://127.0.0.1:{port or self.port}"
        return [shutil.which("etcdctl"), endpoint, *flags, *patience, *words.split()]

    def etcdctl(self, name, words, port=None, text=""):
        """What it prints, or DENIED."""
        command = self.command(name, words, port)
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=SOON_S)
        if done.returncode:
            return DENIED if "permission denied" in done.stderr else f"failed: {done.stderr}"
        return done.stdout.strip()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("tls"), 1) as cluster, closing(PortBlock()) as block:
        made = Site(cluster, block.ports)
        for port in (made.port, made.limited):
            with web(made, "all", port) as client:
                until(lambda: client.post("/v3/kv/put", json={"key": "YXBwLw=="}).is_success)
        yield made


def web(site, name, port=None):
    context = ssl.create_default_context(cafile=site.files("all")[0])
    if name:
        context.load_cert_chain(*site.files(name)[1:])
    url = f"https://127.0.0.1:{port or site.port}"
    site.cluster.children["app" if port == site.limited else "all"].wait_for_line("started", SOON_S)
    return httpx.Client(base_url=url, verify=context, timeout=SOON_S, trust_env=False)


@pytest.mark.e2e
def test_only_probes_need_no_certificate(site):
    with web(site, "") as anybody:
        for page in ("/version", "/health", "/livez", "/readyz", "/metrics"):
            until(lambda page=page: anybody.get(page).is_success)
            assert anybody.get(page, headers={"origin": "https://a.example"}).status_code == 403
        for call in ("maintenance/status", "cluster/member/list", "kv/range"):
            assert anybody.post(f"/v3/{call}", json={}).is_client_error
        metrics = anybody.get("/metrics")
    assert metrics.headers["content-type"].startswith("text/plain")
    for line in (
        "trex_etcd_read_only 0.0",
        "process_resident_memory_bytes ",
        "etcd_server_has_leader ",
        "etcd_mvcc_db_total_size_in_bytes 1.048576e+06",
        'grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV"',
    ):
        assert f"\n{line}" in metrics.text


@pytest.mark.e2e
@needs_etcdctl
def test_roles_and_prefixes_hold_for_etcdctl(site):
    ctl = site.etcdctl
    assert ctl("all", "put other 1") == ctl("app", "put app/a 1") == "OK"
    assert ctl("look", "get --prefix oth") == ctl("app", "get other") == "other\n1"
    inside, outside = (ctl("all", "lease grant 600").split()[1] for _ in range(2))
    assert ctl("app", f"put app/b 1 --lease={inside}") == "OK"
    assert ctl("all", f"put leased 1 --lease={outside}") == "OK"
    for name, words in (
        ("look", "put app/a 2"),
        ("look", "del app/a"),
        ("look", "lease grant 60"),
        ("look", f"lease keep-alive --once {inside}"),
        ("look", f"lease revoke {inside}"),
        ("look", "compact 2"),
        ("app", "put other 2"),
        ("app", "del other"),
        ("app", "del --prefix app"),
        ("app", "del app/a other0"),
        ("app", "compact 2"),
        ("app", f"lease revoke {outside}"),
        ("app", "lock other true"),
        ("admin", "put trex/revoked []"),
    ):
        assert ctl(name, words) == DENIED, (name, words)
    for failure, printed in (("put other 2", DENIED), ("put app/a 2", "SUCCESS\n\nOK")):
        text = f'value("other") = "1"\n\nput app/a 1\n\n{failure}\n\n'
        assert ctl("app", "txn", text=text) == printed
    assert ctl("app", "lock app/lock echo held") == "held"
    assert "revoked" in ctl("app", f"lease revoke {inside}")
    assert ctl("app", "del --prefix app/a") == "1"
    assert ctl("look", "get leased other0") == "leased\n1\nother\n1"
    for name in ("all", "wide"):  # the endpoint's own certificate limits them
        assert ctl(name, "put beyond/a 1", site.limited) == DENIED
        assert ctl(name, f"lease revoke {outside}", site.limited) == DENIED
        assert ctl(name, "put app/c 1", site.limited) == "OK"


@pytest.mark.e2e
@needs_etcdctl
def test_a_limit_on_reading_holds_for_etcdctl_and_the_gateway(site, tmp_path):
    ctl = site.etcdctl
    lease = ctl("team", "lease grant 600").split()[1]
    for key in ("secret", "shared/a", "team/a"):
        assert ctl("all", f"put {key} 1 --lease={lease}") == "OK"
    assert ctl("team", "get --from-key a") == "shared/a\n1\nteam/a\n1"
    assert "attached keys([shared/a team/a])" in ctl("team", f"lease timetolive --keys {lease}")
    assert ctl("team", "get secret") == DENIED
    assert ctl("team", "txn", text='value("secret") = "1"\n\n\n\n') == DENIED
    assert ctl("team", "watch secret") == DENIED
    assert ctl("team", "lock team/lock echo held") == "held"
    watch = Child("watch", site.command("team", "watch --rev=1 a z"), tmp_path / "watch", {})
    try:
        watch.wait_for_line("team/a", SOON_S)
        assert "secret" not in watch.output
    finally:
        watch.kill()
    with web(site, "team") as team:
        everything = {"key": "AA==", "range_end": "AA==", "count_only": True}
        assert team.post("/v3/kv/range", json=everything).json()["count"] == "2"
        assert team.post("/v3/kv/range", json={"key": "c2VjcmV0"}).status_code == 403
        assert team.post("/v3/election/observe", json={"name": "c2VjcmV0"}).status_code == 403


@pytest.mark.e2e
def test_the_gateway_wants_a_certificate_and_holds_locks_to_its_prefixes(site):
    with web(site, "") as nobody, web(site, "app") as app:
        refused = nobody.post("/v3/kv/range", json={"key": "YXBwLw=="})
        assert (refused.status_code, refused.json()["message"]) == (403, DENIED)
        lease = app.post("/v3/lease/grant", json={"TTL": 600}).json()["ID"]
        for path in ("lock/lock", "election/campaign"):
            for name, status in (("YXBwL2E=", 200), ("b3RoZXI=", 403)):
                answer = app.post(f"/v3/{path}", json={"name": name, "lease": lease})
                assert answer.status_code == status, answer.text
        assert app.post("/v3/lock/unlock", json={"key": "b3RoZXI="}).status_code == 403
        assert app.post("/v3/lease/revoke", json={"ID": lease}).is_success


@pytest.mark.e2e
def test_prefixes_revoke_no_lease_of_another_writers_kept_member(site):
    with connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as client:
        lease = client.grant(600_000).slot
        client.execute(joining("beyond/1", kept(lease)))
    for name, port, status in (("app", None, 403), ("all", site.limited, 403), ("wide", None, 200)):
        with web(site, name, port) as caller:
            assert caller.post("/v3/lease/revoke", json={"ID": lease}).status_code == status


@pytest.mark.e2e
async def test_the_c_core_of_grpc_accepts_the_certificates(site, monkeypatch):
    authority, certificate, key = (file.read_bytes() for file in site.files("app"))
    credentials = grpc.ssl_channel_credentials(authority, key, certificate)
    monkeypatch.setattr(  # aetcd has no option for TLS
        aetcd.rpc,
        "insecure_channel",
        lambda target, options: grpc.aio.secure_channel(target, credentials, options),
    )
    options = {"grpc.enable_http_proxy": 0}
    async with aetcd.Client("127.0.0.1", site.port, timeout=SOON_S, options=options) as client:
        watch = await client.watch(b"app/python")
        await client.put(b"app/python", b"1")
        assert (await anext(aiter(watch))).kv.value == b"1"
        with pytest.raises(aetcd.ClientError, match="permission denied"):
            await client.delete_prefix(b"a")
        assert (await client.get(b"app/python")).value == b"1"


@pytest.mark.e2e
@needs_etcdctl
def test_a_revoked_certificate_ends_its_watches_and_keep_alives_and_no_others(site, tmp_path):
    lease = site.etcdctl("gone", "lease grant 600").split()[1]
    assert site.etcdctl("gone", "put seen before") == "OK"
    watch, keeps, other = children = [
        Child(name, site.command(name, words), tmp_path / str(number), {})
        for number, (name, words) in enumerate(
            (("gone", "watch seen"), ("gone", f"lease keep-alive {lease}"), ("look", "watch seen"))
        )
    ]
    try:
        with httpx.Client(timeout=SOON_S, trust_env=False) as health:

            def shown(line):
                until(lambda: line in health.get(f"http://127.0.0.1:{site.health}/metrics").text)

            for child in (watch, other):
                until(lambda c=child: site.etcdctl("all", "put seen x") and "PUT" in c.output)
            keeps.wait_for_line("keepalived", SOON_S)
            shown("trex_etcd_watchers 2.0")
            with connect_blocking(site.cluster.config_path, deadline_s=SOON_S) as admin:
                admin.put(REVOKED_KEY, revoked_text(frozenset({site.holders["gone"].serial})))
            assert watch.wait(SOON_S) != 0
            shown('trex_etcd_calls_total{code="PERMISSION_DENIED",method="Watch"}')
            shown("trex_etcd_streams 1.0")
        assert site.etcdctl("gone", "get seen") == DENIED
        assert site.etcdctl("gone", f"lease keep-alive --once {lease}") == DENIED
        assert site.etcdctl("all", "put seen after") == "OK"
        other.wait_for_line("after", SOON_S)
    finally:
        for child in children:
            child.kill()


def showing(folder):
    """A visitor with the certificate in ``folder``."""
    certificate = ssl.PEM_cert_to_DER_cert((folder / "node.pem").read_text())
    session = Mock(getpeercert=lambda **_: certificate)
    return CallerInfo(session, "node1:2379", None, is_grpc=True)


def verdict(keeper, visitor):
    try:
        return keeper(visitor)
    except RpcError as error:
        return error.code


async def test_a_certificate_counts_only_while_it_is_known_to_be_good(monkeypatch):
    async with open_here() as here:
        cluster, keeper = here.cluster, admitting(here.listener, "127.0.0.1", is_local=False)
        await here.listener.wait_ready(SOON_S)
        visitor = showing(cluster.credentials("listener"))
        assert verdict(keeper, visitor) == Grant("listener", "listener")
        assert verdict(keeper, visitor._replace(origin="null")) == Code.PERMISSION_DENIED
        with monkeypatch.context() as later:
            later.setattr(
                guard, "time", SimpleNamespace(time=lambda: time.time() + 10_000 * 365 * 86400)
            )
            assert verdict(keeper, visitor) == Code.PERMISSION_DENIED
        stranger = Mock(getpeercert=lambda **_: None)
        assert verdict(keeper, visitor._replace(session=stranger)) == Code.PERMISSION_DENIED
        assert verdict(keeper, visitor._replace(session=None)) == Code.PERMISSION_DENIED

        await cluster.stop(1)
        async with endpoint_of(cluster, driver=False) as new:
            keeper = admitting(new.listener, "127.0.0.1", is_local=False)
            assert verdict(keeper, visitor) == Code.UNAVAILABLE, "it may have been revoked"


async def test_a_revoked_certificate_is_refused(tmp_path):
    async with open_here() as here:
        config, base = read_cluster(here.cluster.config_path)
        holder = read_authority(base, config).issue(Grant("a", "reader"), tmp_path, for_etcd=True)
        keeper = admitting(here.listener, "127.0.0.1", is_local=False)
        await here.listener.wait_ready(SOON_S)
        assert verdict(keeper, showing(tmp_path)) == holder.grant
        client = await here.cluster.client()
        await client.put(REVOKED_KEY, revoked_text(frozenset({holder.serial})))
        await here.listener.barrier(SOON_S)
        assert verdict(keeper, showing(tmp_path)) == Code.PERMISSION_DENIED


async def test_web_pages_are_refused_and_any_authority_of_grpc_is_not():
    async with open_here() as here:
        loopback, unix = (
            admitting(here.listener, host, is_local=True) for host in ("127.0.0.1", "")
        )
        proxied = admitting(here.listener, "127.0.0.1", is_local=True, hosts=("a.example",))
    page = CallerInfo(None, "localhost", None, is_grpc=False, is_page=True)
    assert verdict(loopback, page) == Code.PERMISSION_DENIED
    for keeper, host, origin, is_grpc, expected in (
        (loopback, "localhost:2379", None, False, None),
        (loopback, "[::1]:2379", None, False, None),
        (proxied, "a.example:2379", None, False, None),
        (proxied, "b.example:2379", None, False, Code.PERMISSION_DENIED),
        (proxied, "a.example", "http://a.example", False, Code.PERMISSION_DENIED),
        (loopback, "[::1]:2379", "http://[::1]:2379", False, Code.PERMISSION_DENIED),
        (loopback, "#initially=[127.0.0.1:2379]", None, True, None),
        (unix, "anything", None, False, None),
        (loopback, "a.example:2379", "http://a.example:2379", False, Code.PERMISSION_DENIED),
        (loopback, "", None, False, None),
        (loopback, "", "http://", False, Code.PERMISSION_DENIED),
        (loopback, "localhost:2379", "null", False, Code.PERMISSION_DENIED),
        (unix, "localhost", "http://a.example", False, Code.PERMISSION_DENIED),
    ):
        assert verdict(keeper, CallerInfo(None, host, origin, is_grpc)) == expected, (host, origin)


def test_a_certificate_for_etcd_keeps_its_kind_of_key_and_its_hosts(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        authority, grant, folder = cluster.authority, Grant("e", "writer"), cluster.credentials("e")
        authority.issue(grant, folder)
        assert etcd_hosts(folder) is None
        authority.issue(grant, folder, for_etcd=True, hosts=["Node1.example", "[::1]", "*.a.b"])
        authority.renew(tmp_path, (), None)
        authority.issue(grant, folder)
        assert etcd_hosts(folder) == ("node1.example", "::1", "*.a.b")
        assert etcd_hosts(cluster.credentials("listener")) is None
        for host in ("a:2379", "", "https://a", "a b", "\N{KELVIN SIGN}", "a\n", "a" * 64):
            with pytest.raises(ConfigError, match="one name or address"):
                authority.issue(grant, folder, for_etcd=True, hosts=[host])
        authority.issue(grant, folder, for_etcd=True, hosts=["10.0.0.1"])
        assert etcd_hosts(folder) == ("10.0.0.1",)
