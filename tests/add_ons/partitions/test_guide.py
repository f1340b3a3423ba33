"""The programs and commands in docs/add-ons/partitions.md work as described."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.helpers.readme import README, blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.voters import partition_of

GUIDE = README.parent / "docs" / "add-ons" / "partitions.md"
MAIL, THREADS, STREAMS, ROUTER = blocks("python", GUIDE)
NAMES, CAMERAS, HASH = blocks("sh", GUIDE)


def environment():
    return os.environ | {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}


def output_of(*command):
    done = subprocess.run(
        command, env=environment(), capture_output=True, text=True, timeout=SOON_S, check=True
    )
    return done.stdout


@contextmanager
def running(log, ending, *command):
    """Runs ``command`` for the block, and then sends the signal ``ending``."""
    as_in_a_terminal = ("env", "--default-signal=INT", *command)
    with log.open("w") as file:
        process = subprocess.Popen(as_in_a_terminal, env=environment(), stdout=file, stderr=file)
    try:
        yield
        process.send_signal(ending)
        process.wait(SOON_S)
    finally:
        process.kill()
        process.wait()


def worked_on(log):
    return set(re.findall(r"(?:working on|camera) ([0-7]|acme|globex|initech)", log.read_text()))


def test_the_first_example_is_short_and_the_last_is_the_tested_one():
    assert len(MAIL.splitlines()) <= 19  # with the loop that asks `stopping`, and SIGTERM
    assert (README.parent / "examples" / "streams" / "worker.py").read_text().strip() == STREAMS


def test_the_shell_computes_the_same_partition():
    assert int(output_of("bash", "-c", HASH)) == partition_of("ann@example.org", 8)


@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_its_workers_share_work_and_release_it_at_a_signal(trex_client, tmp_path, ending):
    first, second, threads, cameras = (tmp_path / name for name in "abcd")
    with running(first, ending, sys.executable, "-c", MAIL):
        until(lambda: len(worked_on(first)) == 8, explain=first.read_text)
        with running(second, ending, sys.executable, "-c", MAIL):
            until(lambda: len(worked_on(second)) == 4, explain=second.read_text)
    with running(threads, ending, sys.executable, "-c", THREADS):
        until(lambda: worked_on(threads) == {"acme", "globex"}, explain=threads.read_text)
        output_of("bash", "-ec", NAMES)
        until(lambda: "initech" in worked_on(threads))
    with running(cameras, ending, "bash", "-c", f"exec {CAMERAS}"):
        until(lambda: len(worked_on(cameras)) == 4, explain=cameras.read_text)
    assert not trex_client.leases().rows
    route = output_of(sys.executable, "-c", ROUTER)
    assert route == f"{partition_of('ann@example.org', 8)} None None 0\n"
