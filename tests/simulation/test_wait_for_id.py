"""A restarted holder waits for its old lease, while the voters restart too."""

import anyio
import pytest

from tests.add_ons.partitions.simulation.network import running
from tests.add_ons.partitions.simulation.process import Process
from tests.simulator.members.fleet import Fleet
from trex_paxos.core.request_errors import NoQuorum, Rejected


@pytest.mark.parametrize(
    ("grace_s", "has_twin", "outage_s", "error"),
    [
        (None, False, 4, None),
        (600, False, 4, None),
        (600, False, 40, None),
        (600, False, 200, NoQuorum),
        (600, True, 4, Rejected),
    ],
)
def test_only_a_real_twin_is_blamed(grace_s, has_twin, outage_s, error):
    async def hold(client):
        async with client.registered("a", ttl_ms=10_000, grace_s=grace_s):
            joined.append(client)
            await anyio.sleep_forever()

    joined = []
    with running(Fleet(0, None)) as fleet:
        fleet.judge.applied = lambda *_: None  # it knows only the fleet's own machines
        first = Process(fleet, "first", hold)
        fleet.clock.run(1)
        if not has_twin:
            first.kill()
        second = Process(fleet, "second", hold)
        fleet.clock.run(3)
        fleet.lose_leader(outage_s)
        fleet.voters.leader -= 1  # so the same voter is elected again
        fleet.clock.run(100)
        assert (second.error and type(second.error)) is error
        assert len(joined) == (1 if error else 2)
