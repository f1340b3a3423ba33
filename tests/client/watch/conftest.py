from contextlib import AsyncExitStack

import pytest

from tests.add_ons.etcd.here import PATIENT_S
from tests.client.watch.ports import Ports
from trex_paxos.testing import open_cluster


@pytest.fixture(scope="module")
async def shared():
    async with open_cluster(1, deadline_s=PATIENT_S) as cluster:
        yield cluster, await cluster.client(deadline_s=PATIENT_S)


@pytest.fixture
async def ports(shared):
    async with AsyncExitStack() as stack:
        yield Ports(*shared, stack)
