"""Everything that the README, the docs and the examples import is listed as public in api.md."""

from __future__ import annotations

import ast
import pkgutil
import re
from importlib import import_module

import pytest

from tests.readme import API, README, blocks

ROOT = README.parent
PACKAGES = {"trex_paxos", "trex_core", "voters", "listeners", "dashboard"}
PAGES = [README, *sorted(ROOT.glob("docs/*.md")), *sorted(ROOT.glob("examples/**/*.md"))]
PROGRAMS = sorted(ROOT.glob("examples/**/*.py"))


def listed() -> set[str]:
    """The dotted names of the modules in the table "What is public", and of their public names."""
    section = API.read_text().split("## What is public\n")[1].split("\n## ")[0]
    public = set()
    for module, cell in re.findall(r"^\| `([\w.]+)` \| ([^|]+) \|", section, re.MULTILINE):
        names = re.findall(r"`(\w+)`", cell)
        if names == ["__all__"]:
            names = import_module(module).__all__
        public |= {module, *(f"{module}.{name}" for name in names)}
    return public


def imported(program: str) -> set[str]:
    """The dotted names that ``program`` imports from our packages."""
    names = set()
    for node in ast.walk(ast.parse(program)):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
    return {name for name in names if name.split(".")[0] in PACKAGES}


def test_every_form_of_import_is_found():
    program = "import os, voters.do\ndef f():\n    from trex_paxos.core import a, b as c\nawait f()"
    assert imported(program) == {"voters.do", "trex_paxos.core.a", "trex_paxos.core.b"}


def test_every_public_name_exists():
    public = listed()
    assert {"trex_paxos.connect", "trex_paxos.dashboard.local.LocalCluster"} <= public
    for name in public:
        pkgutil.resolve_name(name)


@pytest.mark.parametrize("path", PAGES + PROGRAMS, ids=lambda path: str(path.relative_to(ROOT)))
def test_only_public_names_are_imported_or_mentioned(path):
    text = path.read_text()
    used = set(re.findall(r"\btrex_paxos(?:\.\w+)+", text))
    for program in [text] if path in PROGRAMS else blocks("python", path):
        used |= imported(program)
    assert used - listed() == set(), "list them in docs/api.md, or use public names"
