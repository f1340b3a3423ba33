"""The import name ``trex_paxos``, and the older names beside it."""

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
from trex_paxos.runtime.process import product_version

ROOT = Path(__file__).parent.parent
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
    assert set(module.__all__) == known - {"TYPE_CHECKING", "lazily", "stand_for"}
    with pytest.raises(AttributeError, match="no attribute 'nonsense'"):
        _ = module.nonsense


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


SAME = """
import sys
import voters, listeners, dashboard, trex_core
import voters.client, listeners.store, dashboard.fmt, trex_core.metadata.state
from trex_core.cluster import ClusterConfig
import trex_paxos.voters.client, trex_paxos.core.cluster
assert voters is trex_paxos.voters and voters.client is trex_paxos.voters.client
assert trex_core is trex_paxos.core and ClusterConfig is trex_paxos.core.cluster.ClusterConfig
copies = {}
for name, module in list(sys.modules.items()):
    file = getattr(module, "__file__", None)
    if file and "trex" in file + name:
        copies.setdefault(__import__("os").path.realpath(file), set()).add(id(module))
print([file for file, found in copies.items() if len(found) > 1])
"""


@pytest.mark.parametrize("where", ["installed", "in the checkout"])
def test_the_older_names_are_the_same_modules(tmp_path, where):
    folder = tmp_path if where == "installed" else ROOT
    assert run(folder, "-c", SAME) == "[]"


def test_a_program_of_an_older_release_starts_a_voter_by_its_module(tmp_path):
    for module in ("voters", "listeners", "dashboard.cli", "voters.archive"):
        assert "usage" in run(tmp_path, "-m", module, "--help").lower()


@pytest.mark.parametrize("package", ["with __init__.py", "without __init__.py"])
def test_a_program_may_have_modules_of_these_names(tmp_path, package):
    (tmp_path / "dashboard").mkdir()
    (tmp_path / "dashboard" / "pages.py").write_text("title = 'mine'")
    if package == "with __init__.py":
        (tmp_path / "dashboard" / "__init__.py").touch()
    (tmp_path / "listeners.py").write_text("def on_save(row): ...")
    (tmp_path / "main.py").write_text(
        "import listeners, dashboard.pages\n"
        "from trex_paxos import open_listener, connect\n"
        "from voters import Rejected\n"
        "print(listeners.on_save.__name__, dashboard.pages.title, open_listener.__name__)"
    )
    assert run(tmp_path, "main.py") == "on_save mine open_listener"


EDITABLE = {
    "by a path": "sys.path.append('mine')",
    "by a finder": "class Finder:\n"
    "    find_spec = lambda name, *_: PathFinder.find_spec(name, ['mine'])\n"
    "sys.meta_path.append(Finder)",
}


@pytest.mark.parametrize("install", EDITABLE)
def test_an_editable_install_of_these_names_comes_before_the_aliases(tmp_path, install):
    (tmp_path / "mine" / "dashboard").mkdir(parents=True)
    (tmp_path / "mine" / "dashboard" / "__init__.py").write_text("from .pages import title")
    (tmp_path / "mine" / "dashboard" / "pages.py").write_text("title = 'mine'")
    (tmp_path / "mine" / "listeners.py").write_text("title = 'too'")
    code = (
        f"import sys\nfrom importlib.machinery import PathFinder\n{EDITABLE[install]}\n"
        "import dashboard, listeners, voters\n"
        "print(dashboard.title, listeners.title, voters.__name__)"
    )
    assert run(tmp_path, "-c", code) == "mine too trex_paxos.voters"


@pytest.mark.parametrize("package", ["with __init__.py", "without __init__.py"])
@pytest.mark.parametrize(
    "first", ["import dashboard.pages.home", "from dashboard import pages", "import dashboard.fmt"]
)
def test_a_directory_of_these_names_supplies_the_submodules_that_trex_lacks(
    tmp_path, package, first
):
    for name in ("pages/home.py", "node_modules/gyp/setup.py", "cli/setup.py"):
        (tmp_path / "dashboard" / name).parent.mkdir(parents=True)
        (tmp_path / "dashboard" / name).write_text("print('ran', __name__)")
    if package == "with __init__.py":
        (tmp_path / "dashboard" / "pages" / "__init__.py").write_text("print('ran', __name__)")
    code = (
        f"{first}\nimport dashboard.pages.home, dashboard.cli, dashboard.fmt\n"
        "from dashboard.pages import home\n"
        "from dashboard import local\n"
        "print(dashboard.cli.__name__, dashboard.fmt.__name__, local.__name__)"
    )
    assert run(tmp_path, "-c", code).splitlines() == [
        *(["ran dashboard.pages"] if package == "with __init__.py" else []),
        "ran dashboard.pages.home",
        "trex_paxos.dashboard.cli trex_paxos.dashboard.fmt trex_paxos.dashboard.local",
    ]


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (["voters/__init__.py", "voters/__main__.py"], "voters __main__"),
        (["voters/__main__.py"], "__main__"),
        (["voters.py"], "__main__"),
        (["voters/__init__.py"], "Usage:"),
    ],
)
def test_python_m_runs_the_users_program_of_these_names(tmp_path, files, expected):
    for name in files:
        (tmp_path / "mine" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "mine" / name).write_text("print(__name__, end=' ')")
    later = {**INSTALLED, "PYTHONPATH": f"{INSTALLED['PYTHONPATH']}:{tmp_path / 'mine'}"}
    assert run(tmp_path, "-m", "voters", "--help", environment=later).startswith(expected)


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
