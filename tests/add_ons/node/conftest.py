"""A cluster for each module, and a ring for each test."""

from __future__ import annotations

import pytest

from tests.add_ons.node.rings import opened
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.testing import open_cluster_blocking


@pytest.fixture(scope="module")
def cluster():
    with open_cluster_blocking(voters=1) as made:
        yield made


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client()


@pytest.fixture(params=["async", "blocking"])
def form(request):
    return request.param


@pytest.fixture
def store(cluster, client, form, monkeypatch, request):
    """Nodes that return soon after a fault."""
    monkeypatch.setattr(faults, "PAUSES_MS", (20,))
    with opened(cluster, client, form, monkeypatch, request.node.name) as made:
        yield made
