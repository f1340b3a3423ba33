"""The benchmark of a crowd: its lean holders speak today's protocol, and it notices losses."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from benchmarks.crowd.__main__ import ratios
from benchmarks.links.__main__ import UNSHARE
from tests.helpers.command import run


def rest(release, holders, cores):
    case = {"scene": "rest", "holders": holders, "voters": 3, "release": release}
    return case | {"leader_cores": cores, "leader_mib": 1}


def test_a_ratio_compares_crowds_of_one_size():
    lines = [rest("this", 300, 1), rest("last", 300, 4), rest("last", 500, 5)]
    assert list(ratios(lines)) == [rest("this / last", 300, 0.25)]


@pytest.mark.long
def test_a_break_longer_than_the_leases_ends_all_of_them_and_a_kill_none():
    if not all(map(shutil.which, ("go", "nft", "unshare"))) or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("the benchmark needs root, Go, nftables and unshare")
    options = ("--holders", "10", "--real", "2", "--break-seconds", "20")
    ran = run("-m", "benchmarks.crowd", "break", "kill", *options, timeout_s=400)
    assert ran.returncode == 0, ran.stderr
    lines = {line["scene"]: line for line in map(json.loads, ran.stdout.splitlines())}
    losses = ("lapsed", "ended", "real_lapsed", "real_ended")
    assert [lines["break"][name] for name in losses] == [10, 10, 2, 2]
    assert [lines["kill"][name] for name in ("ended", "real_ended", "renewed")] == [0, 0, 10]
