"""A cluster of one real voter in this process, for ``trex`` to work with."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio.from_thread
import pytest

from tests.credentials import folder
from tests.voters.here import Here, some_cluster
from tests.voters.server.test_voter import no_archive
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.dashboard.cli.commands.voters import tables_of
from trex_paxos.voters.server import voter


@contextmanager
def one_voter(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ClusterConfig]:
    """``trex`` finds its cluster file and credentials while the block lasts."""
    monkeypatch.setattr(voter.ArchiveChild, "run", no_archive)
    with some_cluster(1) as cluster, anyio.from_thread.start_blocking_portal() as portal:
        stream = f'group = "{cluster.stream.group}"\nport = {cluster.stream.port}'
        head = f'name = "test"\ncluster_id = "{cluster.cluster_id}"\n[stream]\n{stream}\n'
        (directory / "cluster.toml").write_text(head + tables_of(cluster))
        monkeypatch.setenv("TREX_CONFIG", str(directory / "cluster.toml"))
        monkeypatch.setenv("TREX_CREDENTIALS", str(folder(cluster)))
        with portal.wrap_async_context_manager(Here(cluster, directory)) as here:
            portal.call(here.start)
            yield cluster
