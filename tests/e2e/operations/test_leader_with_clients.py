"""Voters report their clients to each other, also while some of them run 0.13.0, which does not."""

import asyncio
from contextlib import ExitStack

import anyio
import pytest

from tests.e2e.harness import DEADLINE_S, config_of, put, start, stop
from tests.helpers.releases import VERSIONS, check_out, environment_of
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.wire.messages import FLEET
from trex_paxos.dashboard.local import LocalCluster

pytestmark = [pytest.mark.e2e, pytest.mark.anyio, pytest.mark.full]
TIMING = {"heartbeat_ticks": 50, "election_ticks_min": 300, "election_ticks_max": 400}
"""A follower's answer stays recent for a second, even on a busy machine."""


async def test_leadership_follows_the_clients_beside_a_voter_of_0_13_0(tmp_path):
    old = environment_of(check_out(VERSIONS["0.13.0"], tmp_path / "old"))
    with LocalCluster(tmp_path / "cluster", 3, timing=TIMING) as cluster, ExitStack() as links:
        for voter, environment in ((1, old), (2, {}), (3, {})):
            await start(cluster, f"voter-{voter}", environment)
        config = config_of(cluster)
        driver = Driver(config, cluster.credentials(), DEADLINE_S)

        async def make_leader(voter):
            if (await driver.find_leader()).voter != voter:
                assert await driver.hand_over(voter) == voter
            await put(driver, "leader", str(voter))

        async def leads(voter):
            return (await driver.find_leader()).voter == voter

        async with driver.opened():
            await make_leader(1)
            for _ in range(FLEET // 8):
                greetings = (driver._dispatcher.greet(config.voter(3)) for _ in range(8))
                for link, _ in await asyncio.gather(*greetings):
                    links.callback(link.close)

            # The old voter reads the longer answers. Voter 2 is next in turn, and passes on.
            cluster.voter(1).kill()
            with anyio.fail_after(DEADLINE_S):
                while not await leads(3):
                    await put(driver, "leader", "2")
            await start(cluster, "voter-1", old)

            # The old voter reports no clients, and the lowest id does not decide.
            await make_leader(1)
            await make_leader(2)
            await stop(cluster, "voter-2")
            assert await leads(3)
            await put(driver, "leader", "3")
