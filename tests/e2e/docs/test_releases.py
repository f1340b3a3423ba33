"""Programs that were written against an earlier release run unchanged on today's code."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import trex_paxos
from tests.readme import blocks, follow_the_ring, run_block
from tests.releases import (
    EIGHTH,
    ELEVENTH,
    FIFTH,
    FIRST,
    FOURTH,
    LAST,
    NINTH,
    RELEASES,
    ROOT,
    SECOND,
    SEVENTH,
    SIXTH,
    TENTH,
    THIRD,
    TWELFTH,
    VERSIONS,
    check_out,
    versions_from,
)
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child, LocalCluster

pytestmark = pytest.mark.full
COMMITS = (*RELEASES, LAST)
SINCE_0_12 = [VERSIONS[number] for number in versions_from("0.12.0")]
VENV = Path(sys.executable).parent.parent
PLAIN = {name: text for name, text in os.environ.items() if not name.startswith("TREX_")}


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    return {commit: check_out(commit, tmp_path_factory.mktemp(commit)) for commit in COMMITS}


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path / "rex", 3) as here:
        here.start_voters()
        with trex_paxos.connect_blocking(here.config_path, here.credentials()) as client:
            client.put("ready", "yes", deadline_s=60)  # the programs wait 10 s, not for an election
        yield here


def python(*arguments, cwd, **environment):
    ran = subprocess.run(
        [sys.executable, *arguments],
        cwd=cwd, env=PLAIN | environment, capture_output=True, text=True, timeout=120,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.mark.parametrize("commit", [FIRST, SECOND, THIRD])
def test_the_commands_of_its_readme(releases, commit, tmp_path):
    readme = releases[commit] / "README.md"
    (tmp_path / ".venv").symlink_to(VENV)
    (tmp_path / "engine.py").write_text(blocks("python", readme)[-1])
    output = run_block("\n".join(blocks("sh", readme)[2:]), tmp_path)
    assert output.count("green") >= 3 and "leads" in output
    assert commit == FIRST or "node-1 is the owner as of slot" in output


@pytest.mark.parametrize("commit", [FOURTH, FIFTH])
def test_the_commands_and_the_program_of_its_readme(releases, commit, tmp_path):
    readme = releases[commit] / "README.md"
    (tmp_path / ".venv").symlink_to(VENV)
    (tmp_path / "engine.py").write_text(blocks("python", readme)[0])
    (shown,) = blocks("text", readme)
    assert shown in run_block("\n".join(blocks("sh", readme)[2:]), tmp_path)


@pytest.mark.parametrize("commit", [SIXTH, SEVENTH, EIGHTH, NINTH, TENTH, ELEVENTH, TWELFTH])
def test_the_two_terminals_of_its_readme(releases, commit, tmp_path):
    readme = releases[commit] / "README.md"
    (tmp_path / ".venv").symlink_to(VENV)
    with closing(PortBlock()) as free:
        assert [follow_the_ring(tmp_path, readme, free.ports[0])] == blocks("text", readme)


@pytest.mark.parametrize("commit", SINCE_0_12)
def test_the_two_terminals_and_the_query_of_its_readme(releases, commit, tmp_path):
    readme = releases[commit] / "README.md"
    (tmp_path / ".venv").symlink_to(VENV)
    with closing(PortBlock()) as free:
        routed = follow_the_ring(tmp_path, readme, free.ports[0])
    answer = "\n".join(map(str.rstrip, (tmp_path / "answer").read_text().splitlines()))
    assert [routed, answer] == blocks("text", readme)


def test_the_endless_program_of_the_first_readme(releases, cluster, tmp_path):
    (program,) = blocks("python", releases[FIRST] / "README.md")
    program = program.replace("rex/", f"{cluster.directory}/")
    engine = Child("engine", [sys.executable, "-Puc", program], tmp_path / "engine.log", {})
    try:
        assert int(engine.wait_for_line(r" as of slot (\d+)", 60)[1]) > 0
    finally:
        engine.kill()


@pytest.mark.parametrize("commit", COMMITS)
def test_the_programs_of_its_api_page(releases, commit, cluster, tmp_path):
    programs = blocks("python", releases[commit] / "docs" / "api.md")
    assert programs
    script = tmp_path / "program.py"
    for program in programs:
        script.write_text(program)
        notebook = [ROOT / "tests" / "e2e" / "notebook.py"] if "\nawait " in program else []
        environment = {} if "open_voter(" in program else cluster.environment
        assert python("-W", "error", *notebook, script, cwd=tmp_path, **environment)


@pytest.mark.parametrize("commit", COMMITS)
def test_its_replicated_stack(releases, commit, tmp_path):
    output = python(releases[commit] / "examples" / "replicated_stack.py", cwd=tmp_path)
    assert "pop: bottom" in output


@pytest.mark.parametrize(
    ("commit", "page"),
    [
        (EIGHTH, "docs/guides/engine.md"),
        (NINTH, "examples/engine/README.md"),
        (TENTH, "examples/engine/README.md"),
        (ELEVENTH, "examples/engine/README.md"),
        (TWELFTH, "examples/engine/README.md"),
        *((commit, "examples/engine/README.md") for commit in SINCE_0_12),
    ],
)
def test_its_three_engines_in_one_loop(releases, commit, page, tmp_path):
    output = python(releases[commit] / "examples" / "engine" / "one_loop.py", cwd=tmp_path)
    assert f" prints `{output.strip()}`" in (releases[commit] / page).read_text()


def test_its_user_service(releases, tmp_path):
    examples = releases[SECOND] / "examples"
    (tmp_path / ".venv").symlink_to(VENV)
    (tmp_path / "examples").symlink_to(examples)
    (block,) = blocks("sh", examples / "user_service" / "README.md")
    assert "users were added, 0 requests failed" in run_block(block, tmp_path)
