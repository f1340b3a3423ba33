"""A listener under the memory limit of a cgroup. Plain files stand for the cgroup."""

from __future__ import annotations

import sys

import pytest

from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import Child, LocalCluster
from trex_paxos.listeners.sql.memory import cgroup_limit
from trex_paxos.listeners.sql.queries import SqlMemoryError
from trex_paxos.listeners.sql.unix_socket import query_socket
from trex_paxos.listeners.store import budget

MIB = 1 << 20
DEADLINE_S = 120
OLD_TOP, TOP = "sys/fs/cgroup/memory/", "sys/fs/cgroup/"
LISTENER = """
import functools, pathlib
from trex_paxos.listeners.sql import memory
memory.cgroup_limit = functools.partial(memory.cgroup_limit, pathlib.Path({root!r}))
from trex_paxos.listeners.__main__ import main
main()
"""


def lay(root, groups, files):
    for name, text in {"proc/self/cgroup": groups, **files}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("groups", "files", "limit"),
    [
        ("0::/", {TOP + "memory.max": 7}, 7),
        ("0::/", {TOP + "memory.max": "max"}, None),
        ("0::/pod/one", {TOP + "pod/one/memory.max": 9, TOP + "pod/memory.max": 7}, 7),
        ("5:cpu:/\n4:memory:/docker/hidden", {OLD_TOP + "memory.limit_in_bytes": 7}, 7),
        ("4:memory:/", {OLD_TOP + "memory.limit_in_bytes": (1 << 63) - 4096}, None),
        ("0::/", {}, None),
    ],
)
def test_the_lowest_limit_around_the_process_counts(groups, files, limit, tmp_path):
    lay(tmp_path, groups, files)
    assert cgroup_limit(tmp_path) == limit


@pytest.mark.parametrize(("limit_mib", "mib"), [(256, 128), (512, 128), (640, 256), (4096, 256)])
def test_duckdb_s_cache_leaves_memory_for_the_rest(limit_mib, mib, monkeypatch):
    monkeypatch.setattr(budget, "cgroup_limit", lambda: limit_mib * MIB)
    assert budget.memory_for(0, 0) == mib * MIB


@pytest.mark.e2e
@pytest.mark.parametrize(("limit_mib", "warns"), [(512, False), (256, True)])
def test_a_query_that_would_get_the_listener_killed_fails(limit_mib, warns, tmp_path):
    lay(tmp_path / "root", "0::/", {TOP + "memory.max": limit_mib * MIB})
    command = [sys.executable, "-c", LISTENER.format(root=str(tmp_path / "root"))]
    command += ["run", "--name", "one", "--dir", str(tmp_path / "one")]

    def ask(sql):
        socket = tmp_path / "one" / "sql.sock"
        return query_socket(socket, sql, deadline_ms=DEADLINE_S * 1000, read="linearizable").rows

    with LocalCluster(tmp_path, 1) as cluster:
        cluster.start_voters()
        listener = Child("one", command, tmp_path / "one.log", cluster.environment)
        cluster.children["one"] = listener
        listener.wait_for_line("listener.ready", DEADLINE_S)
        listener.wait_for_line("listener.started", DEADLINE_S)
        assert ("listener.memory.low" in listener.output) == warns
        for length in (100_000_000, 60_000_000):  # without a cgroup, both have enough memory
            with pytest.raises(SqlMemoryError):
                ask(f"SELECT len(range({length}))")
        with connect_blocking(cluster.config_path, deadline_s=DEADLINE_S) as client:
            client.put("colour", "green")
        assert ask("SELECT key FROM config ORDER BY key") == (
            ("colour",),
            ("ring/tokens_per_weight",),
        )
