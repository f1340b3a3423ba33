"""The benchmark of shards, at its smallest. Its figures depend on the machine's load, and so do
elections, so only their presence is checked."""

from __future__ import annotations

import json

import pytest

from tests.command import run


def lines_of(*arguments):
    ran = run(
        *("-m", "benchmarks.voters.shards", *arguments),
        *("--megabytes", 1, "--rounds", 1, "--calls", 8, "--callers", 2, "--groups", 2),
        timeout_s=300,
    )
    assert "Traceback" not in ran.stderr, ran.stderr
    lines = list(map(json.loads, ran.stdout.splitlines()))
    assert ran.returncode == any(line.get("election") for line in lines), ran.stderr
    return lines


def test_a_bucket_moves_and_each_voter_is_measured():
    *voters, whole = lines_of("move", "--kinds", "large")
    assert [line["group"] for line in voters] == ["source"] * 3 + ["target"] * 3
    assert whole["items"] == 10
    assert whole["bytes"] > 1_000_000


@pytest.mark.long
def test_the_other_parts_measure():
    lines = lines_of("move", "groups", "keys", "--kinds", "small", "--snapshots")
    assert [line["items"] for line in lines if "election" in line] == [20_000]
    compared = [line["case"] for line in lines if line.get("leader_us_ratio", 0) > 0]
    assert compared == ["1 group", "1 group", "no keys"]
