"""The first report of a listener that keeps files, without which its silence raises no warning."""

import pytest

from tests.helpers.waiting import until_async
from tests.listeners.backbone import DEADLINE_S, cluster, following
from tests.listeners.workload import put
from trex_paxos.listeners.listener import internals_of, replica_of
from trex_paxos.listeners.reports import Reports

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("is_ready_first", [False, True])
async def test_it_is_sent_once_ready_and_again_at_the_first_heartbeat(monkeypatch, is_ready_first):
    sent = []
    monkeypatch.setattr(Reports, "_report_if_due", lambda _: None)
    async with cluster(heartbeat_s=0) as voters:
        last = voters.append(put("a", "b"))
        async with following(voters) as listener:
            replica = replica_of(listener)
            monkeypatch.setattr(replica.source, "report", sent.append)
            if not is_ready_first:
                internals_of(listener).reports.set_keeps_files(keeps_files=True)
            replica.readiness.require(last)  # as after a read barrier
            replica.source.wake()
            await listener.wait_ready(DEADLINE_S)
            internals_of(listener).reports.set_keeps_files(keeps_files=True)
            assert [(each.ready, each.keeps_files) for each in sent] == [(True, True)]
            voters.heartbeat()
            await until_async(lambda: len(sent) == 2, DEADLINE_S)
