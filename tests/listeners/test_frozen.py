"""A listener that no longer follows the cluster is not ready, and warns when it is read."""

import asyncio
import os

import pytest

from trex_paxos import open_listener, open_listener_blocking
from trex_paxos.listeners import ListenerStoppedError, reads
from trex_paxos.testing import open_cluster_blocking

SOON_S = 30
READS = ["state", "ready", "status", "applied", "lag", "stored", "ring"]


@pytest.fixture(scope="module")
def access():
    with open_cluster_blocking() as cluster:
        cluster.client(deadline_s=SOON_S).put("flag", "on")
        yield cluster.config_path, cluster.credentials("listener")


@pytest.fixture(autouse=True)
def every_state_is_old(monkeypatch):
    monkeypatch.setattr(reads, "CHECK_S", 0)
    monkeypatch.setattr(reads, "FROZEN_MS", 0)


def warnings(caplog):
    frozen = (each for each in caplog.records if "listener.frozen" in each.getMessage())
    return [each.trex_fields["why"] for each in frozen]


@pytest.mark.parametrize("read", READS)
async def test_any_read_of_a_closed_listener_answers_and_warns_once(access, read, caplog):
    async with open_listener(*access, name="web") as listener:
        await listener.wait_ready(SOON_S)
        assert listener.ready
        assert not warnings(caplog)
    getattr(listener, read)
    assert len(warnings(caplog)) == 1
    assert not listener.ready
    assert not listener.status.ready
    assert listener.state.config["flag"].value == "on"
    assert listener.pick("key") is None
    assert len(warnings(caplog)) == 1


def test_a_closed_blocking_listener_warns_only_when_its_state_is_old(access, caplog, monkeypatch):
    monkeypatch.setattr(reads, "FROZEN_MS", 3_600_000)
    with open_listener_blocking(*access, name="web") as listener:
        listener.wait_ready(SOON_S)
        assert listener.ready
    assert not listener.ready
    assert not warnings(caplog)
    monkeypatch.setattr(reads, "FROZEN_MS", 0)
    assert listener.state.config["flag"].value == "on"
    assert len(warnings(caplog)) == 1
    with pytest.raises(ListenerStoppedError):
        listener.pick("key")


async def test_a_listener_is_not_ready_in_another_process(access, caplog, monkeypatch):
    async with open_listener(*access, name="web") as listener:
        await listener.wait_ready(SOON_S)
        with monkeypatch.context() as forked:
            forked.setattr(os, "getpid", os.getppid)
            assert listener.pick("key") is None
            assert "forked" in "".join(warnings(caplog))
            assert not listener.ready
        assert listener.ready


def test_a_listener_is_not_ready_once_its_loop_has_paused_for_long(access, caplog, monkeypatch):
    opening = open_listener(*access, name="web")
    with asyncio.Runner() as runner:
        listener = runner.run(opening.__aenter__())
        runner.run(listener.wait_ready(SOON_S))
        assert listener.ready
        monkeypatch.setattr("trex_paxos.listeners.listener.FROZEN_MS", -1)
        assert not listener.ready
        assert "event loop has stopped" in "".join(warnings(caplog))
        runner.run(opening.__aexit__(None, None, None))
