"""Everything that the README, the docs and the examples import is listed as public in keys.md."""

from __future__ import annotations

import ast
import pkgutil
import re

import pytest

from tests.helpers.readme import README, blocks
from tests.tooling.manual.reference import (
    CONSTANT,
    INTERNAL,
    members,
    public,
    reference,
    titles,
    undescribed,
    undocumented,
)

ROOT = README.parent
PACKAGES = {"trex_paxos", "trex_core", "voters", "listeners", "dashboard"}
MANUAL = [page for page in ROOT.glob("docs/**/*.md") if page.parent.name != "internals"]
PAGES = [README, *sorted(MANUAL), *sorted(ROOT.glob("examples/**/*.md"))]
PROGRAMS = sorted(ROOT.glob("examples/**/*.py"))


def listed() -> set[str]:
    """The dotted names of the modules in the table "What is public", and of their public names."""
    modules = public()
    return {*modules, *(f"{module}.{name}" for module in modules for name in modules[module])}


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
    names = listed()
    assert {"trex_paxos.connect", "trex_paxos.dashboard.local.LocalCluster"} <= names
    for name in names:
        pkgutil.resolve_name(name)


def test_every_public_name_has_a_docstring():
    assert undocumented() == []


def test_the_reference_describes_each_returned_type():
    assert undescribed() == [], "add them to RETURNED in tests/tooling/manual/reference.py"


def test_the_reference_names_no_private_constant():
    names = set(re.findall(CONSTANT, reference())) - set(titles().values())
    variables = {name for name in names if name.startswith(("TREX_", "SSL_"))}
    assert names - variables == {"TASK_STATUS_IGNORED"}  # which is anyio's


def test_what_the_reference_leaves_out_exists():
    classes = {entry.name: {each.name for each in members(entry)} for entry in titles()}
    for name, left_out in INTERNAL.items():
        assert set(left_out.split()) <= classes[name]


def test_no_two_names_have_one_anchor():
    anchors = [title.lower().replace(".", "") for title in titles().values()]
    assert len(set(anchors)) == len(anchors)


@pytest.mark.parametrize("path", PAGES + PROGRAMS, ids=lambda path: str(path.relative_to(ROOT)))
def test_only_public_names_are_imported_or_mentioned(path):
    text = path.read_text()
    used = set(re.findall(r"\btrex_paxos(?:\.\w+)+", text))
    for program in [text] if path in PROGRAMS else blocks("python", path):
        used |= imported(program)
    assert used - listed() == set(), "list them in docs/keys.md, or use public names"
