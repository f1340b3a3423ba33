"""An installation's files are replaced below a running voter and listener of the last release.

They start their children by module name, so the children run the new code.
"""

import os
import shutil
import signal
import tempfile
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from tests.helpers.releases import LAST, ROOT, check_out
from tests.helpers.waiting import SOON_S, until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.full


def install(checkout, packages):
    shutil.rmtree(packages, ignore_errors=True)
    shutil.copytree(checkout / "src" / "trex_paxos", packages / "trex_paxos")


def restart_child(parent, event):
    ready = rf'"{event}".*"pid": ?(\d+)'
    pid = int(parent.wait_for_line(ready, SOON_S)[1])
    since = parent.line_count
    os.kill(pid, signal.SIGKILL)
    parent.wait_for_line(ready, SOON_S, since)


def test_a_voter_and_listeners_restart_their_children_from_replaced_files(tmp_path, monkeypatch):
    install(check_out(LAST, tmp_path / "release"), tmp_path / "packages")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "packages"))
    with (
        tempfile.TemporaryDirectory(prefix="trex-test-") as place,  # paths of sockets are short
        closing(PortBlock()) as block,
        LocalCluster(Path(place), 1) as cluster,
    ):
        reads, writes, etcd = (f"127.0.0.1:{port}" for port in block.ports[:3])
        cluster.authority.issue(Grant("app", "writer"), cluster.credentials("app"))
        cluster.start_voters()

        def listener(name, address, *more):
            options = "--name", name, "--dir", cluster.directory / name, "--http", address
            return cluster.start(
                name, "trex_paxos.listeners", "run", *options, "--http-insecure", *more
            )

        reader = listener("reader", reads)
        writer = listener(
            *("writer", writes, "--http-write", "--etcd", etcd, "--etcd-insecure"),
            f"--write-credentials={cluster.credentials('app')}",
        )
        children = (
            (cluster.voter(1), "voter.archive.ready"),
            (reader, "listener.http.ready"),
            (writer, "listener.http.ready"),
            (writer, "listener.etcd.ready"),
        )
        for parent, event in children:
            parent.wait_for_line(event, SOON_S)
        install(ROOT, tmp_path / "packages")
        for parent, event in children:
            restart_child(parent, event)

        with httpx.Client(trust_env=False, timeout=SOON_S) as web:
            until(lambda: web.put(f"http://{writes}/v1/config/a", content="b").is_success)
            until(lambda: web.get(f"http://{reads}/v1/config/a").is_success)
            until(lambda: web.post(f"http://{etcd}/v3/kv/range", json={"key": "YQ=="}).is_success)
