"""The code blocks of the README, keys.md, listeners.md and install.md work as described.

The two set-up commands: see tests/tooling/test_house.py, and `.ci/run`, which runs them.
`just test-readme` runs the whole README in a fresh clone.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

import trex_paxos
from tests.core.metadata.members.test_routing import member
from tests.e2e.docs.walks import follow_the_readme
from tests.e2e.harness import LocalCluster
from tests.helpers.readme import (
    ACCOUNTS,
    API,
    LAPTOPS,
    README,
    api_programs,
    blocks,
    run_block,
    shell_blocks,
)
from trex_paxos.admin.ports import PortBlock
from trex_paxos.listeners import Ring
from trex_paxos.voters.server.admin.feature_levels import NEW_TOKENS

VENV = Path(sys.executable).parent.parent
ROOT = Path(__file__).parents[3]
RING = API.parent / "ring.md"
PROGRAMS = api_programs()


def test_no_block_is_left_out():
    assert len(shell_blocks()) == 6
    assert blocks("console") == blocks("sql") == []
    assert len(blocks("python")) == 1


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_the_service_and_etcds_api(tmp_path):
    (session,) = blocks("console", LAPTOPS)
    shutil.copy(ACCOUNTS, tmp_path)
    lines = session.splitlines()
    dev, *typed = (line[2:].partition("#")[0] for line in lines if line.startswith("$ "))
    wait = "timeout 200 sh -c 'until grep -q Ctrl-C dev; do sleep 0.05; done'"
    block = "\n".join(
        (f"{dev} >dev &", wait, *(f"{each} >>said" for each in typed), "kill $!; wait")
    )
    with closing(PortBlock()) as free:
        port, path = str(free.ports[0]), f"{VENV / 'bin'}:{os.environ['PATH']}"
        patient = {"TREX_DEADLINE": "60", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
        run_block(
            block.replace("2379", port), tmp_path, PATH=path, TREX_DEV_ETCD_PORT=port, **patient
        )
    shown = [line for line in lines if not line.startswith("$ ")]
    assert [line.rstrip() for line in (tmp_path / "said").read_text().splitlines()] == shown


def test_a_cluster_of_your_own_and_a_program_that_follows_it():
    with tempfile.TemporaryDirectory(prefix="trex-test-") as clone:  # sockets need a short path
        Path(clone, ".venv").symlink_to(VENV)
        follow_the_readme(Path(clone))


def test_the_readme_is_short():
    assert len(README.read_text().split()) <= 900


def test_git_and_the_linters_ignore_the_program_that_the_reader_saves():
    [name] = re.findall(r"Save this as `(\S+)`", README.read_text())
    assert subprocess.run(["git", "check-ignore", "--quiet", name], cwd=ROOT).returncode == 0


def test_the_figures_on_speed_are_those_of_the_measurements():
    def figures(text):
        return set(re.findall(r"\d+(?:[.,]\d+)+", text))

    speed = README.read_text().partition("\n## Speed\n")[2].partition("\n## ")[0]
    assert figures(speed)
    assert figures(speed) <= figures((ROOT / "docs" / "performance.md").read_text())


def percent_of_three_servers(tokens):
    ring = Ring.of([member(f"server-{zone}") for zone in "abc"], tokens_per_weight=tokens)
    sizes = Counter()
    for each in ring.ranges():
        sizes[each.replicas[0]] += each.end - each.start + 1
    return [round(100 * sizes[name] / sizes.total()) for name in sorted(sizes)]


def test_the_first_rings_are_even_and_the_shares_are_as_shown():
    assert percent_of_three_servers(NEW_TOKENS) == pytest.approx([33] * 3, abs=3)
    for tokens in (1, 8, 64, 128, 384):
        shares = ", ".join(map(str, percent_of_three_servers(tokens)))
        assert f"| {tokens} | {shares} % |" in RING.read_text()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("api") / "rex", 3) as here:
        here.start_voters()
        with trex_paxos.connect_blocking(here.config_path, here.credentials()) as client:
            client.put("ready", "yes", deadline_s=60)  # the programs wait 10 s, not for an election
        yield here


def test_the_api_has_a_program_for_each_use():
    # These have their own programs.
    own_pages = ("add-ons/service-rules.md", "add-ons/store.md", "monitoring.md")
    texts = (*PROGRAMS, *((API.parent / page).read_text() for page in own_pages))
    used = {name for name in trex_paxos.__all__ for text in texts if re.search(f"{name}[(`]", text)}
    assert used == set(trex_paxos.__all__) - {"read_cluster"}


@pytest.mark.parametrize("number", range(len(PROGRAMS)))
def test_each_program_of_the_api_runs_as_often_as_you_like(cluster, tmp_path, number):
    script = tmp_path / "program.py"
    script.write_text(PROGRAMS[number])
    environment = {key: text for key, text in os.environ.items() if not key.startswith("TREX_")}
    command = [sys.executable, "-W", "error", script]
    if "open_voter(" not in PROGRAMS[number]:  # it makes a cluster of its own
        environment |= cluster.environment
    for _ in range(2):
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        assert ran.stdout
