"""Pipes, devices and terminals mean the same to every command, and errors have their own codes."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

# ruff: noqa: ARG001 - asking for a fixture is having a cluster that runs
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.helpers.command import Ran, trex
from trex_paxos.cli import __main__ as cli
from trex_paxos.cli.common import BROKEN, CRASHED, REFUSED, USAGE
from trex_paxos.core.seed import decode_seed
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.dashboard.main import _recording
from trex_paxos.dashboard.recording import Recording

BIN = Path(sys.executable).parent
READERS = [
    ("config apply", REFUSED),
    ("config apply --dry-run", USAGE),
    ("config import --format etcd", REFUSED),
    ("config put k --file", REFUSED),
    ("txn", USAGE),
    ("snapshot verify", BROKEN),
    ("init new --seed", REFUSED),
    ("import --format conftool", REFUSED),
    ("config get k --config", REFUSED),
]


@pytest.fixture
def left():
    """A pipe whose reader has left."""
    reader, writer = os.pipe()
    os.close(reader)
    yield writer
    os.close(writer)


@pytest.mark.parametrize(("words", "code"), READERS)
def test_a_huge_file_is_refused_in_one_line(fake, tmp_path, monkeypatch, words, code):
    monkeypatch.chdir(tmp_path)
    Path("huge").touch()
    os.truncate("huge", 1 << 40)
    for name in ("huge", "-"):
        ran = Ran(*words.split(), name, stdin=bytes(5 << 20))
        assert (ran.code, ran.err.count("\n")) == (code, 1), ran.err
    assert "standard input" in ran.err


@pytest.mark.parametrize("words", ["init -", "cert issue x --role reader --out -", "sql 1 --dir -"])
def test_a_dash_is_no_folder(fake, tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    assert Ran(*words.split()).code == USAGE and not Path("-").exists()


def test_a_backup_and_a_seed_go_through_pipes(tmp_path, monkeypatch, left):
    monkeypatch.chdir(tmp_path)
    Path("link").symlink_to("/proc/self/fd/1")
    with LocalCluster(tmp_path / "cluster", voters=1) as cluster:
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        monkeypatch.setenv("TREX_DEADLINE", "60")
        cluster.start_voter(1)
        assert Ran("config", "put", "a", "b").code == 0
        for name in ("-", "link"):
            saved = trex("snapshot", "save", name, text=False)
            assert saved.returncode == 0 and b"cluster id" in saved.stderr, saved.stderr
            (found,) = Ran("snapshot", "verify", "-", "--json", stdin=saved.stdout).rows
            assert found["keys"] == 2  # with the ring's setting
        assert trex("snapshot", "save", "-", stdout=left).returncode == BROKEN
    salvage = [BIN / "trex-voter", "salvage", "--id", "1", "--out", "-"]
    salvaged = subprocess.run(salvage, capture_output=True, timeout=120, check=True)
    assert decode_seed("", salvaged.stdout).tail.voter == 1
    assert Path("link").is_symlink() and not Path("-").exists()


def test_a_recording_is_read_from_a_pipe(tmp_path):
    recorded = Path(__file__).parents[1] / "dashboard" / "recordings" / "quorum.trexrec.gz"
    with subprocess.Popen(["cat", recorded], stdout=subprocess.PIPE) as cat:
        (tmp_path / "link").symlink_to(f"/proc/self/fd/{cat.stdout.fileno()}")
        with _recording(tmp_path / "link") as copy:
            assert list(Recording(copy).frames()) == list(Recording(recorded).frames())


@pytest.mark.usefixtures("trex_cluster")
def test_an_exit_code_that_is_an_answer_means_nothing_else(tmp_path, monkeypatch, left):
    def txn(exists, *more, **how):
        asked = {"compare": [{"config": "a", "exists": exists}], "then": [{"list": {}}]}
        return trex("txn", "-", *more, input=json.dumps(asked), **how).returncode

    monkeypatch.setenv("TREX_DEADLINE", "60")
    assert txn(False, "--config", str(tmp_path / "none")) == USAGE
    assert txn(True, stdout=left) == 1
    assert txn(False, stdout=left, env={"COLUMNS": "30"}) == 0
    tried = trex("config", "apply", "-", "--dry-run", input="a = 1", stdout=left)
    assert tried.returncode == 1


def test_a_bug_has_an_exit_code_of_its_own(monkeypatch):
    monkeypatch.setattr(cli, "app", lambda **_: 1 / 0)
    monkeypatch.setattr(cli, "_prepare_output", lambda: None)
    monkeypatch.setattr(cli.gc, "freeze", lambda: None)
    monkeypatch.setattr(cli.gc, "set_threshold", lambda _: None)
    with pytest.raises(SystemExit) as ended:
        cli.main()
    assert ended.value.code == CRASHED


@pytest.mark.parametrize("program", ["trex", "trex-voter", "trex-listener", "trex-dash"])
def test_a_version_that_cannot_be_printed_is_one_line(program, tmp_path):
    (tmp_path / "file").touch()
    with (tmp_path / "file").open() as read_only:
        words = [BIN / program, "--version"]
        ran = subprocess.run(words, stdout=read_only, stderr=subprocess.PIPE, timeout=120)
    assert (ran.returncode, ran.stderr.count(b"\n")) == (BROKEN, 1), ran.stderr


def test_the_command_of_a_lock_gets_the_cluster_file(trex_cluster):
    folder = trex_cluster.config_path.parent.resolve()
    words = ("lock", "a", "--config", "cluster.toml", "--", "printenv", "TREX_CONFIG")
    ran = trex(*words, cwd=folder, env={"TREX_CONFIG": "other"})
    assert ran.stdout == f"{folder / 'cluster.toml'}\n", ran.stderr


@pytest.mark.parametrize("words", ["status --deadline 1", "doctor --seconds 1.2"])
def test_a_reader_that_left_does_not_make_a_stopped_cluster_healthy(tmp_path, left, words):
    with LocalCluster(tmp_path, voters=1) as cluster:
        command = [BIN / "trex", *words.split(), "--json", "--config", cluster.config_path]
        unbuffered = {**os.environ, "PYTHONUNBUFFERED": "1"}
        assert subprocess.run(command, stdout=left, env=unbuffered, timeout=120).returncode == 4
