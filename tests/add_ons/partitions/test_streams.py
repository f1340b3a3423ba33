"""examples/streams with real voters, workers and Redis: each entry is counted exactly once."""

from __future__ import annotations

import shutil
import signal
import sys
from contextlib import ExitStack, closing

import pytest

from tests.add_ons.node.e2e.store import Network
from tests.add_ons.partitions.stream_worker import EXAMPLE
from tests.add_ons.partitions.streams import Streams, redis_server
from tests.e2e.harness import LocalCluster, wait_for_leader
from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not on the PATH"),
]
DRIFT_MS = 700
"""A worker that is cut off stops this long before its lease can end. A busy machine may delay it
for so long before the test sees two owners."""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("streams")
    timing = {"lease_drift_ms": DRIFT_MS}
    with LocalCluster(folder, 3, timing=timing) as cluster, redis_server(folder) as redis_url:
        cluster.start_voters()
        wait_for_leader(cluster)
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            yield cluster, client, redis_url


@pytest.fixture
def streams(servers, request):
    """Each test has a group of its own, and goes on from the checkpoints of the one before."""
    with closing(Streams(*servers, group=request.node.name)) as streams:
        yield streams


def test_each_entry_is_counted_once_through_all_faults(streams):
    with ExitStack() as stack:
        network = Network(streams.cluster, stack)
        with streams.producing():
            streams.start("a")
            streams.start("b")
            streams.start("c", python=network.python)
            streams.wait_shared_by("a", "b", "c")

            streams.start("d")
            streams.wait_shared_by("a", "b", "c", "d")

            streams.stop("a")
            streams.wait_shared_by("b", "c", "d")
            streams.start("e")
            streams.wait_shared_by("b", "c", "d", "e")

            streams.kill("b")
            streams.wait_shared_by("c", "d", "e")
            streams.start("f")
            streams.wait_shared_by("c", "d", "e", "f")

            streams.workers["d"].send(signal.SIGUSR1)  # it then sends itself SIGSTOP
            streams.wait_shared_by("c", "e", "f")
            streams.workers["d"].resume()
            until(lambda: streams.notes.late_writes)
            streams.wait_shared_by("c", "d", "e", "f")

            with network.cut():
                streams.wait_shared_by("d", "e", "f")
            streams.wait_shared_by("c", "d", "e", "f")

            client = streams.client
            leader = client.run(client.client.driver.find_leader).voter
            streams.cluster.voter(leader).kill()
            streams.wait_shared_by("c", "d", "e", "f")
            streams.cluster.start_voter(leader)
        streams.check_counts()
        streams.stop("c", "d", "e", "f")
    streams.check_notes()
    assert [write["held"] for write in streams.notes.late_writes] == [False]


def test_a_rolling_restart_with_a_grace_time_moves_nothing(streams):
    names = ("a", "b", "c", "d")
    with streams.producing():
        for name in names:
            streams.start(name, grace_s=600)
        streams.wait_shared_by(*names)
        owners = streams.notes.at_work()
        earlier = {partition: len(spans) for partition, spans in streams.notes.spans.items()}
        for name in names:
            streams.stop(name)
            streams.start(name, grace_s=600)
            streams.wait_shared_by(*names)
    streams.check_counts()
    streams.stop(*names)
    streams.check_notes()
    for partition, spans in streams.notes.spans.items():
        assert {span.worker for span in spans[earlier[partition] :]} == set(owners[partition])


def test_the_example_runs_as_it_is_and_releases_all_at_sigterm(streams):
    with streams.producing():
        streams.run("example", [sys.executable, EXAMPLE])
        streams.wait_counted_further()
    streams.check_counts()
    streams.stop("example")
    assert "Traceback" not in streams.workers["example"].output
    assert {each.owner for each in streams.client.partitions.info("streams").partitions} == {None}
