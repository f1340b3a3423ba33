"""The program in docs/deployment.md copies a cluster's data into a test cluster."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.e2e.harness import LocalCluster
from tests.readme import README, blocks
from trex_paxos import connect_blocking

PAGE = README.parent / "docs" / "deployment.md"


def test_the_data_of_a_cluster_is_copied_into_another(tmp_path):
    (program,) = blocks("python", PAGE)
    with (
        LocalCluster(tmp_path / "production", 1) as production,
        LocalCluster(tmp_path / "test", 1) as copy,
    ):
        for cluster in (production, copy):
            cluster.start_voters()
        with connect_blocking(production.config_path, deadline_s=90) as client:
            client.put("colour", "green")
            client.put("logo", b"\x89PNG")
            client.put("trex/revoked", '["1f"]')
            client.join("engine-7", zone="a", weight=2, attributes={"rack": "4"})
            members = client.members()
        subprocess.run(
            [sys.executable, "-W", "error", "-c", program],
            cwd=tmp_path,
            env={name: value for name, value in os.environ.items() if "TREX" not in name},
            check=True,
            timeout=60,
        )
        with connect_blocking(copy.config_path, deadline_s=90) as client:
            entries = [(entry.key, entry.value, entry.raw) for entry in client.list()]
            assert entries == [("colour", "green", b"green"), ("logo", None, b"\x89PNG")]
            (member,) = client.members()
            (original,) = members
            assert (member.id, member.zone, member.weight) == ("engine-7", "a", 2)
            assert member.attributes == original.attributes
