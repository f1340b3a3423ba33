"""Which parts `.ci/run` runs, and how it ends. The parts and the installs only note their names."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.tooling.repository import Repository
from tests.tooling.versions import PROJECT

ROOT = Path(__file__).parents[2]
GATE = [
    "trex demo",
    "just test",
    "just check",
    "just check-sdk",
    "just test-slow",
]
FULL = [
    *GATE,
    "just coverage",
    "just test-stories",
    "just test-add-ons",
    "just test-image-python",
    "just test-lowest",
    "just test-readme",
]
NOTES_ITS_CALL = """#!/bin/sh
case $* in
--version) echo "Python $PYTHON_VERSION"; exit ;;
"config list") echo "global.constraint='$CONFIGURED'"; echo "global.timeout='9'"; exit ;;
esac
echo "${0##*/} $*" >>calls
for file in $PIP_CONSTRAINT; do
    echo "constrained ${0##*/} $1: $(head -1 "$file")" >>calls
done
[ "${0##*/} $*" != "$FAILING" ]
"""
PINS = (ROOT / ".ci/constraints.txt").read_text().splitlines()
PROGRAMS = """
provide_for_gate() { echo provide gate >>calls; }
provide_for_full_run() { echo provide full >>calls; }
provide_for_sdk_in_background() { :; }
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
        for name in (".ci/run", ".ci/constraints.txt", "README.md", "justfile"):
            shutil.copy(ROOT / name, folder / name)

    def run(self, *command, failing="", **variables):
        (self._folder / "calls").write_text("")
        environment = os.environ | {"PATH": f"{self._bin}:{os.environ['PATH']}", "FAILING": failing}
        environment |= {"PIP_CONSTRAINT": "", "CONFIGURED": "", "PYTHON_VERSION": "3.15.1"}
        environment |= variables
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
    assert checkout.calls("trex", "just") == GATE
    assert checkout.calls("provide", "just") == ["provide gate", *GATE[1:]]  # the demo needs none


def test_the_gate_stops_at_a_failed_part(checkout):
    assert checkout.run(".ci/run", failing="just test").returncode == 1
    assert checkout.calls("trex", "just") == GATE[:2]


@pytest.mark.parametrize("failing", ["", *FULL])
def test_the_full_run_goes_on_and_fails_at_the_end(checkout, failing):
    assert checkout.run(".ci/run", "--full", failing=failing).returncode == bool(failing)
    assert checkout.calls("trex", "just") == FULL
    assert checkout.calls("provide", "just") == ["provide gate", "provide full", *FULL[1:]]


def test_the_scheduled_jobs_are_the_parts_of_the_full_run_the_mutants_and_the_soak(checkout):
    workflow = yaml.safe_load((ROOT / ".github/workflows/full.yml").read_text())
    calls = []
    for part in workflow["jobs"]["part"]["strategy"]["matrix"]["part"]:
        assert checkout.run(".ci/run", "--full", part).returncode == 0
        calls += checkout.calls("trex", "just")
    assert calls == [*FULL, "just mutants", "just soak short"]


def test_since_a_commit_the_gate_comes_first_and_then_what_has_changed(checkout, tmp_path):
    repository = Repository(tmp_path)
    repository.commit()
    since = f"just test-since {repository.git('rev-parse', '--short', 'HEAD')}"
    for failing in ("", since):
        ran = checkout.run(".ci/run", "--full", "--since", "HEAD", failing=failing)
        assert ran.returncode == bool(failing)
        assert checkout.calls("trex", "just") == [*GATE, since]
        assert checkout.calls("provide") == ["provide gate", "provide full"]
    ran = checkout.run(".ci/run", "--full", "--since", "v9")
    assert ran.returncode == 2 and "no commit 'v9'" in ran.stderr
    assert checkout.calls("provide", "trex", "just") == []


def test_the_advice_runs_the_failed_part_alone(checkout):
    failed = checkout.run(".ci/run", "--full", failing="just test-lowest")
    advice = failed.stdout.partition("To run it alone: ")[2]
    assert checkout.run(*advice.split()).returncode == 0
    assert checkout.calls("provide") == ["provide gate", "provide full"]
    assert checkout.calls("pip", "trex", "just") == ["pip install -q -e .[dev]", "just test-lowest"]


def test_only_the_readmes_parts_and_the_install_of_one_part_are_pinned(checkout):
    assert checkout.run(".ci/run", "--full").returncode == 0
    pinned = ["python3 -m", "pip install", "trex demo", "python3 -m", "pip install", "just test"]
    assert checkout.calls("constrained") == [f"constrained {each}: {PINS[0]}" for each in pinned]
    assert checkout.run(".ci/run", "--full", "lowest").returncode == 0
    assert checkout.calls("constrained") == [f"constrained pip install: {PINS[0]}"]


def test_a_later_python_gets_no_pins(checkout):
    assert checkout.run(".ci/run", PYTHON_VERSION="3.16.0").returncode == 0
    assert checkout.calls("constrained", "trex", "just") == GATE


@pytest.mark.parametrize("variable", ["CONFIGURED", "PIP_CONSTRAINT"])
def test_the_pins_keep_the_constraints_of_the_machine(checkout, tmp_path, variable):
    (tmp_path / "own.txt").write_text("own<2\n")
    assert checkout.run(".ci/run", **{variable: "own.txt"}).returncode == 0
    expected = {"constrained pip install: own<2", f"constrained pip install: {PINS[0]}"}
    assert expected <= set(checkout.calls("constrained"))


def test_each_library_and_tool_has_a_pin_that_the_project_allows():
    pins = dict(line.split("==") for line in PINS)
    pins = {canonicalize_name(name): version for name, version in pins.items()}
    for each in map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"]["dev"]):
        pin = pins.get(canonicalize_name(each.name))
        assert pin and pin in each.specifier, f"{each}: renew the pins, as CONTRIBUTING.md says"


@pytest.mark.parametrize(
    "words", [["slow"], ["--full", "story"], ["--full", ""], ["--full", "--since"]]
)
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
