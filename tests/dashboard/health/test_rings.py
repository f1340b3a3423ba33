"""What ``trex doctor`` finds in a ring of ordinary members."""

from __future__ import annotations

import pytest

from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.dashboard.health.ring_probe import active_rings, read_report
from trex_paxos.dashboard.health.ring_words import LONG_MS, findings, percent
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


def test_a_share_is_none_or_all_only_if_it_is_exactly_that():
    shares = (0, 1e-9, 0.25, 1 - 1e-9, 1)
    assert [percent(each) for each in shares] == ["0%", "<0.1%", "25.0%", "99.9%", "100%"]
