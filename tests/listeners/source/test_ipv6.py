"""The listener's sockets where the stream has an IPv6 group."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from tests.helpers.credentials import held
from tests.helpers.network import ip, make_interface, own_network
from tests.listeners.backbone import make_cluster
from tests.listeners.source.test_receiver import REPORT, messages
from trex_paxos.core.addresses import split_port
from trex_paxos.listeners.source.receiver import Source


async def test_a_listener_tells_the_ipv6_address_at_which_it_helps():
    with own_network():
        make_interface("10.9.0.1")
        ip("address add fd00::1/64 dev v0 nodad")
        cluster = make_cluster()
        stream = replace(cluster.stream, group="ff15::9:9", interface="v0")
        cluster = replace(cluster, stream=stream)
        one = Source(cluster, held(cluster), Counter(), helps=True)
        two = Source(cluster, held(cluster), Counter())
        report = replace(REPORT, instance=one.instance, helps=one.helps)
        one.report(report)
        assert await messages(two, 1) == [(0, report)]
        assert one.helps.startswith("[fd00::1]:")
        assert two.forwarding.addresses == {one.instance: split_port(one.helps)}
        one.close()
        two.close()
