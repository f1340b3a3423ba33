"""Which add-ons' stories the full run chooses, in a small repository with a release."""

from __future__ import annotations

import shutil

import pytest

from tests.tooling import add_ons
from tests.tooling.add_ons import NAMES
from tests.tooling.repository import Repository

RELEASE = "release"
STORIES = """
import pytest

@pytest.mark.add_on
def test_story():
    with open("ran", "a") as ran:
        print({name!r}, file=ran)
    assert {passes}

def test_of_another_part():
    assert False
"""


@pytest.fixture
def repository(tmp_path):
    repository = Repository(tmp_path)
    for name in NAMES:
        repository.write(f"add_ons/{name}/code.py", f"tests/add_ons/{name}/code.py")
    repository.write("trex_core/code.py", "voters/code.py", "listeners/code.py")
    repository.commit()
    repository.git("branch", RELEASE)
    return repository


def chosen(repository, release=RELEASE):
    return tuple(name for name in NAMES if add_ons.reason_to_run(name, release, repository.root))


def test_the_folders_that_decide_exist():
    folders = {folder for name in NAMES for folder in add_ons.folders_at_risk(name)}
    assert {folder for folder in folders if not (add_ons.ROOT / folder).is_dir()} == set()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("add_ons/etcd/code.py", ("etcd",)),
        ("tests/add_ons/node/code.py", ("node",)),
        ("tests/add_ons/service/new/code.py", ("service",)),
        ("trex_core/code.py", NAMES),
        ("voters/code.py", NAMES),
        ("voters/code.pyc", ()),
        ("listeners/code.py", ()),
    ],
)
def test_a_change_chooses_the_add_ons_that_it_concerns(repository, path, expected):
    repository.write(path, "docs/page.md", text="changed")
    assert chosen(repository) == expected
    repository.commit()
    assert chosen(repository) == expected


def test_all_are_chosen_if_git_cannot_tell(repository, monkeypatch):
    assert chosen(repository) == ()
    assert chosen(repository, release="0123abc") == NAMES  # as in a shallow clone
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(repository.root))
        assert chosen(repository) == NAMES
    shutil.rmtree(repository.root / ".git")
    assert chosen(repository) == NAMES


def test_a_named_add_on_runs_although_nothing_has_changed(repository):
    repository.write("tests/add_ons/etcd/test_a.py", text=STORIES.format(name="etcd", passes=True))
    repository.write("tests/add_ons/etcd/without_stories/test_b.py")
    repository.commit()
    assert add_ons.main(["etcd"], "HEAD", repository.root) == 0
    assert (repository.root / "ran").read_text().split() == ["etcd"]


def test_a_run_goes_on_after_a_failure_and_says_what_it_skips(repository, capsys):
    for folder, passes in (("node", False), ("node/tools", True), ("etcd", True)):
        text = STORIES.format(name=folder, passes=passes)
        repository.write(f"tests/add_ons/{folder}/test_a.py", text=text)
    assert add_ons.main([], RELEASE, repository.root) == 1
    assert (repository.root / "ran").read_text().split() == ["node", "node/tools", "etcd"]
    node, partitions, service, _ = capsys.readouterr().out.splitlines()
    assert "because tests/add_ons/node/test_a.py has changed" in node
    assert partitions.startswith("SKIPPED the stories of tests/add_ons/partitions: nothing in")
    assert service.endswith("just test-add-ons service")
