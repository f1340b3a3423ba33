"""The commands in docs/add-ons/ring-over-http.md work as described."""

from __future__ import annotations

import os
import re

import pytest

from tests.e2e.docs.manual import BIN, DEADLINE_S
from tests.helpers.readme import README, blocks, run_block
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.e2e
GUIDE = README.parent / "docs" / "add-ons" / "ring-over-http.md"


def test_two_nodes_join_take_a_write_and_one_returns_with_an_empty_disk(tmp_path):
    issue, start, *rest = blocks("sh", GUIDE)
    with LocalCluster(tmp_path / "rex", 1) as cluster:
        cluster.start_voters()
        with connect_blocking(cluster.config_path, cluster.credentials()) as client:
            client.get("ready", deadline_s=DEADLINE_S)
            environment = {**cluster.environment, "PATH": f"{BIN}:{os.environ['PATH']}"}
            run_block(issue, tmp_path, **environment)
            program, *arguments = re.sub(r"(--dir |unix:)", rf"\1{tmp_path}/", start).split()
            assert program == "trex-listener"
            listener = cluster.start("web", "trex_paxos.listeners", *arguments)
            listener.wait_for_line("listener.http.ready", DEADLINE_S)
            printed = run_block("\n".join(rest), tmp_path, **environment)
            assert [each.state for each in client.members(ring="store")] == ["up", "up"]
    shown = "\n".join(blocks("text", GUIDE)).split()
    assert printed.splitlines()[-len(shown) :] == shown, printed
