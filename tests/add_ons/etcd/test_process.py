"""``trex-listener run --etcd``: the life of the endpoint's process, its options and its metrics."""

from __future__ import annotations

import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from msgspec.structs import replace

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, put, start
from tests.e2e.harness import config_of, wait_until_gone
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import RejectedResult
from trex_paxos.core.metadata.kv.transitions import KEY_LIMIT
from trex_paxos.etcd.metrics import CallCounts
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.store import errors
from trex_paxos.listeners.children.etcd_launcher import EtcdSetup, etcd_child

__all__ = ["cluster", "ports"]
pytestmark = pytest.mark.e2e


def test_it_follows_its_credentials_is_restarted_and_has_metrics(cluster, ports):
    cluster.start_voters()
    listener = start(
        cluster,
        "--etcd",
        f"127.0.0.1:{ports[0]}",
        "--etcd-insecure",
        f"--health=127.0.0.1:{ports[1]}",
    )
    with (
        client(ports[0]) as web,
        client(ports[1]) as health,
        connect_blocking(cluster.config_path, deadline_s=SOON_S) as native,
    ):

        def shown(path, words):
            return until(lambda: words in health.get(path).text)

        assert "cannot write" in event(listener, "etcd.credentials.missing")["why"]
        shown("/readyz", "write credentials are missing")
        cluster.authority.issue(Grant("etcd", "reader"), cluster.credentials("etcd"))
        native.put("colour", "red")
        read = until(lambda: web.post("/v3/kv/range", json={"key": "Y29sb3Vy"}).json().get("kvs"))
        assert read[0]["value"] == "cmVk"
        assert put(web).status_code == 403
        shown("/readyz?verbose", "[+] etcd: ok")
        shown("/metrics", "trex_etcd_read_only 1.0")

        shutil.rmtree(cluster.credentials("etcd"))
        first = cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        until(lambda: put(web).is_success)
        assert native.get("colour").value == "green"
        for headers in ({"host": "example.com"}, {"origin": "http://example.com"}):
            assert put(web, headers=headers).status_code == 403
        assert put(web, b"k" * 1025).status_code == 400
        for line in (
            'trex_etcd_refused_total{reason="web_page"} 2.0',
            'trex_etcd_refused_total{reason="key_bytes"} 1.0',
            'trex_etcd_calls_total{code="OK",method="Put"} 1.0',
            'trex_etcd_call_seconds_count{method="Range"}',
            "trex_etcd_history_changes 2.0",
        ):
            shown("/metrics", line)

        native.put(REVOKED_KEY, revoked_text(frozenset({first.serial})))
        shown("/readyz", "[-] etcd: its etcd endpoint cannot write")
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        until(lambda: put(web).is_success)

        pid, since = event(listener, "listener.etcd.ready")["pid"], listener.line_count
        os.kill(pid, signal.SIGKILL)
        event(listener, "listener.etcd.ended", since)
        assert put(web, headers={"host": "localhost"}).is_success, "it waits at the socket"
        pid = event(listener, "listener.etcd.ready", since)["pid"]
        assert "Traceback" not in listener.output
    listener.kill()
    assert wait_until_gone([pid], SOON_S) == []


