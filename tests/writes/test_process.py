"""``trex-listener run --http-write``: its options, its credentials, and a crash of its child."""

from __future__ import annotations

import os
import signal

import httpx
import pytest

from tests.e2e.harness import wait_until_gone
from tests.etcd.test_process import SOON_S, cluster, event, start
from trex_paxos.core.access import Grant
from trex_paxos.runtime.process import REFUSED

__all__ = ["cluster"]
pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_it_uses_new_credentials_and_knows_its_keys_after_a_crash(cluster):
    cluster.start_voters()
    path, folder = cluster.directory / "http.sock", cluster.credentials("later")
    folder.mkdir(0o700)
    options = (f"--http=unix:{path}", f"--etcd-credentials={folder}")
    listener = start(cluster, *options, TREX_LISTENER_HTTP_WRITE="1")
    pid = event(listener, "listener.http.ready")["pid"]
    assert "only read" in event(listener, "http.write.credentials.missing")["why"]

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


def test_it_needs_an_address(cluster):
    listener = start(cluster, "--http-write")
    assert listener.wait(SOON_S) == REFUSED
    listener.wait_for_line("--http-write needs an address", SOON_S)
