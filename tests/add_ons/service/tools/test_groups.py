"""``trex status``, ``doctor``, ``upgrade`` and ``snapshot save`` for all groups; a move's bar."""

from __future__ import annotations

import json
import re
import shutil

import pytest

from tests.add_ons.service.tools.test_shards import (  # noqa: F401 - fixtures
    ANN,
    Tills,
    named,
    pair,
    patient,
    step,
    trex,
)
from tests.cli.test_terminal import on_terminal
from trex_paxos.admin.authority import read_authority
from trex_paxos.cli.commands import snapshots
from trex_paxos.core.access import Grant
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.service.cli.backups import SETS_MAX
from trex_paxos.testing import open_cluster_blocking

# ruff: noqa: F811 - the fixtures


class NewerTills(Tills):
    level_known = 2


@pytest.fixture(autouse=True)
def no_default_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("TREX_CONFIG", raising=False)


def groups_in(said):
    return list(dict.fromkeys(row.get("group") for row in said.rows))


def files(*groups):
    return [str(group.config_path) for group in groups]


def test_each_command_covers_every_group(pair):
    for words in ("status",), ("upgrade",), ("upgrade", "status"), ("upgrade", "raise"):
        said = trex(*words, "--json")
        assert (said.code, said.err, groups_in(said)) == (0, "", files(*pair)), words
    assert re.findall("== (.*) ==", trex("status").out) == files(*pair)
    found = trex("doctor", "--seconds", 1.2, "--json").rows
    assert [row["group"] for row in found if row["check"] == "verdict"] == files(*pair)
    assert all(row["group"] in row["words"] for row in found if row["check"] == "cluster file")
    watch = "status", "--watch", "--count", 2, "--interval", 0.05
    assert [len(json.loads(line)) for line in trex(*watch, "--json").out.splitlines()] == [2, 2]
    assert trex(*watch).out.count("Writes succeed") == 4


def test_a_script_that_names_one_cluster_gets_only_that(pair, tmp_path, monkeypatch):
    a, b = pair
    assert groups_in(trex("status", "--config", b.config_path, "--json")) == [None]
    assert groups_in(trex("--config", b.config_path, "upgrade", "--json")) == [None]
    with monkeypatch.context() as patch:
        patch.setenv("TREX_CONFIG", str(b.config_path))
        (saved,) = trex("snapshot", "save", "one", "--json").rows
        assert saved["cluster_id"] == read_cluster(b.config_path)[0].cluster_id_bytes.hex()
        assert (tmp_path / "one").is_file() and trex("snapshot", "save", tmp_path).code == 2
        assert groups_in(trex("status", *named(a), "--json")) == files(a)
    monkeypatch.chdir(b.config_path.parent)
    assert groups_in(trex("status", "--json")) == [None]


def test_a_group_that_fails_hides_no_other_and_decides_the_exit_code(pair, tmp_path):
    a, b = pair
    wrong = "--credentials", tmp_path / "absent", "--credentials", b.credentials()
    said = trex("status", *wrong, "--json")
    assert said.code == 1 and "absent" in said.rows[0]["error"] and said.rows[1]["writes"]
    assert said.err.startswith(f"trex: {a.config_path}: ")
    b.stop(1)
    said = trex("status", *named(b, a), "--deadline", 3, "--json")
    assert (said.code, [row["group"] for row in said.rows if row["writes"]]) == (4, files(a))
    assert said.err == f"trex: Problems in 1 of 2 groups: {b.config_path}\n"
    assert trex("status", *wrong, "--deadline", 0.1).code == 4
    # The first backup waits for new processes, which a short deadline may not allow.
    assert trex("snapshot", "save", "first", "--config", a.config_path).code == 0
    said = trex("snapshot", "save", "set", *named(b, a), "--deadline", 8, "--json")
    assert said.code == 4 and "lacks their backups" in said.err and "error" in said.rows[0]
    assert "error" not in said.rows[1], said.err
    assert [str(each) for each in tmp_path.glob("set/*")] == [f"{tmp_path}/{said.rows[1]['file']}"]


