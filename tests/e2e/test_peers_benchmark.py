"""The harness of ``just bench-peers``. A second TRex stands in for the peers."""

import os
import signal
import sys
from contextlib import ExitStack

import pytest

from benchmarks.peers.__main__ import ratios
from benchmarks.peers.systems import LastRelease, Trex
from benchmarks.peers.turns import Load, LoadError, write_in_turns
from tests.helpers.releases import VERSIONS

pytestmark = pytest.mark.e2e
TURN_S = 0.1
WRITES = (2, 4, 256, TURN_S, 3)


@pytest.fixture
def systems(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.peers.systems.SERVERS", 1)
    with ExitStack() as opened:
        yield {name: Trex(tmp_path / name, opened, None) for name in "ab"}


@pytest.fixture
def stopped(monkeypatch):
    pids, kill = set(), os.kill

    def noting(pid, number):
        (pids.add if number == signal.SIGSTOP else pids.discard)(pid)
        kill(pid, number)

    monkeypatch.setattr(os, "kill", noting)
    return pids


def test_one_system_runs_at_a_time_and_all_its_turns_count(systems, stopped, monkeypatch):
    running, measure = [], Load.measure

    def noting(load):
        running.append([name for name, each in systems.items() if each.pids()[0] not in stopped])
        return measure(load)

    monkeypatch.setattr(Load, "measure", noting)
    found = write_in_turns(systems, 3, *WRITES)
    assert running == [["a"], ["b"]] * 3
    assert not stopped
    for name, system in systems.items():
        assert found[name]["seconds"] >= 3 * TURN_S
        # The other slots are those of sessions, and of the keys that were made beforehand.
        assert 12 <= system.status().fixed - found[name]["writes"] <= 24


@pytest.mark.parametrize(
    ("then", "said"),
    [("1 / 0", r"(?s)ended early: .*ZeroDivisionError"), ("input()", "printed nothing")],
)
def test_a_load_that_fails_is_named_and_leaves_no_server_stopped(
    systems, stopped, monkeypatch, then, said
):
    if then == "input()":
        monkeypatch.setattr("benchmarks.peers.turns.SILENT_S_MAX", 1.0)
    for system in systems.values():
        system.load = (sys.executable, "-uc", f"print('READY'); input(); {then}")
    with pytest.raises(LoadError, match=said):
        write_in_turns(systems, 1, *WRITES)
    assert not stopped


@pytest.mark.full
def test_the_last_release_is_compared_with_its_own_voters(tmp_path):
    with ExitStack() as opened:
        systems = {"trex": Trex(tmp_path / "a", opened, None, 1)}
        systems["last"] = LastRelease(tmp_path / "b", opened, None, 1)
        assert write_in_turns(systems, 1, *WRITES)["last"]["writes"] > 0
        assert systems["last"].status().version == list(VERSIONS)[-1]


def test_a_ratio_compares_within_one_round():
    rates = {"etcd": (10, 40, 10), "trex": (30, 20, 10), "zookeeper": (20, 10, 8)}
    rows = {name: [{"commits_per_s": rate} for rate in some] for name, some in rates.items()}
    assert ratios(rows) == "1.00 (1.50, 0.50, 1.00)"
