"""Host names and addresses: validation, normalisation, and the messages for invalid ones."""

from __future__ import annotations

import pytest

from trex_paxos.core.addresses import (
    host_and_port,
    is_address,
    is_group,
    is_loopback,
    is_network,
    kept,
    split_port,
    why_no_host,
    with_port,
)


@pytest.mark.parametrize(
    ("host", "why"),
    [
        ("10.0.0.1", ""),
        ("db-1.example", ""),
        ("db_1", ""),
        ("db1.example.", ""),
        ("1.2.3.example", ""),
        ("::1", ""),
        ("fd00::7", ""),
        ("::", ""),
        ("FD00::7", "is not an IPv6 address"),
        ("[fd00::7]", "is not an IPv6 address"),
        ("fd00::7::", "is not an IPv6 address"),
        ("[fd00::7]:7400", "Write only the name or address"),
        ("fe80::1", "a link-local or scoped address"),
        ("fe80::1%eth0", "a link-local or scoped address"),
        ("fd00::7%eth0", "a link-local or scoped address"),
        ("::ffff:10.0.0.1", "Write 10.0.0.1"),
        ("ff15::1", "is a multicast address"),
        ("db1:7400", "Write only the name or address"),
        ("db1..example", "neither a host name nor an address"),
        ("", "neither a host name nor an address"),
        (" db1", "neither a host name nor an address"),
        ("däta.example", "not in ASCII"),
        ("a" * 64 + ".example", "too long"),
        (".".join(["a" * 49] * 6), "too long"),
        ("10.0.0.256", "four numbers from 0 to 255"),
        ("10.0.0.0.1", "four numbers from 0 to 255"),
        ("10.0.0.01", "four numbers from 0 to 255"),
    ],
)
def test_what_is_no_host_is_refused_in_words(host, why):
    assert why_no_host(host) == why or (why and why in why_no_host(host))


@pytest.mark.parametrize(
    ("written", "as_kept"),
    [
        ("[FD00:0:0::7]", "fd00::7"),
        ("0:0:0:0:0:0:0:1", "::1"),
        ("[10.0.0.1]", "[10.0.0.1]"),
        ("[db1]", "[db1]"),
        ("DB1.example", "DB1.example"),
        ("10.0.0.1", "10.0.0.1"),
    ],
)
def test_one_machine_is_written_in_one_way(written, as_kept):
    assert kept(written) == as_kept == kept(as_kept)


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("db1:7401", ("db1", 7401)),
        ("10.0.0.1:1", ("10.0.0.1", 1)),
        ("[::1]:65535", ("::1", 65535)),
        ("[FD00::7]:7401", ("fd00::7", 7401)),
    ],
)
def test_a_port_follows_a_name_or_an_address(text, place):
    assert split_port(text) == place == split_port(with_port(*place))


@pytest.mark.parametrize(
    "text",
    ["", ":1", "db1", "db1:", "db1:0", "db1:65536", "db1:+1", "db1:\u0661", "db1:" + "1" * 5000,
     "fd00:0::7:7401", "::1:7401", "[db1:2]:1", "[::1]", "[::1]7401"],
)  # fmt: skip
def test_what_names_no_port_is_no_place(text):
    assert split_port(text) is None


def test_kinds_of_addresses():
    assert all(map(is_address, ("0.0.0.0", "10.0.0.1", "::", "fd00::7")))
    assert not any(map(is_address, ("", "db1", "10.0.0.01", "10.0.0", "[::1]", "fd00::7/64")))
    assert all(map(is_loopback, ("127.0.0.1", "127.0.1.1", "::1")))
    assert not any(map(is_loopback, ("localhost", "10.0.0.1", "fd00::1")))
    assert all(map(is_network, ("10.0.0.0/24", "10.0.0.7/0", "fd00::/64", "::/128")))
    assert not any(map(is_network, ("10.0.0.0/33", "10.0.0.0/08", "fd00::/129", "db1/8", "::1")))
    assert all(map(is_group, ("224.0.0.1", "239.255.9.9", "ff15::7400", "ff0e::1")))
    assert not any(map(is_group, ("books", "10.0.0.1", "fd00::1", "240.0.0.1")))
    assert not any(map(is_group, ("ff11::1", "ff12::1", "ff02::1"))), "another on each interface"


@pytest.mark.parametrize(
    ("address", "parts"),
    [
        ("db-1:80", ("db-1", 80)),
        ("[FD00::7]:80", ("fd00::7", 80)),
        ("db-1", ("db-1", 0)),
        *((each, ("", 0)) for each in (None, ":80", "0.0.0.0:80", "[::]:80", "unix:80", "a:b")),
    ],
)
def test_a_members_address_has_a_host_only_if_others_can_use_it(address, parts):
    assert host_and_port(address) == parts
