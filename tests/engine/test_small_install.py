"""The guide's line that installs only what the engine needs, and its first program there."""

import re
import secrets
import shutil
import sys
import tomllib
import venv
import zipfile
from contextlib import ExitStack, closing
from uuid import uuid4

import pytest
from packaging.utils import parse_wheel_filename
from packaging.version import Version

from tests.conftest import ROOT
from tests.helpers.product import FOLDERS
from tests.helpers.readme import run_block
from tests.helpers.waiting import SOON_S
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child
from trex_paxos.version import VERSION

GUIDE = ROOT / "docs" / "engine.md"


def install_line():
    found = re.search(
        r"# Install only the engine\n.*?```bash\n(.*?)```", GUIDE.read_text(), re.DOTALL
    )
    return found[1]


def test_the_small_install_has_the_lower_bounds_of_the_whole_install():
    whole = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    small = tomllib.loads((ROOT / "packaging/engine/pyproject.toml").read_text())
    named = small["project"]["dependencies"]
    assert [each.partition(">")[0] for each in named] == ["anyio", "cryptography", "msgspec"]
    assert set(named) <= set(whole)


@pytest.mark.e2e
@pytest.mark.full
def test_three_processes_count_with_only_the_engine_installed(tmp_path, monkeypatch):
    """The line clones the repository, so this tests the last commit."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    venv.create("small", with_pip=True)
    run_block(f". small/bin/activate\n{install_line()}", tmp_path, URL=ROOT.as_uri())
    assert "duckdb" not in run_block("small/bin/pip list", tmp_path)
    again = "small/bin/pip install --force-reinstall msgspec 2>&1 && small/bin/pip check"
    assert "ERROR" not in run_block(again, tmp_path)

    python = tmp_path / "small" / "bin" / "python"
    checks = "check_machine, check_storage"
    names = f"from trex_paxos.engine import *; from trex_paxos.testing import {checks}"
    run_block(f"{python} -c '{names}'", tmp_path)
    environment = {"CLUSTER_ID": str(uuid4()), "CLUSTER_KEY": secrets.token_hex(32)}
    program = (ROOT / "examples" / "engine" / "counter.py").read_text()
    with closing(PortBlock()) as block, ExitStack() as running:
        program = re.sub(r":700(\d)", lambda port: f":{block.ports[int(port[1])]}", program)
        (tmp_path / "counter.py").write_text(program)
        children = []
        for voter in "123":
            run_block(f"{python} counter.py {voter} --format", tmp_path, **environment)
            command = [python, "counter.py", voter, "1"]
            children.append(Child(voter, command, tmp_path / f"{voter}.log", environment))
            running.callback(children[-1].kill)
        totals = [child.wait_for_line(r"^\d+$", SOON_S)[0] for child in children]
    assert sorted(totals) == ["1", "2", "3"]

    run_block(f"small/bin/pip install git+{ROOT.as_uri()} && small/bin/trex --help", tmp_path)


@pytest.mark.full
def test_the_wheel_is_built_from_its_source_archive_and_ranks_below_the_whole(tmp_path):
    built = shutil.ignore_patterns("__pycache__", "*.egg-info", "build", "dist")
    for folder in ("packaging", *FOLDERS):
        shutil.copytree(ROOT / folder, tmp_path / folder, symlinks=True, ignore=built)
    run_block(f"{sys.executable} -m build --no-isolation --outdir out packaging/engine", tmp_path)
    assert [each.name for each in (tmp_path / "packaging").iterdir()] == ["engine"]

    (wheel,) = tmp_path.glob("out/*.whl")
    version = parse_wheel_filename(wheel.name)[1]
    assert version < Version(VERSION)
    assert version.is_prerelease, "else it would replace the whole of an earlier release"
    with zipfile.ZipFile(wheel) as archive:
        licence = archive.read(f"trex_paxos-{version}.dist-info/licenses/LICENSE")
        assert licence == (ROOT / "LICENSE").read_bytes()
        needed = ("py.typed", "version.py", "core/paxos/algorithm.py", "engine/tcp.py")
        assert {f"trex_paxos/{each}" for each in needed} <= set(archive.namelist())
