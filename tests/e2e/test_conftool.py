"""The whole recorded history of conftool through three voters, to the tables of a listener, with an
importer that is killed on the way."""

from __future__ import annotations

import re
from pathlib import Path

import anyio
import pytest

from benchmarks.recorded import replayed, stored
from tests.e2e.harness import Child, LocalCluster, config_of
from tests.helpers.command import TREX
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.metadata.commands import ConfigGet, encode_question
from trex_paxos.listeners.sql.unix_socket import query_socket

ANYTHING = encode_question(ConfigGet("anything"))

pytestmark = pytest.mark.anyio


def run_import(cluster: LocalCluster, path: Path, *more: str) -> Child:
    return Child(
        "import",
        [TREX, "import", "--format", "conftool", path, *more],
        cluster.directory / "logs" / "import.log",
        cluster.environment,
    )


async def test_the_whole_history_through_a_killed_importer(conftool_events, tmp_path):
    wanted = replayed(conftool_events)
    assert [len(each) for each in wanted] == [982, 100, 1523], "as its README says"
    with LocalCluster(tmp_path / "cluster", 3) as cluster:
        cluster.start_voters()
        cluster.start_listener("here").wait_for_line("listener.started", 120)
        async with open_driver(config_of(cluster), cluster.credentials(), deadline_s=90) as driver:
            first = run_import(cluster, conftool_events, "--in-flight", "2")
            with anyio.fail_after(120):
                while (await driver.query(ANYTHING)).slot < 50:
                    pass
            first.kill()
            second = run_import(cluster, conftool_events)
            assert await anyio.to_thread.run_sync(second.wait, 120) == 0, second.output
            slot = (await driver.find_leader()).applied
        now = re.search(r"1523 commits are imported, (\d+) of them now", second.output)
        assert now and 0 < int(now[1]) < 1523, second.output

        def ask(sql: str):
            socket = cluster.directory / "here" / "sql.sock"
            return query_socket(socket, sql, deadline_ms=60_000, at_least_slot=slot).rows

        assert stored(ask) == wanted