def test_a_proxy_is_allowed_for_one_port_and_the_old_variable_names_the_credentials(cluster, ports):
    cluster.start_voters()
    folder, path = cluster.credentials("other"), "/v3/kv/put"
    cluster.authority.issue(Grant("other", "writer"), folder)
    address = f"127.0.0.1:{ports[0]}"
    options = f"--etcd={address}", "--etcd-allow-host=A.example", "--http-allow-host=b.example"
    listener = start(
        cluster, *options, "--etcd-insecure", TREX_LISTENER_ETCD_CREDENTIALS=str(folder)
    )
    event(listener, "listener.etcd.ready")

    def put(**headers):
        return httpx.post(f"http://{address}{path}", json={"key": "YQ=="}, headers=headers)

    until(lambda: put(host="a.example").status_code == 200)
    assert "--etcd-allow-host" in put(host="b.example").json()["message"]
    assert put(**{"sec-fetch-site": "same-origin"}).status_code == 403


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
def test_it_serves_on_a_unix_socket_and_ends_with_its_listener(cluster):
    cluster.start_voters()
    cluster.authority.issue(Grant("other", "writer"), cluster.credentials("other"))
    path = cluster.directory / "etcd.sock"
    folder = f"--etcd-credentials={cluster.credentials('other')}"
    listener = start(cluster, folder, TREX_LISTENER_ETCD=f"unix:{path}")
    pid = event(listener, "listener.etcd.ready")["pid"]
    assert path.stat().st_mode & 0o777 == 0o600
    for kind in (resource.RLIMIT_NOFILE, resource.RLIMIT_AS):
        soft, hard = resource.prlimit(pid, kind)
        assert soft == hard, "it does not keep the lower limits of its listener"
    command = ["etcdctl", f"--endpoints=unix://{path}", "put", "a", "1"]
    until(lambda: subprocess.run(command, capture_output=True, timeout=SOON_S).stdout == b"OK\n")
    assert listener.terminate(SOON_S) == 0
    assert wait_until_gone([pid], SOON_S) == [] and not path.exists()
    assert "Traceback" not in listener.output


@pytest.mark.long
def test_the_doctor_sees_an_endpoint_and_does_not_count_its_follower(cluster, ports):
    cluster.start_voters()
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    listener = start(cluster, f"--etcd=127.0.0.1:{ports[0]}", "--etcd-insecure")
    pid = event(listener, "listener.etcd.ready")["pid"]
    doctor = [Path(sys.executable).with_name("trex"), "doctor", "--json"]

    def says(*words):
        environment = {**os.environ, **cluster.environment}
        done = subprocess.run(doctor, env=environment, capture_output=True, text=True)
        return all(each in done.stdout for each in words)

    until(lambda: says("served by 1 listener", "1 listener known"))
    os.kill(pid, signal.SIGSTOP)
    try:
        until(lambda: says("has an etcd endpoint that is down"))
    finally:
        os.kill(pid, signal.SIGCONT)


def test_refusals_are_counted_by_their_limit_and_callers_choose_no_label():
    counts = CallCounts()
    for path, error in (
        ("/etcdserverpb.KV/Put", errors.of("quota")),
        ("/etcdserverpb.KV/Put", errors.rejected(RejectedResult("invalid", KEY_LIMIT))),
        ("/etcdserverpb.Watch/Watch", errors.denied()),
        ("/etcdserverpb.KV/Put", errors.invalid("unknown value (MINE_MAX)")),
        ("/mine/Own", RpcError(Code.UNIMPLEMENTED, "")),
    ):
        counts.ended(path, error, 0.001)
    assert counts.refused == {"quota": 1, "key_bytes": 1, "permission": 1}
    assert {method for method, _ in counts.calls} == {"Put", "Watch", "unknown"}
    assert list(counts.durations) == ["Put"]


def test_bad_options_are_refused_before_the_child_starts(cluster, ports):
    writer, free = cluster.credentials("etcd"), f"127.0.0.1:{ports[0]}"
    cluster.authority.issue(Grant("etcd", "writer"), writer, for_etcd=True)
    damaged = cluster.credentials("damaged")
    shutil.copytree(writer, damaged)
    (damaged / "node.key").unlink()
    setup = EtcdSetup(config_of(cluster), cluster.credentials("listener"), "here", writer)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for address, changes, words in (
            ("2379", {}, "--etcd 2379: expected HOST:PORT"),
            (f"127.0.0.1:{taken.getsockname()[1]}", {}, "in use"),
            (free, {"advertise": ("node1:2379",)}, "--etcd-advertise node1:2379"),
            (free, {"writer": damaged}, "node.key cannot be read.*--write-credentials"),
            (free, {"certificate": writer}, "--for-etcd --host NAME"),
            (free, {"certificate": writer / "node.pem"}, "--etcd-certificate .* private key"),
        ):
            wrong = replace(setup, **changes)
            with pytest.raises(ConfigError, match=words), etcd_child(address, wrong):
                pass
