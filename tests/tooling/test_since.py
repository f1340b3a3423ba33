"""What `just full --since` and `just mutants --since` choose, in a small repository."""

from __future__ import annotations

import runpy

import pytest

from tests.helpers.releases import ROOT, VERSIONS
from tests.mutants.changed import changed_mutants
from tests.simulate.catalogue import SIMULATORS
from tests.tooling import since, soak
from tests.tooling.changes import Changes
from tests.tooling.parts import PARTS, TABLE_OF_FORMATS, UNDER_ALL_PARTS
from tests.tooling.repository import Repository

LISTED = "tests/mutants/catalogue/some.py"
CATALOGUE = """
from tests.mutants.tree import one
MUTANTS = (
    one("of-voter", "a rule", "voters/code.py", "1", "2", "voters/test_a.py::test_a"),
    one("of-engine", "a rule", "src/trex_paxos/engine/code.py", "1", "2", "engine/test_a.py::test"),
)
"""
FILES = {
    "trex_core/code.py": '"""A docstring."""\nLIMIT = 1\n',
    "voters/code.py": "LIMIT = 1\n",
    "pyproject.toml": '[project]\ndependencies = ["anyio"]\n[tool.ruff]\nline-length = 100\n',
    TABLE_OF_FORMATS: "# Stored formats\n\n| journals | 1 |\n",
    "tests/deep.py": "",
    "tests/engine/helper.py": "import tests.deep\n",
    "tests/engine/test_a.py": "from tests.engine import helper\n",
    "tests/voters/test_a.py": "",
    "tests/agent/test_a.py": "",
    "tests/dashboard/test_a.py": "",
    LISTED: CATALOGUE,
}
UPGRADES = ["test-stories", *since.UPGRADES, "-k", list(VERSIONS)[-1]]
MUTANTS = ["mutants", "--since", "HEAD"]
JUSTFILE = """
test-stories *args:
    @echo test-stories >>calls; exit {code}
mutants *args:
    @echo mutants {{{{args}}}} >>calls
"""


@pytest.fixture
def repository(tmp_path):
    repository = Repository(tmp_path)
    for path, text in FILES.items():
        repository.write(path, text=text)
    repository.commit()
    return repository


def edit(repository, path, old="", new="LIMIT = 2\n"):
    repository.write(path, text=FILES.get(path, "").replace(old, new, 1))


def choice(repository, commit="HEAD"):
    return since.choose(Changes(commit, repository.root))


def mutants(repository, commit="HEAD"):
    listed = runpy.run_path(str(repository.root / LISTED))["MUTANTS"]
    return [each.name for each in changed_mutants(listed, Changes(commit, repository.root))]


def test_without_a_change_only_the_upgrades_run(repository):
    assert choice(repository).commands == [UPGRADES, MUTANTS]
    assert mutants(repository) == []


@pytest.mark.parametrize(
    "path",
    ["src/trex_paxos/agent/dns/port.py", "src/trex_paxos/agent/render/a.py"],
)
def test_a_part_brings_its_stories_and_simulators(repository, path):
    edit(repository, path)
    chosen = choice(repository)
    stories = ["test-stories", "tests/agent/test_a.py"]
    assert chosen.commands == [stories, UPGRADES, ["soak", "short", "members"], MUTANTS]
    assert f"The part 'agent', because {path} has changed." in chosen.reasons


def test_the_voters_bring_the_add_ons_also_from_where_a_file_has_moved(repository):
    repository.git("mv", "voters/code.py", "tests/dashboard/code.py")
    repository.commit()
    commands = choice(repository, "HEAD~").commands
    assert ["test-stories", "tests/voters/test_a.py"] in commands
    assert ["test-add-ons", "node", "partitions", "service", "etcd"] in commands
    assert mutants(repository, "HEAD~") == ["of-voter"]


@pytest.mark.parametrize(
    ("path", "old", "new", "reason"),
    [
        ("trex_core/code.py", "1", "2", "the core's code has changed"),
        ("voters/storage/new.py", "", "A = 1", "a format has changed"),
        (TABLE_OF_FORMATS, "| j", "| seeds | 1 |\n| j", "a format has changed"),
        ("pyproject.toml", "anyio", "anyio>=5", "a dependency has changed"),
        (".ci/constraints.txt", "", "anyio==5", "a dependency has changed"),
        ("new place/ä.py", "", "", "does not know new place/ä.py"),
        ("tests/voters/sample.bin", "", "", "does not know tests/voters/sample.bin"),
    ],
)
def test_what_selects_every_part(repository, path, old, new, reason):
    edit(repository, path, old, new)
    chosen = choice(repository)
    assert chosen.commands == [*since.EVERY_PART, MUTANTS]
    assert reason in chosen.reasons[0]


