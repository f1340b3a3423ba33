"""The benchmark of nodes, at its smallest. Its figures depend on the machine's load, so only their
presence is checked."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.command import run


def cases_of(part, *options):
    ran = run("-m", "benchmarks.nodes", "--small", "--only", part, *options, timeout_s=600)
    assert ran.returncode == 0, ran.stderr
    return {line["case"]: line for line in map(json.loads, ran.stdout.splitlines())}


def test_each_aim_gets_a_ratio():
    compared = [case for case, line in cases_of("ring").items() if "ratio" in line]
    assert compared == [
        "death",
        "start to current",
        "look-up",
        "blocking look-up",
        "zone down",
        "joins",
    ]


@pytest.mark.long
@pytest.mark.skipif(shutil.which("serf") is None, reason="serf is not on the PATH")
def test_both_systems_are_measured_alike():
    cases = cases_of("gossip")
    for figure in ("change_ms", "death_ms", "cpu_percent", "mib", "bytes_per_s"):
        assert cases["trex"][figure] > 0
        assert cases["serf"][figure] > 0
        assert figure in cases["trex / serf"]


def test_each_event_gets_its_costs():
    cases = cases_of("costs")
    assert list(cases) == ["death", "join", "return", "removal"]
    assert all({"leader_ms", "bystander_times"} <= line.keys() for line in cases.values())


@pytest.mark.long
def test_each_storm_ends_with_all_nodes_current():
    cases = cases_of("storms", "--ttl-ms", "5000")
    assert list(cases) == ["all start", "leader lost", "voters lost", "power failure", "joins"]
    assert all(line["current"] == line["nodes"] > 0 for line in cases.values())
