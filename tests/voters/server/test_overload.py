"""A real voter under a flood: what gets through, and what it reports."""

import asyncio

import pytest

from tests.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.core.monitoring.alarms import OVERLOAD_S
from trex_paxos.core.wire.messages import Overload
from trex_paxos.voters import NoQuorum, connect
from trex_paxos.voters.net.overload import OverloadRecord
from trex_paxos.voters.server import leadership, read_queue, requests
from trex_paxos.voters.server import voter as server

pytestmark = pytest.mark.anyio


@pytest.fixture
async def alone(tmp_path, monkeypatch):
    """A voter that leads, and a client of it."""
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    with some_cluster(voters=1) as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            async with connect(cluster, folder(cluster), deadline_s=SOON_S) as client:
                yield await here.leader(), client


async def test_a_renewal_passes_the_reads_of_its_own_client(alone, monkeypatch):
    leader, client = alone
    async with client.lease(600_000) as lease:
        await client.driver.renew((lease.id,))
        monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", 0.0)  # one of each queue in a turn
        order, answer = [], leadership.Leadership._answer

        def noting(self, caller, request):
            order.append(type(request).__name__)
            answer(self, caller, request)

        monkeypatch.setattr(leadership.Leadership, "_answer", noting)
        reads = [client.get("a") for _ in range(600)]  # more than the client has permits
        await asyncio.gather(*reads, client.driver.renew((lease.id,)))
    assert order.index("Renew") < 20
    assert leader.status().overload is None


async def test_a_leader_that_sheds_reads_renews_and_names_their_source(alone, monkeypatch, caplog):
    leader, client = alone
    async with client.lease(600_000) as lease:
        with monkeypatch.context() as patch:
            patch.setattr(read_queue, "READS_BYTES_MAX", 20)  # a renewal fits, this read does not
            read = asyncio.ensure_future(client.get("a" * 30))
            await leader.until(lambda: leader.status().overload is not None, SOON_S)
            assert await client.driver.renew((lease.id,)) == (lease.id,)
            with pytest.raises(NoQuorum, match="leads, but is busy: too many reads"):
                await client.get("a" * 30, deadline_s=0.01)
        assert await read is None, "it was retried"
    found = (await client.driver.status(1)).overload
    assert (found.kind, found.source) == ("reads", "admin")
    assert caplog.text.count("voter.clients.overloaded") == 1


def test_the_largest_source_of_the_last_minute_is_reported():
    now_s = 0.0
    record = OverloadRecord(1, lambda: now_s)
    for source in ("a", "b", "b"):
        record.note("reads", source)
    seen = []
    for second in range(int(OVERLOAD_S) + 50):
        now_s = float(second)
        if second == 30:
            record.note("writes", "c")
        record.sum_up()
        if seen[-1:] != [record.latest]:
            seen.append(record.latest)
    assert seen == [
        Overload(3, "reads", "b"),
        Overload(4, "reads", "b"),
        Overload(1, "writes", "c"),
        None,
    ]
