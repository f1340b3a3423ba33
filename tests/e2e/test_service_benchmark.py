"""The benchmark of services, at its smallest. Its figures depend on the machine's load, so only
their presence is checked."""

from __future__ import annotations

import json

import pytest

from tests.command import run


def lines_of(*parts):
    ran = run(
        *("-m", "benchmarks.voters.service", *parts),
        *("--rounds", 1, "--seconds", 0.02, "--replicas", 2),
        *("--refused-objects", 100, "--pause-objects", 100),
        timeout_s=300,
    )
    assert ran.returncode == 0, ran.stderr
    return list(map(json.loads, ran.stdout.splitlines()))


def compared(lines):
    return [line["case"] for line in lines if line.get("voters_us_ratio", 0) > 0]


def test_calls_are_compared_with_writes():
    assert compared(lines_of("calls", "--forms", "objects")) == ["put", "put"]


@pytest.mark.long
def test_the_other_parts_measure():
    lines = lines_of("refused", "pause", "query", "replicas")
    assert compared(lines) == ["accepted", "accepted", "1 replica"]
    assert [line["form"] for line in lines if line.get("wait_s", 0) > 0] == ["typed", "objects"]
    assert sum(line["part"] == "query" for line in lines) == 6
