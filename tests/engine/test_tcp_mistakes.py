"""What ``TcpNetwork`` says to a user who has set it up wrongly."""

import errno
import socket

import pytest

from tests.core.engine.group import CLUSTER, Tape
from tests.engine.tcp_site import KEY, OTHER_KEY, VOTERS, on_both_loops, passes
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import until_async
from trex_paxos.engine import (
    EngineStorageError,
    FileStorage,
    TcpNetwork,
    connection,
    format_storage,
    open_engine,
)
from trex_paxos.runtime.net import resolver

ADDRESSES = {1: "127.0.0.1:1"}
"""Of networks that are never opened."""


@pytest.mark.parametrize("key", ["", "k" * 31, b"k" * 31, "k" * 31 + "\n", [KEY, "short"]])
def test_a_short_key_is_refused(key):
    with pytest.raises(ValueError, match=r"at least 32 .* secrets.token_hex") as refusal:
        TcpNetwork(1, ADDRESSES, key)
    assert "kkk" not in str(refusal.value)


def test_no_key_is_refused():
    for key in (None, []):
        with pytest.raises(ValueError, match="At least one key"):
            TcpNetwork(1, ADDRESSES, key)
    with pytest.raises(TypeError, match="str or bytes, not NoneType"):
        TcpNetwork(1, ADDRESSES, [KEY, None])


@pytest.mark.parametrize(
    "address",
    [
        "",
        "a",
        "a:",
        ":1",
        "a:0",
        "a:65536",
        "a:b",
        "::1:7",
        "http://a:1",
        "a b:1",
        "10.0.0.256:1",
        ("a", 1),
        7001,
    ],
    ids=repr,
)
def test_a_bad_address_is_refused(address):
    for use in (
        lambda: TcpNetwork(1, ADDRESSES | {2: address}, KEY),
        lambda: TcpNetwork(1, ADDRESSES, KEY, listen=address),
        lambda: TcpNetwork(1, ADDRESSES, KEY).set_address(2, address),
    ):
        with pytest.raises(ValueError, match=r"HOST:PORT|The host in"):
            use()


def test_a_bad_id_is_refused():
    with pytest.raises(ValueError, match="has no entry for voter 2"):
        TcpNetwork(2, ADDRESSES, KEY)
    for voter in (0, 1 << 16, "2"):
        with pytest.raises((ValueError, TypeError), match="id"):
            TcpNetwork(1, ADDRESSES | {voter: "a:1"}, KEY)


async def another_key(site):
    await site.network(2, OTHER_KEY)
    return "it has a different key"


async def a_new_key_too_early(site):
    await site.network(2, KEY)
    return "it does not know this voter's first key"


async def nobody_there(_site):
    return "nothing is listening there"


async def swapped_addresses(site):
    await site.network(3)
    site.addresses[2], site.addresses[3] = site.addresses[3], site.addresses[2]
    return "voter 3 is at this address"


async def its_own_address(site):
    site.addresses[2] = site.addresses[1]
    return "voter 1 is at this address"


async def no_address(site):
    del site.addresses[2]
    return "The address of voter 2 is unknown. Call set_address"


async def a_web_server(site):
    async def refuse(reader, writer):
        await reader.read(1 << 16)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    await site.enter(StreamServer(refuse, site.ports[2]))
    return "it does not speak the voters' TLS"


@on_both_loops
@pytest.mark.parametrize(
    "mistake",
    [
        another_key,
        a_new_key_too_early,
        nobody_there,
        swapped_addresses,
        its_own_address,
        no_address,
        a_web_server,
    ],
)
async def test_the_error_and_the_log_name_the_cause(site, mistake, caplog):
    cause = await mistake(site)
    key = [OTHER_KEY, KEY] if mistake is a_new_key_too_early else KEY
    async with site.new_network(1, key) as network:
        for _ in range(2):  # also in the pause between two dials
            with pytest.raises(ConnectionError, match=cause) as failure:
                await network.send(2, b"")
            assert site.addresses.get(2, "") in str(failure.value)
    await site.start(1, key=key)
    await until_async(lambda: cause.rpartition("'")[2] in caplog.text)
    assert "engine.send.failed" in caplog.text
    assert KEY not in caplog.text


@on_both_loops
async def test_a_port_that_stays_silent_is_named(site, monkeypatch):
    monkeypatch.setattr(connection, "GREETING_S", 0.05)
    with (
        socket.create_server(("127.0.0.1", site.ports[2])),
        pytest.raises(ConnectionError, match=r"it has not answered within 0\.05 s"),
    ):
        await (await site.network(1)).send(2, b"")


@on_both_loops
async def test_an_unknown_name_is_named(site, monkeypatch):
    monkeypatch.setattr(resolver, "_ask", lambda *_: ([], "no such name"))
    site.addresses[2] = f"two.test:{site.ports[2]}"
    with pytest.raises(
        ConnectionError, match=r"two\.test cannot be resolved on this machine \(no such name\)"
    ):
        await (await site.network(1)).send(2, b"")
    with pytest.raises(OSError, match=r"^Voter 2 cannot listen at two\.test.*no such name"):
        await site.enter(TcpNetwork(2, site.addresses, KEY))


@on_both_loops
async def test_a_taken_port_is_named_and_the_voter_starts_once_it_is_free(site):
    with socket.create_server(("127.0.0.1", site.ports[1])):
        with pytest.raises(OSError, match=f"{site.address(1)}: Address already in use") as refusal:
            await site.start(1)
        assert refusal.value.errno == errno.EADDRINUSE
    async with site.networks[1] as one:
        await passes(one, await site.network(2))


@on_both_loops
async def test_another_voters_storage_is_refused_before_the_port_opens(site, tmp_path):
    with FileStorage(tmp_path / "2") as storage, socket.create_server(("127.0.0.1", site.ports[1])):
        format_storage(storage, CLUSTER, voter=2, voters=VOTERS)
        with pytest.raises(EngineStorageError, match="voter 2"):
            await site.enter(open_engine(Tape(), storage, site.new_network(1)))


@on_both_loops
async def test_a_network_that_is_not_open_says_so(site):
    network = site.new_network(1)
    for _ in range(2):
        for call in (network.receive, lambda: network.send(2, b"")):
            with pytest.raises(RuntimeError, match="not open"):
                await call()
        async with network:
            pass
