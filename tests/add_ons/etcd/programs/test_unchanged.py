"""Programs on another machine, with the settings that they had for etcd but for the address.

TRex has one network and the programs another. Nothing else can be reached from either.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from tests.add_ons.etcd.programs import test_libraries, test_patroni
from tests.add_ons.etcd.programs.test_kubernetes import (
    ADDRESS,
    API_SERVER,
    KEYS,
    SOON_S,
    Site,
    needs,
    pages_show_one_revision,
)
from tests.add_ons.etcd.programs.test_patroni import AS_USER, NOBODY, POSTGRES, leads
from tests.e2e.harness import wait_until_gone
from tests.helpers.company import AUTHORITY, certificate
from tests.helpers.network import ip, own_network
from trex_paxos.dashboard.local import LocalCluster

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.timeout(1800), needs("nsenter")]
libraries, patroni = test_libraries.installed, test_patroni.installed
TREX = "192.0.2.2"
COMPANY = "--etcd-certificate server.pem --client-ca root.crt --users company.json"


@contextmanager
def elsewhere(options, before="true"):
    """A site whose listener has ``options``. This thread is at ADDRESS, and TRex at TREX."""
    with own_network(), ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-test-")))
        with own_network():
            cluster = stack.enter_context(LocalCluster(place, 1))
            site = stack.enter_context(closing(Site(cluster)))
            cluster.start_voters()
            site.typed(f"trex cert issue --role writer etcd\n{before}")
            certificate(site.folder, "root")
            certificate(site.folder, "team", "root", AUTHORITY)
            certificate(site.folder, "server", "root", f"subjectAltName=IP:{TREX}", rsa=True)
            certificate(site.folder, "kube", "team", "extendedKeyUsage=clientAuth", rsa=True)
            site.typed("cat kube.crt team.crt > chain.crt")
            site.typed("trex user add kube --role admin --no-password --users company.json")
            run = f"trex-listener run --name here --dir here --etcd 0.0.0.0:2379 {options}"
            listener = site.start("here", run)
            listener.wait_for_line("listener.etcd.ready", SOON_S)
        ip(f"link add v0 type veth peer name v1 netns {listener.pid}")
        ip(f"address add {ADDRESS}/24 dev v0")
        ip("link set v0 up")
        site.there = f"nsenter -n -t {listener.pid}"
        site.typed(f"{site.there} sh -c 'ip address add {TREX}/24 dev v1; ip link set v1 up'")
        try:
            yield site
            assert "Traceback" not in listener.output
        finally:
            for name, child in cluster.children.items():  # shown if the test fails
                print(f"--- {name}\n{child.output[-4000:]}")


def stored(site, key):
    return site.typed(f"{site.there} trex config get {key}").split()


@pytest.mark.skipif(not POSTGRES, reason="no PostgreSQL: apt install postgresql")
def test_patroni_with_a_password_over_plain_http(patroni):
    user = "trex user add patroni --users users --role writer --prefix /service/ --password-stdin"
    with (
        tempfile.TemporaryDirectory(prefix="trex-test-") as place,
        elsewhere("--etcd-insecure --users users", f"echo open-sesame | {user}") as site,
    ):
        home = Path(place)
        shutil.copytree(patroni, home / "packages")
        os.chown(home, NOBODY, NOBODY)
        (home / "db1.yml").write_text(f"""
scope: demo
name: db1
etcd3: {{hosts: "{TREX}:2379", username: patroni, password: open-sesame}}
restapi: {{listen: "{ADDRESS}:8008", connect_address: "{ADDRESS}:8008"}}
bootstrap: {{dcs: {{ttl: 30, loop_wait: 2, retry_timeout: 14}}}}
watchdog: {{mode: 'off'}}
postgresql:
  listen: 127.0.0.1:5432
  connect_address: {ADDRESS}:5432
  data_dir: db1
  bin_dir: {POSTGRES.parent}
  parameters: {{unix_socket_directories: .}}
  authentication:
    superuser: {{username: postgres, password: change-me}}
    replication: {{username: replicator, password: change-me-too}}
