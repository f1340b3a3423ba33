"""The benchmark of availability: its arithmetic, and that each case runs. Its figures depend on the
machine's load, so they are not checked."""

from __future__ import annotations

import json

import pytest

from benchmarks.availability.faults import FAULTS
from benchmarks.availability.load import Sample, figures_of
from tests.command import run


def test_requests_that_wait_together_are_one_hold():
    figures = figures_of(
        [
            Sample("GET", 0, 0.1, ""),
            Sample("PUT", 1, 4, ""),
            Sample("PUT", 2, 3, ""),
            Sample("PUT", 3.5, 5, "refused"),
            Sample("PUT", 7, 8, ""),
            Sample("GET", 14.9, 15, ""),
        ]
    )
    assert figures["holds"] == [[1, 5], [7, 8]]
    assert (figures["longest_hold_s"], figures["held_later_percent"]) == (4, 10)
    assert (figures["reads_failed_percent"], figures["writes_failed_percent"]) == (0, 25)


@pytest.mark.long
@pytest.mark.parametrize("case", [*FAULTS, "no-fault"])
def test_each_case_prints_its_line(case):
    small = ("--only", case, "--seconds", "2", "--ttl-ms", "3000")
    ran = run("-m", "benchmarks.availability", *small, timeout_s=300)
    assert ran.returncode == 0, ran.stderr
    assert json.loads(ran.stdout)["case"] == case
