"""The benchmark of large rings, at its smallest. Only the presence of its figures is checked."""

import json

import pytest

from tests.helpers.command import run


@pytest.mark.full
def test_each_figure_is_measured_for_both_releases():
    arguments = "--sizes", "10x8", "--seconds", 0.2
    ran = run("-m", "benchmarks.listeners.large_ring", *arguments, timeout_s=230)
    assert ran.returncode == 0, ran.stderr
    lines = list(map(json.loads, ran.stdout.splitlines()))
    assert len({line["figure"] for line in lines}) == 8
    assert all(line["this"] > 0 and line["last"] > 0 for line in lines)
