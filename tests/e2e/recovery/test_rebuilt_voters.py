"""What an operator sees after formatting every disk without ``--new-cluster``."""

import re
import shutil

import pytest

from tests.helpers.command import Ran, patient, run
from tests.helpers.releases import LAST, check_out, environment_of
from trex_paxos.dashboard.local import LocalCluster

SOON_S = 90


def trex_voter(cluster, *words, **environment):
    ran = run("-m", "trex_paxos.voters", *words, "--config", cluster.config_path, **environment)
    assert ran.returncode == 0, ran.stderr


def rebuild(cluster, voter, **environment):
    shutil.rmtree(cluster.directory / f"voter-{voter}")
    trex_voter(cluster, "format", "--id", voter, **environment)


def test_logs_status_and_writes_name_both_ways_on_and_the_advice_works(tmp_path):
    with LocalCluster(tmp_path, 3) as cluster:
        config = "--config", str(cluster.config_path)
        for voter in cluster.voter_ids:
            rebuild(cluster, voter)
        cluster.start_voters()
        voters = map(cluster.voter, cluster.voter_ids)
        logged = [each.wait_for_line("voter.disks.empty.*", SOON_S)[0] for each in voters]
        status = Ran("status", *config, "--deadline", str(SOON_S))
        write = patient("config", "put", "a", "1", *config, until=lambda ran: "quorum" in ran.err)
        assert status.code == write.code == 4
        for text in (*logged, status.out, write.err):
            assert "--new-cluster" in text and "docs/recovery.md" in text, text
        trex_voter(cluster, *re.search("`trex-voter (.*)`", logged[1])[1].split())
        assert Ran("config", "put", "a", "1", *config, "--deadline", str(SOON_S)).code == 0


@pytest.mark.full
def test_each_release_runs_the_disks_that_the_other_has_formatted(tmp_path):
    last = environment_of(check_out(LAST, tmp_path / "release"))
    with LocalCluster(tmp_path / "cluster", 3) as cluster:
        options = "--config", str(cluster.config_path), "--deadline", str(SOON_S)
        rebuild(cluster, 1, **last)  # it has no mark, so it starts the cluster
        for voter in (2, 3):
            rebuild(cluster, voter)
        cluster.start_voters()
        assert Ran("config", "put", "a", "1", *options).code == 0
        cluster.voter(3).terminate()
        rebuild(cluster, 3)
        cluster.start("voter-3", "trex_paxos.voters", "run", "--id", "3", extra=last)
        assert Ran("voters", "replace", "3", *options).code == 0
        cluster.voter(1).terminate()
        assert Ran("config", "put", "a", "2", *options).code == 0
        cluster.voter(3).terminate()
        cluster.start_voter(3)
        assert Ran("config", "put", "a", "3", *options).code == 0
