"""`trex members join --keep`, as a real process."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.helpers.command import Ran
from tests.helpers.waiting import until

SOON_S = 60
ID = "cache/7"
KEEP = ("members", "join", ID, "--keep", "--json", "--deadline", "60", "--address", "a:1")


@contextmanager
def kept(ttl, *more):
    """The process, and the row of its first join."""
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", *KEEP, "--ttl", ttl, *more]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, text=True, **pipes) as child:
        try:
            yield child, json.loads(child.stdout.readline())[0]
        finally:
            child.kill()


def test_a_process_that_was_stopped_for_longer_than_its_lease_comes_back(trex_client):
    with kept("1") as (child, first):
        child.send_signal(signal.SIGSTOP)
        while member := trex_client.member(ID):
            trex_client.wait_changed(ID, member.updated_slot, table="member")
        gone = trex_client.slot
        child.send_signal(signal.SIGCONT)
        while (row := json.loads(child.stdout.readline())[0])["slot"] <= gone:
            pass
        assert row["member"] == ID and row["lease"] > first["lease"]
        child.terminate()
        assert child.wait(SOON_S) == 0
        assert "was not renewed in time" in child.stderr.read()
    assert trex_client.member(ID) is None


def test_it_ends_with_1_when_an_operator_removes_the_member(trex_client):
    with kept("600") as (child, first):
        member = trex_client.member(ID)
        assert (member.address, member.lease) == ("a:1", first["lease"])
        trex_client.leave(ID)
        assert child.wait(SOON_S) == 1
        assert (
            child.stderr.read() == f"trex: member {ID!r} was removed, so it does not join again\n"
        )


def test_bad_options_and_an_id_in_use_are_refused(trex_client):
    for more in (("--lease", "5"), ("--ttl", "0.6"), ("--ttl", "nan"), ("--ttl", "1e300")):
        assert Ran(*KEEP, *more).code == 2, more
    assert Ran("members", "join", ID, "--ttl", "5").code == 2
    trex_client.join(ID)
    ran = Ran(*KEEP)
    assert (ran.code, ran.out) == (1, "") and "exists without a lease" in ran.err


def wait_until_down_as(client, why):
    while (member := client.member(ID)).attributes.get("trex.down") != why:
        slot = member.updated_slot
        assert client.wait_changed(ID, slot, table="member", deadline_s=SOON_S) != slot
    return member


def test_drain_lasts_through_a_restart_and_silent_members_can_be_removed(trex_client):
    options = ("--check-command", "true", "--grace", "10m", "--linger", "0")
    with kept("600", *options) as (child, _):
        ran = Ran("members", "drain", ID, "--linger=0")
        assert ran.code == 1 and "no member is left" in ran.err and "Warning" not in ran.err
        child.terminate()
        assert child.wait(SOON_S) == 0
    with kept("600", *options) as (_, second):
        assert wait_until_down_as(trex_client, None).state == "draining"
    trex_client.revoke(second["lease"])
    wait_until_down_as(trex_client, "silent")
    assert Ran("members", "leave", "--silent").code == 0
    assert Ran("members", "drain", ID, "--undo").code == 0
    assert trex_client.member(ID).state == "down"
    assert ID in Ran("members", "leave", "--silent").out
    assert trex_client.member(ID) is None


def test_drain_says_when_it_cannot_last(trex_client):
    with trex_client.registered(ID):
        assert Ran("members", "drain", ID, "--linger=0").err.count("has no grace time") == 1


def test_bad_checks_and_times_are_refused(trex_client):
    for more in (("--check", "true"), ("--grace", "0"), ("--grace", "soon"), ("--linger", "1")):
        assert Ran(*KEEP, *more).code == 2, more
    for more in ("--check-interval=0", "--check-timeout=x", "--check-failures=0", "--grace=1"):
        ran = Ran(*KEEP, "--check-command", "true", "--strict", more)
        assert ran.code == 2 and more.partition("=")[0] in ran.err
    assert "need a check" in Ran(*KEEP, "--strict").err
    assert Ran("members", "join", ID, "--grace", "2m").code == 2
    assert trex_client.member(ID) is None


@pytest.mark.parametrize("state", ["draining", "down"])
def test_successor_says_what_it_keeps_and_undoes(trex_client, caplog, state):
    with trex_client.registered(ID, grace_s=600, linger_s=0):
        trex_client.update(ID, state=state, weight=5)
    with trex_client.registered(ID, grace_s=600, linger_s=0, ttl_ms=600_000):
        assert f"the weight of member {ID!r} from 5 to 1" in caplog.text
        _, *advice = shlex.split(caplog.text.split("`")[-2])
        assert Ran(*advice).code == 0
        assert trex_client.member(ID).state == "up"


def test_output_of_a_check_is_a_warning_in_the_journal_and_not_in_the_cluster(
    trex_client, tmp_path
):
    command = [sys.executable, "-m", "trex_paxos.dashboard.cli", *KEEP, "--strict", "--ttl=600"]
    command += ["--check-command", "echo replica; exit 2", "--check-failures=1"]
    command += ["--check-interval=1h", "--check-timeout=1m"]
    journal = tmp_path / "journal"
    with journal.open("w") as stream:
        env = os.environ | {"JOURNAL_STREAM": f"{journal.stat().st_dev}:{journal.stat().st_ino}"}
        with subprocess.Popen(command, stderr=stream, env=env) as child:
            try:
                until(lambda: trex_client.member(ID))
                error = until(lambda: trex_client.member(ID).attributes.get("trex.error"))
            finally:
                child.kill()
    assert error == "on standby: the command ended with 2"
    assert journal.read_text() == f"<4>trex: the check fails: {error}. Output: replica\n"
