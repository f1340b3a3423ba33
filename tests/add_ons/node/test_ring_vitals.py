"""The metrics of rings of nodes: what a scrape shows, and where it is computed."""

from __future__ import annotations

import threading
import time
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import asdict, replace
from prometheus_client.parser import text_string_to_metric_families

from tests.core.monitoring.samples import LISTENER_A
from tests.helpers.waiting import until_async
from tests.listeners.nodes import NodeFeed
from trex_paxos.core.metadata.nodes import faults, health
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.monitoring.vitals import decode_vitals, encode_vitals
from trex_paxos.node.listener import ring_vitals
from trex_paxos.node.listener.ring_vitals import NAMED_MAX, RingFigures
from trex_paxos.runtime.http.monitor import Monitor

pytestmark = pytest.mark.anyio
ODD = 's/a,"b'


async def scraped(figures, feed):
    """By the end of a metric's name: its values, by the values of its labels in their order."""
    monitor = Monitor()
    line = encode_vitals(replace(LISTENER_A, rings=figures.of(feed.metadata)))
    monitor.vitals = decode_vitals(line.rstrip())
    families = text_string_to_metric_families((await monitor.metrics(None)).body.decode())
    return {
        family.name.removeprefix("trex_ring_"): {
            tuple(value for _, value in sorted(each.labels.items())): each.value
            for each in family.samples
        }
        for family in families
        if family.name.startswith("trex_ring_")
    }


async def test_a_scrape_has_the_answers_of_the_health_rules():
    feed, figures = NodeFeed(), RingFigures()
    assert await scraped(figures, feed) == {}
    names = feed.form("aabbcc")
    feed.hold(ODD, "a")
    feed.step()
    found = await scraped(figures, feed)
    assert found["plan_waits"] == {(ODD, ODD, "s"): 1}
    assert (found["plans"], found["stuck_plans"]) == ({("s",): 1}, {("s",): 0})
    feed.report(ODD)
    feed.step()
    found = await scraped(figures, feed)
    assert found["node_since_timestamp_seconds"] == {}
    assert set(found["short_share"].values()) == {0}

    for name in names[1:]:
        feed.down(name)
    found, view = await scraped(figures, feed), feed.view()
    now = asdict(health.short_shares(view))
    assert 0 < now["unreadable"] < now["unwritable"]
    assert found["short_share"] == {(lack, "s"): share for lack, share in now.items()}
    assert found["zone_loss_share"]["unreadable", "s"] == 1

    for name in (names[0], ODD):
        feed.down(name)
    feed.hold(names[1])
    feed.hold("s/new", "b")
    found, view = await scraped(figures, feed), feed.view()
    counts = {"joining": 1, "current": 0, "down": 6, "returning": 1}
    assert found["nodes"] == {("s", status): count for status, count in counts.items()}
    assert found["node_since_timestamp_seconds"] == {
        (each.id, "s", each.status): each.since_ms / 1000 for each in health.node_waits(view, ())
    }
    assert (found["stuck_plans"], found["stuck_nodes"]) == ({("s",): 1}, {("s",): 2})


async def test_many_nodes_make_few_series_and_those_that_are_down_come_first():
    feed = NodeFeed()
    feed.form("---")
    for at in range(NAMED_MAX + 1):
        feed.hold(f"s/{at}")
    feed.down("s/-2")
    found = await scraped(RingFigures(), feed)
    assert len(found["node_since_timestamp_seconds"]) == NAMED_MAX
    assert ("s/-2", "s", "down") in found["node_since_timestamp_seconds"]
    assert found["zone_loss_share"] == {}


async def test_a_ring_is_built_off_the_loop_and_only_when_its_places_change(monkeypatch):
    threads, build = [], ring_vitals.ring_of

    def ring_of(*arguments):
        threads.append(threading.current_thread())
        return build(*arguments)

    async def until(wanted):
        while [ring.nodes["down"] for ring in figures.newest] != wanted:
            await anyio.lowlevel.checkpoint()

    monkeypatch.setattr(ring_vitals, "ring_of", ring_of)
    feed, figures = NodeFeed(), RingFigures()
    names = feed.form("abc")
    listener = SimpleNamespace(state=feed.metadata, last_known=lambda: listener)
    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(figures.follow, listener)
            await until([0])
            feed.down(names[0])
            listener.state = feed.metadata
            await until([1])
            listener.state = EMPTY
            await until([])
            tasks.cancel_scope.cancel()
    assert len(threads) == 1 and threading.current_thread() not in threads


async def test_a_reported_node_is_named_and_stuck_until_its_report_is_old(monkeypatch):
    feed, figures = NodeFeed(), RingFigures()
    feed.form("abc")
    feed.hold("s/new")
    for name in ("s/a0", "s/new"):
        row = feed.metadata.members[name]
        report = faults.report_on(feed.view(), row, "s/b1", "full", int(1000 * time.time()))
        feed.accepted(faults.reporting(feed.view(), row, report))
    feed.down("s/new")
    found = await scraped(figures, feed)
    named = {("s/a0", "s", "current"), ("s/new", "s", "joining")}
    assert found["node_since_timestamp_seconds"].keys() == named
    assert found["stuck_nodes"] == {("s",): 2}

    monkeypatch.setattr(ring_vitals, "REPORT_S", 0)
    async with anyio.create_task_group() as tasks:
        view = SimpleNamespace(state=feed.metadata)
        tasks.start_soon(figures.follow, SimpleNamespace(last_known=lambda: view))
        await until_async(lambda: figures.newest)
        monkeypatch.setattr(health, "RECENT_MS", 0)
        await until_async(lambda: figures.newest[0].stuck_nodes == 1)
        tasks.cancel_scope.cancel()
