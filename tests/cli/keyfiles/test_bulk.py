"""``trex config apply``, ``import``, ``export``, ``delete --prefix``: what they show and write."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

# ruff: noqa: ARG001 - asking for a fixture is having a cluster that runs
import functools
import json
import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import (
    config,
    file,  # noqa: F401
    put,
    raised_to,
    stored,
)
from tests.cli.keyfiles.test_formats import EXPORTS
from tests.voters.fake_gateway import Do
from trex_paxos.cli.common import REFUSED, UNKNOWN, USAGE
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.client import connect
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import (
    BytesEntry,
    ConfigEntry,
)
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX, Kind

NOTES = {"trex/revoked": "1f", "import/0123456789abcdef": "done 7", "ring-plans/a": "{}"}
RING = {"ring/spread": "none"}

KEYS = st.sampled_from(["a", "a/b", "a/c", "b", *RING, *NOTES])
STORES = st.dictionaries(KEYS, st.sampled_from(["", "1", "none"]))


RAW = b"\x89PNG\0\xff"


@pytest.fixture
def raised(fake, monkeypatch):
    """The cluster has feature level 2."""
    raised_to(2, fake, monkeypatch)


@pytest.fixture
def latest(fake, monkeypatch):
    """The cluster has feature level 3."""
    raised_to(3, fake, monkeypatch)


# --- what differs -------------------------------------------------------------------------------


@settings(max_examples=50, database=None, deadline=None, derandomize=True)
@given(STORES, STORES, st.sampled_from([None, "", "a/", "ring/", "trex/"]))
def test_the_edits_make_the_store_what_the_file_says(before, wanted, prune):
    found = [ConfigEntry(key, value, 7) for key, value in before.items()]
    after = dict(before)
    for edit in bulk.edits(wanted, found, prune):
        assert (edit.key in before) == (edit.kind != "added")
        assert after.get(edit.key) != edit.value, "what is as it should be is left alone"
        after[edit.key] = edit.value
    after = {key: value for key, value in after.items() if value is not None}
    assert wanted.items() <= after.items()
    others = after.keys() - wanted.keys()
    if prune is None:
        assert others == before.keys() - wanted.keys()
    else:
        own = {*RING, *NOTES}
        left = {key for key in others if key.startswith(prune)}
        assert left <= own and (not left or prune in ("", "trex/")), "the cluster's own keys stay"
        assert {key for key in before if not key.startswith(prune)} <= after.keys()


def test_a_difference_looks_like_that_of_diff():
    def lines(old, new):
        found = None if old is None else ConfigEntry("k", old, 1)
        return list(bulk.diff_lines(bulk.Edit("k", found, new)))

    assert lines(None, "1") == ['+"k" = "1"']
    assert lines("1", None) == ['-"k" = "1"']
    assert lines("1", "\x1b[2J") == ['-"k" = "1"', '+"k" = "\\u001b[2J"']
    assert lines("a\nb\nc\n", "a\nx\nc\n") == [
        " \"k\" = '''", "@@ -1,4 +1,4 @@", " a", "-b", "+x", " c", " '''",
    ]  # fmt: skip
    raw = bulk.Edit("k", BytesEntry("k", None, 1, b"\xff"), "1")
    assert next(bulk.diff_lines(raw)) == '-"k" = (1 byte, not text)'
    long = "x" * 5000
    old, new = lines(f"{long}old{long}", f"{long}new{long}")
    assert "xold" in old and "xnew" in new and len(old) < 1100


# --- apply --------------------------------------------------------------------------------------


def test_apply_shows_the_difference_and_writes_it(fake, file):
    put(fake, same="1", other="2", old="3")
    path = file("same = 1\nother = 4\n[new]\nkey = true\n")
    tried = config("apply", path, "--dry-run")
    assert (tried.code, stored(fake)) == (1, {"same": "1", "other": "2", "old": "3"})
    ran = config("apply", path)
    assert ran.code == 0 and ran.out == tried.out == 'added "new/key"\nchanged "other"\n'
    assert stored(fake) == {"same": "1", "other": "4", "old": "3", "new/key": "true"}
    assert config("apply", path, "--dry-run").code == 0


def test_the_difference_as_rows_names_the_slots(fake, file):
    put(fake, a="1", b="2")
    path = file('{"a": "x", "c": ""}', "keys")
    tried = json.loads(config("apply", path, "--prune", "--dry-run", "--json").out)
    rows = config("apply", path, "--prune", "--force", "--json").rows
    assert [[*row.values()][:4] for row in rows] == [
        ["changed", "a", "1", "x"], ["added", "c", None, ""], ["removed", "b", "2", None],
    ]  # fmt: skip
    assert [{**row, "slot": None} for row in rows] == tried
    assert rows[0]["slot"] == fake.machine.state.config["a"].slot


@pytest.mark.parametrize("format_", ["toml", "json", "yaml"])
def test_an_export_applied_changes_nothing(fake, format_):
    values = {
        "/a": "no",
        "a.b": "1\r\n",
        "a": "",
        "a/b": "x\ny\n",
        "é\n": "\x1b\0",
        "big": "x" * 9999,
    }
    put(fake, **values, **RING, **NOTES)
    exported = config("export", "--format", format_).bytes
    ran = config("apply", "-", "--prune", "--force", "--format", format_, stdin=exported)
    assert (ran.code, ran.out, ran.err) == (0, "", "Nothing differs\n")
    put(fake, **dict.fromkeys(values, "spoiled"), **{"ring/spread": "zone"}, more="1")
    assert config("apply", "-", "--prune", "--force", "--format", format_, stdin=exported).code == 0
    assert stored(fake) == values | RING | NOTES


@pytest.mark.parametrize("format_", ["toml", "json", "yaml"])
def test_bytes_survive_an_export(fake, latest, format_):
    values = {"a": RAW, "a/value": "x", "b": RAW * 9999, "c": "text"}
    put(fake, **values)
    exported = config("export", "--format", format_).bytes
    apply = functools.partial(
        config, "apply", "-", "--prune", "--force", "--format", format_, stdin=exported
    )
    assert (apply().code, apply().out) == (0, "")
    put(fake, a=b"\xff", b="text", c=RAW, more=RAW)
    rows = json.loads(apply("--json", "--dry-run").out)
    assert [[*row.values()] for row in rows if row["key"] != "b"] == [
        ["changed", "a", None, None, None, "/w==", "iVBORwD/"],
        ["changed", "c", None, "text", None, "iVBORwD/"],
        ["removed", "more", None, None, None, "iVBORwD/"],
    ]
    assert apply().code == 0
    assert stored(fake) == values


def test_the_summary_counts_deleted_keys_separately(fake, file):
    put(fake, **{f"app/{name}": "1" for name in "abcd"})
    prune = ("--prune", "--prefix", "app/")
    ran = config("apply", file("[app]\na = 2\nb = 2\nc = 1"), *prune)
    assert "2 keys written and 1 key deleted " in ran.err
    ran = config("apply", file("app.a = 2"), *prune)
    assert "2 keys deleted " in ran.err and "written" not in ran.err


def test_a_team_prunes_its_own_keys_only(fake, file):
    put(fake, **{"app/a": "1", "app/b": "2", "other": "3"}, **RING, **NOTES)
    path = file("app.a = 1")
    assert config("apply", path, "--prune", "--prefix", "app/").code == 0
    assert stored(fake) == {"app/a": "1", "other": "3"} | RING | NOTES
    ran = config("apply", file("other = 4"), "--prefix", "app/")
    assert ran.code == REFUSED and "'other'" in ran.err
    assert stored(fake)["other"] == "3"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a = 1\nring.spread = 'x'", "'ring/spread' is a setting of the ring: must be"),
        (f"a = 1\n{'k' * 1025} = 2", "The limit is 1024"),
        (f"a = 1\nb = '{'x' * COMMAND_BYTES_MAX}'", "'b' and its value"),
        ("a = 2026-12-22", "'a' is a date"),
        ("", "--prune would remove all"),
    ],
)
def test_what_no_cluster_would_take_is_refused_before_anything_is_written(fake, file, text, words):
    path = file(text)
    for flags, code in ((("--dry-run",), USAGE), ((), REFUSED)):
        ran = config("apply", path, "--prune", "--force", *flags)
        assert ran.code == code and words in ran.err and ran.err.count("\n") == 1
    assert not fake.log


async def race(fake, meanwhile: dict[str, str]) -> tuple[tuple[str, ...], dict[str, int]]:
    """Somebody writes ``meanwhile`` after the difference was made and before it is written."""
    async with connect(fake.config, os.environ["TREX_CREDENTIALS"]) as client:
        wanted = {"a": "2", "b": "2", "c": "2", "new": "2"}
        planned = await bulk.plan(client, wanted, "")
        put(fake, **meanwhile)
        slots: dict[str, int] = {}
        return await bulk.write(client, planned, slots), slots


def test_what_somebody_changed_since_is_left_and_named(fake, portal):
    put(fake, a="1", b="1", c="1", d="1")
    theirs = {"b": "theirs", "c": "2", "d": "theirs", "new": "theirs"}
    passed, slots = portal.call(race, fake, theirs)
    assert passed == ("b", "new", "d")
    assert stored(fake) == {"a": "2"} | theirs
    assert slots.keys() == {"a", "c"}, "c is as it should be, whoever wrote it"


def test_one_transaction_writes_all_or_nothing(fake, file, portal, raised):
    put(fake, a="1", b="1", c="1", d="1")
    before = stored(fake) | {"b": "theirs", "c": "2"}
    passed, slots = portal.call(race, fake, {"b": "theirs", "c": "2"})
    assert (passed, slots.keys()) == (("b",), {"c"})
    assert stored(fake) == before
    rows = config(
        "apply", file("a = 2\nb = 2\nc = 2\nnew = 2"), "--prune", "--force", "--json"
    ).rows
    assert [row["key"] for row in rows] == ["a", "b", "new", "d"]
    assert len({row["slot"] for row in rows}) == 1
    assert stored(fake) == dict.fromkeys(("a", "b", "c", "new"), "2")


def test_what_another_run_did_is_no_obstacle(fake, portal, raised):
    put(fake, a="1", b="1", c="1", d="1")
    passed, slots = portal.call(race, fake, {"b": "2", "new": "2"})
    assert not passed and slots.keys() == {"a", "b", "c", "d", "new"}
    assert stored(fake) == dict.fromkeys(("a", "b", "c", "new"), "2")


def test_a_transaction_that_the_cluster_refuses_names_the_key(fake, file, raised, monkeypatch):
    monkeypatch.setattr(commands, "CONFIG_KEYS_MAX", 2)
    ran = config("apply", file("a = 1\nb = 2\nc = 3\nd = 4"))
    assert ran.code == REFUSED and "Stopped at 'c': quota" in ran.err
    assert "0 of 4 keys are written" in ran.err and not stored(fake)


def test_a_run_that_lost_the_cluster_is_completed_by_the_next(fake, file):
    path = file("".join(f"key{number:03} = {number}\n" for number in range(300)))
    fake.script = lambda _voter, submit: (
        Do.MUTE if fake.slot >= 123 and submit.kind == Kind.COMMAND else Do.APPLY
    )
    for deadline in ("0.3", "3", "30"):  # a busy machine may get nowhere within a short one
        ran = config("apply", path, "--deadline", deadline)
        if ran.code == UNKNOWN:
            break
    assert ran.code == UNKNOWN and "may be applied" in ran.err
    assert "Run the same command again to finish" in ran.err
    assert 0 < len(stored(fake)) < 300
    fake.script = lambda _voter, _submit: Do.APPLY
    again = config("apply", path)
    assert again.code == 0 and len(stored(fake)) == 300
    assert "key000" not in again.out


def test_a_change_that_the_cluster_refuses_is_named(fake, file, monkeypatch):
    monkeypatch.setattr(commands, "CONFIG_KEYS_MAX", 2)
    ran = config("apply", file("a = 1\nb = 2\nc = 3\nd = 4"))
    assert ran.code == REFUSED and "Stopped at 'c': quota" in ran.err
    assert "2 of 4 keys are written" in ran.err
    assert stored(fake) == {"a": "1", "b": "2"}


# --- from elsewhere, and away -------------------------------------------------------------------


def test_import_writes_what_etcd_exported(fake):
    put(fake, **{"/app/colour": "red", "/app/more": "1"})
    path = str(EXPORTS / "etcdctl-3.4.23.json")
    ran = config("import", path, "--format", "etcd")
    assert ran.code == REFUSED and "need feature level 3" in ran.err and not fake.log
    assert "These keys have such values: '/app/binary'. Nothing was written" in ran.err
    ran = config("import", path, "--format", "etcd", "--skip-binary")
    assert ran.code == 0 and "'/app/binary'" in ran.err
    assert "Skipped 1 key on a lease" in ran.err and "/locks/worker-1" not in stored(fake)
    assert stored(fake)["/app/colour"] == "green"
    assert len(stored(fake)) == 5, "what the file does not name stays"
    assert config("import", path, "--format", "zookeeper").code == USAGE


def test_import_keeps_bytes(fake, latest):
    ran = config("import", str(EXPORTS / "etcdctl-3.4.23.json"), "--format", "etcd", "--json")
    assert ran.code == 0 and ran.rows[0]["new_base64"] == "//4AYmluYXJ5"
    assert stored(fake)["/app/binary"] == b"\xff\xfe\0binary"
    trexs = json.dumps([{"key": "trex/x", "value": "/w=="}]).encode()
    ran = config("import", "-", "--format", "consul", stdin=trexs)
    assert ran.code == REFUSED and "'trex/x' is read by the cluster itself" in ran.err


def test_delete_by_prefix(fake):
    put(fake, **{"app/a": "1", "app/b": "2", "apple": "3"}, **RING, **NOTES)
    assert [row["key"] for row in config("delete", "--prefix", "app/", "--json").rows] == [
        "app/a", "app/b",
    ]  # fmt: skip
    assert stored(fake) == {"apple": "3"} | RING | NOTES
    assert config("delete", "--prefix", "app/").code == 0
    for wrong in (("--prefix", ""), (), ("a", "--prefix", "a")):
        assert config("delete", *wrong).code == USAGE
    assert config("delete", "--prefix", "r").code == 0
    assert stored(fake) == {"apple": "3"} | RING | NOTES
    assert config("delete", "--prefix", "ring/").code == 0
    assert stored(fake) == {"apple": "3"} | NOTES


def test_many_keys_take_a_slot_for_each_transaction(fake, raised, file, monkeypatch):
    monkeypatch.setattr(bulk, "TXN_OPERATIONS_MAX", 10)
    put(fake, **{f"app/{number}": "1" for number in range(25)})
    rows = config("delete", "--prefix", "app/", "--json").rows
    assert (len(rows), len({row["slot"] for row in rows}), stored(fake)) == (25, 3, {})
    sizes = {"a": 1, "b": COMMAND_BYTES_MAX - 20, "c": 600_000, "d": 600_000, "e": 1}
    values = {key: "x" * size for key, size in sizes.items()}
    rows = config("apply", file(json.dumps(values), "keys.json"), "--json").rows
    assert (len({row["slot"] for row in rows}), stored(fake)) == (4, values)


def test_of_several_transactions_only_what_somebody_changed_is_left(
    fake, portal, raised, monkeypatch
):
    monkeypatch.setattr(bulk, "TXN_OPERATIONS_MAX", 2)
    put(fake, a="1", b="1", c="1", d="1")
    passed, _ = portal.call(race, fake, {"b": "theirs", "d": "theirs"})
    assert passed == ("b", "d")
    assert stored(fake) == {"a": "2", "b": "theirs", "c": "2", "d": "theirs", "new": "2"}


@pytest.mark.parametrize("verb", ["apply", "delete"])
def test_a_prefix_that_matches_other_names_needs_force(fake, file, verb):
    before = {"app/a": "1", "app/b": "2", "app-dev/a": "3"}
    put(fake, **before)
    words, kept = (("apply", file("app.a = 1"), "--prune"), {"app/a": "1"})
    if verb == "delete":
        words, kept = ("delete",), {}
    for flags, code in (((), REFUSED), (("--dry-run",), USAGE)):
        ran = config(*words, "--prefix", "app", *flags)
        assert (ran.code, stored(fake)) == (code, before)
        assert "'app' also matches 'app-dev/'" in ran.err
    assert config(*words, "--prefix", "app/").code == 0
    assert stored(fake) == kept | {"app-dev/a": "3"}
    assert (config(*words, "--prefix", "app", "--force").code, stored(fake)) == (0, kept)


@pytest.mark.parametrize("what", [(), ("--prefix",)], ids=["key", "prefix"])
def test_a_dry_run_deletes_nothing(fake, monkeypatch, what):
    put(fake, a="1")
    ran = config("delete", *what, "a", "--dry-run")
    assert (ran.code, ran.out) == (1, 'removed "a"\n')
    monkeypatch.setenv("TREX_CONFIG_DRY_RUN", "1")
    (row,) = json.loads(config("delete", *what, "a", "--json").out)
    assert (row["change"], row["slot"]) == ("removed", None)
    assert (config("delete", *what, "b").code, stored(fake)) == (0, {"a": "1"})


@pytest.mark.parametrize("words", [("put", "b", "2"), ("cas", "b", "2")], ids=["put", "cas"])
def test_a_command_without_a_dry_run_does_not_write_in_one(fake, monkeypatch, words):
    monkeypatch.setenv("TREX_CONFIG_DRY_RUN", "1")
    ran = config(*words)
    assert (ran.code, stored(fake)) == (USAGE, {}) and "unset TREX_CONFIG_DRY_RUN" in ran.err
    monkeypatch.setenv("TREX_CONFIG_DRY_RUN", "0")
    assert (config(*words).code, stored(fake)) == (0, {"b": "2"})


def test_a_file_that_cannot_be_read(fake):
    for flags, code in ((("--dry-run",), USAGE), ((), REFUSED)):
        ran = config("apply", "/nowhere.toml", *flags)
        assert ran.code == code and ran.err.startswith("trex: /nowhere.toml cannot be read")
