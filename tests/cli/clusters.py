"""Fixtures: a scripted cluster for the command ``trex``, and a client of a real one."""

from __future__ import annotations

import anyio
import anyio.from_thread
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from tests.voters.here import SOON_S


@pytest.fixture
def portal():
    with anyio.from_thread.start_blocking_portal() as portal:
        yield portal


@pytest.fixture
def fake(portal, tmp_path, monkeypatch):
    """A scripted cluster in a thread of its own, named by TREX_CONFIG."""

    async def made() -> FakeCluster:
        return FakeCluster(5)

    cluster = portal.call(made)
    with portal.wrap_async_context_manager(cluster):
        (tmp_path / "cluster.toml").write_text(cluster.text)
        monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "cluster.toml"))
        monkeypatch.setenv("TREX_CREDENTIALS", str(folder(cluster.config)))
        yield cluster


@pytest.fixture
def client(trex_cluster):
    """A client of the cluster that ``trex`` uses."""
    return trex_cluster.client(deadline_s=SOON_S)
