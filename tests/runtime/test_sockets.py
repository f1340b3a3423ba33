"""Resolving the cluster file's host names, addresses and interfaces on one machine."""

from __future__ import annotations

import socket
import time

import pytest
from msgspec.structs import replace

from tests.helpers.network import ip, make_interface, own_network
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.core.cluster import ClusterConfig, parse_cluster
from trex_paxos.runtime.net import resolver, sockets
from trex_paxos.runtime.net.own_network import loopback_trouble, stream_address
from trex_paxos.runtime.net.resolver import address_of, addresses_of
from trex_paxos.runtime.net.sockets import (
    AddressError,
    interfaces,
    server_socket,
    socket_for,
)

GROUP = "239.255.9.9"
GROUP_IPV6 = "ff15::9:9"


def cluster(*hosts: str, interface: str = "127.0.0.1", group: str = GROUP) -> ClusterConfig:
    made = parse_cluster(cluster_file("here", hosts, range(7000, 7000 + 3 * len(hosts) + 2)))
    return replace(made, stream=replace(made.stream, interface=interface, group=group))


@pytest.fixture
def names(monkeypatch):
    """What the name service knows: names with an IPv4 address ("": it has none), each of which has
    the same IPv6 address, too."""
    known = {"localhost": "127.0.0.1"}

    def look_up(host, port, family):
        found = known.get(host) if family == socket.AF_INET else host in known and "2001:db8::1"
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(family, kind, 6, "", (found, port)) for kind in (1, 2, 3)]

    monkeypatch.setattr(resolver, "QUICK_S", 60)
    monkeypatch.setattr(resolver, "SLOW_S", 60)
    monkeypatch.setattr(sockets.socket, "getaddrinfo", look_up)
    return known


def until_usable(*there: str) -> None:
    """The kernel takes a moment until it uses IPv6 on a new interface, and does not say when."""
    deadline_s = time.monotonic() + 60
    while not all(map(sockets.has_route, there)):
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


@pytest.fixture
def network():
    """A network of the test's own, in which v0 has an address of each kind."""
    with own_network():
        make_interface("10.9.0.1")
        ip("address add fd00::1/64 dev v0 nodad")
        until_usable("fd00::2")
        yield


@pytest.mark.usefixtures("network")
def test_a_name_with_addresses_of_both_kinds_means_its_ipv4_address_where_there_is_a_way(names):
    ip("route add default dev v0")
    names |= {"db1": "10.0.0.1", "db6": ""}
    assert [address_of(host) for host in ("db1", "localhost", "10.0.0.9", "::1")] == [
        "10.0.0.1",
        "127.0.0.1",
        "10.0.0.9",
        "::1",
    ]
    assert addresses_of("db1") == ["10.0.0.1"]
    assert addresses_of("db6") == ["2001:db8::1"]
    with pytest.raises(AddressError, match=r"db2 cannot be resolved on this machine.* /etc/hosts"):
        address_of("db2")
    ip("route del default dev v0")
    assert addresses_of("db1") == ["10.0.0.1", "2001:db8::1"], "there is a way to neither"
    ip("-6 route add default dev v0")
    assert addresses_of("db1") == ["2001:db8::1", "10.0.0.1"]


def test_a_name_service_that_comes_up_meanwhile_gives_the_same_address_as_later(names, monkeypatch):
    """A voter that listened on another address than others look for would wait for ever."""
    names["db1"] = "127.0.0.7"
    look_up, asked = sockets.socket.getaddrinfo, []

    def waking(*question):
        asked.append(question)
        if len(asked) == 1:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return look_up(*question)

    monkeypatch.setattr(sockets.socket, "getaddrinfo", waking)
    assert address_of("db1") == "127.0.0.7"


# --- sockets ----------------------------------------------------------------------------------


@pytest.mark.usefixtures("network")
def test_a_server_on_all_addresses_is_reached_by_both_kinds():
    with server_socket("::", 0, 9) as server:
        port = server.getsockname()[1]
        for address in ("127.0.0.1", "10.9.0.1", "::1"):
            with socket_for(address, socket.SOCK_STREAM) as caller:
                caller.connect((address, port))


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("own", ["127.0.0.1", "::1", "::"])
def test_datagrams_reach_addresses_of_both_kinds_from_any(own):
    mouth = socket_for(own)
    for address in ("127.0.0.1", "::1", "10.9.0.1"):
        if own == "127.0.0.1" and address == "10.9.0.1":
            continue
        with socket_for(address) as ear:
            ear.bind((address, 0))
            ear.settimeout(30)
            mouth.sendto(b"to you", ear.getsockname()[:2])
            assert ear.recv(9) == b"to you"
    mouth.close()


