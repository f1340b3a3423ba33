"""``trex-listener run --http-write``: its options, its credentials, and a crash of its child."""

from __future__ import annotations

import os
import signal
from contextlib import suppress

import httpx
import pytest

from tests.add_ons.etcd.processes import SOON_S, cluster, event, start
from tests.e2e.harness import wait_until_gone
from tests.helpers.command import trex
from tests.helpers.waiting import until
from trex_paxos.core.access import Grant
from trex_paxos.runtime.processes.process import REFUSED

__all__ = ["cluster"]
pytestmark = pytest.mark.e2e


def test_it_uses_new_credentials_and_knows_its_keys_after_a_crash(cluster):
    cluster.start_voters()
    path, folder = cluster.directory / "http.sock", cluster.credentials("later")
    folder.mkdir(0o700)
    options = (f"--http=unix:{path}", f"--etcd-credentials={folder}")
    listener = start(cluster, *options, TREX_LISTENER_HTTP_WRITE="1")
    pid = event(listener, "listener.http.ready")["pid"]
    assert "cannot write" in event(listener, "http.write.credentials.missing")["why"]

    def grant():
        transport = httpx.HTTPTransport(uds=str(path))
        with httpx.Client(transport=transport, timeout=2 * SOON_S) as web:
            url, headers = "http://localhost/v1/leases?wait=1m", {"Idempotency-Key": "1"}
            return web.post(url, json={"ttl_ms": 600_000}, headers=headers).json()

    assert grant()["error"] == "no_credentials"
    cluster.authority.issue(Grant("later", "writer"), folder)
    event(listener, "http.write.credentials.read")
    first, since = grant(), listener.line_count
    assert first["ttl_ms"] == 600_000
    os.kill(pid, signal.SIGKILL)
    pid = event(listener, "listener.http.ready", since)["pid"]
    assert grant() == first
    assert listener.terminate(SOON_S) == 0
    assert wait_until_gone([pid], SOON_S) == [] and "Traceback" not in listener.output


def test_it_is_not_ready_with_revoked_credentials_or_before_its_service_has_caught_up(cluster):
    cluster.start_voters()
    path, folder = cluster.directory / "http.sock", cluster.credentials("etcd")
    cluster.authority.issue(Grant("etcd", "writer"), folder)
    listener = start(cluster, f"--http=unix:{path}", "--http-write")
    pid = event(listener, "listener.http.ready")["pid"]
    web = httpx.Client(transport=httpx.HTTPTransport(uds=str(path)), timeout=SOON_S)

    def readiness():
        with suppress(httpx.TransportError):
            return web.get("http://localhost/readyz").text
        return ""

    def printed(*words):
        return " ".join(trex(*words, "--config", cluster.config_path).stdout.split())

    with web:
        until(lambda: readiness().strip() == "ok")
        printed("cert", "revoke", "etcd")
        until(lambda: "expired, revoked or damaged" in readiness())
        until(lambda: "HTTP service that cannot write" in printed("doctor"))
        cluster.voter(1).kill()
        os.kill(pid, signal.SIGKILL)
        until(lambda: "HTTP service has not caught up" in readiness())


def test_it_needs_an_address(cluster):
    listener = start(cluster, "--http-write")
    assert listener.wait(SOON_S) == REFUSED
    listener.wait_for_line("--http-write needs an address", SOON_S)
