"""The lease in a listener's reports, and the early reports of a node of a store."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tests.core.stream.test_applied import member
from trex_paxos.client.kept_leases import keeping
from trex_paxos.core.metadata.commands import NodeState
from trex_paxos.listeners.reports import Reports

pytestmark = pytest.mark.anyio
CLUSTER = b"cluster"


@pytest.fixture
async def listener():
    """The reports of listener "a" among 100 members and 1,000 listeners. Its clock stands at
    500 ms, and its first regular report is not due before 1,000 ms."""
    replica = MagicMock(cluster_id=CLUSTER, now_ms=lambda: 0, listeners_known=lambda: 1000)
    replica.state.members = members = dict.fromkeys(["a", *map(str, range(99))])
    reports = Reports("a", replica)
    reports._draw = lambda: 0.02
    reports._timer.cancel()  # the loop's clock is not this one
    replica.now_ms = lambda: 500

    def lease_after(row):
        members["a"] = row
        reports.moved(plans_changed=False)
        reports._report()
        return replica.source.report.call_args.args[0].lease

    yield SimpleNamespace(lease_after=lease_after, reports=reports, schedule=reports._reporter)
    reports.end()


async def test_a_report_names_the_last_lease_that_its_own_process_kept(listener):
    assert listener.lease_after(member("a", "up", 5)) == 0
    assert listener.schedule.next_ms == 1000
    with keeping(CLUSTER, 7):
        assert listener.lease_after(member("a", "up", 7)) == 7
        assert listener.schedule.next_ms == 900, "early, at the rate of all listeners"
    assert listener.lease_after(None) == 7
    assert listener.lease_after(member("a", "up", 9)) == 7


async def test_only_the_process_of_a_node_reports_at_the_higher_rate(listener):
    node = member("a", "up", 7, NodeState(1, 1))
    listener.lease_after(node)
    listener.reports.soon()
    assert listener.schedule.next_ms == 900
    with keeping(CLUSTER, 7):
        listener.lease_after(node)
    assert listener.schedule.next_ms == 504
    timer = listener.reports._timer
    listener.reports.soon()
    assert listener.reports._timer is timer, "the timer is only set for a new time"
