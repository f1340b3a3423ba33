"""The benchmark of links: its arithmetic, and that it runs the product of today."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from benchmarks.links.__main__ import UNSHARE, medians, ratios
from benchmarks.links.load import Sample, longest_pause_s, normal_after_s
from tests.helpers.command import run


def one_each_second(*times_s):
    """Writes that took so long. None has failed at once."""
    return [
        Sample(second + 0.5, second + 0.5 + (took_s or 0), took_s is not None, 1)
        for second, took_s in enumerate(times_s)
    ]


def test_a_short_calm_is_no_recovery():
    samples = one_each_second(5, 0.01, 0.01, 5, 0.01, 0.01, 0.01)
    assert normal_after_s(samples, from_s=0, normal_ms=10) == 4
    assert normal_after_s(samples[:-1], from_s=0, normal_ms=10) is None


def test_a_quick_failure_is_not_normal():
    samples = one_each_second(0.01, 0.01, None, 0.01, 0.01, 0.01)
    assert normal_after_s(samples, from_s=1, normal_ms=10) == 2


def test_a_pause_ends_only_with_an_answer_or_with_the_period():
    samples = one_each_second(0.5, None, None, 0.5, 20)
    assert longest_pause_s(samples, from_s=0, to_s=5) == 3
    assert longest_pause_s(samples, from_s=0, to_s=10) == 6


def test_a_median_does_not_hide_a_round_that_never_recovered():
    rounds = [{"a": 1, "b": 1}, {"a": 9, "b": None}, {"a": 2, "b": 1}]
    assert medians(rounds) == {"a": 2, "b": None}


def test_a_ratio_needs_two_figures():
    ours = {"both": 1, "never": None, "theirs never": 1, "none": 1}
    theirs = {"both": 4, "never": 1, "theirs never": None, "none": 0}
    assert ratios(ours, theirs) == {"both": 0.25}


@pytest.mark.long
@pytest.mark.parametrize("system", ["voters", "engines"])
def test_an_import_is_limited_by_the_link_and_its_copies_are_counted(system):
    if not all(map(shutil.which, ("tc", "unshare"))) or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("the benchmark needs root, tc and unshare")
    options = ("--systems", system, "--mb", "1", "--mbit", "25")
    ran = run("-m", "benchmarks.links", "import", *options, timeout_s=300)
    assert ran.returncode == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert figures["writes"] == 20
    assert figures["sent_by_needed"] >= 1
    assert figures["useful_share"] < 2  # an answer needs only one of the two copies
