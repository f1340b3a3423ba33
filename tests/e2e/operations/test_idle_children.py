"""The HTTP service and the etcd endpoint of a real listener outlast all voters."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from tests.add_ons.etcd.processes import SOON_S, client, cluster, event, ports, put, start
from tests.helpers.waiting import until
from trex_paxos.core.access import Grant

__all__ = ["cluster", "ports"]


def test_idle_children_work_after_all_voters_were_exchanged_and_after_a_kill(cluster, ports):
    cluster.start_voters()
    cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
    own = cluster.directory / "own"  # it never gets the new voter's address or key
    shutil.copytree(cluster.credentials("listener"), own)
    addresses = f"--etcd=127.0.0.1:{ports[0]}", f"--http=127.0.0.1:{ports[1]}"
    addresses += "--etcd-insecure", "--http-insecure"
    listener = start(cluster, *addresses, "--http-write", f"--credentials={own}")
    pids = [event(listener, f"listener.{child}.ready")["pid"] for child in ("etcd", "http")]
    with client(ports[0]) as etcd, client(ports[1]) as web:
        until(lambda: web.get("/readyz").is_success)
        new = cluster.add_voter()
        cluster.voter(new).wait_for_line("voter.ready", SOON_S)
        command = ["voters", "replace", "1", "--by", cluster.client_address(new)]
        subprocess.run(
            [Path(sys.executable).with_name("trex"), *command, f"--deadline={SOON_S}"],
            env={**os.environ, **cluster.environment},
            check=True,
        )
        linearizable = "/v1/config?read=linearizable"
        until(lambda: web.get(linearizable).is_success)
        until(lambda: etcd.post("/v3/kv/range", json={"key": "YQ=="}).is_success)
        cluster.voter(1).kill()

    def use(key):
        with client(ports[0]) as etcd, client(ports[1]) as web:
            assert put(etcd, key.encode()).is_success
            until(lambda: web.put(f"/v1/config/{key}-http", content="1").is_success)
            assert web.get(f"/v1/config/{key}").json()["value"] == "green"
            until(lambda: etcd.get("/health").is_success and web.get("/readyz").is_success)

    use("first")
    since = listener.line_count
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    for child in ("etcd", "http"):
        event(listener, f"listener.{child}.ready", since)
    use("second")
    assert "Traceback" not in listener.output
