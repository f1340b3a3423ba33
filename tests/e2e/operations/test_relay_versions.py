"""Relays in a cluster in which one voter, and a client, run the release before relays."""

from __future__ import annotations

import anyio
import pytest

from tests.e2e.harness import DEADLINE_S, config_of, start
from tests.linear import hosts
from tests.linear.machines import Machines
from tests.releases import NINTH, check_out, environment_of
from trex_paxos.voters import TrexError, connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio, pytest.mark.full]
OLD, NEW, CARRIER = 1, 2, 3
STEADY = {"election_ticks_min": 150, "election_ticks_max": 160}
OLD_CLIENT = """
import sys, trex_paxos
from trex_paxos.core.wire import messages
assert not hasattr(messages, "RelayRequest")
with trex_paxos.connect_blocking(deadline_s=60) as client:
    client.put("old", sys.argv[1])
    assert [client.status(voter).voter for voter in (1, 2, 3)] == [1, 2, 3]
"""


async def dropped(client) -> dict[tuple[int, str], int]:
    """What each voter has counted as dropped, of the messages of voters and clients."""
    return {
        (voter, name): count
        for voter, status in (await client.driver.statuses()).items()
        for name, count in status.counters.items()
        if name.startswith(("peer", "client")) and ".dropped." in name
    }


async def test_old_and_new_work_together_under_either_leader(tmp_path, tmp_path_factory):
    if why := hosts.why_not():
        pytest.skip(why)
    checkout = check_out(NINTH, tmp_path_factory.mktemp("release"))
    earlier = environment_of(checkout)
    (checkout / "src" / "old_client.py").write_text(OLD_CLIENT)
    with Machines(tmp_path, 3, listeners=("old",), apart=True, timing=STEADY) as machines:
        for voter in machines.voter_ids:
            await start(machines, f"voter-{voter}", earlier if voter == OLD else None)
        config, net = config_of(machines), machines.net
        async with connect(config, machines.credentials(), deadline_s=DEADLINE_S) as client:
            await client.put("ready", "yes")
            before = await dropped(client)  # datagrams may overtake a link's secret at the start
            assert all(name.startswith("peer_udp.") for _, name in before)
            for leader in (NEW, OLD):
                assert await client.driver.hand_over(leader) == leader
                net.lose(f"voter-{leader}", hosts.CLIENT)
                if leader == NEW:
                    await client.put("new", "relayed")
                    assert (await client.driver.status(NEW)).relayed_by == CARRIER
                else:
                    assert not (await client.driver.status(CARRIER)).offers_relay
                    with pytest.raises(TrexError):
                        await client.get("new", deadline_s=8)
                old = machines.start("old", "old_client", str(leader), extra=earlier)
                assert await anyio.to_thread.run_sync(old.wait, DEADLINE_S) == 0, old.output
                net.heal()
                assert (await client.get("old")).value == str(leader)
            assert await dropped(client) == before
