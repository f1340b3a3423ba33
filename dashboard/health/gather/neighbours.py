"""How full Linux's tables of neighbours are: those of ARP for IPv4, and of NDP for IPv6.

All containers of a machine share the tables, but only the host has their figures in /proc. Netlink
answers everywhere, and needs no rights.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

from trex_paxos.dashboard.health.evidence.evidence import Neighbours
from trex_paxos.runtime.portable import IS_LINUX

ANSWER_S: Final = 0.5
ANSWER_BYTES: Final = 1 << 15
FAMILIES: Final = {"IPv4": socket.AF_INET, "IPv6": socket.AF_INET6}

# From linux/rtnetlink.h and linux/neighbour.h.
_RTM_NEWNEIGHTBL, _RTM_GETNEIGHTBL = 64, 66
_NLM_F_DUMP_REQUEST = 0x301
_NDTA_THRESH3, _NDTA_CONFIG = 4, 5
_HEADER: Final = struct.Struct("=IHH8xB3x")
"""A message's length, type and flags, and the address family."""
_ATTRIBUTE: Final = struct.Struct("=HH")
"""An attribute's length and type."""


def neighbour_tables() -> tuple[Neighbours, ...]:
    """The tables of which the kernel tells."""
    if not IS_LINUX:
        return ()
    tables = []
    for protocol, family in FAMILIES.items():
        with suppress(OSError, KeyError, struct.error):  # IPv6 is off, or a sandbox has no netlink
            attributes = _attributes(_ask_kernel(family))
            (entries,) = struct.unpack_from("=4xI", attributes[_NDTA_CONFIG])
            (limit,) = struct.unpack("=I", attributes[_NDTA_THRESH3])
            tables.append(Neighbours(protocol, entries, limit))
    return tuple(tables)


def _ask_kernel(family: int) -> bytes:
    """The attributes of the family's table; empty if it has none. They are the first message of the
    answer, whose other messages are about single interfaces."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.settimeout(ANSWER_S)
        kernel.send(_HEADER.pack(_HEADER.size, _RTM_GETNEIGHTBL, _NLM_F_DUMP_REQUEST, family))
        answer = kernel.recv(ANSWER_BYTES)
    length, kind, _, _ = _HEADER.unpack_from(answer)
    return answer[_HEADER.size : length] if kind == _RTM_NEWNEIGHTBL else b""


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        length, kind = _ATTRIBUTE.unpack_from(data)
        found[kind] = data[_ATTRIBUTE.size : length]
        padded = (max(length, _ATTRIBUTE.size) + 3) // 4 * 4
        data = data[padded:]
    return found
