"""``trex shards``, and ``trex call`` with a sharded service, on groups in this process."""

from __future__ import annotations

import asyncio
import io
import json
import os
import signal
import sys
from contextlib import redirect_stderr, redirect_stdout
from typing import NamedTuple

import pytest

from trex_paxos import connect_service_blocking
from trex_paxos.admin.authority import read_authority
from trex_paxos.cli import __main__ as cli
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.calls import BucketStep, encode_request
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.service import bucket_of, command, query
from trex_paxos.service.cli.shard_views import ProgressLine
from trex_paxos.service.shards.groups import find_groups, open_groups
from trex_paxos.testing import open_cluster_blocking, open_shards_blocking

ANN = bucket_of("ann")


class Tills:
    sums: dict[str, int]

    def __init__(self) -> None:
        self.sums = {}

    @command(key="name")
    def add(self, name: str, amount: int, group: str = "") -> str:
        self.sums[name] = self.sums.get(name, 0) + amount
        return f"{self.sums[name]}{group}"

    @query
    def total(self) -> int:
        return sum(self.sums.values())


class Said(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def rows(self):
        assert self.out, self.err
        return json.loads(self.out)


def trex(*words):
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
    with redirect_stdout(out), redirect_stderr(err), pytest.raises(SystemExit) as ended:
        cli.app(list(map(str, words)), prog_name="trex")
    return Said(ended.value.code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())


def named(*groups):
    return [word for group in groups for word in ("--group", group.config_path)]


def step(group, name, bucket, to=None):
    """Take one step of the first move of ``bucket`` at ``group``."""

    async def take():
        files = find_groups([group.config_path, *([to.config_path] if to else [])], None)
        async with open_groups(files, "service:", 60) as (at, *others):
            await at.ask()
            taken = BucketStep(name, at.table.set_id, bucket, 1, others[0].id if to else "")
            await at.driver.submit(encode_request(taken))

    asyncio.run(take())


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """One command may move 128 buckets, each with the processes of two trials."""
    monkeypatch.setenv("TREX_DEADLINE", "600")


@pytest.fixture
def pair(monkeypatch):
    """The group of ann, who has 5, and another one. TREX_GROUP names them."""
    with open_shards_blocking(Tills) as groups:
        rows = trex("shards", *named(*groups), "--json").rows
        if not rows[0]["ranges"][0][0] <= ANN <= rows[0]["ranges"][0][1]:
            groups.reverse()
        monkeypatch.setenv("TREX_GROUP", ":".join(str(each.config_path) for each in groups))
        assert trex("call", "add", "ann", 5).out == "5\n"
        yield groups


def test_a_set_is_made_grown_and_drained_also_across_ctrl_c(monkeypatch):
    with (
        open_cluster_blocking(service=Tills, buckets=False) as a,
        open_cluster_blocking(service=Tills, buckets=False) as b,
    ):
        before = trex("shards", *named(a))
        assert before.code == 1 and "`trex shards init`" in before.err
        assert trex("shards", "init", *named(a)).code == 0
        with connect_service_blocking(Tills, [a.config_path], deadline_s=60) as tills:
            for number in range(20):
                tills.add(str(number), 1)

        note = ProgressLine.note

        def interrupt(self, progress):
            note(self, progress)
            if progress.step == "freeze" and progress.bucket == 253:
                os.kill(os.getpid(), signal.SIGINT)

        with monkeypatch.context() as patch:
            patch.setattr(ProgressLine, "note", interrupt)
            handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # it may be ignored
            stopped = trex("shards", *named(a), "balance", *named(b))
            signal.signal(signal.SIGINT, handler)
        assert stopped.code == 130 and "Give the same command again" in stopped.err
        assert stopped.err.startswith("1/128: bucket 255 (") and "\r" not in stopped.err

        done = trex("shards", "--json", *named(a, b), "balance")
        assert [row["ranges"] for row in done.rows] == [[[0, 127]], [[128, 255]]]
        drained = trex("shards", "drain", b.config_path, *named(a))
        assert drained.out.endswith("Moved 128 buckets\n") and "128/128" in drained.err
        totals = trex("call", "total", "--config", a.config_path).rows
        assert (len(totals), sum(totals)) == (256, 20)


def test_a_move_is_shown_to_a_reader_and_is_cancelled(pair, tmp_path):
    a, b = pair
    step(a, "freeze", ANN, b)
    readers = []
    for group in pair:
        config, base = read_cluster(group.config_path)
        read_authority(base, config).issue(Grant("eye", "reader"), tmp_path / base.name)
        readers += "--credentials", tmp_path / base.name
    shown = trex("shards", *readers, "--json")
    assert shown.code == 0 and [row["buckets"] for row in shown.rows] == [127, 128]
    assert shown.rows[0]["moving"] == [{"bucket": ANN, "to": str(b.config_path)}]
    assert shown.rows[0]["bytes"] > shown.rows[1]["bytes"]
    assert trex("shards", *readers, "cancel").code == 1
    assert trex("shards", "cancel").out.endswith("Undid the move of 1 bucket\n")
    assert trex("call", "add", "ann", 1).out == "6\n"


def test_a_group_that_is_down_hides_no_other(pair):
    a, b = pair
    b.stop(1)
    shown = trex("shards", "--json", "--deadline", 3)
    assert shown.code == 4 and [row["buckets"] for row in shown.rows] == [128, None]
    assert shown.err.count("trex: ") == 1 and str(b.config_path) in shown.err
    assert trex("call", *named(b, a), "add", "ann", 1).out == "6\n"
    late = trex("shards", "--deadline", 0.1, "balance")
    assert late.code == 4 and "Give the same command again" in late.err


def test_faults_are_noticed_and_repaired_only_with_consent(pair, monkeypatch):
    a, b = pair
    lost = ANN ^ 1
    step(b, "install", ANN)
    step(a, "freeze", lost, b)
    step(a, "drop", lost)
    shown = trex("shards", "--json")
    assert shown.code == 1
    assert f"two groups claim bucket {ANN}" in shown.err
    assert f"no group serves bucket {lost}" in shown.err
    assert sorted(row["ranges"][0][0] for row in shown.rows[2:]) == sorted((ANN, lost))

    typed = io.StringIO("yes\nno\nyes\n")
    monkeypatch.setattr(sys, "stdin", typed)
    unasked = trex("shards", "repair")
    assert unasked.code == 1 and "--yes" in unasked.err
    assert f"({lost}): start empty in {b.config_path}" in unasked.err
    assert f"copy in {b.config_path}, and delete the one in {a.config_path}" in unasked.err
    typed.readline()
    typed.isatty = lambda: True
    assert trex("shards", "repair").code == 1 and trex("shards").code == 1
    assert trex("shards", "repair").out.endswith("Repaired 2 buckets\n")
    assert trex("shards").code == 0
    assert trex("call", "add", "ann", 1).out == "1\n"


def test_a_new_group_takes_the_place_of_a_lost_one(pair, monkeypatch):
    a, b = pair
    lost = read_cluster(b.config_path)[0].cluster_id_bytes.hex()
    step(a, "freeze", ANN, b)
    monkeypatch.setattr(sys, "stdin", io.StringIO())
    assert "is missing" in trex("shards", "repair", "--lost", "f00", "--yes").err
    assert "one new, empty" in trex("shards", "repair", *named(a), "--lost", lost, "--yes").err
    with open_cluster_blocking(service=Tills, buckets=False) as new:
        both = named(a, new)
        unasked = trex("shards", "repair", *both, "--lost", lost)
        assert unasked.code == 1 and "Never start that group again" in unasked.err
        assert lost in trex("shards", *both).err
        for _ in range(2):
            assert trex("shards", "repair", *both, "--lost", lost, "--yes").code == 0
        assert trex("shards", "cancel", *both).code == 0
        assert [row["buckets"] for row in trex("shards", *both, "--json").rows] == [128, 128]
        assert trex("call", *both, "add", "ann", 1).out == "6\n"


def test_calls_are_routed_and_bad_input_is_refused(pair, monkeypatch):
    a, b = pair
    assert trex("call", "add", "ann", 1, "--config", a.config_path).out == "6\n"
    elsewhere = trex("call", "add", "ann", 1, "--config", b.config_path)
    assert elsewhere.code == 4 and "did not name" in elsewhere.err
    monkeypatch.setenv("TREX_GROUP", f"{a.config_path},{b.config_path}")
    commas = trex("call", "total")
    assert commas.code == 1 and "put `:` between the files in TREX_GROUP" in commas.err
    monkeypatch.delenv("TREX_GROUP")
    monkeypatch.setenv("TREX_CREDENTIALS", f"{a.credentials()}:{b.credentials()}")
    assert trex("call", "add", "ann", 1, "--group", "staff", *named(a, b)).out == "7staff\n"
    assert trex("call", *named(a, b), "total").rows[ANN] == 7
    monkeypatch.delenv("TREX_CREDENTIALS")
    for code, text, *words in (
        (1, "same group", *named(a, a)),
        (1, "credentials for 1", *named(a, b), "--credentials", a.credentials()),
        (1, "cannot read the cluster file", *named(a), "--group", "absent.toml"),
        (2, "not both", *named(a), "init", "--config", b.config_path),
        (2, "not among", "drain", b.config_path, "--config", a.config_path),
    ):
        refused = trex("shards", *words)
        assert refused.code == code and text in refused.err, refused
