from __future__ import annotations

import pytest

from tests.listeners.writes.served import PATIENT_S, serving
from trex_paxos.testing.cluster import open_cluster


@pytest.fixture(scope="module")
async def cluster():
    async with open_cluster(1) as made:
        yield made


@pytest.fixture(scope="module")
async def client(cluster):
    return await cluster.client(deadline_s=PATIENT_S)


@pytest.fixture(scope="module")
async def web(cluster, tmp_path_factory):
    async with serving(cluster, tmp_path_factory.mktemp("web")) as made:
        yield made
