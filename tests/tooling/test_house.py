"""The house itself: its layout, who may import whom, and whether the README tells the truth.

The README's cluster commands are run in tests/e2e/docs/test_readme.py.
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.helpers.product import FOLDERS, ROOT, sources
from tests.helpers.readme import shell_blocks
from tests.tooling.since import part_of

PYTHON = Path(sys.executable)
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PURE = {
    "trex_core": "trex_paxos.core.",
    "add_ons/node/core": "trex_paxos.node.core.",
    "add_ons/partitions/core": "trex_paxos.partitions.core.",
}

CORE_STDLIB = {
    "__future__", "abc", "bisect", "collections", "dataclasses", "enum", "functools", "hashlib",
    "hmac", "heapq", "ipaddress", "itertools", "math", "operator", "re", "struct", "types",
    "array", "contextlib", "typing", "tomllib", "unicodedata", "urllib", "zlib",
}  # fmt: skip
"""What the core may use of the standard library: nothing that reads a clock, a disk or chance."""
CORE_THIRD_PARTY = {"msgspec"}
CORE_CIPHERS = {
    "cryptography.exceptions",
    "cryptography.hazmat.primitives.ciphers.aead",
    "nacl.bindings",
    "nacl.exceptions",
}
"""What ``seal`` alone may use beside: functions of keys and bytes."""
CORE_CERTIFICATES = {
    "cryptography",
    "cryptography.exceptions",
    "cryptography.hazmat.primitives.serialization",
    "cryptography.x509.oid",
}
"""What ``access`` alone may: it reads certificates, as bytes."""


def imported(path: Path) -> set[str]:
    names: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module)
    return names


def test_the_two_commands_set_all_up_alike():
    """CI runs the second block of the README, whole, in a bare clone. The first differs in two
    words: what it installs (less) and what it then runs."""
    demo, tests = shell_blocks()[:2]
    assert (
        tests.replace("--no-compile -e '.[dev]'", "-e .").replace("just test", "trex demo") == demo
    )


def test_every_file_of_the_product_is_in_the_list_of_folders_and_in_a_part():
    """Otherwise the checks of the sources would pass without reading it."""
    package = ROOT / "src" / "trex_paxos"
    files = {path.resolve() for path in package.rglob("*.py", recurse_symlinks=True)}
    assert files == {path.resolve() for path in sources()}
    names = (path.relative_to(ROOT).as_posix() for path in sources())
    assert [name for name in names if not part_of(name)] == []


def test_import_contracts_hold():
    linter = PYTHON.parent / "lint-imports"
    result = subprocess.run([linter, "--no-cache"], cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    rules = tomllib.loads((ROOT / "importlinter.toml").read_text())["tool"]["importlinter"]
    assert f"{len(rules['contracts'])} kept, 0 broken" in result.stdout


@pytest.mark.parametrize(
    "path",
    sources(*PURE),
    ids=lambda path: str(path.relative_to(ROOT)),
)
def test_core_imports_only_what_is_pure(path):
    allowed = CORE_STDLIB | CORE_THIRD_PARTY
    strangers = {
        name
        for name in imported(path)
        if name.split(".")[0] not in allowed and not f"{name}.".startswith(tuple(PURE.values()))
    }
    if path.name == "crypto.py":
        assert ".generate" not in path.read_text(), "chance comes from outside"
        strangers -= CORE_CIPHERS
    if path.parent.name == "access":
        strangers -= CORE_CERTIFICATES
    assert not strangers, f"{path.relative_to(ROOT)} imports {strangers}"


@pytest.mark.parametrize(
    "path",
    [path for path in sources() if path.stat().st_size],
    ids=lambda path: str(path.relative_to(ROOT)),
)
def test_each_module_has_a_docstring(path):
    assert ast.get_docstring(ast.parse(path.read_text())), f"{path} has no module docstring"


def replaces_a_file(call: ast.Call) -> bool:
    """Whether a call looks like ``os.replace(a, b)`` or ``path.replace(b)``, or a sibling."""
    name = ast.unparse(call.func)
    if name in ("os.replace", "os.rename", "os.renames", "shutil.move"):
        return True
    return name.endswith((".replace", ".rename")) and len(call.args) == 1 and not call.keywords


def test_no_file_is_replaced_by_hand():
    """Use ``runtime/system/durable.py``: it is easy to forget one of the two syncs."""
    found = {
        (path.name, ast.unparse(node.func))
        for path in sources()
        if re.search(r"\.(replace|renames?|move)\(", text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and replaces_a_file(node)
    }
    no_files = {("shards.py", "mover.replace")}
    assert found - no_files == {
        ("durable.py", "draft.replace"),
        ("durable.py", "old.replace"),
        ("disk.py", "old.rename"),  # journal and snapshots, whose tests cut the power at each call
    }


def test_no_error_is_taken_for_a_missing_file():
    """Use ``system/paths.py``, or ``on_server/paths.py``: the methods of Path hide errors."""
    found = [
        f"{path.relative_to(ROOT)}: {call}"
        for path in sources(*FOLDERS, "deploy/install/repair")
        for call in re.findall(r"\.(?:exists|is_dir|is_file)\(\)", path.read_text())
    ]
    assert found == []


MAY_GLOB = {
    "src/trex_paxos/admin/ignore_files.py": "git cannot add keys that this user cannot list",
    "src/trex_paxos/cli/commands/sql.py": "looks for a default among other users' directories",
    "src/trex_paxos/cli/common.py": "looks for a default among other users' directories",
    "src/trex_paxos/runtime/identity/cluster_file.py": "as the two above",
    "src/trex_paxos/agent/reading.py": "guesses a name after the error has been reported",
    "src/trex_paxos/metrics.py": "tidies up, and tries again later",
    "add_ons/service/definition/versions.py": "skips code that Python cannot import either",
    "src/trex_paxos/testing/certificates.py": "reads the temporary directory that it has created",
}
"""The files in which a directory that cannot be listed may count as empty, and why."""


def test_no_error_is_taken_for_an_empty_directory():
    """Use ``matching`` of ``paths.py`` in ``runtime`` or ``on_server``: ``glob`` hides errors."""
    found = {
        str(path.relative_to(ROOT))
        for path in sources(*FOLDERS, "deploy/install/repair")
        if re.search(r"\.[ir]?glob\(|\bos\.walk\(|\.walk\(\)|from glob ", path.read_text())
    }
    assert found == MAY_GLOB.keys()


def is_nested_conditional(node: ast.AST) -> bool:
    if not isinstance(node, ast.IfExp):
        return False
    return any(isinstance(each, ast.IfExp) and each is not node for each in ast.walk(node))


def test_no_conditional_expression_stands_inside_another():
    nested = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sources(*FOLDERS, "examples")
        for node in ast.walk(ast.parse(path.read_text()))
        if is_nested_conditional(node)
    ]
    assert nested == []


def test_each_exception_from_the_limit_of_complexity_has_a_reason():
    without_reason = [
        f"{path.relative_to(ROOT)}: {line}"
        for path in sources(*FOLDERS, "examples", "benchmarks")
        for line in re.findall(r"noqa:.*C901.*", path.read_text())
        if not re.search(r" - \w+ \w+", line)
    ]
    assert without_reason == []


def test_console_scripts_exist():
    scripts = PROJECT["project"]["scripts"]
    assert set(scripts) == {"trex", "trex-voter", "trex-listener", "trex-dash"}
    for name in scripts:
        help_text = subprocess.run(
            [PYTHON.parent / name, "--help"], capture_output=True, text=True, timeout=60
        )
        assert help_text.returncode == 0, f"{name} --help: {help_text.stderr}"
        assert help_text.stdout


@pytest.mark.parametrize("name", PROJECT["project"]["scripts"])
def test_ctrl_c_while_a_command_is_still_being_imported_prints_nothing(name):
    module, _, function = PROJECT["project"]["scripts"][name].partition(":")
    program = f"""
