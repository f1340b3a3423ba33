"""Disks that fill up: writes are refused in words, nothing is lost, and all goes on with room."""

from __future__ import annotations

import os
import shutil
import subprocess
from functools import partial

import pytest

from tests.e2e.harness import LocalCluster, config_of, put, stored_rows, written_config
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown
from trex_paxos.listeners import open_listener

DISK_BYTES = 96 << 20
MARK_BYTES = 16 << 20
JOURNAL = {"segment_bytes": 1 << 20, "retain_bytes": 1 << 20, "free_bytes_min": MARK_BYTES}


@pytest.fixture
def small_disk(tmp_path):
    """A directory that is a disk of its own, of DISK_BYTES bytes."""
    place = tmp_path / "disk"
    place.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", place],
        capture_output=True, text=True,
    )  # fmt: skip
    if mounted.returncode != 0:
        pytest.skip(f"a small disk cannot be mounted here: {mounted.stderr.strip()}")
    yield place
    subprocess.run(["umount", "--lazy", place], check=True)


def fill(place, left_bytes):
    """Fill the disk up to ``left_bytes`` free ones; the file that does it."""
    filler = place / "filler"
    with filler.open("wb") as file:
        while (free := shutil.disk_usage(place).free) > left_bytes:
            file.write(bytes(min(free - left_bytes, 1 << 20)))
            file.flush()
    return filler


async def test_full_disks_refuse_writes_in_words_and_go_on_when_there_is_room(small_disk):
    with LocalCluster(small_disk, 3, journal=JOURNAL) as cluster:
        cluster.start_voters()
        async with open_driver(config_of(cluster), cluster.credentials(), deadline_s=90) as driver:
            acknowledged = {"before": await put(driver, "before", "room")}
            filler = fill(small_disk, MARK_BYTES // 2)
            refused = None
            unknown = {}
            for count in range(2000):
                try:
                    acknowledged[f"while/{count}"] = await put(driver, f"while/{count}", "?", 2.0)
                except OutcomeUnknown as error:  # proposed before the leader knew
                    unknown[f"while/{count}"] = error
                except NoQuorum as error:
                    refused = error
                    break
            assert refused is not None, "the leader never saw that the disks are full"
            assert "disk" in str(refused), refused
            statuses = await driver.statuses()
            assert all(status.free_bytes < MARK_BYTES for status in statuses.values())
            assert (await written_config(driver)).keys() == acknowledged.keys()  # reads go on

            filler.unlink()
            acknowledged["after"] = await put(driver, "after", "room again")
            for key, error in unknown.items():
                acknowledged[key] = (await driver.resolve(error, 30)).slot
            found = await written_config(driver)
            assert {key: slot for key, (_, slot) in found.items()} == acknowledged
        assert all(cluster.voter(voter).running for voter in cluster.voter_ids)


async def test_a_default_listener_never_takes_the_space_of_the_voter_beside_it(small_disk):
    with LocalCluster(small_disk, 1, journal=JOURNAL | {"snapshot_slots": 64}) as cluster:
        cluster.start_voters()
        listener = cluster.start_listener("l")
        listener.wait_for_line("listener.started", 90)
        async with open_driver(config_of(cluster), cluster.credentials(), deadline_s=90) as driver:
            for count in range(3 * DISK_BYTES // 2 // 60_000):  # history is twice as large
                slot = await put(driver, f"key/{count % 10}", os.urandom(30_000).hex())
                if count % 50 == 0:  # so that the listener misses nothing
                    await stored_rows(cluster, "SELECT 1", slot)
        assert await stored_rows(cluster, "SELECT max(slot) FROM history", slot) == [(slot,)]
        assert "listener.history.dropped" in listener.output
        assert "listener.store.refused" not in listener.output
        assert "voter.disk.full" not in cluster.voter(1).output


@pytest.mark.parametrize("is_new", [True, False])
async def test_a_listener_starts_on_a_full_disk_and_serves_from_memory(
    small_disk, tmp_path, is_new
):
    short = {"segment_bytes": 1 << 16, "retain_bytes": 0, "snapshot_slots": 16, "snapshots_kept": 1}
    with LocalCluster(tmp_path / "c", 1, journal=short) as cluster:
        cluster.start_voters()
        config, folder = config_of(cluster), cluster.credentials("listener")
        opened = partial(open_listener, config, folder, name="l", directory=small_disk / "l")
        async with open_driver(config, cluster.credentials(), deadline_s=90) as driver:
            await put(driver, "first", "write")
            if not is_new:
                async with opened() as listener:
                    await listener.wait_ready(90)
            for count in range(100):
                slot = await put(driver, f"key/{count}", "v" * 5000)
            await driver.snapshot_now(1)
            filler = fill(small_disk, 0)
            async with opened() as listener:
                await listener.wait_applied(slot, 90)
                assert len(listener.state.config) == 102  # with the ring's setting
                assert listener.counters["resets"] == 1
                filler.unlink()
                count = await listener.sql(
                    "SELECT count(*) FROM config", at_least=slot, deadline_s=60
                )
                assert list(map(tuple, count.rows)) == [(102,)]
