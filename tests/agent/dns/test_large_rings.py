"""One ring's work holds up no other lookup, and its changes cost the others nothing."""

import socket

import pytest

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
from tests.helpers.waiting import until
from tests.listeners.held_builds import HeldBuilds
from trex_paxos.agent.dns import names
from trex_paxos.agent.dns import port as dns_port
from trex_paxos.core.metadata.commands import ConfigDelete, ConfigPut, MemberLeave, MemberUpdate
from trex_paxos.listeners.following import built_rings

FOUND, OTHER = ["127.1.0.0"], ["127.2.0.0"]


@pytest.fixture
def world():
    """The ring `idle` is built, and `web` is not."""
    world = World().fill(1)
    world.join("127.2.0.0:80", ring="idle")
    assert world.get("key.idle.pick") == OTHER
    return world


@pytest.fixture
def builds(world, monkeypatch):  # noqa: ARG001 - only after the build of the world
    return HeldBuilds(monkeypatch)


def test_a_build_holds_up_no_other_lookup_and_ends_with_the_newest_state(world, builds):
    (first,) = (name for name in world.state.members if name.startswith("web/"))
    with serving(world.view) as (_, number), connected(number, socket.SOCK_DGRAM) as sock:
        for key in "abc":
            sock.send(query(f"{key}.web.pick").to_wire())
        assert lookup(number, "web.service") == lookup(number, "web.pick") == FOUND
        assert lookup(number, "key.idle.pick") == lookup(number, "idle.near", tcp=True) == OTHER
        assert builds.count == 1
        world.join("127.3.0.0:80")
        world.apply(MemberLeave(first))
        builds.may_end.set()
        assert [outcome(parsed(sock.recv(512))) for _ in "abc"] == [["127.3.0.0"]] * 3


@pytest.mark.parametrize("count", [1, 3 * dns_port.PIPELINED_MAX])
def test_waiting_queries_of_a_connection_are_overtaken_and_survive_a_half_close(
    world, builds, count
):
    asked = ["key.web.pick", "idle.service", *["key.web.pick"] * (count - 1)]
    with serving(world.view) as (_, number), connected(number) as sock:
        sock.sendall(b"".join(framed(query(each).to_wire()) for each in asked))
        sock.shutdown(socket.SHUT_WR)
        with sock.makefile("rb") as stream:
            assert outcome(parsed(read_frame(stream))) == OTHER
            for _ in range(dns_port.PIPELINED_MAX):  # each takes a pass of the loop
                assert lookup(number, "idle.service") == OTHER
            builds.may_end.set()
            rest = [outcome(parsed(each)) for each in iter(lambda: read_frame(stream), b"")]
    assert rest == [FOUND] * count


def test_only_so_many_queries_wait_and_a_deleted_ring_is_denied(world, builds, monkeypatch):
    monkeypatch.setattr(dns_port, "WAITING_MAX", 2)
    with serving(world.view) as (_, number), connected(number, socket.SOCK_DGRAM) as sock:
        for _ in range(5):
            sock.send(query("key.web.pick").to_wire())
        assert lookup(number, "web.service") == FOUND
        until(lambda: builds.count)
        for name in [each for each in world.state.members if each.startswith("web/")]:
            world.apply(MemberLeave(name))
        world.apply(ConfigDelete("ring/web/tokens_per_weight"))
        world.apply(ConfigDelete("ring/web/prefix"))
        builds.may_end.set()
        assert [outcome(parsed(sock.recv(512))) for _ in range(2)] == ["NXDOMAIN"] * 2
        sock.send(query("idle.service").to_wire())
        assert outcome(parsed(sock.recv(512))) == OTHER


def test_a_change_in_one_ring_looks_at_no_member_of_another(world, monkeypatch):
    other = world.join("127.2.0.1:80", ring="idle")
    assert world.get("key.web.pick") == world.get("web.service") == FOUND
    for module in (names, built_rings):
        monkeypatch.delattr(module, "members_of")
    monkeypatch.delattr(names, "serving_among")
    monkeypatch.delattr(names._Ring, "tagged")
    for command in (
        MemberUpdate(other, state="down"),
        MemberLeave(other),
        ConfigPut("ring/idle/tokens_per_weight", "4"),
        ConfigPut("ring/new/prefix", "new/"),
        ConfigDelete("ring/new/prefix"),
    ):
        world.apply(command)
        assert world.get("key.web.pick") == world.get("web.service") == FOUND


@pytest.mark.parametrize("name", ["web.service", "web.near", "web.pick"])
def test_encoding_many_members_holds_up_no_other_lookup(world, monkeypatch, name):
    monkeypatch.setattr(names, "ENCODED_AT_ONCE", 1)
    world.join("127.1.0.0:81")
    builds = HeldBuilds(monkeypatch, [(names._Ring, "_encoding")])
    with serving(world.view) as (_, number), connected(number, socket.SOCK_DGRAM) as sock:
        sock.send(query(name).to_wire())
        until(lambda: builds.count)
        assert lookup(number, "idle.service") == OTHER
        builds.may_end.set()
        assert outcome(parsed(sock.recv(512))) == FOUND
