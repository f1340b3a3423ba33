"""Likely mistakes with a machine of the user's: imported data, an old disk, a new command."""

from __future__ import annotations

import logging
import shutil
from contextlib import asynccontextmanager, suppress

import pytest

from tests.helpers.credentials import folder
from tests.helpers.waiting import until_async
from tests.voters.asker import changed
from tests.voters.here import SOON_S, Here, some_cluster
from tests.voters.server.test_divergence import (
    eager,  # noqa: F401
    found,
    least_applied,
    logged,
    outvoted,
    short_seconds,  # noqa: F401
    snapshots_only,  # noqa: F401
)
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.request_errors import Failed
from trex_paxos.voters.server.startup import format_voter
from trex_paxos.voters.storage.snapshots import Snapshots

pytestmark = pytest.mark.anyio


class Text:
    """A machine that appends each command to its ``text``."""

    def __init__(self, text=b""):
        self.text = text

    def apply(self, _slot, command):
        self.text += command
        return b""

    def query(self, _query):
        return self.text

    def snapshot(self):
        return [self.text]

    def restore(self, data):
        self.text = data


class OldText(Text):
    def apply(self, slot, command):
        if command == b"new":
            raise ValueError("unknown command")
        return super().apply(slot, command)


@asynccontextmanager
async def founded(tmp_path, *machines, **journal):
    """Three voters that begin with ``machines``. Each later start has an empty ``Text``."""
    waiting = list(machines)
    with some_cluster(journal=journal) as cluster:
        async with Here(cluster, tmp_path, lambda: waiting.pop(0) if waiting else Text()) as here:
            await here.start()
            await here.leader()
            yield here


async def write(here, *commands):
    """Submit ``commands``, and wait until all running voters have applied them."""
    async with Driver(here.cluster, folder(here.cluster), SOON_S).opened() as driver:
        for command in commands:
            slot = (await driver.submit(command, SOON_S)).slot
    await here.until(lambda: least_applied(here) >= slot)


def texts(here):
    return [here.running[voter].replica.machine.text for voter in sorted(here.running)]


async def first_snapshots(here):
    await until_async(
        lambda: all(each.status().snapshot_slot for each in here.running.values()), 20
    )


async def start_on_a_new_disk(here, voter):
    await here.crash(voter)
    shutil.rmtree(here.path(voter))
    format_voter(here.cluster, voter, here.path(voter))
    slot = least_applied(here)
    await here.start(voter)
    await here.until(lambda: least_applied(here) >= slot)


async def test_a_new_disk_gets_the_data_that_the_founders_began_with(tmp_path):
    async with founded(tmp_path, *(Text(b"imported ") for _ in range(3))) as here:
        await write(here, b"a")
        await first_snapshots(here)
        await start_on_a_new_disk(here, 3)
        assert texts(here) == [b"imported a"] * 3


async def test_a_founder_that_crashes_keeps_the_data_that_it_began_with(tmp_path):
    async with founded(tmp_path, *(Text(b"imported ") for _ in range(3))) as here:
        await write(here, b"a")
        await first_snapshots(here)
        await here.crash()
        await here.start()
        await write(here, b"b")
        assert texts(here) == [b"imported ab"] * 3


async def test_a_voter_that_joins_does_not_offer_its_own_machine_as_the_first_state(tmp_path):
    async with founded(tmp_path) as here:
        await write(here, b"a", b"b", b"c")  # so that no start applies the first slot again
        await first_snapshots(here)
        await here.crash()
        for file in tmp_path.glob("*/snapshots/*"):  # as after founders of an older version
            file.unlink()
        await here.start()
        await write(here, b"d")
        await start_on_a_new_disk(here, 3)
        await here.stop(3)  # it waits for snapshots that are being written, and adds one
        assert len(Snapshots(here.path(3) / "snapshots").slots) == 1


@pytest.mark.usefixtures("snapshots_only")
async def test_founders_with_different_data_are_reported_and_go_on(tmp_path, caplog):
    async with founded(tmp_path, Text(b"1"), Text(b"2"), Text(b"3")) as here:
        await until_async(lambda: any(found(here).values()), 20)
        assert {each.since for each in found(here).values() if each} == {1}
        assert "began with different data" in logged(caplog, "voter.snapshot.differs")[0]["advice"]
        await write(here, b"a")


async def test_no_voter_takes_a_snapshot_from_before_the_cluster_was_formatted_again(
    tmp_path, caplog
):
    caplog.set_level(logging.INFO, "trex.voter")
    short = {"segment_bytes": 1 << 16, "retain_bytes": 0, "snapshots_kept": 1}
    async with founded(tmp_path / "voters", **short) as here:
        await write(here, *[b"old " * 10_000] * 20)
        await here.stop(3)  # it writes a snapshot, and deletes the first slots
        await here.crash()
        here.path(3).rename(tmp_path / "old disk")
        shutil.rmtree(here.directory)
        for voter in (1, 2, 3):
            format_voter(here.cluster, voter, here.path(voter))
        await here.start()
        await write(here, b"new ")
        await here.crash(2, 3)  # without a leader, voter 1 asks all archives for new slots
        shutil.rmtree(here.path(3))
        (tmp_path / "old disk").rename(here.path(3))
        caplog.clear()
        await here.start(3)

        def was_refused():
            failures = logged(caplog, "voter.catchup.failed")
            return any(each["peer"] == 3 and "another history" in each["why"] for each in failures)

        await here.until(lambda: was_refused() or logged(caplog, "voter.snapshot.installed"))
        assert not logged(caplog, "voter.snapshot.installed")
        attempt = here.running[1].state.chase.attempt
        await here.until(lambda: here.running[1].state.chase.attempt > attempt + 2)
        assert len(logged(caplog, "voter.snapshot.offered")) == 1, "it is downloaded once"

        await here.crash()
        await here.start(1, 2)  # a start would load a snapshot that was left on the disk
        await write(here, b"more")
        assert texts(here) == [b"new more"] * 2


@pytest.mark.usefixtures("eager")
async def test_a_voter_that_fails_a_new_command_is_reported_until_its_disk_is_replaced(tmp_path):
    async with founded(tmp_path, Text(), Text(), OldText()) as here:
        await write(here, b"a ")
        async with Driver(here.cluster, folder(here.cluster), SOON_S).opened() as driver:
            with suppress(Failed):  # the answer of voter 3, if it has won the election
                await driver.submit(b"new", SOON_S)
        await here.until(lambda: outvoted(here) == [3])
        await here.until(lambda: here.leading() in (here.running[1], here.running[2]))
        # A restart forgets results, so voter 3 can learn of the difference again only from the
        # others. They may find it later than voter 3, with its next report.
        await here.until(lambda: all(each and not each.only_bytes for each in found(here).values()))

        await here.stop(3)
        await here.start(3)  # upgraded, but its snapshot lacks the command
        await write(here, b" b")
        await here.until(lambda: found(here)[3])
        assert texts(here) == [b"a new b", b"a new b", b"a  b"]
        assert not found(here)[3].only_bytes

        await start_on_a_new_disk(here, 3)
        await changed(here, add=(3,))
        await here.until(lambda: not any(found(here).values()))
        assert texts(here) == [b"a new b"] * 3
