"""The benchmark of a recovery from a listener, at its smallest."""

import json

import pytest

from tests.helpers.command import run

pytestmark = [pytest.mark.e2e, pytest.mark.full]


def lines_of(*arguments):
    ran = run("-m", "benchmarks.lost_disks", *arguments, timeout_s=280)
    assert ran.returncode == 0, ran.stderr
    return list(map(json.loads, ran.stdout.splitlines()))


@pytest.mark.parametrize("stream", ["multicast", "unicast"])
def test_a_recovery_keeps_writes_that_only_the_listener_had(stream):
    (line,) = lines_of("writes", "--rounds", 1, "--streams", stream)
    assert line["lost"] < line["acknowledged"] / 2


def test_a_running_and_a_stopped_store_are_measured():
    lines = lines_of("store", "--mib", 32)
    assert [line["listener"] for line in lines] == ["running", "stopped"]
    assert all(line["copy_mib"] > 0 and line["seconds"] > 0 for line in lines)
