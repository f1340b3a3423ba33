"""A watch leaves a listener that is cut off from the voters, but only for newer data."""

from __future__ import annotations

import asyncio

import pytest

from tests.add_ons.etcd.here import PATIENT_S
from tests.client.watch.ports import KINDS, following
from trex_paxos.client.watch import etcd_port, follower
from trex_paxos.client.watch.follower import PortFollower
from trex_paxos.etcd.watch import streams
from trex_paxos.listeners.http import events
from trex_paxos.listeners.listener import replica_of


@pytest.fixture
def comparisons(monkeypatch):
    """A queue that says, for each time that a watch has compared the ports, whether it stayed."""
    monkeypatch.setattr(events, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(streams, "PROGRESS_NOTIFY_S", 0.02)
    monkeypatch.setattr(etcd_port, "QUIET_S", 0.05)
    compare, done = PortFollower._leave_for_newer, asyncio.Queue()

    async def counted(self, port, own):
        await compare(self, port, own)
        done.put_nowait(port._reader.exception() is None)

    monkeypatch.setattr(PortFollower, "_leave_for_newer", counted)
    return done


async def serve(ports, kind, count):
    return [(await ports.serve(kind), ports.here.listener) for _ in range(count)]


def cut_off(listener, monkeypatch):
    replica = replica_of(listener)
    monkeypatch.setattr(replica, "_learn", lambda _event: None)
    monkeypatch.setattr(replica, "age_ms", lambda: 60_000)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.usefixtures("comparisons")
async def test_it_moves_to_the_address_with_newer_data(ports, kind, monkeypatch):
    served, client = await serve(ports, kind, 3), await ports.client()
    addresses = [address for address, _ in served]
    async with client.watch(ports.prefix, via=addresses) as watch:
        others = [each for each in served if each[0] != watch.via]
        for each in served:
            if each is not others[-1]:
                cut_off(each[1], monkeypatch)
        slot = (await ports.admin.put(ports.prefix + "a", "1")).slot
        assert (await following(watch)).slot == slot
        assert watch.via == others[-1][0]


@pytest.mark.parametrize("kind", KINDS)
async def test_it_stays_while_no_address_has_newer_data(ports, kind, comparisons, monkeypatch):
    client = await ports.client()
    addresses = []
    for _ in range(2):  # the last one has the newest data
        await ports.admin.put("other", "1")
        addresses.insert(0, await ports.serve(kind))
        cut_off(ports.here.listener, monkeypatch)
    via = [*addresses, f"unix:{ports.base}/nothing"]
    async with client.watch(ports.prefix, via=via) as watch, asyncio.timeout(PATIENT_S):
        for _ in range(3):
            assert await comparisons.get()
        assert watch.via == addresses[0]


@pytest.mark.usefixtures("comparisons")
async def test_changes_arrive_while_another_address_does_not_answer(ports, monkeypatch):
    """On an etcd port, an idle cluster is enough to start a comparison."""
    monkeypatch.setattr(follower, "COMPARE_S", 10 * PATIENT_S)
    is_silent, is_asked = asyncio.Event(), asyncio.Event()

    async def fall_silent(reader, _writer):
        if is_silent.is_set():
            is_asked.set()
            await reader.read()

    via = [await ports.serve("etcd"), f"https://127.0.0.1:{await ports.server(fall_silent)}"]
    client = await ports.client()
    async with client.watch(ports.prefix, via=via) as watch, asyncio.timeout(PATIENT_S):
        is_silent.set()
        await is_asked.wait()
        slot = (await ports.admin.put(ports.prefix + "a", "1")).slot
        assert (await following(watch)).slot == slot
