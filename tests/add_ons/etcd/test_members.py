"""The member list has the endpoints that a caller can use, and no others."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from tests.add_ons.etcd.processes import client
from tests.core.stream.reports import report
from tests.helpers.waiting import until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.access import Grant
from trex_paxos.core.wire.messages import ListenerDigest, ListenerSeen
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.etcd import place
from trex_paxos.etcd.api import members
from trex_paxos.etcd.rpc import RpcCaller, RpcError
from trex_paxos.listeners.children.etcd_launcher import EtcdSetup
from trex_paxos.runtime.identity.cluster_file import read_cluster

THREE = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]


async def listed(addresses, asked, ip, *, is_grpc=True):
    """What the first of ``addresses`` lists for a caller that has reached ``ip`` as ``asked``."""
    here = members.Members("0", has_port=True)
    here.place, here.group = members.EndpointPlace(addresses[0][:-5], addresses[0], ""), 7
    places = [*((each, 7) for each in addresses), ("10.0.0.9:2379", 8)]
    rows = tuple(
        ListenerSeen(
            0, msgspec.structs.replace(report(str(n)), etcd=1, etcd_address=at, etcd_group=group)
        )
        for n, (at, group) in enumerate(places)
    )
    here.hear(ListenerDigest(len(rows), rows=rows))
    connection = SimpleNamespace(get_extra_info=lambda _: (ip, 2379))
    found = await here.urls(RpcCaller(None, f"http://{asked}", None, connection, is_grpc))
    return sorted(url.removeprefix("http://") for urls in found.values() for url in urls)


@pytest.mark.parametrize(
    ("addresses", "asked", "ip", "expected"),
    [
        (THREE, THREE[0], "10.0.0.1", THREE),
        (THREE, THREE[1], "10.0.0.1", THREE),  # Go names its first endpoint to all
        (THREE, "localhost:2379", "127.0.0.1", THREE),
        (THREE, "node:2379", "10.0.0.1", [*THREE, "node:2379"]),
        (THREE, "localhost:2379", "10.0.0.1", None),  # a container's published port
        (THREE, "proxy:443", "10.0.0.1", None),
        (THREE, "192.0.2.1:2379", "10.0.0.1", None),  # NAT
        (THREE, "192.0.2.1:2379", "192.0.2.1", None),  # another network
        ([THREE[0], "127.0.0.1:2379", "", "a/b"], THREE[0], "10.0.0.1", None),
        (["127.0.0.1:2379", THREE[1]], "127.0.0.1:2379", "127.0.0.1", None),
        (["0.0.0.0:2379", "0.0.0.0:2389"], THREE[0], "10.0.0.1", [THREE[0], "10.0.0.1:2389"]),
    ],
)
async def test_a_caller_is_told_only_of_what_it_reaches(addresses, asked, ip, expected):
    assert await listed(addresses, asked, ip) == (expected or [asked])


async def test_a_name_without_a_port_is_listed_only_if_the_client_can_have_dialled_it():
    assert await listed(THREE, "10.0.0.1", "10.0.0.1") == THREE
    assert await listed(THREE, "localhost", "127.0.0.1") == THREE
    assert await listed(THREE, "etcd.example", "10.0.0.1", is_grpc=False) == ["etcd.example"]
    for asked, is_grpc in (
        ("backends", True),
        ("backends", False),
        ("etcd.example", True),
        ("localhost", True),
    ):
        with pytest.raises(RpcError, match="--etcd-advertise"):
            await listed(THREE, asked, "10.0.0.1", is_grpc=is_grpc)


async def test_an_endpoint_that_has_heard_no_voter_gives_no_list(monkeypatch):
    monkeypatch.setattr(members, "WAIT_S", 0)
    with pytest.raises(RpcError, match="no leader"):
        await members.Members("a", has_port=True).urls(RpcCaller(None, "http://a:1"))


def test_the_place_fits_the_certificate_and_loopback_is_of_one_machine(tmp_path, monkeypatch):
    with LocalCluster(tmp_path, 1) as cluster:
        folder = cluster.credentials("etcd")
        setup = EtcdSetup(read_cluster(cluster.config_path)[0], folder, "a", folder)
        for host, address in (
            ("127.0.0.1", "127.0.0.1:1"),
            ("localhost", "localhost:1"),
            ("10.0.0.1", ""),
        ):
            cluster.authority.issue(Grant("etcd", "writer"), folder, for_etcd=True, hosts=[host])
            assert place.place_of(setup, "127.0.0.1", 1, is_tls=True).address == address
    monkeypatch.setattr(place, "way_to_voters", lambda _: "10.0.0.1")

    def places():
        return [place.place_of(setup, ip, 1, is_tls=False) for ip in ("127.0.0.1", "0.0.0.0")]

    local, remote = places()
    assert remote.address == "10.0.0.1:1"
    monkeypatch.setattr(place, "_machine", lambda: "another")
    assert [each.kind in (local.kind, remote.kind) for each in places()] == [False, True]


@pytest.mark.e2e
def test_three_endpoints_list_each_other_but_not_one_that_only_reads(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster, closing(PortBlock()) as block:
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        cluster.start_voters()
        ports = block.ports[:4]
        for name, port in zip("abcd", ports, strict=True):
            more = [f"--write-credentials={cluster.credentials('listener')}"] * (name == "d")
            options = f"--name={name}", f"--dir={tmp_path / name}", f"--etcd=127.0.0.1:{port}"
            cluster.start(name, "trex_paxos.listeners", "run", *options, "--etcd-insecure", *more)

        def urls(port):
            with client(port) as web:
                found = web.post("/v3/cluster/member/list", json={}).json().get("members", [])
            return [url for each in found for url in each["clientURLs"]]

        for name in "abcd":
            cluster.children[name].wait_for_line(".*listener.etcd.ready.*", 120)
        expected = [f"http://127.0.0.1:{port}" for port in ports]
        for port in ports[:3]:
            until(lambda port=port: urls(port) == expected[:3])
        assert urls(ports[3]) == expected[3:]
        cluster.children["c"].kill()
        assert urls(ports[0]) == expected[:3], "one that is down may come back"
