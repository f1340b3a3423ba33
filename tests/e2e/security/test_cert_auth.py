"""``--client-cert-auth`` at a real listener: each way in, with a certificate and without."""

from __future__ import annotations

import ssl
from contextlib import ExitStack

import grpc
import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S, cluster, ports  # noqa: F401
from tests.e2e.security.sites import COMPANY, TOKEN, Site
from tests.e2e.security.ways import method_named
from tests.helpers.command import trex_user
from tests.helpers.company import Issued
from trex_paxos.runtime.http.users import read_users

pytestmark = pytest.mark.e2e
PUT, LOGIN = {"key": "aw=="}, {"name": "carol", "password": "first"}
WITH_SECRET = {
    *("HTTP with password", "HTTP with user's token", "HTTP with --http-token"),
    *("JSON login", "JSON with token", "gRPC login", "gRPC with token"),
}
WITHOUT_SECRET = {"HTTP", "JSON", "gRPC"}
MEMBERS = {"JSON members", "gRPC members"}
PROBES = {"HTTP probe", "etcd probe"}


def open_ways(site: Site, holder: str | None) -> set[str]:
    """The ways that work with a certificate for ``holder``, or without any."""
    context, own = ssl.create_default_context(cadata=COMPANY.pem.decode()), []
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if holder:
        shown = Issued(holder, COMPANY).write(site.cluster.directory / "caller.pem")
        context.load_cert_chain(shown)
        own = [shown.read_bytes()] * 2
    web, etcd = (f"127.0.0.1:{port}" for port in site.ports[:2])
    token = read_users(site.users)["carol"].password.token
    as_user, as_program = {"authorization": token}, {"authorization": f"Bearer {TOKEN.decode()}"}
    papers = grpc.ssl_channel_credentials(COMPANY.pem, *own)
    with (
        httpx.Client(verify=context, trust_env=False, timeout=SOON_S) as client,
        grpc.secure_channel(etcd, papers, [("grpc.enable_http_proxy", 0)]) as channel,
    ):

        def by_grpc(name, metadata=(), /, **fields):
            method = method_named(name)
            request = method.request(**fields).SerializeToString()
            call = channel.unary_unary(method.path).future(request, SOON_S, metadata)
            return call.code() is grpc.StatusCode.OK

        key, v3, basic = f"https://{web}/v1/config/k", f"https://{etcd}/v3", tuple(LOGIN.values())
        responses = {
            "HTTP": client.put(key, content="v"),
            "HTTP with password": client.put(key, content="v", auth=basic),
            "HTTP with user's token": client.put(key, content="v", headers=as_user),
            "HTTP with --http-token": client.put(key, content="v", headers=as_program),
            "HTTP probe": client.get(f"https://{web}/livez"),
            "JSON": client.post(f"{v3}/kv/put", json=PUT),
            "JSON login": client.post(f"{v3}/auth/authenticate", json=LOGIN),
            "JSON with token": client.post(f"{v3}/kv/put", json=PUT, headers=as_user),
            "JSON members": client.post(f"{v3}/cluster/member/list", json={}),
            "etcd probe": client.get(f"https://{etcd}/livez"),
        }
        works = {way: response.is_success for way, response in responses.items()} | {
            "gRPC": by_grpc("Put", key=b"k"),
            "gRPC login": by_grpc("Authenticate", **LOGIN),
            "gRPC with token": by_grpc("Put", [("token", token)], key=b"k"),
            "gRPC members": by_grpc("MemberList"),
        }
    return {way for way in works if works[way]}


def test_every_way_in_needs_both(cluster, ports):  # noqa: F811
    with ExitStack() as stack:
        site = Site(stack, cluster, ports, "--client-cert-auth")
        ann = site.holder(Issued("ann", COMPANY))  # she has no password; all her ways are open
        assert open_ways(site, None) == PROBES
        for holder in ("carol", "machine"):
            assert open_ways(site, holder) == PROBES | MEMBERS | WITH_SECRET
        assert open_ways(site, "ann") == PROBES | MEMBERS | WITH_SECRET | WITHOUT_SECRET
        trex_user(site.users, "add ann", "new")
        assert ann.signs(site.mark()) == "." * 10
