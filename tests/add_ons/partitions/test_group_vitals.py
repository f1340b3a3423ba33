"""The metrics of groups of workers."""

from __future__ import annotations

import time
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from tests.core.metadata.partitions.records import (
    ASSIGNED_MS,
    assigned,
    below,
    group,
    state_of,
    working,
)
from tests.core.monitoring.samples import LISTENER_A
from tests.helpers.waiting import until_async
from trex_paxos.core.metadata.partitions.layout import PARTITIONS_MAX, Troubles
from trex_paxos.core.monitoring.vitals import decode_vitals, encode_vitals
from trex_paxos.partitions.core.observer import GroupObserver
from trex_paxos.partitions.listener import group_vitals
from trex_paxos.partitions.listener.group_vitals import GROUPS_MAX, GroupFigures, reported
from trex_paxos.runtime.http.monitor import Monitor

pytestmark = pytest.mark.anyio


async def scraped(values):
    """The values by the end of a metric's name, and the values of its labels."""
    monitor, groups = Monitor(), reported(GroupObserver().look(state_of(values), 0))
    monitor.vitals = decode_vitals(encode_vitals(replace(LISTENER_A, groups=groups)).rstrip())
    families = text_string_to_metric_families((await monitor.metrics(None)).body.decode())
    return {
        (family.name.removeprefix("trex_partitions"), *each.labels.values()): each.value
        for family in families
        if family.name.startswith("trex_partitions")
        for each in family.samples
    }


async def test_a_scrape_counts_partitions_and_functions():
    assert await scraped({}) == {}
    values = group("g", 3) | working("g", "w", "0") | assigned("g", "a", "1", "2", is_away=True)
    values |= below("g", {"troubles/w": Troubles(failing_count=10**400, overdue_count=1)})
    found = await scraped(values | group("dead", 2) | assigned("dead", "w", "0", "1"))
    assert {key: value for key, value in found.items() if value} == {
        ("", "g", "owned"): 1,
        ("", "g", "kept"): 2,
        ("_workers", "g"): 1,
        ("_failing", "g"): PARTITIONS_MAX,
        ("_overdue", "g"): 1,
        ("", "dead", "unowned"): 2,
        ("_unowned_since_timestamp_seconds", "dead"): ASSIGNED_MS / 1000,
    }
    assert ("_unowned_since_timestamp_seconds", "g") not in found


async def test_among_too_many_groups_those_with_problems_are_reported():
    values = group("z", 1)
    for number in range(GROUPS_MAX):
        values |= group(f"g{number}", 1) | working(f"g{number}", "w", "0")
    names = {key[1] for key in await scraped(values)}
    assert len(names) == GROUPS_MAX and "z" in names


async def test_the_figures_follow_the_listener(monkeypatch):
    monkeypatch.setattr(group_vitals, "REPORT_S", 0)
    figures = GroupFigures()
    listener = SimpleNamespace(state=state_of(group("g", 1) | working("g", "w", "0")), ready=True)
    listener.last_known = lambda: listener
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(figures.follow, listener)
        await until_async(lambda: figures.newest)
        died_ms = time.time_ns() // 1_000_000
        listener.state = state_of(group("g", 1) | assigned("g", "w", "0"))
        await until_async(lambda: not figures.newest[0].workers)
        assert figures.newest[0].unowned_since_ms >= died_ms
        listener.state = state_of({})
        await until_async(lambda: not figures.newest)
        tasks.cancel_scope.cancel()


async def test_a_large_group_costs_only_as_much_as_its_keys():
    values = group("g", PARTITIONS_MAX) | working("g", "w", "7", "9000", "007", "99999", "x")
    (overview,) = GroupObserver().look(state_of(values), 0)
    assert len(overview.partitions) < 100 and overview.total == PARTITIONS_MAX
    found = await scraped(values)
    assert (found["", "g", "owned"], found["", "g", "unowned"]) == (2, PARTITIONS_MAX - 2)
