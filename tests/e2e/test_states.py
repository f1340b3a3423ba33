"""What a client says of its connection while voters, as processes, stop and go on."""

from __future__ import annotations

import anyio

from tests.e2e.harness import LocalCluster
from trex_paxos.client.driver import driver as driver_module
from trex_paxos.voters import ConnectionState, connect

CONNECTED, SUSPENDED, LOST = ConnectionState
SOON_S = 60.0


async def test_a_stopped_leader_no_majority_and_its_return(tmp_path, monkeypatch):
    monkeypatch.setattr(driver_module, "LOOK_S", 0.3)
    with LocalCluster(tmp_path, voters=3, timing={"tick_ms": 10}) as cluster:
        cluster.start_voters()
        with anyio.fail_after(SOON_S):
            async with connect(cluster.config_path, cluster.credentials()) as client:
                states = client.states()

                async def until(*wanted):
                    """Read until one of these comes."""
                    while (state := await anext(states)) not in wanted:
                        pass
                    return state

                await until(CONNECTED)
                # Until the first slot is committed, an election needs all three voters.
                await client.put("first", "yes", deadline_s=SOON_S)
                first = client.driver.leader
                cluster.voter(first).pause()
                await until(SUSPENDED)
                await until(CONNECTED)
                second = client.driver.leader
                assert second != first, "two of three elected another"

                async with client.lease(3000, deadline_s=SOON_S) as lease:
                    cluster.voter(second).pause()
                    assert await until(SUSPENDED, LOST) == SUSPENDED and lease.held
                    assert await until(LOST, CONNECTED) == LOST and not lease.held
                    cluster.voter(first).resume()
                    await until(CONNECTED)
                    done = await client.put("back", "yes", deadline_s=SOON_S)
                assert done.slot > lease.id