def test_each_group_has_its_own_credentials(pair, tmp_path, monkeypatch):
    for at, group in enumerate(pair):
        shutil.move(group.credentials(), tmp_path / str(at))
    assert trex("status").code == trex("upgrade").code == 0, "with those of the voters"
    assert trex("snapshot", "save", "refused").code == 1
    monkeypatch.setenv("TREX_CREDENTIALS", "0:1")
    assert trex("upgrade").code == trex("snapshot", "save", "set").code == 0
    monkeypatch.setenv("TREX_CREDENTIALS", "0")
    assert "2 groups, and credentials for 1" in trex("status").err


@pytest.mark.compatibility
def test_no_group_is_raised_until_all_are_ready(tmp_path):
    def levels(*groups):
        rows = trex("upgrade", *named(*groups), "--json").rows
        return [row["service_level"] for row in rows if row["kind"] == "cluster"]

    with (
        open_cluster_blocking(service=NewerTills, level=1) as a,
        open_cluster_blocking(service=NewerTills, level=1) as b,
        open_cluster_blocking(service=Tills) as old,
    ):
        config, base = read_cluster(b.config_path)
        read_authority(base, config).issue(Grant("eye", "reader"), tmp_path / "eye")
        for text, *words in (
            ("would differ", *named(a, old)),
            ("role reader", *named(a, b), "--credentials", a.credentials(), "--credentials", "eye"),
            ("start or upgrade voter 1", 99, *named(a, b)),
        ):
            said = trex("upgrade", "raise", *words)
            assert said.code == 1 and text in said.err and "No group was raised" in said.err
            assert levels(a, b) == [1, 1]
        assert trex("upgrade", *named(a, b), "raise").code == 0
        assert levels(a, b) == [2, 2]


@pytest.mark.compatibility
def test_a_set_of_backups_is_whole_or_reported_and_replaces_nothing(pair, tmp_path):
    said = trex("snapshot", "save", "set", "--json")
    ids = [trex("snapshot", "verify", row["file"], "--json").rows[0] for row in said.rows]
    assert said.code == 0 and [row["cluster_id"] for row in ids] == [
        read_cluster(each.config_path)[0].cluster_id_bytes.hex() for each in pair
    ]
    before = {each: each.read_bytes() for each in tmp_path.glob("set/*")}
    for code, text, *words in (
        (1, "not empty", "set"),
        (3, "cannot be made", said.rows[0]["file"]),
        (2, "with --config instead", "-"),
        (1, "may lack buckets", "half", *named(pair[0])),
    ):
        refused = trex("snapshot", "save", *words)
        assert refused.code == code and text in refused.err, refused
    assert {each: each.read_bytes() for each in tmp_path.glob("set/*")} == before


@pytest.mark.parametrize("moves", [1, SETS_MAX])
@pytest.mark.compatibility
def test_backups_are_taken_again_if_a_bucket_moves(pair, tmp_path, monkeypatch, moves):
    """The bucket goes to the group that was just saved, so neither backup would have it."""
    a, b = pair
    save, buckets, saved = snapshots._save, [ANN ^ at for at in range(moves)], []

    def save_and_move(call, *rest):
        save(call, *rest)
        saved.append(call.config)
        if call.config == b.config_path and buckets:
            step(a, "freeze", bucket := buckets.pop(), b)
            step(b, "install", bucket)
            step(a, "drop", bucket)

    monkeypatch.setattr(snapshots, "_save", save_and_move)
    said = trex("snapshot", "save", "set", *named(b, a), "--json")
    kept = list(tmp_path.glob("set/*"))
    if moves == 1:
        assert (said.code, len(saved), len(kept), len(said.rows)) == (0, 4, 2, 2)
    else:
        assert (said.code, kept) == (4, []) and "Nothing was saved" in said.err


def test_a_terminal_gets_a_bar_and_a_pipe_few_lines(pair, monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "60")
    drawn = on_terminal("shards", "drain", str(pair[1].config_path)).partition("\n")[0].split("\r")
    assert any(each.startswith("[##########..........] 64/128: ") for each in drawn)
    assert all(len(each.removesuffix("\x1b[K")) < 60 for each in drawn[:-1])
    monkeypatch.setattr("trex_paxos.service.cli.shard_views.LINE_S", 3600)
    piped = trex("shards", "balance", "--json")
    assert re.findall(r"^(\d+)/128: bucket", piped.err, re.MULTILINE) == [
        "1",
        "32",
        "64",
        "96",
        "128",
    ]
    assert [row["changed"] for row in piped.rows] == [128, 128]