# --- a host that others cannot reach ---------------------------------------------------------


def test_a_host_that_is_loopback_on_its_own_machine_is_named_with_the_remedy(names):
    names["db1"] = "127.0.1.1"  # as Debian's installer writes it into /etc/hosts
    trouble = loopback_trouble(cluster("db1", "db2", "db3"), 1)
    assert "db1 is the loopback address 127.0.1.1" in trouble
    assert "/etc/hosts" in trouble and "listen_host" in trouble
    mixed = loopback_trouble(cluster("127.0.0.1", "10.0.0.2", "10.0.0.3"), 1)
    assert "Correct `host`" in mixed


def test_a_cluster_on_one_machine_and_a_voter_that_listens_elsewhere_are_no_trouble(names):
    names |= {"db1": "127.0.1.1", "db2": "10.0.0.2"}
    assert not loopback_trouble(cluster("127.0.0.1", "localhost", "::1"), 1)
    assert not loopback_trouble(cluster("db2"), 1)
    assert not loopback_trouble(cluster("unknown"), 1)
    made = cluster("db1")
    (voter,) = made.voters
    assert loopback_trouble(made, 1), "one voter, named so that others can find it"
    assert not loopback_trouble(replace(made, voters=(replace(voter, listen_host="0.0.0.0"),)), 1)


# --- interfaces -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("interface", "address"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.0/8", "127.0.0.1"),
        ("lo", "127.0.0.1"),
        ("auto", "127.0.0.1"),
    ],
)
def test_what_each_form_of_interface_means_here(interface, address):
    assert ("lo", "127.0.0.1") in interfaces()
    assert stream_address(cluster("127.0.0.1", interface=interface)) == address


@pytest.mark.parametrize("interface", ["203.0.113.0/24", "eth99"])
def test_an_interface_that_is_not_here_is_an_error_that_says_what_is(interface):
    with pytest.raises(AddressError) as caught:
        stream_address(cluster("127.0.0.1", interface=interface))
    for part in (f'no interface "{interface}"', "lo 127.0.0.1", "[stream]", '"auto"'):
        assert part in str(caught.value)


def test_one_file_finds_the_interface_of_each_machine(names):
    hosts = ("10.9.0.1", "10.9.0.2", "db3")
    with own_network():
        with pytest.raises(
            AddressError, match=r"no route .* to a voter\. 10\.9\.0\.1: Network is un"
        ):
            stream_address(cluster(*hosts, interface="auto"))
        ip("link add w0 type veth peer name w1")
        ip("address add 192.168.7.1/24 dev w0")
        ip("link set w0 up")
        for own in ("10.9.0.1", "10.9.0.7"):  # a voter's machine, and a listener's
            make_interface(own)
            for form in ("10.9.0.0/24", "v0", "auto", "0.0.0.0"):
                assert stream_address(cluster(*hosts, interface=form)) == own
        ip("route add default dev w0")
        assert stream_address(cluster(*hosts, interface="0.0.0.0")) == "0.0.0.0", "as always"
        # Not the loopback address for as long as a voter elsewhere is not known yet.
        names["db1"] = "127.0.1.1"
        with pytest.raises(AddressError, match="db2"):
            stream_address(cluster("db1", "db2", "db4", interface="auto"))


# --- the same with an IPv6 group ----------------------------------------------------------------


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("interface", ["fd00::1", "10.9.0.1", "fd00::/64", "10.9.0.0/24", "v0"])
def test_an_interface_is_found_by_any_of_its_addresses(interface):
    hosts = ("fd00::2", "10.9.0.2")
    assert stream_address(cluster(*hosts, interface=interface, group=GROUP_IPV6)) == "fd00::1"
    assert stream_address(cluster(*hosts, interface=interface)) == "10.9.0.1"


@pytest.mark.usefixtures("network")
def test_the_interface_that_leads_to_the_voters_is_found_for_either_kind_of_group():
    for hosts in (("fd00::2", "10.9.0.2"), ("10.9.0.2", "fd00::2")):
        assert stream_address(cluster(*hosts, interface="auto", group=GROUP_IPV6)) == "fd00::1"
        assert stream_address(cluster(*hosts, interface="auto")) == "10.9.0.1"
        assert stream_address(cluster(*hosts, interface="::", group=GROUP_IPV6)) == "fd00::1"


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("interface", ["lo", "fd00::9", "auto"])
def test_an_interface_without_ipv6_multicast_is_an_error_that_says_so(interface):
    with pytest.raises(AddressError, match="the loopback interface does not have") as caught:
        stream_address(cluster("::1", interface=interface, group=GROUP_IPV6))
    assert "v0 fd00::1" in str(caught.value)
