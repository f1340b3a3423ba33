"""The benchmark of the engine, at its smallest. Its figures depend on the machine's load, so only
their presence is checked."""

from __future__ import annotations

import json

from tests.helpers.command import run


def test_each_part_measures_the_engine():
    ran = run(
        *("-m", "benchmarks.engine", "--only", "engine", "waiters", "growth", "catch-up", "deploy"),
        *("--callers", 5, "--rounds", 1, "--seconds", 0.05, "--commands", 100, "--state-mib", 1),
        timeout_s=300,
    )
    assert ran.returncode == 0, ran.stderr
    last = {line["what"]: line for line in map(json.loads, ran.stdout.splitlines())}
    assert last["engine"]["commits_per_s"] > 0
    assert last["engine"]["leader_us"] >= 0
    assert last["waiters"]["commits_per_s"] > 0
    assert last["deploy"]["downloads"] == 0
    assert last["growth"]["commands"] == 100
    assert last["growth"]["storage_mib"] > 0
    assert last["catch-up"]["state_mib"] >= 1
