"""A real ``trex-listener run --etcd``, for tests with third-party programs."""

from __future__ import annotations

import tempfile
import time
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster

SOON_S = 60.0


@pytest.fixture(scope="module")
def served():
    """A cluster of one voter with an endpoint that writes, and the endpoint's address."""
    with (
        tempfile.TemporaryDirectory(prefix="trex-test-") as place,  # paths of sockets are short
        closing(PortBlock()) as block,
        LocalCluster(Path(place), 1) as cluster,
    ):
        address = f"127.0.0.1:{block.ports[0]}"
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        options = "--name", "here", "--dir", cluster.directory / "here", "--etcd", address
        listener = cluster.start("here", "trex_paxos.listeners", "run", *options, "--etcd-insecure")
        cluster.start_voters()
        listener.wait_for_line('"listener.etcd.ready"', SOON_S)
        with httpx.Client(trust_env=False, timeout=SOON_S) as web:
            ends_s = time.monotonic() + SOON_S
            while web.post(f"http://{address}/v3/kv/deleterange", json={"key": "YQ=="}).is_error:
                assert time.monotonic() < ends_s, listener.output
                time.sleep(0.05)
        yield cluster, address
        assert "Traceback" not in listener.output, listener.output
