"""The import name ``trex_paxos``."""

from __future__ import annotations

import ast
import json
import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import trex_paxos
from trex_paxos.runtime.processes.process import product_version

ROOT = Path(__file__).parents[2]
INSTALLED = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
"""As after an installation: the checkout itself is not on the path."""


def run(folder: Path, *arguments: str, environment=INSTALLED) -> str:
    ended = subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=environment, capture_output=True, text=True
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


def test_each_public_name_is_there():
    assert {getattr(trex_paxos, name).__name__ for name in trex_paxos.__all__} == set(
        trex_paxos.__all__
    )
    assert set(trex_paxos.__all__) < set(dir(trex_paxos))
    assert trex_paxos.__version__ == product_version()
    with pytest.raises(AttributeError, match="no attribute 'close'"):
        _ = trex_paxos.close


@pytest.mark.parametrize("package", ["trex_paxos.voters", "trex_paxos.listeners"])
def test_each_name_of_a_package_is_there_and_is_known_to_type_checkers(package):
    module = import_module(package)
    assert all(getattr(module, name) for name in module.__all__)
    assert set(module.__all__) < set(dir(module))
    tree = ast.parse(Path(module.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    known = {each.name for node in imports for each in node.names}
    assert set(module.__all__) == known
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        _ = module.nonsense


def test_do_and_when_need_no_import_of_their_own():
    code = "from trex_paxos import voters as v; print(v.do.get('a').key, v.when.__all__[0])"
    assert run(ROOT / "tests", "-c", code) == "a config"


def test_a_program_loads_what_it_uses_and_no_more():
    code = (
        "import sys\n"
        "from trex_paxos.voters import connect, connect_blocking, Rejected, ConfigError, Member\n"
        "print([each for each in sys.modules if each in ('trex_paxos.listeners', 'duckdb',"
        " 'trex_paxos.voters.server', 'trex_paxos.voters.net', 'uvloop')])\n"
        "from trex_paxos.listeners import BlockingListener, open_listener, SqlError, QueryResult\n"
        "print('duckdb' in sys.modules)\n"
        "from trex_paxos.listeners import StoreError\n"
        "print('duckdb' in sys.modules)\n"
    )
    assert run(ROOT / "tests", "-c", code) == "[]\nFalse\nTrue"


def test_children_do_not_run_what_lies_in_the_current_folder(tmp_path):
    """The standard library imports ``queue``; so would every program that is started here."""
    (tmp_path / "queue.py").write_text("raise SystemExit('the program of the user was run')")
    (tmp_path / "voters").mkdir()
    (tmp_path / "voters" / "__init__.py").write_text("raise SystemExit('so was this')")
    code = (
        "import sys; sys.path.remove('')\n"
        "import json\n"
        "from pathlib import Path\n"
        "from trex_paxos.dashboard.local import LocalCluster\n"
        "with LocalCluster(Path('c'), voters=1) as cluster:\n"
        "    cluster.start_voters()\n"
        "    cluster.voter(1).wait_for_line('voter.archive.ready', 60)\n"
        "    print(json.dumps(cluster.voter(1).output.count('user')))\n"
    )
    assert json.loads(run(tmp_path, "-c", code)) == 0
