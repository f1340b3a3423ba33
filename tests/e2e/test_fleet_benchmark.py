"""The benchmark of a fleet: its arithmetic, and that it runs the guide's program of today."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from benchmarks.fleet.__main__ import UNSHARE
from benchmarks.fleet.router import Record, largest_share
from tests.helpers.command import run


def test_a_change_counts_also_if_it_is_undone():
    record = Record(
        routings=[["a", "b", "c"], ["a", "a", None], ["a", "b", "c"]],
        ranges=[[1, 2], [1, 2], [2], [1, 2]],
    )
    assert (record.keys_moved(), record.range_changes()) == (2, 2)


def test_keys_without_a_machine_are_no_share():
    assert largest_share(["a", None, None, None]) == 0.25
    assert largest_share([None]) == 0


@pytest.mark.long
def test_a_rolling_restart_changes_no_range():
    if not all(map(shutil.which, ("ip", "unshare"))) or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("the benchmark needs root, ip and unshare")
    ran = run("-m", "benchmarks.fleet", "restart", "--version", "this", timeout_s=300)
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout)["range_changes"] == 0
