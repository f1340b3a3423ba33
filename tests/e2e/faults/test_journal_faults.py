"""A disk that fails under a real voter: it ends with the reason in one line, and can start again.

strace makes the n-th call of each thread fail, below Python and below the C library. And a real
file system loses the space under it, to see what Linux keeps in memory after a failed sync.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.e2e.harness import LocalCluster, all_config, config_of, put
from tests.voters.storage.journals import CLUSTER, VOTER, Writer, wait_for_spare
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.paxos.state import PromiseRecord
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.voters.storage.journal import Journal, JournalFailedError, format_journal
from trex_paxos.voters.storage.segments import segment_name

SOON_S = 60.0
JOURNAL = {"segment_bytes": 1 << 20, "retain_bytes": 1 << 20, "free_bytes_min": 1 << 20}
FAULTS = [
    ("fdatasync", "error=EIO", 1),
    ("fdatasync", "error=EIO", 9),
    ("pwrite64", "error=EIO", 1),
    ("pwrite64", "error=ENOSPC", 4),
    ("pwrite64", "retval=1", 3),
    ("fsync", "error=EIO", 1),
]


@pytest.fixture(scope="module")
def strace() -> str:
    found = shutil.which("strace")
    if found is None:
        pytest.skip("strace is not installed (Debian: apt-get install strace)")
    tried = subprocess.run(
        [found, "-f", "-o", os.devnull, sys.executable, "-c", "pass"],
        capture_output=True, text=True, timeout=SOON_S,
    )  # fmt: skip
    if tried.returncode != 0:
        pytest.skip(f"processes may not be traced here: {tried.stderr.strip()[-200:]}")
    return found


@pytest.mark.parametrize(("call", "fault", "when"), FAULTS)
async def test_a_failed_call_ends_the_voter_in_one_line_and_loses_nothing(
    tmp_path, strace, call, fault, when
):
    with LocalCluster(tmp_path, 1, journal=JOURNAL) as cluster:
        cluster.start_voters()
        config = config_of(cluster)
        acknowledged = {}
        async with open_driver(config, cluster.credentials(), deadline_s=SOON_S) as driver:
            for count in range(3):
                acknowledged[f"before/{count}"] = await put(driver, f"before/{count}", "x")
        cluster.voter(1).kill()

        log = tmp_path / "traced.log"
        traced = _traced(cluster, log, [strace, "-f", "-qq", "-o", os.devnull,
                                        "-e", f"trace={call}",
                                        "-e", f"inject={call}:{fault}:when={when}"])  # fmt: skip
        try:
            deadline = time.monotonic() + SOON_S
            async with open_driver(config, cluster.credentials()) as driver:
                count = 0
                while traced.poll() is None and time.monotonic() < deadline:
                    key, count = f"while/{count}", count + 1
                    try:
                        acknowledged[key] = await put(driver, key, "y", 1.0)
                    except TrexError:
                        continue  # not acknowledged: it may be there or not
            # A disk that is full may have room again: the unit starts the voter again.
            code = os.EX_TEMPFAIL if fault == "error=ENOSPC" else 3
            assert traced.poll() == code, log.read_text()
        finally:
            if traced.poll() is None:
                os.killpg(traced.pid, signal.SIGKILL)
                traced.wait()
        lines = log.read_text().splitlines()
        assert all(map(_is_json, lines)), lines
        told = [line for line in lines if "voter.run.ended" in line]
        assert len(told) == 1, told
        assert str(cluster.directory / "voter-1" / "journal") in told[0]
        reason = {"error=EIO": "Input/output error", "error=ENOSPC": "No space left"}
        assert reason.get(fault, "short write: 1 of") in told[0]

        cluster.start_voters()
        async with open_driver(config, cluster.credentials(), deadline_s=SOON_S) as driver:
            found = await all_config(driver)
        kept = {key: slot for key, (_, slot) in found.items() if key in acknowledged}
        assert kept == acknowledged


# --- what Linux keeps in memory -------------------------------------------------------------

BLOCK_BYTES = 4096


class ThinDisk:
    """An ext4 file system in a sparse file on a small disk: when that disk is full, what is written
    to blocks that were taken away fails, as on a thin volume whose pool is full."""

    def __init__(self, place: Path) -> None:
        self.pool, self.files = place / "pool", place / "files"
        self.image = self.pool / "image"
        self._undo: list[tuple[object, ...]] = []

    def make(self) -> None:
        self.pool.mkdir()
        self.files.mkdir()
        _run("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", self.pool)
        self._undo.append(("umount", "--lazy", self.pool))
        with self.image.open("wb") as file:
            file.truncate(256 << 20)
        written = "lazy_itable_init=0,lazy_journal_init=0,nodiscard"
        _run("mkfs.ext4", "-q", "-b", BLOCK_BYTES, "-J", "size=4", "-E", written, self.image)
        self._device = _run("losetup", "-f", "--show", self.image).strip()
        self._undo.append(("losetup", "-d", self._device))
        # A block a request: Linux takes a request that was written in part for a success here.
        queue = Path("/sys/block") / Path(self._device).name / "queue"
        (queue / "max_sectors_kb").write_text(str(BLOCK_BYTES // 1024))
        _run("mount", self._device, self.files)
        self._undo.append(("umount", "--lazy", self.files))

    def remove(self) -> None:
        while self._undo:
            _run(*self._undo.pop())

    def take_away(self, path: Path) -> None:
        """The blocks of a file but its first, and all that is free."""
        _run("sync", "-f", path)
        extents = re.findall(
            r"^ *\d+: +(\d+)\.\. *\d+: +(\d+)\.\. *\d+: +(\d+):",
            _run("filefrag", "-v", f"-b{BLOCK_BYTES}", path),
            re.MULTILINE,
        )
        assert extents
        for logical, physical, length in (map(int, extent) for extent in extents):
            kept = 1 if logical == 0 else 0
            place = ("-o", (physical + kept) * BLOCK_BYTES, "-l", (length - kept) * BLOCK_BYTES)
            _run("fallocate", "--punch-hole", *place, self.image)
        with (self.pool / "filler").open("wb", buffering=0) as filler:
            refused = 0
            while refused < 1000:  # the last blocks are given out by one processor or the other
                try:
                    filler.write(bytes(BLOCK_BYTES))
                except OSError:
                    refused += 1

    def give_back(self) -> None:
        (self.pool / "filler").unlink()

    def forget(self) -> None:
        """Nothing is left in memory, as after a restart of the machine."""
        _run("umount", self.files)
        _run("mount", self._device, self.files)


def _run(*command: object) -> str:
    return subprocess.run(
        [str(part) for part in command], check=True, capture_output=True, text=True, timeout=SOON_S
    ).stdout


@pytest.fixture
def thin_disk(tmp_path):
    disk = ThinDisk(tmp_path)
    try:
        try:
            disk.make()
        except (OSError, subprocess.CalledProcessError) as error:
            why = getattr(error, "stderr", None) or error
            pytest.skip(f"a file system in a file cannot be mounted here: {why}")
        yield disk
    finally:
        disk.remove()


def test_what_a_failed_sync_left_in_memory_is_on_the_disk_before_a_vote_rests_on_it(thin_disk):
    directory = thin_disk.files / "journal"
    format_journal(directory, CLUSTER, VOTER)

    def start() -> Writer:
        return Writer(Journal.open(directory, CLUSTER, VOTER, segment_bytes=1 << 20))

    writer = start()
    writer.fix(3)
    wait_for_spare(writer.journal)
    thin_disk.take_away(directory / segment_name(2))
    promise = Ballot(0, 99, 1)
    with pytest.raises(JournalFailedError, match="No space left"):
        writer.commit(PromiseRecord(promise), *writer.records(20, 600))
    writer.journal.abandon()

    thin_disk.give_back()
    again = start()
    assert again.recovered.promised == promise, "Linux shows what it did not write"
    again.journal.abandon()
    thin_disk.forget()
    after = start()
    assert after.recovered == again.recovered
    after.journal.close()


def _traced(cluster, log, strace):
    with log.open("wb") as output:
        return subprocess.Popen(
            [*strace, sys.executable, "-m", "trex_paxos.voters", "run", "--id", "1"],
            env={**os.environ, **cluster.environment},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def _is_json(line: str) -> bool:
    try:
        json.loads(line)
    except ValueError:
        return False
    return True
