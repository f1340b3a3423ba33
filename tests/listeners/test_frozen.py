"""A listener that no longer follows the cluster is not ready, and soon refuses reads."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from trex_paxos import open_listener, open_listener_blocking
from trex_paxos.listeners import ListenerStoppedError, reads
from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.testing import open_cluster_blocking

SOON_S = 30
READS = {
    "state": lambda listener: listener.state,
    "ring": lambda listener: listener.ring,
    "rings": lambda listener: listener.rings,
    "plans": lambda listener: listener.plans,
    "pick": lambda listener: listener.pick("key"),
    "owners": lambda listener: listener.owners("key"),
    "revoked": lambda listener: listener.revoked(),
    "capture": lambda listener: listener.capture(),
    "changes": lambda listener: listener.changes(),
    "ring_changes": lambda listener: listener.ring_changes(),
}


@pytest.fixture(scope="module")
def access():
    with open_cluster_blocking() as cluster:
        cluster.client(deadline_s=SOON_S).put("flag", "on")
        yield cluster.config_path, cluster.credentials("listener")


@pytest.fixture(autouse=True)
def every_state_is_old(monkeypatch):
    monkeypatch.setattr(reads, "CHECK_S", 0)
    monkeypatch.setattr(reads, "FROZEN_MS", 0)


async def test_a_closed_listener_refuses_reads_once_its_state_is_old(access, monkeypatch):
    async with open_listener(*access, name="web") as listener:
        await listener.wait_ready(SOON_S)
        assert listener.ready
    for read in READS.values():
        with monkeypatch.context() as young:
            young.setattr(reads, "FROZEN_MS", 3_600_000)
            read(listener)
        with pytest.raises(ListenerStoppedError, match="it was closed"):
            read(listener)
    assert not listener.ready
    assert not listener.status.ready
    assert listener.last_known().state.config["flag"].value == "on"
    assert listener.applied == listener.last_known().applied


def test_a_closed_blocking_listener_has_a_state_only_until_that_is_old(access, monkeypatch):
    monkeypatch.setattr(reads, "FROZEN_MS", 3_600_000)
    with open_listener_blocking(*access, name="web") as listener:
        listener.wait_ready(SOON_S)
        assert listener.ready
    assert not listener.ready
    assert listener.state.config["flag"].value == "on"
    for read in (lambda: listener.pick("key"), lambda: listener.ring, listener.last_known):
        with pytest.raises(ListenerStoppedError):
            read()
    monkeypatch.setattr(reads, "FROZEN_MS", 0)
    for read in READS.values():
        with pytest.raises(ListenerStoppedError):
            read(listener)


@pytest.fixture
def clock(monkeypatch):
    """The voters have been silent for an hour. The test advances ``now_ms``."""
    clock = SimpleNamespace(now_ms=1)
    monkeypatch.setattr(reads, "FROZEN_MS", 5000)
    monkeypatch.setattr(ListenerReplica, "age_ms", lambda _: 3_600_000)
    monkeypatch.setattr("trex_paxos.listeners.listener.clock_ms", lambda: clock.now_ms)
    return clock


def check_readable_for_5_s(listener, clock):
    clock.now_ms += 4999
    assert listener.state.config["flag"].value == "on"
    clock.now_ms += 1
    with pytest.raises(ListenerStoppedError, match="it was closed"):
        _ = listener.state


async def test_in_an_outage_the_last_reads_count_from_the_close(access, clock):
    async with open_listener(*access, name="other") as other:  # it keeps the shared replica running
        await other.wait_ready(SOON_S)
        async with open_listener(*access, name="web") as listener:
            await listener.wait_ready(SOON_S)
            clock.now_ms += 60_000
        check_readable_for_5_s(listener, clock)
    check_readable_for_5_s(other, clock)


def test_in_an_outage_the_last_blocking_reads_count_from_the_close(access, clock):
    with open_listener_blocking(*access, name="web") as listener:
        listener.wait_ready(SOON_S)
    check_readable_for_5_s(listener, clock)


async def test_a_listener_refuses_reads_in_another_process(access, monkeypatch):
    async with open_listener(*access, name="web") as listener:
        await listener.wait_ready(SOON_S)
        with monkeypatch.context() as forked:
            forked.setattr(os, "getpid", os.getppid)
            with pytest.raises(ListenerStoppedError, match="forked"):
                listener.pick("key")
            assert not listener.ready
        assert listener.ready
        assert listener.pick("key") is None


def test_a_listener_refuses_reads_once_its_loop_has_paused_for_long(access, monkeypatch):
    opening = open_listener(*access, name="web")
    with asyncio.Runner() as runner:
        listener = runner.run(opening.__aenter__())
        runner.run(listener.wait_ready(SOON_S))
        monkeypatch.setattr("trex_paxos.listeners.listener.FROZEN_MS", 3_600_000)
        assert listener.ready
        assert listener.state.config["flag"].value == "on"
        monkeypatch.setattr("trex_paxos.listeners.listener.FROZEN_MS", -1)
        assert not listener.ready
        with pytest.raises(ListenerStoppedError, match="event loop has stopped"):
            _ = listener.state
        runner.run(opening.__aexit__(None, None, None))
