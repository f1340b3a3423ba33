"""The test cluster in tests that set the clock, or that have several event loops."""

from __future__ import annotations

import asyncio
import functools
import subprocess
import sys
from contextlib import AsyncExitStack

import freezegun
import pytest
import time_machine

from trex_paxos.testing import open_cluster, open_cluster_blocking

FREEZERS = {
    "freezegun": freezegun.freeze_time,
    "time-machine": functools.partial(time_machine.travel, tick=False),
}


@pytest.mark.parametrize("date", ["1970-01-02", "2200-01-01"])
@pytest.mark.parametrize("freezer", FREEZERS)
def test_a_cluster_works_at_any_date(trex_cluster, freezer, date):
    with FREEZERS[freezer](date), open_cluster_blocking() as opened_within:
        for cluster in (trex_cluster, opened_within):
            cluster.client().put("colour", "green")
            assert cluster.listener().state.config["colour"].value == "green"


def test_the_first_cluster_of_a_process_may_be_frozen():
    code = (
        "import contextlib, freezegun\n"
        "for clock in (freezegun.freeze_time('2001-01-01'), contextlib.nullcontext()):\n"
        "    with clock:\n"
        "        from trex_paxos.testing import open_cluster_blocking\n"
        "        with open_cluster_blocking() as cluster:\n"
        "            cluster.client().put('colour', 'green')\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_an_event_loop_needs_a_clock_that_runs():
    async def leader():
        async with open_cluster() as cluster:
            return await cluster.leader()

    with freezegun.freeze_time(), pytest.raises(RuntimeError, match="real_asyncio=True"):
        asyncio.run(leader())
    with freezegun.freeze_time(real_asyncio=True):
        assert asyncio.run(leader()) == 1


def test_a_cluster_of_another_event_loop_says_so():
    async def path():
        return cluster.config_path

    with asyncio.Runner() as runner:
        stack = AsyncExitStack()
        cluster = runner.run(stack.enter_async_context(open_cluster()))
        try:
            assert cluster.config_path == runner.run(path())
            for use in (cluster.client, cluster.leader, path):
                with pytest.raises(RuntimeError, match="belongs to another event loop"):
                    asyncio.run(use())
        finally:
            runner.run(stack.aclose())
