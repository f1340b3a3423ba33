"""The commands in docs/etcd.md work as described, on free ports instead of those shown."""

from __future__ import annotations

import os
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.etcd.test_process import SOON_S
from tests.readme import README, blocks, run_block
from tests.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

MANUAL = README.parent / "docs" / "etcd.md"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
PATIENT = {"ETCDCTL_COMMAND_TIMEOUT": "60s", "ETCDCTL_DIAL_TIMEOUT": "60s"}


@pytest.mark.slow
@pytest.mark.skipif(
    not all(map(shutil.which, ("etcd", "etcdctl", "curl"))),
    reason="etcd, etcdctl or curl is not installed",
)
def test_start_certificates_and_mirror(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block:
        ports = dict(zip(("2379", "2389", "2479", "2480"), map(str, block.ports), strict=False))
        environment = {**cluster.environment, **PATIENT, "PATH": PATH, "no_proxy": "*"}

        def moved(text):
            return re.sub(r"(?<=:)2[34]\d\d\b", lambda shown: ports[shown[0]], text)

        def typed(text):
            return run_block(moved(text), tmp_path, **environment)

        def started(name, text):
            """The last line of ``text`` never ends."""
            *first, last = text.splitlines()
            typed("\n".join(first))
            command = ["/bin/sh", "-c", f"cd {tmp_path} && exec {moved(last)}"]
            cluster.children[name] = Child(name, command, tmp_path / f"{name}.log", environment)
            return cluster.children[name]

        start, use, start_tls, use_tls, *later = blocks("sh", MANUAL)
        (mirror,) = (each for each in later if "make-mirror" in each)
        cluster.start_voters()
        old, peer = "http://127.0.0.1:2479", "http://127.0.0.1:2480"
        started(
            "old",
            f"etcd --listen-client-urls {old} --advertise-client-urls {old} --listen-peer-urls "
            f"{peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}",
        )
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            client.put("first", "write")
            started("here", start).wait_for_line("listener.etcd.ready", SOON_S)
            printed = typed(use)
            assert printed.startswith("OK\n") and "green" in printed and "Z3JlZW4=" in printed

            started("safe", start_tls).wait_for_line("listener.etcd.ready", SOON_S)
            assert typed(use_tls) == "OK\n" and client.get("app/colour").value == "blue"

            typed(f"etcdctl --endpoints {old} put before 1")
            started("mirror", mirror)
            until(lambda: client.get("before"))
            typed(f"etcdctl --endpoints {old} put after 2")
            assert until(lambda: client.get("after")).value == "2"
