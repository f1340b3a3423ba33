"""What a writer with ``--prefix`` may read, when its name is new and when it is not."""

import pytest

from tests.helpers.command import Ran
from tests.helpers.company import Issued
from tests.helpers.waiting import SOON_S
from trex_paxos.admin.cluster_init import init_cluster

WRITER = ("--role", "writer", "--json")
HISTORIES = [
    [("--prefix a/", "a/"), ("--prefix a/", "a/"), ("--prefix b/", "b/")],
    [("--prefix a/ --read-all", ""), ("--prefix a/", ""), ("--prefix a/ --read-prefix a/", "a/")],
    [("--prefix a/ --read-prefix x/", "x/"), ("--prefix b/", "x/"), ("--prefix b/ --read-all", "")],
]
"""Successive options for one name, each with the read prefix that results ("": no limit)."""


@pytest.fixture
def offline(tmp_path, monkeypatch):
    path, _ = init_cluster(tmp_path / "new", 1, [], None, "new")
    monkeypatch.setenv("TREX_CONFIG", str(path))
    return path.parent


def issue(options, *more):
    return Ran("cert", "issue", "app", *WRITER, *options.split(), *more)


@pytest.mark.usefixtures("offline")
@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_certificate(history, is_elsewhere, tmp_path):
    for number, (options, reads) in enumerate(history):
        out = ["--out", str(tmp_path / str(number))] if is_elsewhere else []
        assert (issue(options, *out).rows[0]["read prefixes"] or "") == reads


@pytest.mark.parametrize("history", HISTORIES)
def test_a_user(history, tmp_path):
    add = ("user", "add", "app", "--users", str(tmp_path / "users.json"), *WRITER)
    for options, reads in history:
        assert "".join(Ran(*add, *options.split()).rows[0]["read_prefixes"]) == reads


@pytest.mark.usefixtures("trex_cluster")
def test_a_trust_rule(tmp_path):
    ca = str(Issued("company").write(tmp_path / "company.pem"))
    for number, history in enumerate(HISTORIES):
        trust = ("cert", "trust", f"r{number}", "--ca", ca, "--match", f"h{number}.example.com")
        for options, reads in history:
            (row,) = Ran(*trust, *WRITER, *options.split(), "--deadline", str(SOON_S)).rows
            assert (row["read_prefixes"] or "") == reads


def test_a_follower_reads_all_and_a_corrupt_record_stops_nothing(offline):
    (offline / "authority" / "issued" / "corrupt.pem").write_text("x")
    assert issue("--prefix a/ --read-all --read-prefix b/").code == 2
    assert issue("--prefix a/").rows[0]["read prefixes"] == "a/"
    refused = issue("--prefix a/ --follow")
    assert refused.code == 1 and "--read-all" in refused.err
    assert issue("--prefix a/ --follow --read-all").rows[0]["read prefixes"] is None


def test_the_voters_refuse_a_list_outside_the_prefix(trex_cluster):
    client = trex_cluster.client(deadline_s=SOON_S)
    for key in ("a/key", "secret/key"):
        client.put(key, "1")
    assert issue("--prefix a/").code == 0
    own = ("--credentials", str(trex_cluster.credentials("app")), "--deadline", str(SOON_S))
    assert [row["key"] for row in Ran("config", "list", "--json", *own).rows] == ["a/key"]
    for words in ("config list secret/", "config export --prefix secret/", "locks secret/"):
        ran = Ran(*words.split(), *own)
        assert (ran.code, ran.out) == (1, "") and "may only read" in ran.err


@pytest.mark.usefixtures("trex_cluster")
@pytest.mark.parametrize("kind", ["certificate", "user", "rule"])
def test_a_new_name_needs_force_for_a_prefix_without_a_separator(kind, tmp_path):
    ca = str(Issued("company").write(tmp_path / "company.pem"))
    command = {
        "certificate": ("cert", "issue"),
        "user": ("user", "add", "--users", str(tmp_path / "users.json")),
        "rule": ("cert", "trust", "--ca", ca, "--match", "a", "--deadline", str(SOON_S)),
    }[kind]

    def grant(name, options):
        return Ran(*command, name, *WRITER, *options.split())

    for options in (
        "--prefix app",
        "--prefix a/ --prefix app --read-all",
        "--prefix a/ --read-prefix app",
    ):
        refused = grant("app", options)
        assert refused.code == 2 and "'app/'" in refused.err and "--force" in refused.err, options
    assert grant("app", "--prefix web/1").code == 2
    assert grant("app", "--prefix app --force").code == 0
    assert grant("app", "--prefix app").code == 0, "the name is no longer new"
    assert grant("other", "--prefix app- --prefix app. --read-prefix app:").code == 0
