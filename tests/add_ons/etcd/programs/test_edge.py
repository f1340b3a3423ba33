"""Traefik and CoreDNS, unchanged, follow keys. Both are on conda-forge, under these names.

They run in a network of their own, so ports are fixed, and they can reach no other machine.
"""

from __future__ import annotations

import shutil
import socket
import struct
import tempfile
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S
from tests.helpers.network import own_network
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import Child, LocalCluster

pytestmark = [pytest.mark.e2e, pytest.mark.long]
ETCD = "127.0.0.1:2379"
NO_SUCH_NAME = 3


@pytest.fixture
def cluster():
    with (
        own_network(),
        tempfile.TemporaryDirectory(prefix="trex-test-") as place,
        LocalCluster(Path(place), 1) as cluster,
    ):
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        cluster.start_voters()
        options = "--name", "here", "--dir", cluster.directory / "here", "--etcd", ETCD
        listener = cluster.start("here", "trex_paxos.listeners", "run", *options, "--etcd-insecure")
        listener.wait_for_line('"listener.etcd.ready"', SOON_S)
        yield cluster
        for child in cluster.children.values():  # shown if the test fails
            print(child.output[-5000:])
        assert "Traceback" not in listener.output


def start(cluster, program, *options):
    log = cluster.directory / f"{program}.log"
    command = shutil.which(program), *options
    cluster.children[program] = Child(program, command, log, {"no_proxy": "*", "NO_PROXY": "*"})


@pytest.mark.skipif(not shutil.which("traefik"), reason="not on the PATH: traefik")
def test_a_route_of_traefik_follows_its_key(cluster):
    """The route leads to the endpoint's own ``/version``."""

    def answer(host):
        with suppress(httpx.TransportError):
            return web.get("http://127.0.0.1:8000/version", headers={"Host": host})
        return httpx.Response(503)

    rule = "traefik/http/routers/web/rule"
    with (
        connect_blocking(cluster.config_path, deadline_s=SOON_S) as trex,
        httpx.Client(trust_env=False, timeout=SOON_S) as web,
    ):
        trex.put("traefik/http/services/web/loadbalancer/servers/0/url", f"http://{ETCD}")
        trex.put("traefik/http/services/web/loadbalancer/passhostheader", "false")
        trex.put("traefik/http/routers/web/service", "web")
        trex.put(rule, "Host(`one.test`)")
        start(
            cluster,
            "traefik",
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
            "--entrypoints.web.address=127.0.0.1:8000",
            f"--providers.etcd.endpoints={ETCD}",
        )
        until(lambda: "etcdserver" in answer("one.test").text)
        assert answer("two.test").status_code == 404
        trex.put(rule, "Host(`two.test`)")
        until(lambda: "etcdserver" in answer("two.test").text)
        assert answer("one.test").status_code == 404
        trex.delete(rule)
        until(lambda: answer("two.test").status_code == 404)


def resolve(name):
    """The one address of ``name``, or the error code of DNS, or None without an answer."""
    labels = b"".join(bytes([len(each)]) + each for each in f"{name}.".encode().split(b"."))
    with socket.socket(type=socket.SOCK_DGRAM) as link, suppress(TimeoutError, ConnectionError):
        link.settimeout(5)
        link.connect(("127.0.0.1", 5300))
        link.send(struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!2H", 1, 1))
        answer = link.recv(512)
        return answer[3] & 15 or socket.inet_ntoa(answer[-4:])
    return None


@pytest.mark.skipif(not shutil.which("coredns"), reason="not on the PATH: coredns")
def test_a_name_of_coredns_follows_its_key(cluster):
    corefile = cluster.directory / "Corefile"
    corefile.write_text(
        f"trex.test:5300 {{\nbind 127.0.0.1\netcd {{\nendpoint http://{ETCD}\n}}\n}}\n"
    )
    start(cluster, "coredns", "-conf", corefile)
    key = "/skydns/test/trex/web"
    with connect_blocking(cluster.config_path, deadline_s=SOON_S) as trex:
        for address in ("192.0.2.7", "192.0.2.8"):
            trex.put(key, f'{{"host": "{address}"}}')
            until(lambda address=address: resolve("web.trex.test") == address)
        trex.delete(key)
        until(lambda: resolve("web.trex.test") == NO_SUCH_NAME)
