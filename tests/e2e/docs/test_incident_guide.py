"""The commands and the program in docs/sql.md, on an outage of real processes."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from tests.e2e.docs.manual import BIN, DEADLINE_S
from tests.e2e.harness import LocalCluster
from tests.helpers.readme import README, blocks, run_block
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.client import Rejected

pytestmark = pytest.mark.full
GUIDE = README.parent / "docs" / "sql.md"
PYTHON = shutil.which("python-with-dataframes")
"""A Python with DuckDB, pandas and polars, but without TRex. The full run provides it."""


def now():
    """A time between the writes before and after this call, whose times are whole milliseconds."""
    between = datetime.now(UTC) + timedelta(milliseconds=1)
    until(lambda: datetime.now(UTC) > between + timedelta(milliseconds=1))
    return between.replace(tzinfo=None).isoformat(" ")


def plain(text):
    """Without what differs from run to run: times, slots, and the widths of columns."""
    text = re.sub(r"(?m)^as of slot .*|─+|^ *\d+ (?= *\d{4}-)", "", text)
    return re.sub(r"\d{4}-\d\d-\d\d [\d:.]+", "TIME", text).split()


@pytest.fixture(scope="module")
def outage(tmp_path_factory):
    """A cluster that has recovered. ``typed`` runs a block with the real times of the outage."""
    folder = tmp_path_factory.mktemp("incident")
    with LocalCluster(folder / "rex", 1) as cluster, socket.socket() as port:
        cluster.start_voters()
        cluster.start_listener("here").wait_for_line(r"listener\.ready", DEADLINE_S)
        port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        port.bind(("127.0.0.1", 0))  # reserved, and closed while no server listens
        address = port.getsockname()
        environment = cluster.environment | {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "TREX_DEADLINE": str(DEADLINE_S),
        }
        join = f"trex members join web-2 --keep --check tcp://127.0.0.1:{address[1]} --linger 0s"
        holder = subprocess.Popen(
            [*join.split(), "--check-interval", "100ms"], env=os.environ | environment
        )
        try:
            with connect_blocking(
                cluster.config_path, cluster.credentials(), deadline_s=DEADLINE_S
            ) as client:
                times = stage(client, address)
        finally:
            holder.kill()
            holder.wait()

        def real(block):
            return re.sub(r"2027-01-03 (\d\d:\d\d)(?=')", lambda at: times[at[1]], block)

        def typed(block):
            return run_block(real(block), folder, **environment)

        yield SimpleNamespace(folder=folder, real=real, typed=typed)


def stage(client, address):
    """Play the outage. Returns the real time for each time that the guide asks about."""

    def wait_for(state):
        until(lambda: getattr(client.member("web-2"), "state", None) == state)

    times = {"13:03": now()}
    client.put("app/pool_size", "50")
    client.join("web-1")
    client.join("web-3")
    times["13:53"] = now()
    client.put("app/pool_size", "5")
    for _ in range(3):
        with socket.create_server(address, backlog=1000, reuse_port=True):
            wait_for("up")
        wait_for("down")
    client.update("web-3", state="draining")
    until(lambda: joins_on_a_short_lease(client))
    until(lambda: client.member("web-4") is None)
    times["14:03"] = now()
    client.put("app/pool_size", "50")
    client.update("web-3", state="up")
    return times


def joins_on_a_short_lease(client):
    try:
        return client.join("web-4", lease=client.grant(1000).slot)
    except Rejected:  # on a busy machine the lease may have expired already
        return None


def test_the_queries_print_what_the_guide_shows(outage):
    *queries, _ = blocks("sh", GUIDE)
    for query, shown in zip(queries, blocks("text", GUIDE), strict=True):
        assert plain(outage.typed(query)) == plain(shown)


def test_the_local_time_is_that_of_its_zone(outage):
    (query,) = (each for each in blocks("sh", GUIDE) if "AT TIME ZONE" in each)
    utc, local = map(datetime.fromisoformat, re.findall(r"\d{4}-\S+ \S+", outage.typed(query)))
    assert utc.replace(tzinfo=UTC) == local.replace(tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.mark.skipif(PYTHON is None, reason="python-with-dataframes is not installed")
def test_the_copy_reaches_pandas_polars_and_parquet_without_trex(outage):
    outage.typed(blocks("sh", GUIDE)[-1])
    (program,) = (each for each in blocks("python", GUIDE) if "import duckdb" in each)
    check = """
import importlib.util, pandas, polars
assert importlib.util.find_spec("trex_paxos") is None
assert "lease expired" in set(pandas.read_parquet("events.parquet").why)
with duckdb.connect("incident.duckdb", read_only=True) as copy:
    assert copy.sql("FROM ring").pl()["end_token"].max() == 2**64 - 1
"""
    (outage.folder / "look.py").write_text(outage.real(program) + check)
    printed = outage.typed(f"TZ=Asia/Tokyo {PYTHON} -I look.py")
    assert re.search(r"web-2 .*\n.* web-3 ", printed) and "u64" in printed
