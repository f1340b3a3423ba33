"""What ``trex doctor`` finds in a ring of ordinary members, and of reports on nodes."""

from __future__ import annotations

import pytest

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.health.evidence.ring_report import RingReport
from trex_paxos.health.evidence.ring_sentences import percent
from trex_paxos.health.gather.ring_probe import active_rings, read_report
from trex_paxos.health.judge.ring_words import LONG_MS, findings, member_rows
from trex_paxos.testing import open_cluster


@pytest.mark.anyio
async def test_a_failing_member_and_a_forgotten_plan_are_warnings():
    async with open_cluster(voters=1) as cluster:
        client = await cluster.client()

        async def found(now_ms):
            return list(findings(await read_report(client, ""), now_ms))

        for number in range(4):
            await client.join(f"n{number}")
        assert await active_rings(client) == []
        await client.put(failure_key("n1"), "disk\nfull")
        assert await active_rings(client) == [""]
        (failure,) = await found(0)
        assert failure.level == "warn" and failure.words.startswith("n1 fails to move data: disk")
        assert "\n" not in failure.words
        await client.delete(failure_key("n1"))

        plan = await client.plans.leave("n0")
        assert [each.level for each in await found(plan.time_ms + LONG_MS - 1)] == ["note"]
        (late,) = await found(plan.time_ms + LONG_MS)
        assert late.level == "warn" and "`trex ring run n0`" in late.advice


@pytest.mark.anyio
async def test_a_failed_join_is_found_in_a_ring_without_members():
    async with open_cluster(voters=1) as cluster:
        client = await cluster.client()
        text = '{"by": "a\\u001b", "why": "no\\nroute", "time_ms": 5}'
        await client.put(faults.fault_key("n"), text)
        assert await active_rings(client) == [""]
        report = await read_report(client, "")
        (found,) = findings(report, 5)
        assert found.level == "warn" and found.words.endswith("a\\x1b has reported n: no\\nroute")
        (row,) = member_rows(report, {}, 5, as_json=True)
        assert (row["member"], row["status"], row["report"]["why"]) == ("n", "joining", "no\nroute")
        assert not list(findings(report, LONG_MS))


def test_a_reported_node_that_is_current_comes_first_among_many():
    log = NodeLog("abcdefg")
    for row in log.view.nodes:
        log.must(faults.reporting(log.view, row, faults.Fault("x", "full", row.lease)))
    log.expire("abcdef")
    _, first, *_, last = findings(RingReport(log.view, None), 0)
    assert first.level == "bad" and first.words.startswith("g stays current")
    assert last.words == "Also reported or held out: e and f"


def test_a_share_is_none_or_all_only_if_it_is_exactly_that():
    shares = (0, 1e-9, 0.25, 1 - 1e-9, 1)
    assert [percent(each) for each in shares] == ["0%", "<0.1%", "25.0%", "99.9%", "100%"]
