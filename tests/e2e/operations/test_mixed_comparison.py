"""Voters that compare their states raise no alarm beside one of the last release."""

from __future__ import annotations

import asyncio

import anyio
import pytest

from tests.e2e.harness import DEADLINE_S, start
from tests.releases import SECOND, check_out, environment_of
from tests.voters.server.test_divergence import agreed_at_the_end, logged
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.testing.group import VoterGroup
from trex_paxos.voters.client import connect
from trex_paxos.voters.server.startup import open_voter

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]


@pytest.mark.full
async def test_no_alarm_beside_an_older_voter_nor_after_it_starts_from_its_old_files(
    tmp_path, tmp_path_factory, caplog
):
    earlier = environment_of(check_out(SECOND, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=3) as cluster:
        file = cluster.directory / "cluster.toml"
        today = VoterGroup(lambda voter: open_voter(file, voter), DEADLINE_S)
        await start(cluster, "voter-3", earlier)
        try:
            for voter in (1, 2):
                await today.start(voter)
            async with connect(file, cluster.credentials(), deadline_s=DEADLINE_S) as client:
                await asyncio.gather(*(client.put(f"k{n % 300}", str(n)) for n in range(1100)))
                deletes = (client.delete(f"k{n}") for n in range(250, 350))
                await asyncio.gather(*deletes, return_exceptions=True)  # half are rejected
                await today.until(lambda: today.running[1]._report.agreed.results)
                while (old := await client.driver.status(3)).applied < client.slot:
                    await client.driver.snapshot_now(3)
                await client.driver.snapshot_now(3)
                assert "peer_udp.dropped.body" not in old.counters, "it reads the longer reports"
                assert await anyio.to_thread.run_sync(cluster.children["voter-3"].terminate) == 0
                await today.start(3)
                await agreed_at_the_end(today)
        finally:
            await today.crash()
    assert not logged(caplog, "voter.divergence.found")
