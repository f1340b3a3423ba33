"""What the fixture ``trex_client`` costs a test: set-up, one write and tear-down together.

    python -m benchmarks.voters.fixture [--tests 50]

It runs that many tests with one voter and with three, after a first test that pays for the imports.
The goal is less than half a second for each.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Generator
from pathlib import Path

import pytest

GOAL_S = 0.5
TESTS = """
import pytest

def test_first(trex_client):
    trex_client.put("a", "1")
"""
MORE = """
@pytest.mark.trex(voters={voters})
@pytest.mark.parametrize("number", range({tests}))
def test_with_{voters}(trex_client, number):
    trex_client.put("a", "1")
"""


class Stopwatch:
    """A pytest plugin that takes the time and the processor time of each whole test."""

    def __init__(self) -> None:
        self.seconds: dict[str, tuple[float, float]] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Run one test."""
        since_s, used_s = time.monotonic(), time.process_time()
        result = yield
        self.seconds[item.name] = (time.monotonic() - since_s, time.process_time() - used_s)
        return result


def main() -> int:
    """Run the tests and print their times. Returns pytest's exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tests", type=int, default=50, help="tests for each size of cluster")
    tests, watch = parser.parse_args().tests, Stopwatch()
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "test_cost.py"
        file.write_text(TESTS + "".join(MORE.format(voters=n, tests=tests) for n in (1, 3)))
        code = pytest.main(["-q", "-p", "trex_paxos.testing.plugin", str(file)], [watch])
    for what, name in (("first test", "first"), ("1 voter", "with_1"), ("3 voters", "with_3")):
        times, used = zip(
            *(took for test, took in watch.seconds.items() if name in test), strict=True
        )
        median = statistics.median(times)
        print(
            f"{what:10}  median {median:.3f} s, {median / GOAL_S:.2f} of the goal;"
            f" longest {max(times):.3f} s; processor time {statistics.median(used):.3f} s"
        )
    return code


if __name__ == "__main__":
    sys.exit(main())
