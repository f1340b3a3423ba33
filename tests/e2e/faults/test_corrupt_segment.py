"""A corrupt old segment shows in the metrics and in ``trex doctor`` until it is deleted."""

from __future__ import annotations

import json

import anyio
import pytest

from tests.e2e.harness import LocalCluster, config_of, put, trex
from tests.listeners.web import DEADLINE_S, Web, becomes
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.voters.storage.segments import segment_name

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
JOURNAL = {"segment_bytes": 1 << 16, "retain_bytes": 1 << 20, "snapshot_slots": 64}


async def write(cluster, count):
    async with open_driver(config_of(cluster), cluster.credentials()) as driver:
        for _ in range(count):
            await put(driver, "key", "x" * 2000, DEADLINE_S)


async def metric_becomes(web, value):
    with anyio.fail_after(DEADLINE_S):
        while b"\ntrex_journal_corrupt %d" % value not in (await web.ask("/metrics")).body:
            await anyio.sleep(0.05)


async def test_a_corrupt_segment_is_reported_until_retention_deletes_it(tmp_path):
    with LocalCluster(tmp_path, 1, journal=JOURNAL) as cluster:
        web = Web(health := tmp_path / "health")
        cluster.start("voter-1", "trex_paxos.voters", "run", "--id=1", f"--health=unix:{health}")
        await becomes(web, 200)
        await write(cluster, 220)
        await metric_becomes(web, 0)
        with (tmp_path / "voter-1/journal" / segment_name(3)).open("r+b") as segment:
            segment.seek(9000)
            segment.write(b"corrupt")

        cluster.start_listener("audit")
        await metric_becomes(web, 1)
        await becomes(web, 200)
        _, doctor = trex(cluster, "doctor", "--json")
        found = [e for e in json.loads(doctor) if "has a corrupt" in e["words"]]
        assert [(each["subject"], each["level"]) for each in found] == [("voter 1", "note")]
        (status,) = json.loads(trex(cluster, "status", "--json")[1])
        assert "journal_corrupt" not in status["problems"]  # an upgrade would wait for it

        await write(cluster, 600)
        await metric_becomes(web, 0)
