"""A listener process that is killed while it fills its history, and voters that are written to."""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

import anyio
import pytest

from tests.e2e.harness import Ledger, config_of, write_for_ever
from tests.listeners.replaying import Replaying
from trex_paxos.client.driver.driver import Driver
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.source.receiver import Sockets
from trex_paxos.listeners.sql.unix_socket import query_socket_async
from trex_paxos.runtime.identity.credentials import Credentials

pytestmark = pytest.mark.e2e
DEADLINE_S = 60


async def test_killed_while_it_fills_it_lacks_nothing_in_the_end(tmp_path: Path):
    """Its whole tables equal those of a listener that replayed every slot."""
    ledger, draw = Ledger(), random.Random(5)
    with LocalCluster(tmp_path / "c", voters=1, journal={"snapshot_slots": 200}) as cluster:
        config = config_of(cluster)
        cluster.start_voters()
        driver = Driver(config, cluster.credentials(), DEADLINE_S)
        async with driver.opened(), anyio.create_task_group() as tasks:
            for number in range(16):
                tasks.start_soon(write_for_ever, driver, ledger, f"w{number}")
            await ledger.more(800, DEADLINE_S)
            for _ in range(3):
                child = cluster.start_listener("killed")
                begun = partial(child.wait_for_line, "listener.(history.filling|ready)", DEADLINE_S)
                await anyio.to_thread.run_sync(begun)
                await anyio.sleep(draw.uniform(0, 0.4))
                child.kill()
                child.wait(DEADLINE_S)
            tasks.cancel_scope.cancel()
        cluster.start_listener("killed").wait_for_line("listener.started", DEADLINE_S)
        held = Credentials(cluster.credentials("listener"), config.cluster_id_bytes)
        sockets = Sockets(config, held, "whole", tmp_path / "whole", None, helps=False)
        async with (
            open_listener(
                config, name="whole", directory=tmp_path / "whole", network=Replaying(sockets)
            ) as whole,
            anyio.create_task_group() as tasks,
        ):
            places = [await tasks.start(whole.serve_sql), cluster.directory / "killed" / "sql.sock"]
            for table in ("commits", "history"):
                text = f"SELECT * FROM {table} WHERE slot <= {ledger.slot}"
                expected, found = [
                    await query_socket_async(
                        place, text, at_least_slot=ledger.slot, deadline_ms=DEADLINE_S * 1000
                    )
                    for place in places
                ]
                assert len(found.rows) >= len(ledger.acknowledged)
                assert found.rows == expected.rows
            assert whole.counters["resets"] == 0
            tasks.cancel_scope.cancel()
