"""``trex listeners`` with real voters and listeners."""

import re

import pytest

from tests.e2e.harness import DEADLINE_S, PATIENT, trex
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.e2e


def test_a_paused_listener_is_named_after_a_restart_of_the_leader(tmp_path):
    wait = ("listeners", "--wait", str(DEADLINE_S), *PATIENT)
    with LocalCluster(tmp_path, voters=3) as cluster:
        cluster.start_voters()
        running, paused = cluster.start_listener("running"), cluster.start_listener("paused")
        for listener in (running, paused):
            listener.wait_for_line(r"listener\.ready", DEADLINE_S)
        assert any("(2 listeners)" in trex(cluster, *wait)[1] for _ in range(10))
        assert trex(cluster, "leader", "handover", "--to", "1", *PATIENT)[0] == 0
        paused.pause()
        cluster.voter(1).kill()
        cluster.start_voter(1).wait_for_line(r"voter\.ready", DEADLINE_S)
        assert trex(cluster, "config", "put", "colour", "green", *PATIENT)[0] == 0
        assert trex(cluster, "leader", "handover", "--to", "1", *PATIENT)[0] == 0
        code, said = trex(cluster, "listeners", "--wait", "0", *PATIENT)
        assert code == 1
        assert re.search(r"not reported by . of 2 listeners: paused", said)
        paused.resume()
        assert trex(cluster, *wait)[0] == 0
