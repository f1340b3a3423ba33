"""Real voters without multicast: archives and leaders are killed, and a listener misses nothing."""

from __future__ import annotations

import os
import signal
from functools import partial
from pathlib import Path

import anyio

from tests.e2e.harness import Ledger, config_of, missing, write_for_ever
from trex_paxos.client.driver.driver import Driver
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener

DEADLINE_S = 120


def archive_of(cluster: LocalCluster, voter: int) -> int:
    pid = cluster.voter(voter).pid
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])


async def disturbed(cluster, listener, ledger):
    """Each archive is killed, one of them carries the stream here; then the leader, which returns.
    The listener catches up each time, while writes go on."""

    async def goes_on():
        await ledger.more(50, DEADLINE_S)
        await listener.wait_applied(ledger.slot, DEADLINE_S)

    def heard_leader():
        return next(
            (each.voter for each in listener._replica._learning.state.heard if each.leading), 0
        )

    await goes_on()
    for voter in cluster.voter_ids:
        os.kill(archive_of(cluster, voter), signal.SIGKILL)
        await goes_on()
    with anyio.fail_after(DEADLINE_S):  # catch-up alone brings no heartbeats
        while not (leader := heard_leader()):
            await goes_on()
    cluster.voter(leader).kill()
    await goes_on()
    cluster.start_voter(leader)
    await goes_on()


async def test_no_gap_lasts_when_archives_and_the_leader_are_killed(tmp_path):
    ledger, seen = Ledger(), []
    with LocalCluster(tmp_path, voters=3) as cluster:
        file = cluster.config_path
        file.write_text(file.read_text().replace("[stream]", '[stream]\nmode = "unicast"'))
        config = config_of(cluster)
        cluster.start_voters()
        driver = Driver(config, cluster.credentials(), DEADLINE_S)
        async with (
            open_listener(config, cluster.credentials("listener"), name="far") as listener,
            driver.opened(),
        ):
            following = listener.changes(since=0)
            async with anyio.create_task_group() as writers:
                for name in ("a", "b"):
                    writers.start_soon(partial(write_for_ever, driver, ledger, name))
                await disturbed(cluster, listener, ledger)
                writers.cancel_scope.cancel()
            assert listener.counters["carried"]
            with anyio.fail_after(DEADLINE_S):
                async for change in following:
                    seen.append(change)
                    if change.slot >= ledger.slot:
                        break
    slots = [change.slot for change in seen]
    assert slots == sorted(set(slots))
    found = {each.key: (each.new.value, change.slot) for change in seen for each in change.changes}
    assert missing(ledger, found) == {}
