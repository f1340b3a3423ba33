"""An install is whole, also from sources without symbolic links, as in a ZIP file."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import tarfile
import zipfile
from pathlib import Path

import pytest

from tests.helpers.product import FOLDERS, LINKS, ROOT
from trex_paxos.cli.commands.deploy_files import MODES


@pytest.fixture
def with_links(tmp_path):
    source = tmp_path / "source"
    leftovers = shutil.ignore_patterns("__pycache__", "*.egg-info")
    for folder in (*FOLDERS, "deploy"):
        shutil.copytree(ROOT / folder, source / folder, symlinks=True, ignore=leftovers)
    for name in ("pyproject.toml", "setup.py", "MANIFEST.in", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    return source


@pytest.fixture
def without_links(with_links):
    """Each link is a file that holds its target, as git and pip leave it."""
    for part, folder in LINKS.items():
        link = with_links / "src" / "trex_paxos" / part
        link.unlink()
        link.write_text(f"../../{folder}")
    return with_links


def built(kind: str, source: Path) -> Path:
    """Call the build backend as pip does, and return the file that it made."""
    program = f"from setuptools import build_meta; build_meta.build_{kind}('made')"
    ran = subprocess.run([sys.executable, "-c", program], cwd=source, capture_output=True)
    if ran.returncode:
        raise ChildProcessError(ran.stderr.decode())
    (made,) = (source / "made").iterdir()
    return made


def missing_in(wheel: Path) -> set[str]:
    folders = {f"trex_paxos/{part}": ROOT / folder for part, folder in LINKS.items()}
    wanted = {
        str(Path(name, path.relative_to(folder)))
        for name, folder in {"": ROOT / "src", **folders}.items()
        for pattern in ("*.py", "*.tcss")
        for path in folder.rglob(pattern)
    }
    wanted |= {f"trex_paxos/deploy/{name}" for name in MODES}
    with zipfile.ZipFile(wheel) as archive:
        return {*wanted, "trex_paxos/py.typed"} - set(archive.namelist())


def test_a_wheel_is_whole_without_links(without_links):
    assert missing_in(built("wheel", without_links)) == set()


def test_a_wheel_has_no_module_of_an_earlier_build(with_links):
    left = with_links / "build/lib/trex_paxos/voters/client/api.py"
    left.parent.mkdir(parents=True)
    left.touch()
    with zipfile.ZipFile(built("wheel", with_links)) as archive:
        assert "trex_paxos/voters/client/api.py" not in archive.namelist()
    assert not left.exists(), "the build has used another folder"


def test_a_source_archive_is_whole_without_links(without_links, tmp_path):
    with tarfile.open(built("sdist", without_links)) as archive:
        archive.extractall(tmp_path / "unpacked")
    (unpacked,) = (tmp_path / "unpacked").iterdir()
    assert missing_in(built("wheel", unpacked)) == set()


def test_a_source_archive_has_the_changelog_and_no_tests(with_links):
    shutil.copy(ROOT / "CHANGELOG.md", with_links)
    (with_links / "tests").mkdir()
    shutil.copy(__file__, with_links / "tests")
    with tarfile.open(built("sdist", with_links)) as archive:
        top = {name.split("/")[1] for name in archive.getnames() if "/" in name}
    assert "CHANGELOG.md" in top and "tests" not in top


def test_no_package_carries_keys_that_were_made_in_the_clone(with_links):
    names = "cluster/seed", "a/b/authority/x", "credentials/x", "a/keys.toml", "a.key", "a/b.pem"
    for name in names:
        (with_links / "deploy" / name).parent.mkdir(parents=True, exist_ok=True)
        (with_links / "deploy" / name).write_text("private")
    with tarfile.open(built("sdist", with_links)) as archive:
        packed = archive.getnames()
    shutil.rmtree(with_links / "made")
    with zipfile.ZipFile(built("wheel", with_links)) as archive:
        packed += archive.namelist()
    assert [name for name in packed if name.endswith(names)] == []
    assert sum(name.endswith("deploy/compose.yaml") for name in packed) == 2


def test_an_editable_install_works_without_links(without_links, tmp_path):
    with zipfile.ZipFile(built("editable", without_links)) as archive:
        archive.extractall(tmp_path / "site")
    # With -S, Python sees the dependencies but not the TRex that runs this test.
    program = f"""
import site, sys
site.addsitedir({str(tmp_path / "site")!r})
sys.path.append({sysconfig.get_path("purelib")!r})
import trex_paxos.core.levels, trex_paxos.health.fmt, trex_paxos.listeners, trex_paxos.voters
assert trex_paxos.voters.connect is trex_paxos.connect
print(trex_paxos.core.levels.__file__)
from trex_paxos.cli.commands.deploy_files import Path, deploy_files
deploy_files(Path({str(tmp_path / "written")!r}))
"""
    ran = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True
    )
    assert ran.returncode == 0, ran.stderr
    assert Path(ran.stdout.splitlines()[0]).samefile(without_links / "trex_core" / "levels.py")
    for name in MODES:
        written = tmp_path / "written" / Path(name).name
        assert written.read_bytes() == (ROOT / "deploy" / name).read_bytes()


def test_a_build_without_one_of_the_folders_fails(with_links):
    shutil.rmtree(with_links / "voters")
    with pytest.raises(ChildProcessError, match="its folder voters/ is missing"):
        built("wheel", with_links)
