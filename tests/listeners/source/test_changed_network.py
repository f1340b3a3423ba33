"""Multicast and the relay come back when the network comes late or changes."""

from __future__ import annotations

import asyncio
import subprocess
from collections import Counter
from contextlib import asynccontextmanager, closing

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import held
from tests.helpers.network import ip, make_interface, own_network
from tests.listeners.backbone import make_cluster
from trex_paxos.core.wire.frames import Identity
from trex_paxos.listeners.source import relay
from trex_paxos.listeners.source.multicast import MulticastGroup
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.runtime.net.own_network import PATIENT_CHECKS, Interface, InterfaceWatch
from trex_paxos.runtime.net.tls_streams import open_tls
from trex_paxos.voters.net.multicast import StreamSockets

SOON_S = 30


def cluster_on(interface, **stream):
    cluster = make_cluster()
    return replace(
        cluster, stream=replace(cluster.stream, interface=interface, mode="auto", **stream)
    )


def members_on(device, cluster):
    """The kernel's line for the stream's group on ``device``; "" if nobody has joined there."""
    lines = subprocess.check_output(["ip", "maddress", "show", "dev", device], text=True)
    return "".join(line for line in lines.splitlines() if cluster.stream.group in line)


@asynccontextmanager
async def voter_and_listener(cluster):
    """Gives a function that runs the periodic check of both, and sends from one to the other."""
    counters, heard = Counter(), asyncio.Event()
    identity = Identity(cluster.cluster_id_bytes, sender=1)
    voter = StreamSockets(identity, cluster, held(cluster).keys.stream, pytest.fail, lambda: None)
    await voter.open()
    listener = MulticastGroup(cluster, counters, lambda port: port.read(0, 9) and heard.set())
    listener.resume()

    async def check():
        assert voter._check_group(is_working=True) == ""
        listener._timer.fire()
        heard.clear()
        voter.publish(b"news")
        await asyncio.wait_for(heard.wait(), SOON_S)

    try:
        yield check
    finally:
        listener.close()
        await voter.aclose()


@pytest.mark.parametrize(
    ("interface", "group", "times"), [("0.0.0.0", "239.255.9.9", 22), ("v0", "ff15::9:9", 3)]
)
async def test_multicast_follows_an_interface_that_is_made_again_and_again(interface, group, times):
    with own_network():
        cluster = cluster_on(interface, group=group)
        async with voter_and_listener(cluster) as check:
            for count in range(times):  # the kernel allows a socket 20 memberships
                make_interface(f"10.9.0.{1 + count // 2}")
                ip("route add default dev v0")
                ip("address add fd00::1/64 dev v0 nodad")
                await check()
                assert "users 3" in members_on("v0", cluster)


async def test_multicast_leaves_loopback_when_the_link_is_back():
    with own_network():
        make_interface("10.9.0.1")
        ip("route add default dev v0")
        cluster = cluster_on("0.0.0.0")
        async with voter_and_listener(cluster) as check:
            ip("link set v0 down")
            await check()
            assert members_on("lo", cluster), "the two hear each other, so nothing seems wrong"
            ip("link set v0 up")
            ip("route add default dev v0")
            await check()
            assert "users 3" in members_on("v0", cluster)
            assert not members_on("lo", cluster)


def test_working_sockets_are_kept_and_silent_ones_are_seldom_replaced():
    watch = InterfaceWatch()
    watch.joined = interface = Interface("10.9.0.1", "10.9.0.1", 2)
    assert not watch.must_reopen(interface, is_working=True)
    checks = range(1, 2 * PATIENT_CHECKS + 1)
    reopened = [each for each in checks if watch.must_reopen(interface, is_working=False)]
    assert reopened == [1, 2, PATIENT_CHECKS, 2 * PATIENT_CHECKS]


@pytest.mark.parametrize("interface", ["v0", "0.0.0.0"])
async def test_the_relay_opens_with_the_network_and_follows_its_address(
    monkeypatch, caplog, interface
):
    monkeypatch.setattr(relay, "JOIN_AGAIN_S", 0.01)
    with own_network():
        cluster = cluster_on(interface)
        voters = tuple(replace(each, host="10.9.0.100") for each in cluster.voters)
        cluster = replace(cluster, voters=voters)
        with closing(Source(cluster, held(cluster), Counter(), helps=True)) as source:
            assert not source.helps
            async with asyncio.timeout(SOON_S), asyncio.TaskGroup() as tasks:
                serving = tasks.create_task(source.relay.serve(frozenset))
                for host in ("10.9.0.1", "10.9.0.2"):
                    await asyncio.sleep(0)  # the relay checks the unchanged network
                    make_interface(host)
                    ip("route add default dev v0")
                    while not source.helps.startswith(f"{host}:"):
                        await asyncio.sleep(0.01)
                    assert source._following.helps == source.helps
                    port = int(source.helps.partition(":")[2])
                    _, writer = await open_tls(host, port, held(cluster).client)
                    writer.transport.abort()
                    await writer.wait_closed()
                serving.cancel()
    assert caplog.text.count("listener.relay.unavailable") == 1
