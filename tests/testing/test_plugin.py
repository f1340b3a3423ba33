"""The pytest plugin, and the examples of the pages on testing, in a project of a user."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.helpers.readme import README, blocks

PROJECT = tomllib.loads((README.parent / "pyproject.toml").read_text())["project"]
((NAME, PLUGIN),) = PROJECT["entry-points"]["pytest11"].items()
FIXTURES = """
import os, sys, pytest

pytest_plugins = ["trex_paxos.testing.plugin"]
pytestmark = pytest.mark.trex(voters=3, deadline_s=99)

def test_the_plugin_has_imported_next_to_nothing():
    loaded = {name.removeprefix("trex_paxos") for name in sys.modules if "trex_paxos" in name}
    assert loaded == {"", ".moved", ".version", ".testing", ".testing.plugin"}
    assert not {"anyio", "asyncio", "cryptography", "msgspec"} & set(sys.modules)

@pytest.mark.parametrize("again", range(2))
def test_each_has_a_new_cluster(trex_cluster, trex_client, again):
    from trex_paxos import connect_blocking

    assert trex_cluster.voter_ids == (1, 2, 3)
    assert not trex_client.list(deadline_s=50)
    with connect_blocking(deadline_s=50) as own:
        own.put("a", "1")
    assert trex_client.get("a", deadline_s=50).value == "1"
    trex_cluster.stop_leader()

@pytest.mark.trex(voters=1)
def test_the_closest_marker_counts(trex_cluster):
    assert (trex_cluster.voter_ids, trex_cluster.deadline_s) == ((1,), 99)

@pytest.mark.trex(3)
def test_a_marker_needs_keywords(request):
    with pytest.raises(TypeError, match="only keywords"):
        request.getfixturevalue("trex_cluster")

def test_the_variables_are_back():
    assert os.environ["TREX_CONFIG"] == os.environ["TREX_CREDENTIALS"] == "of the user"
"""


def run_pytest(folder: Path) -> str:
    """Run the tests in ``folder``, with no other plugin. Returns the output."""
    (folder / "tmp").mkdir()
    (folder / "pytest.ini").touch()
    environment = {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_ADDOPTS": "-p no:debugging",  # pdb imports asyncio, which the plugin must not
        "TMPDIR": str(folder / "tmp"),
        "TREX_CONFIG": "of the user",
        "TREX_CREDENTIALS": "of the user",
    }
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", NAME, "--strict-markers", "-W", "error"],
        cwd=folder,
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert not list((folder / "tmp").glob("trex*"))
    return ran.stdout


FAULTY = """
import pytest
from trex_paxos.service import command

class Stock:
    count: int = 0

    @command
    def forget(self) -> None:
        self.count = None

@pytest.mark.xfail(strict=True, raises=AssertionError)
@pytest.mark.trex(service=Stock)
def test_fails(trex_cluster):
    trex_cluster.service(deadline_s=50).forget()

@pytest.mark.trex(service=Stock, check_state=False)
def test_unchecked(trex_cluster):
    trex_cluster.service(deadline_s=50).forget()
"""


def test_a_state_that_cannot_be_restored_fails_the_test_itself(tmp_path):
    (tmp_path / "test_user.py").write_text(FAULTY)
    assert " 1 passed, 1 xfailed in " in run_pytest(tmp_path)


def test_the_fixtures_and_the_marker(tmp_path):
    assert NAME == PLUGIN, "else pytest refuses a project that names the plugin itself"
    (tmp_path / "test_user.py").write_text(FIXTURES)
    assert "6 passed" in run_pytest(tmp_path)


@pytest.mark.parametrize("page", ["keys.md", "add-ons/testing-services.md"])
def test_the_examples_of_the_page_pass(tmp_path, page):
    programs = blocks("python", README.parent / "docs" / page)
    if page == "keys.md":  # test_readme.py runs its other programs
        programs = [each for each in programs if "def test_" in each]
    text = "\n\n".join(programs)
    (tmp_path / "test_page.py").write_text(text)
    assert f"{text.count('def test_')} passed" in run_pytest(tmp_path)
