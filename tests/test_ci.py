"""Which parts `.ci/run` runs, and how it ends. The parts and the installs only note their names."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
GATE = ["trex demo", "just test", "just check", "just test-image-python", "just test-slow"]
FULL = [
    *GATE,
    "just coverage",
    "just test-stories",
    "just test-add-ons",
    "just test-lowest",
    "just test-readme",
    "just test-other-pythons",
]
NOTES_ITS_CALL = """#!/bin/sh
echo "${0##*/} $*" >>calls
[ "${0##*/} $*" != "$FAILING" ]
"""
PROGRAMS = """
provide_for_gate() { echo provide gate >>calls; }
provide_for_full_run() { echo provide full >>calls; }
"""


class Checkout:
    def __init__(self, folder):
        self._folder = folder
        self._bin = folder / ".venv/bin"
        self._bin.mkdir(parents=True)
        for name in ("python", "python3", "pip", "trex", "just"):
            (self._bin / name).write_text(NOTES_ITS_CALL)
            (self._bin / name).chmod(0o755)
        (folder / ".ci").mkdir()
        (folder / ".ci/programs").write_text(PROGRAMS)
        for name in (".ci/run", "README.md", "justfile"):
            shutil.copy(ROOT / name, folder / name)

    def run(self, *command, failing=""):
        (self._folder / "calls").write_text("")
        environment = os.environ | {"PATH": f"{self._bin}:{os.environ['PATH']}", "FAILING": failing}
        return subprocess.run(
            command, cwd=self._folder, env=environment, capture_output=True, text=True
        )

    def calls(self, *programs):
        lines = (self._folder / "calls").read_text().splitlines()
        return [line for line in lines if line.split()[0] in programs]


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_the_gate_runs_the_readme_and_the_checks(checkout):
    assert checkout.run(".ci/run").returncode == 0
    assert checkout.calls("provide", "trex", "just") == ["provide gate", *GATE]


def test_the_gate_stops_at_a_failed_part(checkout):
    assert checkout.run(".ci/run", failing="just test").returncode == 1
    assert checkout.calls("trex", "just") == GATE[:2]


@pytest.mark.parametrize("failing", ["", *FULL])
def test_the_full_run_goes_on_and_fails_at_the_end(checkout, failing):
    assert checkout.run(".ci/run", "--full", failing=failing).returncode == bool(failing)
    assert checkout.calls("provide", "trex", "just") == ["provide gate", "provide full", *FULL]


def test_the_advice_runs_the_failed_part_alone(checkout):
    failed = checkout.run(".ci/run", "--full", failing="just test-lowest")
    advice = failed.stdout.partition("To run it alone: ")[2]
    assert checkout.run(*advice.split()).returncode == 0
    assert checkout.calls("provide") == ["provide gate", "provide full"]
    assert checkout.calls("pip", "trex", "just") == ["pip install -q -e .[dev]", "just test-lowest"]


@pytest.mark.parametrize("words", [["slow"], ["--full", "story"], ["--full", ""]])
def test_a_wrong_argument_lists_the_parts(checkout, words):
    ran = checkout.run(".ci/run", *words)
    assert ran.returncode == 2 and "stories" in ran.stderr
    assert checkout.calls("provide", "trex", "just") == []


def test_the_stories_go_on_after_a_failure(checkout):
    command = Path(sys.executable).with_name("just"), "test-stories"
    assert checkout.run(*command).returncode == 0
    first, second = checkout.calls("python")
    for failing in (first, second):
        assert checkout.run(*command, failing=failing).returncode == 1
        assert checkout.calls("python") == [first, second]