import os, signal, sys

class Interrupts:
    def find_spec(self, name, path, target=None):
        if name == "typer":
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupts())
from {module} import {function}
{function}()
"""
    ran = subprocess.run([PYTHON, "-c", program], capture_output=True, text=True, timeout=60)
    assert (ran.returncode, ran.stdout, ran.stderr) == (130, "", "")


def test_the_distribution_ships_each_of_our_packages():
    assert all((path.parent / "__init__.py").exists() for path in sources())


def test_each_dependency_has_its_line_of_reasons():
    reasons = (ROOT / "docs" / "internals" / "dependencies.md").read_text()
    project = PROJECT["project"]
    for requirement in (*project["dependencies"], *project["optional-dependencies"]["dev"]):
        name = re.split(r"[^A-Za-z0-9-]", requirement)[0]
        assert f"**{name}**" in reasons, f"docs/internals/dependencies.md does not say why {name}"


def test_each_verb_of_the_justfile_is_there():
    listed = subprocess.run(
        [PYTHON.parent / "just", "--justfile", ROOT / "justfile", "--summary"],
        capture_output=True, text=True,
    )  # fmt: skip
    assert {
        "demo",
        "test",
        "test-slow",
        "test-all",
        "full",
        "check",
        "fmt",
        "simulate",
        "soak",
        "bench",
    } <= set(listed.stdout.split())


def test_the_readme_begins_with_the_demo_and_the_tests():
    demo, tests = shell_blocks()[:2]
    assert demo.endswith(".venv/bin/trex demo") and len(demo.splitlines()) == 1
    assert tests.endswith(".venv/bin/just test") and len(tests.splitlines()) == 1


def test_no_machine_and_no_registry_is_named():
    words = re.compile(
        r"(^|[^A-Za-z.])/(w[o]rk|r[o]ot|h[o]me)/|https?://[^ ]*/(s[i]mple|p[a]ckages)/"
    )
    kept = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True)
    for name in kept.stdout.splitlines():
        path = ROOT / name
        if (
            path.suffix in {".py", ".md", ".toml", ".json", ".yml", ".service", ""}
            and path.is_file()
        ):
            found = words.search(path.read_text(errors="replace"))
            assert not found, f"{name} names {found.group()!r}"
