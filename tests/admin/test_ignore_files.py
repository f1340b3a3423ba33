"""No command leaves a private key where git or the build of an image would take it."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.helpers.command import ROOT, TREX, Ran
from trex_paxos.admin import cluster_init
from trex_paxos.admin.authority import protect_keys
from trex_paxos.admin.ignore_rules import admitting
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is missing")
KEY_FILES = {"ca.key", "node.key", "keys.toml", "tls-combined.pem"}
CONFIG = "--config=ops/c/cluster.toml"
ISSUE = "cert", "issue", "web", "--role=listener", CONFIG


def git(*words: str) -> list[str]:
    done = subprocess.run(["git", *words], capture_output=True, text=True, check=True)
    return done.stdout.splitlines()


def trex(*words: str) -> str:
    ran = Ran(*words)
    assert ran.code == 0, ran.err
    return ran.err


def for_git() -> set[str]:
    """The files that `git add .` takes."""
    return set(git("ls-files", "--others", "--exclude-standard"))


def for_image(ignore_file: str = ".dockerignore") -> set[str]:
    """The files of a build context here. Rules that begin with a slash mean the same to git."""
    return set(git("ls-files", "--others", f"--exclude-from={ignore_file}"))


def keys(files: set[str]) -> set[str]:
    return {each for each in files if Path(each).name in KEY_FILES}


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    git("init", "-q")
    Path("Dockerfile").write_text("COPY . /app\n")


@pytest.fixture
def cluster():
    assert "to keep the private keys out of container images" in trex("init", "ops/c", "--voters=1")


@pytest.mark.usefixtures("cluster")
def test_init_protects_its_keys_and_a_copy_of_a_folder_stays_out_of_git():
    for taken in (for_git(), for_image()):
        assert not keys(taken) and "ops/c/cluster.toml" in taken
    shutil.copytree("ops/c/credentials/admin", "copy")
    shutil.copytree("ops/c/authority", "offline")
    assert not keys(for_git())


def test_the_cluster_of_dev_and_demo_is_protected(tmp_path):
    with LocalCluster(tmp_path / "dev", 1):
        assert not keys(for_git() | for_image())


def test_the_folder_of_a_cluster_is_protected_before_it_becomes_a_build_context():
    Path("Dockerfile").unlink()
    trex("init", ".", "--voters=1")
    assert not keys(for_image())


def test_keys_are_ignored_while_init_still_writes(monkeypatch):
    seen = []
    monkeypatch.setattr(cluster_init, "move_whole", lambda *_: seen.append(keys(for_git())))
    cluster_init.init_cluster(Path("c"), 1, (), None, "test")
    assert seen and not any(seen)


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(
    "words", [ISSUE, ("cert", "renew", "admin", CONFIG), ("keys", "rotate", CONFIG)]
)
def test_a_command_protects_all_keys_of_an_earlier_version(words):
    for file in list(Path().rglob(".*ignore")):
        file.unlink()
    for name in ("tls-combined.pem", "credentials/admin/tls-combined.pem", "credentials/README.md"):
        Path("ops/c", name).touch()
    assert len(keys(for_git())) == 10
    trex(*words)
    assert not keys(for_git() | for_image())
    assert "ops/c/credentials/README.md" in for_git()


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("out", [".", "app", "app/[new] *"])
def test_an_output_folder_hides_only_the_keys(out):
    own = {"app/main.py", "app/sub/keys.toml"}
    Path("app/sub").mkdir(parents=True)
    for name in own:
        Path(name).touch()
    preferred = ".containerignore", "Dockerfile.prod.dockerignore"
    for name in preferred:
        Path(name).touch()
    trex(*ISSUE, f"--out={out}")
    for taken in (for_git(), for_image(), *map(for_image, preferred)):
        assert own <= taken and keys(taken) == {"app/sub/keys.toml"}


def test_the_rules_of_the_user_stay_and_nothing_is_added_twice():
    own = b"caf\xe9\r\n!credentials/\n*.log"
    files = [Path(".gitignore"), Path(".dockerignore")]
    for file in files:
        file.write_bytes(own)
    trex("init", ".", "--voters=1")
    after = [file.read_bytes() for file in files]
    assert all(each.startswith(own + b"\n") and b"\n/credentials\n" not in each for each in after)
    assert "Added" not in trex("cert", "renew", "--all", "--config=cluster.toml")
    assert [file.read_bytes() for file in files] == after


def test_the_readmes_cluster_does_not_change_the_clone():
    shutil.copy(ROOT / ".dockerignore", ".")
    trex("init", "tutorial", "--voters=1")
    assert Path(".dockerignore").read_bytes() == (ROOT / ".dockerignore").read_bytes()


@pytest.mark.usefixtures("cluster")
def test_a_link_is_not_written_through_and_the_advice_works():
    Path("app").mkdir()
    Path("shared").touch()
    (file := Path("app/.gitignore")).symlink_to("../shared")
    advice = trex(*ISSUE, "--out=app").partition("with these lines: ")[2].splitlines()[0]
    assert keys(for_git()) and not Path("shared").read_text()
    file.unlink()
    file.write_text("\n".join(advice.split()))
    assert not keys(for_git())


def test_the_first_block_of_the_page_on_kubernetes_leaves_no_key_to_git():
    block = (ROOT / "docs/kubernetes.md").read_text().partition("```sh\n")[2].partition("```")[0]
    path = f"{TREX.parent}:{os.environ['PATH']}"
    subprocess.run(["bash", "-ec", block], env=os.environ | {"PATH": path}, check=True)
    taken = for_git()
    assert "k8s/cluster.toml" in taken
    assert not [each for each in taken if b"PRIVATE KEY" in Path(each).read_bytes()]


HEADING = "# Private keys of TRex"
AUTHORITY, CREDENTIALS = "/ops/c/authority", "/ops/c/credentials"
NARROW = "!ops/c/credentials/listener"


def protected(*lines: str, base: str = "ops/c") -> list[str]:
    """The rules that a .dockerignore with ``lines`` has after a command has written keys."""
    for key in (Path(base, "authority/ca.key"), Path(base, "credentials/admin/node.key")):
        key.parent.mkdir(parents=True, exist_ok=True)
        key.touch()
    file = Path(".dockerignore")
    if lines:
        file.write_text("\n".join(lines))
    protect_keys(Path(base))
    text = file.read_text()
    protect_keys(Path(base))
    assert file.read_text() == text
    return [line for line in text.splitlines() if line not in ("", HEADING)]


@pytest.mark.parametrize(
    "negation",
    [
        NARROW,
        " ! ./ops//c/credentials/listener/ ",
        "!/ops/c/credentials/listener/node.key",
        "!**/credentials/listener",
        "!*/[^x]/cred*/web-*",
    ],
)
def test_a_rule_goes_before_the_first_negation_below_it(negation, capsys):
    second = "!ops/c/credentials/web"
    after = protected("*", "!ops", negation, second)
    assert after == ["*", "!ops", CREDENTIALS, negation, second, AUTHORITY]
    assert "Warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    "negation", ["!ops", "!ops/c/**", "!ops/c/*/*", "!**/*.toml", "!ops/c/credentials2/a", "!"]
)
def test_a_rule_goes_after_any_other_negation(negation):
    assert protected(negation) == [negation, AUTHORITY, CREDENTIALS]


def test_the_rule_of_0_9_0_is_moved_unless_that_lets_the_admins_key_in():
    assert protected(NARROW, HEADING, AUTHORITY, CREDENTIALS) == [CREDENTIALS, NARROW, AUTHORITY]
    assert protected(NARROW, "!ops", HEADING, AUTHORITY, CREDENTIALS)[-1] == CREDENTIALS
    of_the_user = [NARROW, AUTHORITY, CREDENTIALS]
    assert protected(*of_the_user) == of_the_user


@pytest.mark.parametrize("wide", [f"!{CREDENTIALS}", "!ops", "!ops/c/credentials/*"])
def test_a_negation_that_lets_the_admins_key_in_is_reported(wide, capsys):
    protected(CREDENTIALS, NARROW, wide)
    assert f"admin/node.key, because of the line {wide!r}" in capsys.readouterr().err


def test_the_rule_and_its_exception_are_repeated_after_a_wide_negation():
    assert protected(NARROW, "!ops") == [
        CREDENTIALS,
        NARROW,
        "!ops",
        AUTHORITY,
        CREDENTIALS,
        NARROW,
    ]


def test_a_later_negation_lets_no_other_holders_key_in():
    Path(".dockerignore").write_text("!ops/c/credentials/listener\n!**/*.toml\n!**/*.key\n")
    assert "Warning" not in trex("init", "ops/c", "--voters=1")
    lines = Path(".dockerignore").read_text().splitlines()
    found = [*Path("ops").rglob("*.key"), *Path("ops").rglob("keys.toml")]
    assert {key.parent.name for key in found if admitting(lines, key)} == {"listener"}


def test_a_negation_of_all_voters_is_reported():
    Path(".dockerignore").write_text("!ops/c/credentials/voter-*\n")
    said = trex("init", "ops/c", "--voters=1")
    assert "images get ops/c/credentials/voter-1/" in said and "out of container images" not in said


def test_an_insertion_keeps_the_users_bytes_and_mode():
    file, mark, own = Path(".dockerignore"), b"\xef\xbb\xbf", NARROW.encode() + b"\r\n*.log\r\n"
    file.write_bytes(mark + own)
    file.chmod(0o640)
    protected()
    assert file.read_bytes().startswith(mark + f"{HEADING}\n{CREDENTIALS}\n".encode() + own)
    assert file.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    "sign",
    [
        *("api.Dockerfile", "dockerfile", "web.containerfile", "docker/Dockerfile"),
        *("compose.yaml", "docker-compose.prod.yml", "docker-bake.hcl"),
    ],
)
def test_the_usual_names_make_a_context(sign):
    Path("docker").mkdir()
    Path("Dockerfile").rename(sign)
    assert protected() == [AUTHORITY, CREDENTIALS]


def test_the_own_ignore_file_of_a_dockerfile_in_a_subfolder_gets_the_rules():
    Path("docker").mkdir()
    Path("docker/Dockerfile.dockerignore").touch()
    protected()
    assert not keys(for_image("docker/Dockerfile.dockerignore"))


def test_a_rule_has_no_sign_of_a_regular_expression():
    assert protected(base="my dir+(1)[a]")[0] == "/my dir??1??a?/authority"
    assert protected("!/c++/credentials", base="c++") == ["!/c++/credentials", "/c??/authority"]


@pytest.mark.parametrize("make", [Path.mkdir, Path.touch], ids=["clone", "worktree"])
def test_the_search_ends_at_a_repositorys_root(make):
    Path("ops").mkdir()
    Path("ops/Dockerfile").touch()
    make(Path("ops/.git"))
    assert protected("own") == ["own"]
    assert "/c/authority" in Path("ops/.dockerignore").read_text()


@pytest.mark.parametrize("path", ["ops", "deploy/my ops"])
def test_the_search_goes_on_above_a_submodule(path):
    git("init", "-q", path)
    git("-C", path, "-c", "user.name=a", "-c", "user.email=a@b", "commit", "--allow-empty", "-mx")
    git("submodule", "add", "-q", f"./{path}", path)
    rules = protected("own", base=f"{path}/c")
    assert rules == ["own", f"/{path}/c/authority", f"/{path}/c/credentials"]


def test_the_search_ends_at_a_repository_that_is_none_of_the_submodules():
    Path(".gitmodules").write_text('[submodule "ops"]\n\tpath = other/ops\n')
    git("init", "-q", "ops")
    assert protected("own") == ["own"]


@pytest.mark.parametrize("wide", ["!**.key", "!**node.key", "!ops/**.key", "!ops**", "!**admin"])
def test_two_stars_inside_a_name_admit_keys_in_all_folders(wide, capsys):
    protected(AUTHORITY, CREDENTIALS, wide)
    assert f"because of the line {wide!r}" in capsys.readouterr().err


def test_two_stars_inside_a_name_let_no_key_in_after_an_exception():
    Path(".dockerignore").write_text(f"{NARROW}\n!**.toml\n!**.md\n")
    assert "Warning" not in trex("init", "ops/c", "--voters=1")
    assert Path(".dockerignore").read_text().splitlines()[-2:] == [CREDENTIALS, NARROW]


def test_two_stars_inside_a_name_are_not_trusted_to_exclude_a_key(capsys):
    protected(AUTHORITY, CREDENTIALS, "!ops", "ops/**.key")
    assert "because of the line '!ops'" in capsys.readouterr().err
