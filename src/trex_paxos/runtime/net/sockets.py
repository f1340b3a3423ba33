"""Sockets and interfaces of this machine, for IPv4 and IPv6 alike."""

from __future__ import annotations

import errno
import fcntl
import ipaddress
import socket
import struct
from array import array
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from trex_paxos.core.addresses import is_ipv6, is_loopback
from trex_paxos.core.cluster import StreamConfig
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import PACKET_BYTES_MAX
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.system.portable import IS_LINUX

ANY_INTERFACE: Final = "0.0.0.0"
"""As ``stream.interface``: let the kernel choose."""
SEGMENT_BYTES_MAX: Final = PACKET_BYTES_MAX - 40 - 20
"""Largest TCP segment, in bytes: a packet without the headers of IPv6 and TCP."""
INTERFACES_MAX: Final = 1024
"""Maximum number of this machine's addresses that are examined."""
_SIOCGIFCONF: Final = 0x8912
"""Linux: the IPv4 addresses of all interfaces."""
_IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
"""Linux: a line for each IPv6 address. Number, length of the prefix and kind are hexadecimal."""
_ENTRY_BYTES: Final = 16 + struct.calcsize("LLHBBB0L")
"""Size of one SIOCGIFCONF entry (``struct ifreq``): a name of 16 bytes, then a union."""


class AddressError(OSError, BaseTrexError):
    """A host name, an address or an interface is missing now, but may appear later. Retry."""


def has_route(address: str) -> bool:
    """True if this machine has a route to ``address``."""
    try:
        source_towards(address)
    except OSError:
        return False
    return True


def is_own(address: str) -> bool:
    """True if ``address`` is an address of this machine."""
    try:
        return is_loopback(address) or source_towards(address) == address
    except OSError:
        return False


# --- sockets ----------------------------------------------------------------------------------


class _Datagrams(socket.socket):
    """A UDP socket that can also send to the other address family, from an ephemeral port."""

    _other: socket.socket | None = None

    @cached_property
    def _is_ipv6(self) -> bool:
        return self.family == socket.AF_INET6

    def sendto(self, data: bytes, address: tuple[str, int]) -> int:  # type: ignore[override]
        if is_ipv6(address[0]) == self._is_ipv6:
            return socket.socket.sendto(self, data, address)
        if self._other is None:
            self._other = socket_for(address[0])
            self._other.setblocking(False)
        return self._other.sendto(data, address)

    def close(self) -> None:
        super().close()
        if self._other is not None:
            self._other.close()


def socket_for(address: str, kind: socket.SocketKind = socket.SOCK_DGRAM) -> socket.socket:
    """A socket that can be bound to ``address``. A datagram socket can send to either address
    family. A forked child does not get the socket."""
    made = _Datagrams if kind == socket.SOCK_DGRAM else socket.socket
    sock = made(socket.AF_INET6 if is_ipv6(address) else socket.AF_INET, kind)
    keep_socket_from_children(sock)
    if is_ipv6(address):  # whatever the machine's default is
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return sock


def server_socket(address: str, port: int, waiting_max: int) -> socket.socket:
    """A non-blocking listening TCP socket with a backlog of ``waiting_max``. Raises ``OSError``."""
    sock = socket_for(address, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # TCP learns of a narrow path by ICMP, and hangs where ICMP is dropped. The connections
        # inherit and announce this limit, so the limit holds in both directions.
        with suppress(OSError):  # macOS refuses this option before there is a connection
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES_MAX)
        sock.bind((address, port))
        sock.listen(waiting_max)
        sock.setblocking(False)
    except OSError:
        sock.close()
        raise
    return sock


# --- interfaces -------------------------------------------------------------------------------


def interfaces() -> list[tuple[str, str]]:
    """The name and address of each interface of this machine, once per address. Link-local IPv6
    addresses are left out. Only Linux is asked; elsewhere this is the loopback interface."""
    return _ipv4_interfaces() + _ipv6_interfaces()


def _ipv4_interfaces() -> list[tuple[str, str]]:
    if not IS_LINUX:
        return [("lo0", "127.0.0.1")]
    found = array("B", bytes(INTERFACES_MAX * _ENTRY_BYTES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        asked = struct.pack("iP", len(found), found.buffer_info()[0])
        used, _ = struct.unpack("iP", fcntl.ioctl(probe, _SIOCGIFCONF, asked))
    entries = found.tobytes()[:used]
    return [
        (
            entries[at : at + 16].partition(b"\0")[0].partition(b":")[0].decode(errors="replace"),
            socket.inet_ntoa(entries[at + 20 : at + 24]),
        )
        for at in range(0, used, _ENTRY_BYTES)
    ]


def _ipv6_interfaces() -> list[tuple[str, str]]:
    try:
        lines = _IPV6_ADDRESSES.read_text(errors="replace").splitlines()[:INTERFACES_MAX]
    except OSError:  # this machine has no IPv6
        return []
    entries = [line.split() for line in lines]
    addresses = [(each[5], ipaddress.IPv6Address(bytes.fromhex(each[0]))) for each in entries]
    return [(name, str(address)) for name, address in addresses if not address.is_link_local]


def source_towards(address: str) -> str:
    """The local address from which this machine sends to ``address``. Raises ``OSError`` if there
    is no route."""
    with socket_for(address) as probe:
        probe.connect((address, 9))  # sends nothing
        return str(probe.getsockname()[0])


def send_on(sock: socket.socket, stream: StreamConfig, address: str) -> None:
    """Make ``sock`` multicast on the interface that has ``address``. Raises ``OSError``."""
    if is_ipv6(stream.group):
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index_of(address))
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, stream.ttl)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)
        return
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, stream.ttl)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)


def join(sock: socket.socket, group: str, address: str) -> None:
    """Join ``group`` on the interface that has ``address``. Raises ``OSError``."""
    if is_ipv6(group):
        member = socket.inet_pton(socket.AF_INET6, group) + struct.pack("@I", index_of(address))
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, member)
    else:
        member = socket.inet_aton(group) + socket.inet_aton(address)
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)


def index_of(address: str) -> int:
    """The index of the interface that has this address. Raises ``OSError``."""
    here = _ipv6_interfaces() if is_ipv6(address) else _ipv4_interfaces()
    names = [name for name, each in here if each == address]
    if not names:
        raise OSError(errno.EADDRNOTAVAIL, f"No interface has the address {address}")
    return socket.if_nametoindex(names[0])
