"""systemd starts a process again after a failed import, but not after a mistake in a setting."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.command import ROOT, SOON_S, trex
from trex_paxos import commands
from trex_paxos.runtime.processes import process

BIN = Path(sys.executable).parent
RUNS = {
    "trex-voter": "trex-voter run --id 1",
    "trex-listener": "trex-listener run --name a --dir a",
}
"""What each unit runs."""
DAMAGE = {
    "missing": "raise ModuleNotFoundError(__name__, name=__name__)",
    "empty": "",
    "cut": "def half(",
    "unreadable": "raise OSError(5, 'Input/output error')",
    "exits": "raise SystemExit('this library needs another')",
}


@pytest.fixture(scope="module")
def cluster_file(tmp_path_factory):
    folder = tmp_path_factory.mktemp("import") / "cluster"
    assert trex("init", folder, "--voters", 1, "--format", "--stream", "unicast").returncode == 0
    return folder / "cluster.toml"


def setting(unit, name):
    text = (ROOT / "deploy" / f"{unit}@.service").read_text()
    return re.findall(rf"^{name}=(.*)", text, re.MULTILINE)[0]


def run(command, place, cluster_file):
    """Modules in ``place`` hide the installed ones."""
    program, *words = command.split()
    variables = os.environ | {"PYTHONPATH": str(place), "TREX_CONFIG": str(cluster_file)}
    return subprocess.run(
        [BIN / program, *words],
        cwd=place,
        env=variables,
        capture_output=True,
        text=True,
        timeout=SOON_S,
    )


def is_restarted(unit, ran):
    return str(ran.returncode) not in ["0", *setting(unit, "RestartPreventExitStatus").split()]


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("unit", RUNS)
def test_a_damaged_library_ends_each_program_with_70(unit, damage, tmp_path):
    (tmp_path / "typer.py").write_text(DAMAGE[damage])
    ran = run(RUNS[unit], tmp_path, "no file is read")
    assert ran.returncode == commands.CRASHED == process.CRASHED and is_restarted(unit, ran)
    assert "Traceback" in ran.stderr and "reinstall TRex" in ran.stderr


@pytest.mark.parametrize("damage", ["missing", "unreadable"])
@pytest.mark.parametrize(
    ("unit", "library"), [("trex-voter", "uvloop"), ("trex-listener", "duckdb")]
)
def test_a_library_that_is_imported_late_ends_with_70(
    unit, library, damage, tmp_path, cluster_file
):
    (tmp_path / f"{library}.py").write_text(DAMAGE[damage])
    ran = run(RUNS[unit], tmp_path, cluster_file)
    assert ran.returncode == process.CRASHED, ran.stderr


@pytest.mark.parametrize(
    ("service", "restarts"), [("shop:Shop", True), ("shopp:Shop", False), ("empty:Shop", False)]
)
def test_only_a_missing_library_restarts_the_voter_of_a_service(
    service, restarts, tmp_path, cluster_file
):
    (tmp_path / "shop.py").write_text("import a_library_that_is_away")
    (tmp_path / "empty.py").touch()
    ran = run(f"{RUNS['trex-voter']} --service {service}", tmp_path, cluster_file)
    assert "--service: " in ran.stderr and is_restarted("trex-voter", ran) == restarts


@pytest.mark.parametrize("unit", ["trex-voter", "trex-listener"])
def test_a_mistake_in_the_cluster_file_is_not_tried_again(unit, tmp_path):
    (tmp_path / "cluster.toml").write_text("colour = 'green'")
    ran = run(RUNS[unit], tmp_path, tmp_path / "cluster.toml")
    assert ran.returncode == process.REFUSED and not is_restarted(unit, ran)


@pytest.mark.parametrize("unit", ["trex-voter", "trex-listener"])
def test_a_unit_fails_before_its_main_command_if_trex_itself_is_missing(unit, tmp_path):
    def check(environment):
        command = setting(unit, "ExecStartPre").replace("/opt/trex", str(environment))
        return subprocess.run(shlex.split(command), capture_output=True, text=True)

    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path], check=True)
    ran = check(tmp_path)
    assert ran.returncode and "No module named 'trex_paxos'" in ran.stderr
    assert check(sys.prefix).returncode == 0
    assert check(tmp_path / "nothing").returncode == 0, "a drop-in may run TRex from elsewhere"
