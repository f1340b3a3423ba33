"""A store that is left running: its file and its memory stay level."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

SLOTS = 20_000_000
LIMIT_MIB = 2048
MEMORY_MIB_MAX = 448
"""The shipped manifest requests 512 MiB, for the listener and its HTTP process."""


@pytest.mark.long
@pytest.mark.timeout(3 * 3600)
def test_file_and_memory_are_level_over_the_second_half_of_a_year(tmp_path):
    command = [sys.executable, "-m", "tests.listeners.store.year", tmp_path, SLOTS, LIMIT_MIB]
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=True)
    print(done.stdout)
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    assert lines[-1]["slot"] > SLOTS
    third, fourth = lines[50:75], lines[75:]
    for figure, growth in (("file_mib", 1.03), ("mib", 1.05)):
        assert max(each[figure] for each in fourth) <= growth * max(each[figure] for each in third)
    assert max(each["file_mib"] for each in lines) <= 1.1 * LIMIT_MIB + 64
    assert max(each["mib"] for each in lines) <= MEMORY_MIB_MAX
