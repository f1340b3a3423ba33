"""The part of ``just bench-peers`` that compares the etcd endpoint with etcd."""

import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from benchmarks.peers.endpoint import Calls, TrexEndpoints, calls_in_turns, job
from benchmarks.peers.endpoint_tables import NO_STORE, endpoint_tables
from benchmarks.peers.systems import build
from benchmarks.peers.turns import Load, LoadError
from trex_paxos.listeners.listener import SOCKET_FILE
from trex_paxos.listeners.sql.unix_socket import query_socket

pytestmark = pytest.mark.e2e
HAS_GO = (
    all(map(shutil.which, ("go", "etcd"))) and Path("/usr/share/gocode/src/go.etcd.io").exists()
)


def turns(what, system, **figures):
    usual = {"what": what, "system": system, "seconds": 1, "failed": 0, "calls": 0, "servers_s": 0}
    pairs = zip(*figures.values(), strict=True)
    return [usual | dict(zip(figures, pair, strict=True)) for pair in pairs]


def test_a_ratio_is_the_median_of_pairs_and_is_held_against_its_aim():
    rows = turns("puts", "trex", calls=(30, 20, 4)) + turns("puts", "etcd", calls=(50, 100, 10))
    assert "| 20 | 50 | 0.40 (0.30 to 0.50) | at least 0.7: missed |" in endpoint_tables(rows)


def test_a_cost_is_told_without_idle_time_and_with_it():
    rows = turns("idle", "trex", servers_s=[0.1]) + turns("idle", "etcd", servers_s=[0.05])
    rows += turns("serializable gets", "trex", servers_s=[0.102], calls=[1000])
    rows += turns("serializable gets", "etcd", servers_s=[0.25], calls=[2000])
    rows.append({"what": "election", "system": "etcd", "during": "idle"})
    text = endpoint_tables(rows)
    assert "get | 2 | 100 | 0.02 (0.02 to 0.02) | at most 0.05: met |" in text
    assert "idle time | 102 | 125 | 0.82 " in text
    assert "etcd elected another leader during: idle" in text


def test_a_job_costs_all_parts_but_the_client_and_a_row_without_figures_is_empty():
    parts = {"servers_s": [2], "endpoints_s": [3], "listener_s": [4], "client_s": [5]}
    rows = turns("kubernetes", "trex", **parts, memory_mib=[400])
    rows += turns("kubernetes", "etcd", servers_s=[2], client_s=[5], memory_mib=[200])
    text = endpoint_tables(rows)
    assert "control plane | 9 | 2 | 4.50 (4.50 to 4.50) | at most 3: missed |" in text
    assert "| kubernetes | trex | 2 | 3 | 4 | 5 | 1 | 400 |" in text
    assert "| the same without a store |  |  |  | at most 1.3 |" in text
    text = endpoint_tables(rows + turns("kubernetes", NO_STORE, memory_mib=[250]))
    assert "without a store | 250 | 200 | 1.25 (1.25 to 1.25) | at most 1.3: met |" in text


@pytest.fixture
def trex(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.peers.systems.SERVERS", 1)
    with ExitStack() as opened:
        yield TrexEndpoints(tmp_path / "t", opened, 2)


def test_each_process_is_in_one_part_and_the_first_turn_does_not_count(trex):
    parts = trex.parts()
    assert sorted(pid for some in parts.values() for pid in some) == sorted(trex.pids())
    assert len(parts["endpoints"]) == 2
    program = (
        "import sys\nprint('READY')\nfor n, _ in enumerate(sys.stdin): print('{\"n\": %d}' % n)"
    )
    trex.load = (sys.executable, "-uc", program)
    group = {"a": Calls("put", 1), "b": Calls("get", 1)}
    rows = list(calls_in_turns({"trex": trex}, group, 2, 256, 0.1))
    assert [(row["what"], row["n"]) for row in rows] == [("a", 1), ("b", 1), ("a", 2), ("b", 2)]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(not HAS_GO, reason="needs golang-go, golang-etcd-server-dev and etcd-server")
def test_the_go_client_counts_its_calls_and_notices_a_wrong_answer(trex):
    build()
    group = {"puts": Calls("put", 2, 3, 40), "gets": Calls("get", 2)}
    puts, gets = calls_in_turns({"trex": trex}, group, 1, 256, 0.1)
    assert (puts["calls"], puts["events"]) == (4, 12) and gets["calls"] >= 2
    address = trex.endpoints(all_of_them=False).split(",")[0]
    for calls in group.values():
        with ExitStack() as opened:
            load = Load(trex, ("calls", address, *calls, 256, 0.1), opened)
            everything = {"key": "AA==", "range_end": "AA=="}
            httpx.post(
                f"http://{address}/v3/kv/deleterange", json=everything, trust_env=False, timeout=60
            )
            with pytest.raises(LoadError, match="wrong answer"):
                load.turn()


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.skipif(not HAS_GO, reason="needs golang-go, golang-etcd-server-dev and etcd-server")
def test_a_job_ends_when_the_stores_have_its_writes_and_notices_a_wrong_answer(tmp_path):
    build()
    with ExitStack() as opened:
        trex = TrexEndpoints(tmp_path / "t", opened, nodes=1)
        (store,) = (tmp_path / "t").glob(f"*/{SOCKET_FILE}")
        for what, amount, keys in (("bulk", 150, 150), ("kubernetes", 5, 170)):
            assert job(trex, what, amount)["listener_s"] > 0
            counted = query_socket(store, "SELECT count(*) FROM config WHERE key NOT LIKE 'trex/%'")
            assert counted.rows[0][0] == keys
        for what in ("bulk", "kubernetes"):  # the keys of the first time are in their way
            with pytest.raises(LoadError, match="wrong answer"):
                job(trex, what, 1)