@pytest.mark.parametrize("old_path", ["docs/internals/formats.md", "docs/versions.md"])
def test_a_new_row_in_the_real_table_is_noticed_even_if_the_table_has_moved(repository, old_path):
    page = (ROOT / TABLE_OF_FORMATS).read_text()
    repository.git("rm", TABLE_OF_FORMATS)
    repository.write(old_path, text=page)
    repository.commit()
    repository.git("rm", old_path)
    new_page = page.replace("\n| seeds", "\n| a new file | 1 | |\n| seeds", 1)
    repository.write(TABLE_OF_FORMATS, text=new_page)
    repository.commit()
    chosen = choice(repository, "HEAD~")
    assert chosen.commands[:-1] == since.EVERY_PART
    assert f"Every part, because a format has changed ({TABLE_OF_FORMATS})." in chosen.reasons


def test_words_in_the_core_and_settings_of_checkers_select_no_part(repository):
    edit(repository, "trex_core/code.py", 'A docstring."""', 'A better one."""  # and why')
    edit(repository, "pyproject.toml", "100", "99")
    edit(repository, "importlinter.toml")
    edit(repository, TABLE_OF_FORMATS, "journals", "the journals")
    assert choice(repository).commands == [UPGRADES, MUTANTS]


@pytest.mark.parametrize(
    "path", ["tests/engine/test_a.py", "tests/deep.py", "tests/engine/conftest.py"]
)
def test_a_test_changes_with_what_it_uses(repository, path):
    edit(repository, path)
    stories = ["test-stories", "tests/engine/test_a.py"]
    assert choice(repository).commands == [stories, UPGRADES, MUTANTS]
    assert mutants(repository) == ["of-engine"]


def test_a_removed_test_is_not_run(repository):
    repository.git("rm", "tests/dashboard/test_a.py")
    assert choice(repository).commands == [UPGRADES, MUTANTS]


def test_a_new_or_edited_mutant_is_chosen_without_its_neighbours(repository):
    edit(repository, LISTED, '"2"', '"3"')
    assert mutants(repository) == ["of-voter"]
    edit(repository, LISTED, "= (", '= (one("new", "a rule", "a.py", "1", "2", "test_b.py::test"),')
    assert mutants(repository) == ["new"]
    edit(repository, "tests/mutants/judge.py")
    assert mutants(repository) == ["new", "of-voter", "of-engine"]


def test_a_list_of_mutants_changes_with_a_file_that_it_imports(repository):
    edit(repository, LISTED, new="import tests.helpers.waiting")
    repository.commit()
    edit(repository, "tests/helpers/waiting.py")
    assert mutants(repository) == ["of-voter", "of-engine"]


@pytest.mark.parametrize(("code", "has_failed"), [(0, False), (1, True), (5, False)])
def test_the_run_goes_on_after_a_failure(repository, capsys, code, has_failed):
    repository.write("justfile", text=JUSTFILE.format(code=code))  # 5: the files have no story
    repository.commit()
    assert since.main(["HEAD", "--list"], repository.root) == 0
    assert since.main(["HEAD"], repository.root) == has_failed
    assert (repository.root / "calls").read_text() == "test-stories\nmutants --since HEAD\n"
    assert ("FAILED just test-stories" in capsys.readouterr().out) == has_failed


def test_an_unknown_commit_is_an_error(repository, capsys):
    with pytest.raises(SystemExit, match="2"):
        since.main(["v9"], repository.root)
    assert "git cannot tell what has changed since v9" in capsys.readouterr().err


def test_the_parts_name_only_what_exists():
    tests = [file.relative_to(ROOT).as_posix() for file in ROOT.glob("tests/**/test_*.py")]
    stories = {each for part in PARTS.values() for each in since.in_tests(part.stories)}
    for pattern in (*stories, *since.UPGRADES):
        assert any(since.matches(path, [pattern]) for path in tests), pattern
    for pattern in (each for patterns in UNDER_ALL_PARTS.values() for each in patterns):
        assert any(ROOT.glob(pattern)) or any(ROOT.glob(f"src/{pattern}")), pattern
    named = {name for part in PARTS.values() for name in part.soak}
    short = {name for name, part in soak.PARTS.items() if part.short is not None}
    assert set(SIMULATORS) <= named <= short


def test_every_part_is_all_that_the_full_run_adds_to_the_gate():
    script = (ROOT / ".ci/run").read_text()
    parts = script.partition('full=("${gate[@]}" ')[2].partition(")")[0].split()
    recipes = [script.partition(f'[{part}]=".venv/bin/just ')[2].split('"')[0] for part in parts]
    assert [command[0] for command in since.EVERY_PART] == [*recipes, "soak"]
