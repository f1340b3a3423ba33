"""The faults that ``check_deterministic`` names raise the alarm in a cluster of real processes."""

from __future__ import annotations

import string
from pathlib import Path

import anyio
import pytest

from tests.add_ons.service.testing import planted
from tests.e2e.harness import config_of
from trex_paxos import connect_service
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.service.testing.surroundings import environment

ROOT = Path(__file__).parents[4]


@pytest.mark.parametrize(
    "name",
    [
        "ReadsTheClock",
        "IteratesASet",
        "QueryWrites",
        *(pytest.param(name, marks=pytest.mark.long) for name in ("DrawsRandom", "UsesId")),
    ],
)
async def test_a_planted_fault_raises_the_alarm(tmp_path, name):
    journal = {"segment_bytes": 1 << 16, "snapshot_slots": 8}
    with LocalCluster(tmp_path, 2, journal=journal) as cluster:
        for voter in cluster.voter_ids:
            cluster.start(
                f"voter-{voter}",
                *("trex_paxos.voters", "run", "--id", str(voter)),
                *("--service", f"tests.add_ons.service.testing.planted:{name}"),
                extra={"PYTHONPATH": str(ROOT), **environment(voter)},
            )
        access = config_of(cluster), cluster.credentials()
        async with (
            connect_service(getattr(planted, name), *access, deadline_s=60) as notes,
            open_driver(*access, deadline_s=60) as driver,
        ):
            for tag in string.ascii_letters:
                await notes.tag(tag)
            await notes.note("ann")
            await notes.read("ann")
            with anyio.fail_after(60):
                while not (found := (await driver.status(1)).divergence):
                    await notes.tag("a")  # on to the next snapshot
        assert found.voters == (2,) and not found.only_bytes
        assert found.since > len(string.ascii_letters), "not before the fault"
        cluster.voter(1).wait_for_line(r"voter\.divergence\.found", 60)
