"""Mutants of names and addresses: which rule each breaks, and the test that must notice."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import one

ADDRESSES, HOSTS, ROSTER = (
    "src/trex_paxos/runtime/net/sockets.py",
    "trex_core/addresses.py",
    "trex_core/stream/roster.py",
)

SIX: Final = (
    one(
        "late-name-service-moves-a-voter",
        "a name means the same address to a voter as to others, however early it asked",
        ADDRESSES,
        "    if others and not found:\n",
        "    if not others:\n",
        "runtime/test_sockets.py::test_a_name_service_that_comes_up_meanwhile_gives_the_same_address_as_later",
    ),
    one(
        "ipv6-comes-first",
        "a name that has addresses of both kinds means its IPv4 address where there is a way to it",
        ADDRESSES,
        "    if any(map(_has_way, found)):\n        return found\n",
        "",
        "runtime/test_sockets.py::test_a_name_with_addresses_of_both_kinds_means_its_ipv4_address_where_there_is_a_way",
    ),
    one(
        "one-address-many-forms",
        "an IPv6 address is kept in one form: nodes make their address mark of it",
        HOSTS,
        "    return str(address) if address is not None and address.version == 6 else host\n",
        "    return bare if address is not None and address.version == 6 else host\n",
        "core/test_addresses.py::test_one_machine_is_written_in_one_way",
    ),
    one(
        "reports-that-older-nodes-drop",
        "a report holds an IPv6 address where older versions do not look for one",
        ROSTER,
        '    if not report.helps.startswith("["):\n',
        "    if not report.helps_ipv6:\n",
        "core/stream/test_roster.py::test_an_ipv6_address_travels_where_older_versions_do_not_look_for_one",
    ),
)