""")
        run = f"{AS_USER} env -C {home} HOME={home} PYTHONPATH={home}/packages packages/bin/"
        try:
            db1 = site.start("db1", f"{run}patroni db1.yml")
            leads(db1, 3)
            assert "db1" in stored(site, "/service/demo/leader")
            site.typed(f"{run}patronictl -c db1.yml edit-config --force -s loop_wait=1")
            db1.wait_for_line("No PostgreSQL configuration items changed", SOON_S)
            assert "Leader" in site.typed(f"{run}patronictl -c db1.yml list")
            assert "ERROR" not in db1.output
        finally:
            site.cluster.children["db1"].kill()
            with suppress(FileNotFoundError, ProcessLookupError):
                pid = abs(int((home / "db1/postmaster.pid").read_text().split()[0]))
                os.kill(pid, signal.SIGQUIT)
                assert wait_until_gone([pid], SOON_S) == []
        url = f"http://{TREX}:2379/v3/kv/range"
        assert httpx.post(url, json={"key": "YQ=="}, trust_env=False).is_client_error


@needs("kube-apiserver")
def test_kube_apiserver_with_an_authority_of_openssl():
    with elsewhere(COMPANY) as site:
        site.typed(KEYS)
        site.start_api_server(
            f"kube-apiserver --etcd-servers https://{TREX}:2379 --etcd-cafile root.crt "
            f"--etcd-certfile chain.crt --etcd-keyfile kube.key {API_SERVER.split('node.key')[1]}"
        )
        pages_show_one_revision(site)


@needs("kubeadm")
def test_kubeadm_accepts_the_endpoint():
    """This machine is no node, so the other checks fail. They are made warnings."""

    def preflight(authority):
        files = f"caFile: {at}/{authority}, certFile: {at}/chain.crt, keyFile: {at}/kube.key"
        (at / "kubeadm.yaml").write_text(f"""
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}
nodeRegistration: {{criSocket: "unix://{at}/none.sock", name: localhost, imagePullPolicy: Never}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {site.typed("kubeadm version -o short").strip()}
etcd: {{external: {{endpoints: ["https://{TREX}:2379"], {files}}}}}
""")
        return site.typed(
            f"KUBEADM_INIT_DRYRUN_DIR={at} kubeadm init phase preflight --dry-run "
            "--config kubeadm.yaml --ignore-preflight-errors all 2>&1"
        )

    with elsewhere(COMPANY) as site:
        at = site.folder
        assert "ExternalEtcd" not in preflight("root.crt")
        assert "ExternalEtcdVersion" in preflight("team.crt"), "so it does check"
        site.cluster.children["here"].wait_for_line("server_certificate", SOON_S)


WATCH = f"""
import etcd3gw
client = etcd3gw.client(host="{TREX}", port=2379, timeout=60)
events, cancel = client.watch_prefix("big/", start_revision=1)
for size in (10, 60_000, 600_000, 10):
    client.put("big/key", "x" * size)
    print(len(next(events)["kv"]["value"]))
cancel()
"""


def test_etcd3gw_watches_large_values_and_the_doctor_warns_of_plain_text(libraries):
    with elsewhere("--etcd-insecure") as site:
        command = libraries / "venv/bin/python", "-c", WATCH
        sizes = subprocess.check_output(command, env=site.environment, text=True, timeout=SOON_S)
        assert sizes.split() == ["10", "60000", "600000", "10"]
        assert "listener.port.insecure" in site.cluster.children["here"].output
        site.until(lambda: "--etcd-insecure" in site.typed(f"{site.there} trex doctor || true"))


@needs("etcdctl")
def test_a_backup_by_etcdctl_is_restored():
    options = f"{COMPANY} --write-credentials credentials/backup"
    with elsewhere(options, "trex cert issue --role admin backup") as site:
        etcdctl = f"etcdctl --endpoints https://{TREX}:2379 --cacert root.crt"
        etcdctl += " --cert chain.crt --key kube.key"
        site.typed(f"{etcdctl} put colour green")
        site.typed(f"{etcdctl} snapshot save etcd.backup")
        site.typed(f"{etcdctl} put colour red")
        site.typed("trex init new --like . --seed etcd.backup --format")
        new = "export TREX_CONFIG=new/cluster.toml"  # the old addresses are free in this network
        site.start("restored", f"{new}\ntrex-voter run --id 1")
        assert "green" in site.typed(f"{new}\ntrex config get colour").split()
        assert "red" in stored(site, "colour")


@needs("haproxy")
@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
def test_haproxy_finds_both_ports_healthy(has_tls):
    secure, plain = f"{COMPANY} --http-certificate server.pem", "--etcd-insecure --http-insecure"
    with elsewhere(f"--http 0.0.0.0:8270 {secure if has_tls else plain}") as site:
        check = "check inter 500" + " check-ssl ca-file root.crt" * has_tls
        (site.folder / "haproxy.cfg").write_text(f"""
defaults
  log stdout format raw daemon
  option log-health-checks
  timeout connect 60s
  timeout client 60s
  timeout server 60s
listen etcd
  bind {ADDRESS}:2379
  option httpchk GET /health
  server trex {TREX}:2379 {check}
backend http
  option httpchk GET /readyz
  server trex {TREX}:8270 {check}
""")
        haproxy = site.start("haproxy", "haproxy -db -f haproxy.cfg")
        for port in ("etcd", "http"):
            haproxy.wait_for_line(f"{port}/trex succeeded.*Layer7 check passed", SOON_S)
        assert "port.caller.refused" not in site.cluster.children["here"].output
