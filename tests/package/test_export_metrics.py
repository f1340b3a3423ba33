"""``export_metrics`` shows a program's stale listeners and failed requests in its own metrics."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from weakref import WeakValueDictionary

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

from tests.helpers.command import ROOT
from tests.helpers.credentials import folder
from tests.helpers.waiting import until
from tests.voters.fake_gateway import FakeCluster
from tests.voters.here import some_cluster
from trex_paxos import connect, connect_blocking, metrics
from trex_paxos.client.driver.failures import FAILURES
from trex_paxos.core.credentials import ExpiredError
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.listeners import replica
from trex_paxos.testing import open_cluster_blocking
from trex_paxos.voters import TrexError, Unauthorized

WORKERS = """
import os, sys, trex_paxos
from trex_paxos.listeners import replica
listener = trex_paxos.open_listener_blocking(sys.argv[1], name="app")
listener.wait_ready(60)
{line}
{line}
if (worker := os.fork()) == 0:
    listener.wait_ready(60)
    replica.ListenerReplica.age_ms = lambda self: 50_000
    input()
    os._exit(0)
os.waitpid(worker, 0)
input()
"""
"""A server whose forked worker has a stale listener. Each line of input ends one process."""

SNAPSHOTS = """
import threading, trex_paxos
from tests.add_ons.service.local import Local
from trex_paxos.service import command
class Shop:
    @command
    def order(self) -> None: ...
    def snapshot(self):
        return b"shop"
    def restore(self, data):
        assert "trex-metrics" not in [each.name for each in threading.enumerate()]
trex_paxos.export_metrics()
live = Local(Shop)
assert live.snapshot() and not live.machine.notices.texts, live.machine.notices.texts
"""


class Scraped:
    def __init__(self):
        FAILURES.reset()
        self.registry = CollectorRegistry()
        self.exporter = metrics.Exporter(self.registry)

    def __call__(self, name):
        self.exporter.update()
        return self.registry.get_sample_value(name)


@pytest.fixture(autouse=True)
def no_earlier_listeners(monkeypatch):
    """A listener that failed in another test would count until it is garbage collected."""
    monkeypatch.setattr("trex_paxos.listeners.listener._in_process", WeakValueDictionary())


@pytest.fixture
def cluster():
    with open_cluster_blocking() as made:
        yield made


def test_a_stale_listener_shows_until_it_is_closed(cluster, monkeypatch):
    scraped = Scraped()
    assert scraped("trex_ready") is None
    listener = cluster.listener()
    until(lambda: scraped("trex_ready") == 1)
    assert all(each.name.startswith("trex_") for each in scraped.registry.collect())
    cluster.stop(1)
    later_ms = replica.clock_ms() + 2 * OLD_MS
    monkeypatch.setattr(replica, "clock_ms", lambda: later_ms)
    assert scraped("trex_ready") == 0 and scraped("trex_listener_age_seconds") > OLD_MS / 1000
    listener.close()
    assert (scraped("trex_ready"), scraped("trex_listener_age_seconds")) == (1, 0)


def test_a_failed_listener_shows_until_it_is_reopened(cluster, tmp_path):
    scraped, listener = Scraped(), cluster.listener(name="app", directory=tmp_path / "store")
    until(lambda: scraped("trex_store_free_bytes"))
    listener._listener._replica.failure = RuntimeError("failed")
    with suppress(RuntimeError):
        listener.close()
    shutil.rmtree(tmp_path / "store")
    assert scraped("trex_ready") == 0
    cluster.listener(name="app")
    until(lambda: scraped("trex_ready") == 1)


def test_only_requests_without_a_response_count_and_only_for_a_minute(cluster):
    scraped, client = Scraped(), cluster.client()
    client.put("a", "1")
    with pytest.raises(TrexError):
        client.put("a", "2", lease=12345)
    assert scraped("trex_client_failures_total") == 0
    cluster.stop(1)
    for read in ("linearizable", "local"):
        with pytest.raises(TrexError):
            client.get("a", read=read, deadline_s=1)
    with pytest.raises(TrexError):
        client.put("a", "2", deadline_s=0.1)
    recent = [scraped("trex_client_recent_failures") for _ in range(metrics.RECENT_S + 1)]
    assert recent == [3] * metrics.RECENT_S + [0]
    assert scraped("trex_client_failures_total") == 3


async def test_requests_with_a_revoked_certificate_count():
    scraped = Scraped()
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as client:
        fake.revoked = True
        for call in (client.put("a", "1"), client.get("a"), client.get("a", read="local")):
            with pytest.raises(Unauthorized):
                await call
        assert scraped("trex_client_failures_total") == 3


def test_connecting_with_an_expired_certificate_counts(monkeypatch):
    scraped, later_s = Scraped(), time.time() + 800 * 86_400
    with some_cluster() as config, monkeypatch.context() as patch:
        credentials = folder(config)
        patch.setattr(time, "time", lambda: later_s)
        with pytest.raises(ExpiredError):
            connect_blocking(config, credentials)
    assert scraped("trex_client_failures_total") == 1


def test_the_manual_s_line_shows_the_worst_worker_until_it_exits(cluster, tmp_path):
    (line,) = re.findall(
        r"^trex_paxos\.export.*", (ROOT / "docs/monitoring.md").read_text(), re.MULTILINE
    )
    registry = CollectorRegistry()
    MultiProcessCollector(registry, str(tmp_path))

    def age_s():
        return registry.get_sample_value("trex_listener_age_seconds") or 0

    command = [sys.executable, "-c", WORKERS.format(line=line), cluster.config_path]
    env = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=env, bufsize=0) as server:
        until(lambda: age_s() >= 50)
        assert registry.get_sample_value("trex_ready") == 0
        server.stdin.write(b"\n")
        until(lambda: 0 < age_s() < 50 and registry.get_sample_value("trex_ready") == 1)
        server.stdin.write(b"\n")
    assert server.returncode == 0


def test_the_forks_that_verify_a_service_s_snapshot_write_no_metrics(tmp_path):
    env = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", SNAPSHOTS], env=env, cwd=ROOT, check=True)
    assert len(list(tmp_path.glob("counter_*"))) == 1
