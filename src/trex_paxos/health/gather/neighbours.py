"""Measures how full Linux's neighbour tables are (ARP for IPv4, and NDP for IPv6).

All containers on a machine share these tables, but /proc shows their size only on the host. This
module uses netlink instead, which also works in a container and needs no privileges.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from trex_paxos.health.evidence.evidence import Neighbours
from trex_paxos.runtime.system.portable import IS_LINUX

ANSWER_S: Final = 0.5
ANSWER_BYTES: Final = 1 << 15
FAMILIES: Final = {"IPv4": socket.AF_INET, "IPv6": socket.AF_INET6}

# From linux/rtnetlink.h and linux/neighbour.h.
_NLMSG_ERROR, _NLMSG_DONE, _RTM_GETNEIGH, _RTM_GETNEIGHTBL = 2, 3, 30, 66
_NUD_PERMANENT, _NTF_EXT_LEARNED = 0x80, 0x10
_FAMILY_BYTES = 4
_NLM_F_DUMP_REQUEST = 0x301
_NDTA_THRESH3, _NDTA_CONFIG = 4, 5
_HEADER: Final = struct.Struct("=IHH8x")
"""A message's length, type and flags."""
_NEIGHBOUR: Final = struct.Struct("=8xHBx")
"""An entry's state and flags."""
_ATTRIBUTE: Final = struct.Struct("=HH")
"""An attribute's length and type."""


def neighbour_tables() -> tuple[Neighbours, ...]:
    """The tables of which the kernel tells."""
    if not IS_LINUX:
        return ()
    tables = []
    for protocol, family in FAMILIES.items():
        with suppress(OSError, KeyError, struct.error):  # IPv6 is off, or a sandbox has no netlink
            # The first message is about the table. The others are about single interfaces.
            table = next(_dump(_RTM_GETNEIGHTBL, family), b"")
            attributes = _attributes(table[_FAMILY_BYTES:])
            (entries,) = struct.unpack_from("=4xI", attributes[_NDTA_CONFIG])
            (limit,) = struct.unpack("=I", attributes[_NDTA_THRESH3])
            tables.append(Neighbours(protocol, entries - _exempt(family), limit))
    return tuple(tables)


def _dump(request: int, family: int) -> Iterator[bytes]:
    """Send the kernel a ``request`` for a list, and yield the body of each message of the list."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.settimeout(ANSWER_S)
        size = _HEADER.size + _NEIGHBOUR.size
        body = bytes([family]).ljust(_NEIGHBOUR.size, b"\0")
        kernel.send(_HEADER.pack(size, request, _NLM_F_DUMP_REQUEST) + body)
        answer = b""
        while True:
            answer = answer or kernel.recv(ANSWER_BYTES)
            length, kind, _ = _HEADER.unpack_from(answer)
            if kind in (_NLMSG_ERROR, _NLMSG_DONE):
                return
            yield answer[_HEADER.size : length]
            answer = answer[length:]


def _exempt(family: int) -> int:
    """The number of entries that do not count against the limit: the permanent ones, and those that
    a routing daemon manages. Only those of this network namespace are visible."""
    entries = map(_NEIGHBOUR.unpack_from, _dump(_RTM_GETNEIGH, family))
    return sum(bool(state & _NUD_PERMANENT or flags & _NTF_EXT_LEARNED) for state, flags in entries)


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        length, kind = _ATTRIBUTE.unpack_from(data)
        found[kind] = data[_ATTRIBUTE.size : length]
        padded = (max(length, _ATTRIBUTE.size) + 3) // 4 * 4
        data = data[padded:]
    return found
