"""The command ``trex``: its messages, its JSON, its exit codes and its imports."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

# ruff: noqa: ARG001 - asking for a fixture is having a cluster that runs
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import tomllib

import anyio
import anyio.from_thread
import msgspec
import pytest
import typer.main

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.helpers.command import Ran, patient, trex
from tests.voters.fake_gateway import Do
from trex_paxos.admin.authority import make_authority
from trex_paxos.admin.cluster_init import KNOBS
from trex_paxos.cli import __main__ as cli
from trex_paxos.cli import common, suggestions, tables
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_serials, revoked_text
from trex_paxos.core.cluster import (
    ClusterConfig,
    JournalConfig,
    ListenersConfig,
    StreamConfig,
    TimingConfig,
    VoterEntry,
    parse_cluster,
)
from trex_paxos.core.credentials import FOLDER
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise, MemberJoin, encode_command
from trex_paxos.core.wire.messages import RefusalReason
from trex_paxos.listeners.sql import unix_socket
from trex_paxos.listeners.sql.queries import QueryResult, SqlRefusedError
from trex_paxos.listeners.sql.unix_socket import serve_sql

# --- init -----------------------------------------------------------------------------------


def test_init_writes_a_cluster_file_that_is_understood(tmp_path):
    ran = Ran("init", str(tmp_path / "new"), "--voters", "3", "--format")
    path = tmp_path / "new" / "cluster.toml"
    assert ran.code == 0 and ran.out.strip() == str(path)
    config = parse_cluster(path.read_text())
    assert len(config.voters) == 3 and config.stream.ttl == 0
    for voter in (1, 2, 3):
        assert (tmp_path / "new" / f"voter-{voter}" / "journal").is_dir()
    before = path.read_bytes()
    ran = Ran("init", str(tmp_path / "new"))
    assert ran.code == 1 and "not overwritten" in ran.err and path.read_bytes() == before


def test_init_lists_every_knob_with_its_default(tmp_path):
    Ran("init", str(tmp_path))
    text = (tmp_path / "cluster.toml").read_text()
    for table, struct in (
        ("stream", StreamConfig),
        ("timing", TimingConfig),
        ("journal", JournalConfig),
        ("listeners", ListenersConfig),
    ):
        for field in msgspec.structs.fields(struct):
            assert re.search(rf"^(# )?{field.name} = ", text, re.MULTILINE), field.name
            if field.default is not msgspec.NODEFAULT:
                assert KNOBS[table][field.name]
    for field in msgspec.structs.fields(VoterEntry):
        assert field.name in text
    shown = re.sub(r"^# (\w+ = |\[listeners\]$)", r"\1", text, flags=re.MULTILINE)
    assert parse_cluster(shown) == parse_cluster(text), "what is commented out is the default"
    tables = {f.name for f in msgspec.structs.fields(ClusterConfig)}
    assert set(tomllib.loads(text)) <= tables - {"listeners"}, "the first release refuses that one"


def test_init_for_other_machines(tmp_path):
    hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    given = [part for host in hosts for part in ("--host", host)]
    assert Ran("init", str(tmp_path), "--voters", "3", *given, "--base-port", "9000").code == 0
    config = parse_cluster((tmp_path / "cluster.toml").read_text())
    assert [voter.host for voter in config.voters] == hosts
    assert config.voters[0].peer_port == 9000 and config.stream.port == 9009
    assert (config.stream.ttl, config.stream.interface) == (1, "0.0.0.0")


def test_init_writes_the_data_folder_and_the_address_to_listen_on(tmp_path):
    options = "--voters 3 --host a --data-dir /var/lib/trex --listen-host 0.0.0.0"
    assert Ran("init", str(tmp_path), *options.split()).code == 0
    voter = parse_cluster((tmp_path / "cluster.toml").read_text()).voter(3)
    assert (voter.directory, voter.listen_host) == ("/var/lib/trex/voter-3", "0.0.0.0")


@pytest.mark.parametrize(
    "arguments",
    [
        ("--voters", "4"),
        ("--host", "a", "--host", "b"),
        ("--base-port", "65530"),
        ("--data-dir", "relative"),
        ("--listen-host", "a:1 b"),
    ],
)
def test_init_refuses_what_cannot_be(arguments, tmp_path):
    ran = Ran("init", str(tmp_path / "x"), *arguments)
    assert ran.code == 1 and len(ran.err.splitlines()) == 1
    assert not (tmp_path / "x").exists()


# --- verbs ----------------------------------------------------------------------------------


def test_config_verbs(fake):
    (put,) = Ran("config", "put", "a/b", "1", "--json").rows
    assert put == {"key": "a/b", "value": "1", "slot": put["slot"]}
    assert Ran("config", "get", "a/b", "--json").rows == [put]
    assert Ran("config", "get", "a/b", "--local", "--json").rows == [put]
    (cas,) = Ran("config", "cas", "a/b", "2", "--slot", str(put["slot"]), "--json").rows
    assert cas["slot"] > put["slot"]
    ran = Ran("config", "cas", "a/b", "3", "--slot", str(put["slot"]))
    assert ran.code == 1 and "cas_failed" in ran.err and str(cas["slot"]) in ran.err
    Ran("config", "put", "b", "x")
    assert [row["key"] for row in Ran("config", "list", "a", "--json").rows] == ["a/b"]
    assert Ran("config", "delete", "a/b").code == 0
    ran = Ran("config", "get", "a/b")
    assert (ran.code, ran.out) == (1, "") and "no key" in ran.err
    assert "not_found" in Ran("config", "delete", "a/b").err


def test_member_ring_and_lease_verbs(fake):
    (lease,) = Ran("lease", "grant", "30", "--json").rows
    name = str(lease["lease"])
    Ran("members", "join", "m1", "--zone", "z", "--attribute", "a=b=c", "--attribute", "d=")
    Ran("members", "join", "m2", "--lease", name, "--weight", "2")
    Ran("members", "update", "m1", "--state", "draining", "--address", "h:1")
    m1, m2 = Ran("members", "--json").rows
    assert m1["attributes"] == {"a": "b=c", "d": ""} and m1["tokens"] is None
    assert (m1["zone"], m1["address"], m1["state"], m1["lease"]) == ("z", "h:1", "draining", None)
    assert (m2["weight"], m2["lease"]) == (2, lease["lease"])
    assert Ran("members", "list", "--json").rows == [m1, m2]
    (owner,) = Ran("ring", "owner", "key", "--json").rows
    assert owner["owner"] == "m2" and owner["replicas"] == ["m2"]
    (share,) = Ran("ring", "--json").rows
    assert share["member"] == "m2" and share["share"] == "100.0000%"
    assert Ran("lease", "renew", name, "--json").rows == [{"lease": int(name), "alive": True}]
    fake.alive = lambda _: ()
    assert Ran("lease", "renew", name).code == 1
    Ran("lease", "revoke", name)
    assert Ran("lease", "list", "--json").rows == []
    assert [m["id"] for m in Ran("members", "--json").rows] == ["m1"]
    assert Ran("members", "leave", "m1").code == 0
    assert Ran("members", "join", "m3", "--attribute", "nonsense").code == 2


def test_leader_handover_and_snapshot(fake):
    fake.vote(1, 2, 3, 4, 5)
    (row,) = Ran("leader", "--json").rows
    assert row["leader"] == 1 and "fixed" in row
    assert Ran("leader").out.split()[:3] == ["leader", "ballot", "committed"]
    assert Ran("leader", "handover", "--to", "4", "--json").rows == [{"leader": 4}]
    assert fake.leader == 4
    assert Ran("snapshot", "--json").rows == [{"voter": 4, "slot": 0}]
    assert Ran("leader", "handover", "--to", "9").code == 1


def test_tables_are_for_people(fake):
    Ran("config", "put", "key", "[not] :markup:")
    out = Ran("config", "list").out
    assert "[not] :markup:" in out and out.split()[:3] == ["key", "value", "slot"]
    assert "Voter 1 leads since ballot 0.1.1" in Ran("status").out


# --- certificates and keys ------------------------------------------------------------------


def test_revoking_adds_all_that_a_name_ever_had(fake, tmp_path):
    made = make_authority(tmp_path, fake.config)
    place = tmp_path / FOLDER / "ann"
    serials = {made.issue(Grant("ann", "reader"), place).serial for _ in range(2)}
    before = "7" * 40
    ran = Ran("config", "put", REVOKED_KEY, revoked_text(frozenset({before})))
    assert ran.code == 0, ran.err
    ran = Ran("cert", "revoke", "abba")
    assert ran.code == 1 and ran.out == ""
    assert (
        "no certificate was issued here to 'abba'" in ran.err
        and "32 to 40 hexadecimal digits" in ran.err
    )
    ran = Ran("cert", "revoke", "ann", "--json")
    assert {row["revoked"] for row in ran.rows} == serials and ran.err == ""
    assert Ran("cert", "revoke", min(serials)).err == ""
    mistyped = "7" * 39
    ran = Ran("cert", "revoke", mistyped, "--json")
    assert ran.rows[0]["revoked"] == mistyped
    assert "No certificate with this serial was issued here" in ran.err
    shutil.rmtree(made.folder)
    ran = Ran("cert", "revoke", "admin", "--json")
    assert len(ran.rows) == 1 and "The authority is not on this machine" in ran.err
    (row,) = Ran("config", "get", REVOKED_KEY, "--json").rows
    assert revoked_serials(row["value"]) == {
        before,
        mistyped,
        *serials,
        ran.rows[0]["revoked"],
    }


def test_what_may_not_be_issued_is_told_and_rotation_says_what_it_does_not_know(fake, tmp_path):
    make_authority(tmp_path, fake.config)
    ran = Ran("cert", "issue", "--role", "reader", "voter-2")
    assert ran.code == 1 and "'voter-2' is reserved for the role voter" in ran.err
    ran = Ran("keys", "rotate")
    assert ran.code == 0 and "step 1 of 3" in ran.err
    assert "created with --out, issue its certificate again with the same --out" in ran.err


# --- exit codes -----------------------------------------------------------------------------


def test_exit_codes(fake, portal, monkeypatch, tmp_path):
    assert Ran("config", "put", "a", "1").code == 0
    assert Ran("config", "put", "a").code == 2
    assert Ran("nonsense").code == 2
    assert Ran("import", "x", "--format", "nonsense").code == 2

    fake.leader = 0
    ran = patient("config", "put", "a", "2", until=lambda ran: "unavailable" not in ran.err)
    assert ran.code == 4 and ran.err.startswith("trex: no quorum: ")
    assert len(ran.err.splitlines()) == 1 and ran.out == ""
    assert Ran("status").code == 4
    fake.leader = 1

    fake.script = lambda _, s: Do.APPLY if s.session == 0 else Do.MUTE
    ran = patient("config", "put", "a", "3", until=lambda ran: ran.code != 4)
    assert ran.code == 5 and "outcome unknown" in ran.err and "resolve()" not in ran.err
    fake.script = lambda _, s: Do.APPLY if s.session == 0 else RefusalReason.DISK_FULL
    with monkeypatch.context() as once:
        # Refused, and not asked again: an attempt on its way at the deadline would be unknown.
        once.setattr("trex_paxos.client.driver.driver.PAUSE_S_MIN", 60.0)
        assert Ran("config", "put", "a", "3", "--deadline", "1").code == 4

    for voter in range(1, 6):
        portal.call(fake.stop, voter)
    ran = Ran("config", "get", "a", "--deadline", "0.2")
    assert ran.code == 4 and ran.err.startswith("trex: unavailable: ")

    monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "nowhere.toml"))
    ran = Ran("status")
    assert ran.code == 1 and "trex init" in ran.err
    (tmp_path / "nowhere.toml").write_text(fake.text + "\nunknown_knob = 3\n")
    ran = Ran("status")
    assert ran.code == 1 and "unknown_knob" in ran.err


def test_a_damaged_disk_has_its_code(tmp_path):
    journal = tmp_path / "voter-1" / "journal"
    journal.mkdir(parents=True)
    (journal / "stranger").write_text("x")
    ran = Ran("init", str(tmp_path), "--voters", "1", "--format")
    assert ran.code == 3, ran.err


# --- status ---------------------------------------------------------------------------------


def test_status_as_json_and_watched(fake, portal):
    portal.call(fake.stop, 2)
    rows = Ran("status", "--json").rows
    assert [row["voter"] for row in rows] == [1, 2, 3, 4, 5]
    assert rows[1]["role"] == "silent" and "cannot be reached" in rows[1]["error"]
    assert rows[0]["leads"] is True and rows[0]["promised"] == "0.1.1"
    ran = Ran("status", "--watch", "--json", "--count", "3", "--interval", "0.05")
    assert len(ran.out.splitlines()) == 3
    assert all(len(json.loads(line)) == 5 for line in ran.out.splitlines())
    ran = Ran("status", "--watch", "--count", "2", "--interval", "0.05")
    assert ran.code == 0 and "Voter 1 leads" in ran.out


# --- sql ------------------------------------------------------------------------------------


@pytest.fixture
def listener(portal, fake, tmp_path):
    """Something that answers on the socket of a listener named ``here``."""
    asked = []

    async def answer(request) -> QueryResult:
        asked.append(request)
        if "drop" in request.sql:
            raise SqlRefusedError("only one SELECT\n\nwith more lines")
        return QueryResult(
            ("id", "attributes", "n", "n"),
            ("VARCHAR", "JSON", "BIGINT", "BIGINT"),
            (("m1", '{"a": "b"}', 1, 2),),
            7,
            0,
        )

    folder = tmp_path / "here"
    folder.mkdir(mode=0o700)

    async def serve(*, task_status) -> None:
        with anyio.CancelScope() as scope:
            scopes.append(scope)
            await serve_sql(folder / "sql.sock", answer, task_status=task_status)

    scopes: list[anyio.CancelScope] = []
    future, _ = portal.start_task(serve)
    yield asked
    portal.call(scopes[0].cancel)
    future.result()


@pytest.mark.parametrize(
    ("age_ms", "read", "words"),
    [
        (900, "local", "0 behind"),
        (20_000, "local", "20 s old: "),
        (-1, "stale", "of unknown age: "),
        (20_000, "linearizable", "0 behind"),
    ],
)
def test_sql_gives_the_age_of_an_old_copy(listener, monkeypatch, age_ms, read, words):
    answer = unix_socket._encoded_answer
    monkeypatch.setattr(unix_socket, "_encoded_answer", lambda *args: answer(*args[:2], age_ms))
    ran = Ran("sql", "select 1", "--json", "--read", read)
    assert ran.code == 0 and len(ran.rows) == 1
    assert ran.err.startswith(f"as of slot 7, {words}")


def test_sql_prints_rows_and_nests_json(listener, tmp_path):
    (row,) = Ran("sql", "select 1", "--json").rows
    assert row == {"id": "m1", "attributes": {"a": "b"}, "n": 1, "n_2": 2}
    ran = Ran("sql", "select 1", "--listener", "here", "--at-least", "5", "--deadline", "2")
    assert ran.code == 0 and "as of slot 7, 0 behind" in ran.err and "m1" in ran.out
    assert (listener[-1].at_least_slot, listener[-1].deadline_ms) == (5, 2000)
    ran = Ran("sql", "drop table members", "--dir", str(tmp_path / "here"))
    assert (ran.code, ran.out, ran.err) == (1, "", "trex: only one SELECT\n")


def test_sql_without_a_listener_says_what_to_do(fake, tmp_path):
    ran = Ran("sql", "select 1")
    assert ran.code == 1 and "no listener runs in" in ran.err and "--dir" in ran.err
    ran = Ran("sql", "select 1", "--listener", "nobody")
    assert ran.code == 1 and "trex-listener run" in ran.err


# --- import ---------------------------------------------------------------------------------


def test_import_says_what_it_did(fake, listener, tmp_path):
    trace = tmp_path / "trace.csv"
    trace.write_bytes(b"".join(b"0,%d,0,x,1,1\n" % machine for machine in range(300)))
    ran = Ran("import", "--format", "google-machine-events", str(trace), "--json")
    assert ran.code == 0 and "300 rows are imported" in ran.err and "listener here" in ran.err
    assert listener[-1].at_least_slot and json.loads(ran.out)
    assert len(fake.machine.state.members) == 300
    ran = Ran("import", "--format", "google-machine-events", str(trace))
    assert "0 of them now" in ran.err
    trace.write_bytes(b"0,5,0,x,1,1\nwhat\n")
    ran = Ran("import", "--format", "google-machine-events", str(trace))
    assert ran.code == 1 and "line 2" in ran.err
    ran = Ran("import", "--format", "google-machine-events", str(tmp_path))
    assert ran.code == 1 and "Is a directory" in ran.err


# --- values ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "value",
    [b"", b"-", b"-5", b"a\n", b"\r\n\t \xc3\xa9\r\n\n", b"\xef\xbb\xbfx", b"\0", b"x" * 1_000_000],
)
def test_a_value_from_standard_input_or_a_file_comes_back_byte_for_byte(fake, value, tmp_path):
    path = tmp_path / "value"
    path.write_bytes(value)
    sources = [("--file", str(path))]
    if value:  # an empty pipe is rejected, as test_slips.py checks
        sources.insert(0, ("-",))
    for number, source in enumerate(sources):
        ran = Ran("config", "put", "k", *source, stdin=value)
        assert ran.code == 0 and len(ran.out) < 10_000, ran.err
        assert Ran("config", "get", "--raw", "k").bytes == value
        (row,) = Ran("config", "get", "k", "--json").rows
        done = Ran("config", "cas", f"c{number}", *source, "--json", stdin=value).rows
        assert row["value"] == value.decode()
        assert done == [{"key": f"c{number}", "bytes": len(value), "slot": done[0]["slot"]}]
        assert Ran("config", "get", "--raw", f"c{number}").bytes == value


@pytest.mark.parametrize("verb", ["put", "cas"])
@pytest.mark.parametrize("source", [("-",), ("--file", "-")])
def test_a_piped_value_is_shown_only_by_its_size(fake, verb, source):
    ran = Ran("config", verb, "k", *source, stdin="sécret".encode())
    assert "(7 bytes)" in ran.out and "cret" not in ran.out + ran.err


def test_cas_deletes_only_with_the_flag(fake):
    cas = (
        "config",
        "cas",
        "k",
        "--slot",
        str(Ran("config", "put", "k", "v", "--json").rows[0]["slot"]),
    )
    for words in ((), ("--delete", "new"), ("--delete", "--lease", "1")):
        ran = Ran(*cas, *words)
        assert ran.code == common.USAGE and "--delete" in ran.err
    assert fake.machine.state.config["k"].value == "v"
    assert Ran(*cas, "--delete").code == 0 and "k" not in fake.machine.state.config


def test_a_value_can_be_typed(fake):
    typed, terminal = os.openpty()
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "put", "k", "-"]
    process = subprocess.Popen(
        command, stdin=terminal, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    os.close(terminal)
    with process, os.fdopen(typed, "wb", buffering=0) as keyboard:
        assert process.stderr is not None
        assert b"Ctrl-D" in process.stderr.readline()
        keyboard.write(b"hello\n\x04")
        assert process.wait(60) == 0
    assert fake.machine.state.config["k"].value == "hello\n"


@pytest.mark.parametrize(
    ("value", "why"),
    [(b"a\xff", "needs feature level 3, the cluster is at 1"), (b"x" * 1_048_577, "too large")],
)
def test_what_cannot_be_a_value_is_refused_by_name(fake, value, why, tmp_path):
    path = tmp_path / "value"
    path.write_bytes(value)
    for words in (("-",), ("--file", str(path))):
        ran = Ran("config", "put", "k", *words, stdin=value)
        assert (ran.code, ran.out) == (common.REFUSED, "") and why in ran.err
    assert "k" not in fake.machine.state.config


def test_a_value_that_is_not_text(fake, tmp_path):
    fake.machine.apply(fake.slot, encode_command(LevelRaise(3)))
    value = b"\x89PNG\r\n\0\xff"
    path = tmp_path / "value"
    path.write_bytes(value)
    shown = {"value": None, "value_base64": "iVBORw0KAP8="}
    for words in (("put", "k", "-"), ("put", "k", "--file", str(path)), ("cas", "new", "-")):
        (done,) = Ran("config", *words, "--json", stdin=value).rows
        (row,) = Ran("config", "get", words[1], "--json").rows
        assert row == shown | {"key": words[1], "slot": done["slot"]}
        assert Ran("config", "get", "--raw", words[1]).bytes == value
    assert Ran("config", "put", "text", "-", stdin="ü".encode()).code == 0
    assert [row["value"] for row in Ran("config", "list", "--json").rows] == [None, None, "ü"]
    for verb in (("get", "k"), ("list",)):
        assert "(8 bytes, not text)" in Ran("config", *verb).out
    put = {"put": {"key": "k", "value_base64": "/w=="}}
    asked = {"compare": [{"config": "k", **shown}], "then": [{"get": {"key": "k"}}, put]}
    ran = Ran("txn", "-", "--json", stdin=json.dumps(asked).encode())
    assert ran.rows[1]["result"] == Ran("config", "get", "new", "--json").rows[0] | {
        "key": "k", "slot": ran.rows[1]["result"]["slot"],
    }  # fmt: skip
    assert Ran("config", "get", "--raw", "k").bytes == b"\xff"
    seen = Ran("txn", "-", stdin=b'{"then": [{"list": {}}, {"get": {"key": "k"}}]}').out
    assert seen.count("(1 byte, not text)") == 2 and "value=ü" in seen


def test_a_file_in_utf_16_is_kept_and_said_to_be_no_text(fake):
    fake.machine.apply(fake.slot, encode_command(LevelRaise(3)))
    for value, warned in (("text".encode("utf-16"), True), (b"\xff\0", False)):
        ran = Ran("config", "put", "k", "-", stdin=value)
        assert ran.code == 0 and ("UTF-16" in ran.err) == warned
        assert Ran("config", "get", "--raw", "k").bytes == value


def test_a_value_is_given_once(fake, tmp_path):
    ran = Ran("config", "put", "k", "v", "--file", str(tmp_path / "x"))
    assert ran.code == common.USAGE and "not both" in ran.err
    ran = Ran("config", "put", "k", "--file", str(tmp_path / "x"))
    assert ran.code == common.REFUSED and "No such file" in ran.err
    ran = Ran("config", "put", "k")
    assert ran.code == common.USAGE and "trex config put k -- -5" in ran.err


@pytest.mark.parametrize(
    "words",
    [
        ("config", "put", "KEY"),
        ("config", "cas", "KEY"),
        ("config", "get"),
        ("config", "list"),
        ("members", "join"),
        ("members", "leave"),
        ("ring", "owner"),
        ("cert", "show"),
        ("sql",),
    ],
)
def test_a_value_that_begins_with_a_dash_is_possible_and_the_error_says_how(fake, words):
    ran = Ran(*words, "-5")
    said = " ".join(ran.err.replace("│", " ").split())
    assert ran.code == common.USAGE and f"trex {' '.join(words)} -- -5" in said, said


def test_a_dash_after_two_dashes_is_a_value(fake):
    assert Ran("config", "put", "k", "--", "-Xmx2g --verbose").code == 0
    assert Ran("config", "get", "k", "--raw").out == "-Xmx2g --verbose"
    assert Ran("members", "join", "--", "-m").code == 0
    assert "-m" in fake.machine.state.members


# --- the environment ------------------------------------------------------------------------


def test_what_is_not_given_to_an_update_stays_whatever_the_environment_says(fake, monkeypatch):
    Ran("lease", "grant", "30")
    for name, value in (
        ("ADDRESS", "a:1"), ("ZONE", "z"), ("WEIGHT", "3"), ("STATE", "draining"),
        ("ATTRIBUTE", "a=b"), ("TOKEN", "7"), ("SLOT", "9"), ("KEEP", "1"), ("PREFIX", "/usr"),
    ):  # fmt: skip
        monkeypatch.setenv(f"TREX_{name}", value)
    assert Ran("members", "join", "here").code == 0
    here = fake.machine.state.members["here"]
    assert (here.address, here.zone, here.weight, here.state) == ("a:1", "z", 3, "draining")
    assert (here.attributes, here.tokens) == ({"a": "b"}, (7,))
    fake.machine.apply(fake.slot + 1, encode_command(MemberJoin("there", zone="y")))
    assert Ran("members", "update", "there", "--weight", "2").code == 0
    there = fake.machine.state.members["there"]
    assert (there.address, there.zone, there.weight, there.state) == (None, "y", 2, "up")
    assert (there.attributes, there.tokens, there.lease) == ({}, None, 0)
    assert Ran("config", "cas", "new", "v").code == 0, "the version is that of an absent key"
    assert Ran("lease", "grant", "30").code == 0, "it does not wait for Ctrl-C"
    monkeypatch.setenv("TREX_MEMBERS_UPDATE_ZONE", "x")
    assert Ran("members", "update", "there", "--weight", "1").code == 0
    assert fake.machine.state.members["there"].zone == "x"


def test_a_variable_never_means_two_things():
    """But for the folder of `doctor` and of `demo`. That some say the same in other words, such as
    how many voters `init` and `demo` make, is no second meaning."""
    known = {"TREX_DIR", "TREX_COUNT", "TREX_VOTERS"}
    meanings: dict[str, set[str]] = {}
    for _, option in options():
        if isinstance(option.envvar, str) and not option.hidden:  # a hidden one has no help
            meanings.setdefault(option.envvar, set()).add(option.help)
    for text in meanings.pop("TREX_CREDENTIALS"):  # with several groups, there is one for each
        assert text.startswith("Folder of your certificate and keys")
    several = {name for name, helps in meanings.items() if len(helps) > 1}
    assert several <= known


def test_the_cluster_and_the_credentials_are_named_before_or_after_the_verb(fake, monkeypatch):
    config, papers = os.environ["TREX_CONFIG"], os.environ["TREX_CREDENTIALS"]
    monkeypatch.delenv("TREX_CONFIG")
    monkeypatch.delenv("TREX_CREDENTIALS")
    given = ("--config", config, "--credentials", papers)
    assert Ran(*given, "status").code == 0
    assert Ran("status", *given).code == 0
    assert Ran(*given[:2], "config", "put", "a", "b", *given[2:]).code == 0
    ran = Ran("--credentials", "/nowhere", *given[:2], "config", "put", "a", "b")
    assert ran.code == common.REFUSED and "/nowhere" in ran.err
    assert Ran("--credentials", "/nowhere", "status", *given).code == 0, "the nearer one counts"
    assert "TREX_CONFIG" not in os.environ and "TREX_CREDENTIALS" not in os.environ


# --- the whole command ----------------------------------------------------------------------


def options():
    """Every option of every verb: (verb, option)."""
    group = typer.main.get_command(cli.app)

    def walk(command, path):
        for parameter in command.params:
            if parameter.param_type_name == "option":
                yield path, parameter
        for name, inner in getattr(command, "commands", {}).items():
            yield from walk(inner, (*path, name))

    return list(walk(group, ("trex",)))


def test_no_forgotten_variable_loses_data_or_changes_access():
    risky = {"ring": {"--accept-loss"}, "cert": {"--confirm", "--remove", "--undo"}}
    for group, flags in risky.items():
        found = [each for path, each in options() if group in path and flags & set(each.opts)]
        assert {each.opts[0] for each in found} == flags
        assert not any(each.envvar for each in found)


def test_a_variable_has_our_prefix_or_the_name_that_etcdctl_reads():
    for path, option in options():
        names = [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
        for name in names:
            if path[1:] == ("config", "import") and name.startswith("ETCDCTL_"):
                assert name == "ETCDCTL_" + option.opts[0][2:].upper().replace("-", "_")
            else:
                assert name.startswith("TREX_"), (path, option.opts)


def test_every_verb_takes_the_cluster_file():
    with_config = {path for path, option in options() if "--config" in option.opts}
    all_verbs = {path for path, _ in options()}
    without = {path for path in all_verbs - with_config if len(path) > 1}
    assert without <= {
        ("trex", "init"), ("trex", "demo"), ("trex", "config"), ("trex", "lease"),
        ("trex", "snapshot", "verify"), ("trex", "dev"), ("trex", "service", "load"),
        ("trex", "user", "add"), ("trex", "user", "list"), ("trex", "user", "remove"),
        ("trex", "agent", "check"), ("trex", "agent", "status"), ("trex", "agent", "reload"),
        ("trex", "agent", "unlist"), ("trex", "agent", "relist"),
    }  # fmt: skip


def test_starting_costs_no_import_that_is_not_needed():
    code = (
        "import sys, trex_paxos.cli.__main__\n"
        "heavy = 'duckdb textual rich uvloop pygments'.split()\n"
        "heavy += 'trex_paxos.voters.server.voter trex_paxos.listeners'.split()\n"
        "print(sorted(set(heavy) & set(sys.modules)))"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert ran.stdout.strip() == "[]", ran.stdout + ran.stderr


def test_a_closed_pipe_is_no_error(fake):
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "list", "--json"]
    for number in range(2000):
        fake.machine.apply(number + 1, _put(number))
    reading, writing = os.pipe()
    os.close(reading)
    ran = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, text=True)
    os.close(writing)
    assert (ran.returncode, ran.stderr) == (0, "")


def _put(number: int) -> bytes:
    return encode_command(ConfigPut(f"k{number}", "v" * 100))


def test_no_thread_is_left(fake):
    before = threading.active_count()
    Ran("config", "put", "a", "b")
    assert threading.active_count() == before


# --- what a person sees and may get wrong ---------------------------------------------------


def printed(capsys, monkeypatch, rows, columns: int = 80, **given) -> list[str]:
    monkeypatch.setenv("COLUMNS", str(columns))
    tables.show(rows, as_json=False, **given)
    return [line.rstrip() for line in capsys.readouterr().out.splitlines()]


def test_a_row_too_wide_for_a_table_is_a_list(capsys, monkeypatch):
    wide = {f"name_{number}": "x" * 15 for number in range(6)}
    lines = printed(capsys, monkeypatch, [wide])
    assert lines == ["── 1 ──", *(f"name {number}  {'x' * 15}" for number in range(6))]
    assert len(printed(capsys, monkeypatch, [wide], 120)) == 3


def test_columns_without_a_value_make_room(capsys, monkeypatch):
    row = {"id": "x" * 20, "address": None, "zone": None, "state": "y" * 20, "attributes": {}}
    lines = printed(capsys, monkeypatch, [row], 44)
    assert lines[0].split() == ["id", "state"] and lines[2].split() == ["x" * 20, "y" * 20]


def test_a_value_cannot_steer_the_terminal(capsys, monkeypatch):
    lines = printed(capsys, monkeypatch, [{"key": "\x1b[2J", "value": b"\x01\xff", "n_n": 1}])
    assert lines[2].split() == [r"\x1b[2J", "01ff", "1"]
    assert printed(capsys, monkeypatch, [{"n_n": 1}], verbatim=True)[0] == "n_n"


@pytest.mark.parametrize(
    "words",
    [
        ("members", "join", "a", "--token", "9" * 30),
        ("lease", "grant", "inf"),
        ("lease", "revoke", "9" * 30),
        ("config", "cas", "a", "b", "--slot", "9" * 30),
        ("config", "put", "a", "\udcff"),
        ("members", "--json", "list"),
        ("members", "--config", "/nowhere", "list"),
    ],
)
def test_what_cannot_be_meant_is_one_line_and_a_usage_error(fake, words):
    ran = Ran(*words)
    assert (ran.code, ran.out, ran.err.count("\n")) == (common.USAGE, "", 1), ran.err


def test_the_format_of_an_import_is_not_the_one_of_init(tmp_path, monkeypatch):
    monkeypatch.setenv("TREX_FORMAT", "google-machine-events")
    assert Ran("init", str(tmp_path / "new")).code == 0


def test_a_host_that_is_none_is_refused(tmp_path):
    ran = Ran("init", str(tmp_path / "new"), "--host", "two words")
    assert ran.code == common.REFUSED and "'two words'" in ran.err
    assert not (tmp_path / "new").exists()


def test_the_version_is_told():
    assert re.fullmatch(r"trex \d+\.\d+\.\d+\n", Ran("--version").out)
    assert Ran("version").out == Ran("--version").out


def test_help_is_a_verb_too():
    assert Ran("help").out == Ran("--help").out
    assert Ran("help", "config", "put").out == Ran("config", "put", "--help").out
    assert Ran("help", "nonsense").code == common.USAGE


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        (("get", "k"), "trex config get"),
        (("put", "k", "v"), "trex config put"),
        (("set", "k", "v"), "trex config put"),
        (("ls",), "trex members list"),
        (("nodes",), "trex status"),
        (("config", "rm", "k"), "trex config delete"),
        (("members", "rm", "k"), "trex members leave"),
        (("start",), "trex-voter run"),
        (("--json", "status"), "Put options after the verb"),
    ],
)
def test_a_likely_word_is_answered_with_the_right_verb(words, meant):
    ran = Ran(*words)
    assert ran.code == common.USAGE
    assert meant in " ".join(ran.err.replace("│", " ").split())


def test_the_verbs_that_are_meant_exist():
    for verb in {each for verbs in suggestions.MEANT.values() for each in verbs}:
        command = typer.main.get_command(cli.app)
        for word in verb.partition(" --")[0].split():
            command = command.commands[word]


@pytest.mark.parametrize("more", [(), ("--json",)])
def test_an_answer_that_cannot_be_written_is_one_line_and_says_that_the_work_is_done(fake, more):
    with open("/dev/full", "w") as full:  # noqa: PTH123 - a device
        ran = trex("config", "put", "a", "b", *more, stdout=full, text=False)
    assert (ran.returncode, ran.stderr.count(b"\n")) == (common.BROKEN, 1), ran.stderr
    assert b"The command was carried out" in ran.stderr
    assert fake.machine.state.config["a"].value == "b"


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_what_an_encoding_lacks_is_escaped_and_the_exit_code_tells_of_the_work(fake, encoding):
    value = "é ✓ 🦖"
    words = ("config", "put", "a", value)
    said = {"env": {"PYTHONIOENCODING": encoding}, "text": False}
    ran = trex(*words, **said)
    assert (ran.returncode, ran.stderr) == (0, b"") and rb"\u2713" in ran.stdout
    ran = trex(*words, "--json", **said)
    assert json.loads(ran.stdout.decode(encoding))[0]["value"] == value
    ran = trex("config", "get", "a", "--raw", **said)
    assert (ran.returncode, ran.stdout) == (0, value.encode())


@pytest.mark.parametrize(
    ("sent", "said"), [(True, "may be applied"), (False, "Nothing was written")]
)
def test_ctrl_c_says_whether_the_write_may_be_applied(fake, portal, sent, said):
    """A leader that does not answer the write, or none that takes it."""
    fake.script = lambda _, s: Do.MUTE if s.session else Do.APPLY
    fake.leader = 1 if sent else 0
    process = subprocess.Popen(
        [sys.executable, "-m", "trex_paxos.dashboard.cli", "config", "put", "a", "b"],
        stderr=subprocess.PIPE, env={**os.environ, "TREX_DEADLINE": "120"},
    )  # fmt: skip
    with process:
        portal.call(
            fake.until,
            lambda: fake.seen[-1:] and fake.seen[-1][1].session if sent else fake.connections,
        )
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=60)
    assert process.returncode == common.INTERRUPTED and said in err.decode(), err


def test_ctrl_c_before_a_voter_was_asked_says_that_nothing_was_written(fake, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr("trex_paxos.client.connect", interrupted)
    ran = Ran("config", "put", "a", "b")
    assert (ran.code, ran.err) == (130, "trex: interrupted. Nothing was written\n")


def test_closed_streams_are_no_error(fake):
    shell = '"$0" -m trex_paxos.dashboard.cli config put a "$1" >&- 2>&- <&-'
    assert subprocess.run(["sh", "-c", shell, sys.executable, "b"], timeout=120).returncode == 0
    assert fake.machine.state.config["a"].value == "b"
    shell = '"$0" -m trex_paxos.dashboard.cli config put a - <&-'
    ran = subprocess.run(["sh", "-c", shell, sys.executable], timeout=120, capture_output=True)
    assert ran.returncode == common.USAGE and b"standard input is closed" in ran.stderr
