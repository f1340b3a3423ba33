"""The sockets of DNS: who may ask, the start, and TCP connections."""

import errno
import socket
import struct
from contextlib import ExitStack

import pytest
from dns.rcode import NOERROR

from tests.agent.dns.asking import (
    World,
    connected,
    framed,
    lookup,
    outcome,
    parsed,
    query,
    read_frame,
)
from tests.agent.dns.serving import serving
from tests.helpers.waiting import SOON_S, until
from trex_paxos.agent.dns import port as dns_port
from trex_paxos.agent.dns.sockets import bound
from trex_paxos.agent.settings import DnsTable
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.net import resolver

FOUND = ["127.1.0.0"]


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(dns_port, "IDLE_S", 2 * SOON_S)
    monkeypatch.setattr(dns_port, "HOLD_S", 2 * SOON_S)


def test_only_loopback_and_allow_may_ask():
    port = dns_port.DnsPort(DnsTable(allow=("10.1.0.0/16", "fd00::/64")), "", lambda: None)
    assert all(map(port.allows, ["127.0.0.9", "::1", "10.1.2.3", "fd00::7"]))
    assert not any(map(port.allows, ["10.2.0.1", "fd01::7", "fe80::1%lo"]))


def test_a_query_waits_for_the_listener():
    world, looks = World(), []
    world.confirmed = False

    def view():
        looks.append(None)
        return world.view()

    with serving(view) as (_, number), connected(number, socket.SOCK_DGRAM) as sock:
        sock.send(query("web.service").to_wire())
        looks.clear()
        until(lambda: len(looks) > 2)
        world.fill(1).confirmed = True
        assert outcome(parsed(sock.recv(512))) == FOUND


@pytest.mark.parametrize("tcp", [False, True])
def test_a_query_for_another_domain_never_waits(tcp):
    with serving(lambda: None) as (_, number):
        assert lookup(number, "voter1.example.", tcp=tcp) == "REFUSED"


def test_the_own_lookup_of_the_agent_does_not_wait_for_the_agent(monkeypatch):
    with serving(lambda: None) as (_, number):
        answers = []

        def with_a_search_domain(host, _):
            answers.append(lookup(number, f"{host}.service"))
            return ["127.0.0.1"], ""

        monkeypatch.setattr(resolver, "_names", {})
        monkeypatch.setattr(resolver, "_ask", with_a_search_domain)
        assert resolver.addresses_of("Voter1") == ["127.0.0.1"]
        assert answers == ["SERVFAIL"]


def test_only_so_many_queries_wait_for_the_listener(monkeypatch):
    monkeypatch.setattr(dns_port, "WAITING_MAX", 1)
    world = World()
    world.confirmed = False
    with serving(world.view) as (port, number), connected(number) as sock:
        names = "web.service", "idle.service", "example."
        sock.sendall(b"".join(framed(query(each).to_wire()) for each in names))
        with sock.makefile("rb") as stream:
            assert outcome(parsed(read_frame(stream))) == "REFUSED"
            world.fill(1).confirmed = True
            assert outcome(parsed(read_frame(stream))) == FOUND
        assert lookup(number, "web.service") == FOUND
        assert port.answers.by_code[NOERROR] == 2


def test_after_the_wait_ignorance_is_servfail(monkeypatch):
    monkeypatch.setattr(dns_port, "HOLD_S", 0.01)
    with serving(lambda: None) as (_, number):
        assert lookup(number, "service") == lookup(number, "web.service", tcp=True) == "SERVFAIL"


def test_pipelined_queries_are_answered_also_after_a_half_close():
    sent = b"".join(framed(query("web.service", id=each).to_wire()) for each in range(50))
    with serving(World().fill(1).view) as (_, number), connected(number) as sock:
        for piece in (sent[:1], sent[1:20], sent[20:] + b"\0\x20cut"):
            sock.sendall(piece)
            assert lookup(number, "web.service", tcp=True) == FOUND
        sock.shutdown(socket.SHUT_WR)
        with sock.makefile("rb") as stream:
            assert [parsed(each).id for each in iter(lambda: read_frame(stream), b"")] == [
                *range(50)
            ]


def test_an_asker_that_does_not_read_is_not_answered_until_it_does():
    with serving(World().fill(300).view) as (port, number), connected(number) as sock:
        sock.sendall(framed(query("web.service", "SRV").to_wire()) * 100)

        def has_paused():
            before = port.answers.by_code[NOERROR]
            assert {lookup(number, "no.service") for _ in range(5)} == {"NXDOMAIN"}
            return 0 < before == port.answers.by_code[NOERROR]

        until(has_paused)
        assert port.answers.by_code[NOERROR] < 100
        with sock.makefile("rb") as stream:
            assert all(read_frame(stream) for _ in range(100))


def test_the_oldest_connection_goes_for_a_new_one():
    with serving(World().fill(1).view) as (port, number), ExitStack() as stack:
        oldest, second, *_ = (stack.enter_context(connected(number)) for _ in range(128))
        until(lambda: len(port.connections) == 128)
        assert lookup(number, "web.service", tcp=True) == FOUND
        assert oldest.recv(1) == b""
        second.sendall(framed(query("web.service").to_wire()))
        assert second.recv(512)


def test_an_unfinished_query_keeps_no_connection(monkeypatch):
    monkeypatch.setattr(dns_port, "IDLE_S", 0.1)
    with (
        serving(World().view) as (_, number),
        connected(number) as sock,
        pytest.raises(ConnectionError),
    ):
        until(lambda: sock.sendall(b"\xff"), every_s=0.01)


def test_a_reset_frees_its_connection(caplog):
    with serving(World().fill(1).view) as (port, number):
        for queries in (0, 1, 500):
            with connected(number) as sock:
                until(lambda: port.connections, every_s=0.002)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("2i", 1, 0))
                sock.sendall(framed(query("web.service").to_wire()) * queries)
            until(lambda: not port.connections, every_s=0.002)
        assert lookup(number, "web.service", tcp=True) == FOUND
    assert not caplog.records


def test_accepting_goes_on_after_a_lack_of_descriptors(monkeypatch):
    accept = socket.socket.accept

    def fail_once(_):
        monkeypatch.setattr(socket.socket, "accept", accept)
        raise OSError(errno.EMFILE, "Too many open files")

    with serving(World().fill(1).view) as (_, number):
        monkeypatch.setattr(socket.socket, "accept", fail_once)
        assert lookup(number, "web.service", tcp=True) == FOUND


def test_a_forbidden_port_advises_a_forwarder(monkeypatch):
    def forbid(*_):
        raise OSError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(socket.socket, "bind", forbid)
    with pytest.raises(ConfigError, match=r"a\.toml: dns: listen: 127\.0\.0\.1:53 .* forwarder"):
        bound("udp:127.0.0.1:53", "a.toml")
