"""An operator who arrives late still learns of a listener that is frozen."""

import pytest

from tests.e2e.harness import start, trex
from tests.helpers.waiting import until
from trex_paxos.dashboard.local import LocalCluster


@pytest.mark.full
async def test_a_listener_that_voters_have_forgotten_is_named_until_it_is_back(tmp_path):
    with LocalCluster(tmp_path, voters=1) as cluster:
        await start(cluster, "voter-1", None)
        listener = cluster.start_listener("frozen")
        until(lambda: "frozen" in trex(cluster, "listeners")[1])
        listener.pause()
        until(lambda: "cut off): frozen" in trex(cluster, "listeners")[1], 150)
        assert "Listener frozen has been silent" in trex(cluster, "status")[1]
        assert "silent for over a minute" in trex(cluster, "doctor")[1]
        listener.resume()
        until(lambda: "has been silent" not in trex(cluster, "status")[1])
