"""``trex status`` and ``trex doctor`` during real recoveries, whose advice the tests follow."""

import json
import re
from pathlib import Path

import pytest

from tests.helpers.command import Ran, run
from tests.helpers.waiting import SOON_S, until
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.full

NETWORK = re.compile("multicast|unicast|firewall|peer_port|archive|heartbeats|cut off|no TCP")


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with LocalCluster(tmp_path / "cluster", voters=3) as cluster:
        monkeypatch.setenv("TREX_CONFIG", str(cluster.config_path))
        cluster.start_voters()
        trex("config", "put", "app/early", "1")
        until(lambda: len({row.get("applied") for row in rows()}) == 1)
        yield cluster


def trex(*words):
    ran = Ran(*words, "--deadline", str(SOON_S))
    assert ran.code == 0, ran.err
    return ran.out


def rows():
    return json.loads(Ran("status", "--json").out)


def problems():
    return [row["problems"] for row in rows()]


def status():
    return " ".join(Ran("status").out.split())


def faults():
    """The doctor's warnings by their subject. They may include some about this busy machine."""
    found = json.loads(Ran("doctor", "--json").out)
    return [
        (each["subject"], f"{each['words']}. {each['advice']}")
        for each in found
        if each["level"] in ("warn", "bad") and each["check"] != "verdict"
    ]


def recover_voter_1(cluster):
    for voter in cluster.voter_ids:
        cluster.voter(voter).kill()
    ran = run("-m", "trex_paxos.voters", "recover", "--id", 1, "--accept-loss")
    assert ran.returncode == 0, ran.stderr
    cluster.start_voter(1)


def assert_dormant_without_blame():
    said = [text for subject, text in faults() if subject == "voter 1"]
    assert any("is dormant" in text for text in said)
    assert not any(map(NETWORK.search, said)), said


def test_from_a_dormant_voter_to_the_data_and_revocations_that_were_lost(cluster):
    cluster.voter(1).kill()
    trex("config", "put", "app/late", "2")
    assert Ran("cert", "issue", "thief", "--role", "reader").code == 0
    trex("cert", "revoke", "thief")
    until(lambda: len({row.get("applied") for row in rows()[1:]}) == 1)
    recover_voter_1(cluster)
    until(lambda: problems() == [["voter_dormant"], ["voter_silent"], ["voter_silent"]])
    assert "Writes fail: the recovery at voter 1 is dormant" in status()
    assert not [text for _, text in faults() if "multicast" in text or "unicast" in text]
    assert_dormant_without_blame()

    cluster.format_voter(2)
    cluster.start_voter(2)
    until(lambda: rows()[1]["role"] != "silent")
    assert "trex voters add" in status() and "firewall" not in status()
    trex("voters", "add", cluster.client_address(2))
    cluster.start_voter(3)
    trex("voters", "add", cluster.client_address(3))
    until(lambda: problems() == [[], [], ["data_given_up"]], explain=status)
    file = Path(rows()[2]["given_up"][0]["file"])
    assert "Voter 3 saved its data up to slot" in status()

    (serial,) = re.findall(r"accepted again: (\w+)\.", str(faults()))
    trex("cert", "revoke", serial)
    until(lambda: not rows()[2]["given_up"][0]["revoked"])
    assert 'added "app/late"' in Ran("snapshot", "restore", str(file), "--dry-run").out
    trex("snapshot", "restore", str(file), "--prefix", "app/", "--yes")
    assert trex("config", "get", "app/late", "--raw") == "2"
    file.rename("moved.backup")
    until(lambda: problems() == [[], [], []])


def test_a_dormant_voter_beside_the_old_majority_is_replaced(cluster):
    recover_voter_1(cluster)
    cluster.start_voters()
    until(lambda: problems() == [["voter_dormant"], [], []], explain=status)
    trex("config", "put", "app/late", "2")
    assert "`trex voters replace 1`" in status()
    assert_dormant_without_blame()
    cluster.voter(1).kill()
    cluster.format_voter(1)
    cluster.start_voter(1)
    trex("voters", "replace", "1")
    until(lambda: problems() == [[], [], []], explain=status)
