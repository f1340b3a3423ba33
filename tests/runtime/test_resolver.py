"""The resolver of a process, and connections to all addresses of a name."""

from __future__ import annotations

import asyncio
import os
import socket
import threading

import pytest

from tests.helpers.network import own_network
from trex_paxos.runtime.net import connecting, resolver
from trex_paxos.runtime.net.connecting import connect_to_any
from trex_paxos.runtime.net.resolver import (
    address_of,
    addresses_of,
    known_addresses,
    name_of,
    resolved,
    until_known,
)
from trex_paxos.runtime.net.sockets import AddressError

OLD, NEW = "127.0.0.2", "127.0.0.3"
LONG_S = 600


class NameServer:
    """Knows the names in ``known``, and answers only while ``awake`` is set."""

    def __init__(self):
        self.known = {"db": [OLD]}
        self.asked = 0
        self.awake = threading.Event()
        self.awake.set()

    def __call__(self, host, _port, family):
        self.asked += 1
        self.awake.wait()
        is_ipv6 = family == socket.AF_INET6
        found = [each for each in self.known.get(host, ()) if (":" in each) == is_ipv6]
        if not found:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(family, 1, 6, "", (each, 0)) for each in found]

    def finish(self):
        self.awake.set()
        for name in resolver._names.values():
            name.wait_blocking(None)


@pytest.fixture
def server(monkeypatch):
    """A name server that has told the resolver of "db"."""
    made = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", made)
    monkeypatch.setattr(resolver, "QUICK_S", 0.01)
    monkeypatch.setattr(resolver, "SLOW_S", LONG_S)
    monkeypatch.setattr(connecting, "NEXT_S", 0.01)
    monkeypatch.setattr(connecting, "RECENT_S", 0)
    assert addresses_of("db") == [OLD]
    yield made
    made.finish()


async def test_a_name_server_that_hangs_and_then_fails_hides_no_known_host(server):
    server.awake.clear()
    server.known.clear()
    assert addresses_of("db") == await resolved("db") == [OLD]
    server.finish()
    assert addresses_of("db") == [OLD]
    with pytest.raises(
        AddressError, match=r"other cannot be resolved on this machine .Temporary failure"
    ):
        await resolved("other")


def test_a_quick_answer_replaces_the_old_addresses_at_once(server, monkeypatch):
    monkeypatch.setattr(resolver, "QUICK_S", LONG_S)
    server.known["db"] = [NEW]
    assert addresses_of("db") == [NEW]


def test_nobody_waits_for_a_name_server_that_was_slow_before(server, monkeypatch):
    monkeypatch.setattr(resolver, "QUICK_S", LONG_S)
    monkeypatch.setattr(resolver, "SLOW_S", 0)
    server.awake.clear()
    assert addresses_of("db") == [OLD]


def test_callers_share_one_lookup_and_periodic_checks_start_none(server):
    assert known_addresses("db", 0) == [OLD]
    server.finish()
    assert server.asked == 1
    server.awake.clear()
    for _ in range(3):
        assert asyncio.run(resolved("db")) == [OLD]
    server.finish()
    assert server.asked == 2


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_keeps_the_addresses_and_looks_up_by_itself(server):
    server.awake.clear()
    name_of("db").refresh()
    with resolver._lock:
        child = os.fork()
        if not child:
            try:
                socket.getaddrinfo = own = NameServer()
                own.known["db"] = [NEW]
                resolver.QUICK_S = 10
                os._exit(known_addresses("db", 0) + addresses_of("db") != [OLD, NEW])
            finally:
                os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


async def test_the_wait_for_first_lookups_ends_with_the_answer_or_the_limit(server, monkeypatch):
    server.known["new"] = [NEW]
    server.awake.clear()
    monkeypatch.setattr(resolver, "FIRST_S", 0.01)
    await until_known(["new"])
    assert "has not answered" in str(connecting.unknown_name("new"))
    monkeypatch.setattr(resolver, "FIRST_S", LONG_S)
    await until_known(["db", "new"], spare=1)
    asyncio.get_running_loop().call_soon(server.awake.set)
    await until_known(["db", "new"])
    assert connecting.unknown_name("new") is None


def test_a_server_listens_on_the_address_that_its_machine_has(server):
    server.known["both"] = ["10.9.0.1", NEW]
    with own_network():
        assert address_of("both") == NEW


async def refuse(address):
    raise ConnectionRefusedError(address)


async def hang(_address):
    await asyncio.Event().wait()


@pytest.mark.parametrize("fail", [refuse, hang])
@pytest.mark.parametrize("good", [NEW, "::1"])
async def test_a_connection_tries_every_address(server, monkeypatch, fail, good):
    monkeypatch.setattr(resolver, "QUICK_S", LONG_S)
    server.known["db"] = [OLD, good]

    async def connect(address):
        return address if address == good else await fail(address)

    assert await connect_to_any("db", connect, pytest.fail) == good


@pytest.mark.parametrize("fail", [refuse, hang])
async def test_a_move_that_is_learnt_late_helps_the_same_connection(server, monkeypatch, fail):
    monkeypatch.setattr(connecting, "MOVED_S", LONG_S)
    server.awake.clear()
    server.known["db"] = [NEW]

    async def connect(address):
        server.awake.set()
        return address if address == NEW else await fail(address)

    assert await connect_to_any("db", connect, pytest.fail) == NEW


async def test_a_recent_answer_is_looked_up_again_only_if_it_fails(server, monkeypatch):
    for limit in ("RECENT_S", "NEXT_S", "MOVED_S"):
        monkeypatch.setattr(connecting, limit, LONG_S)

    async def connect(address):
        return address if address in server.known["db"] else await refuse(address)

    assert await connect_to_any("db", connect, pytest.fail) == OLD
    server.finish()
    assert server.asked == 1
    server.known["db"] = [NEW]
    assert await connect_to_any("db", connect, pytest.fail) == NEW


async def test_a_refusal_is_reported_although_the_name_server_hangs(server, monkeypatch):
    monkeypatch.setattr(connecting, "MOVED_S", 0.02)
    server.awake.clear()
    with pytest.raises(ConnectionRefusedError, match=OLD):
        await connect_to_any("db", refuse, pytest.fail)


async def test_the_second_of_two_connections_is_closed(server):
    server.known["db"] = [OLD, NEW]
    both = asyncio.Barrier(2)
    closed = asyncio.get_running_loop().create_future()

    async def connect(address):
        await both.wait()
        return address

    kept = await connect_to_any("db", connect, closed.set_result)
    assert {kept, await closed} == {OLD, NEW}
