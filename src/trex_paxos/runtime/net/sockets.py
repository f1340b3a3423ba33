"""Resolving the cluster file's host names, addresses and interfaces on this machine.

Only this module distinguishes IPv4 from IPv6; other modules get matching addresses and sockets. A
name with both kinds resolves to the IPv4 address if this machine has a route to that address.
"""

from __future__ import annotations

import errno
import fcntl
import ipaddress
import socket
import struct
from array import array
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from trex_paxos.core.addresses import is_address, is_ipv6, is_loopback, is_network
from trex_paxos.core.cluster import AUTO, ClusterConfig, StreamConfig
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.wire.messages import PACKET_BYTES_MAX
from trex_paxos.runtime.aio.daemon_threads import call_aside
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.portable import IS_LINUX

ANY_INTERFACE: Final = "0.0.0.0"
"""As ``stream.interface``: let the kernel choose."""
_ANY_IPV6: Final = "::"
"""As a listen address: all IPv4 and IPv6 addresses of this machine."""
_NO_MULTICAST: Final = "::1"
"""Linux sends no IPv6 multicast through the loopback interface."""
JOIN_AGAIN_S: Final = 5.0
"""Seconds without a datagram after which the stream's group is joined again."""
_MISSING: Final = (errno.ENODEV, errno.EADDRNOTAVAIL, errno.ENXIO)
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


def addresses_of(host: str) -> list[str]:
    """Resolve a host name. Addresses with a route from this machine come first, and among them
    IPv4. An address is returned unchanged. Blocks while the name service works. Raises
    :class:`AddressError` if the name is unknown now."""
    if is_address(host):
        return [host]
    found, trouble = _looked_up(host, socket.AF_INET)
    if any(map(_has_route, found)):
        return found
    others, _ = _looked_up(host, socket.AF_INET6)
    if others and not found:
        # The name service may just have come up, and know the IPv4 addresses by now.
        found, _ = _looked_up(host, socket.AF_INET)
    if not found and not others:
        raise AddressError(
            f"The host name {host} has no address here ({trouble}). Check the name in the cluster "
            "file, and DNS or /etc/hosts on this machine"
        )
    return sorted(found + others, key=_has_route, reverse=True)


def _looked_up(host: str, family: socket.AddressFamily) -> tuple[list[str], str]:
    """The pair (addresses of ``host`` in one family, ""), or ([], the reason) if the lookup
    fails."""
    try:
        answers = socket.getaddrinfo(host, None, family)
    except OSError as error:
        return [], error.strerror or str(error)
    return list(dict.fromkeys(str(answer[4][0]) for answer in answers)), ""


def _has_route(address: str) -> bool:
    try:
        source_towards(address)
    except OSError:
        return False
    return True


def address_of(host: str) -> str:
    """The first of :func:`addresses_of`."""
    return addresses_of(host)[0]


async def resolved(host: str) -> str:
    """Like :func:`address_of`, without blocking the event loop."""
    if is_address(host):
        return host
    return await call_aside(partial(address_of, host))


def loopback_trouble(cluster: ClusterConfig, voter: int) -> str:
    """A warning if ``voter``'s ``host`` resolves to a loopback address on this machine, so that
    other machines cannot connect to the voter; "" for any other address, or if loopback is
    intended. Blocks like :func:`addresses_of`."""
    entry = cluster.voter(voter)
    try:
        address = address_of(entry.host)
    except AddressError:
        return ""
    all_local = all(_means_loopback(each.host) for each in cluster.voters)
    if entry.listen_host or all_local or not _means_loopback(address):
        return ""
    remedy = (
        "Correct `host` in the cluster file"
        if _means_loopback(entry.host)
        else f"Give {entry.host} the address of its network in /etc/hosts on this machine"
    )
    return (
        f"Voter {voter} cannot be reached from other machines: its host {entry.host} is the "
        f"loopback address {address} on this machine. {remedy}, or set listen_host of this voter "
        "to the address to listen on (0.0.0.0: all; :: for IPv6, too), and restart it"
    )


def _means_loopback(host: str) -> bool:
    return host == "localhost" or is_loopback(host)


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
    if not IS_LINUX:
        return [("lo0", "127.0.0.1")]
    found = array("B", bytes(INTERFACES_MAX * _ENTRY_BYTES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        asked = struct.pack("iP", len(found), found.buffer_info()[0])
        used, _ = struct.unpack("iP", fcntl.ioctl(probe, _SIOCGIFCONF, asked))
    entries = found.tobytes()[:used]
    ipv4 = [
        (
            entries[at : at + 16].partition(b"\0")[0].partition(b":")[0].decode(errors="replace"),
            socket.inet_ntoa(entries[at + 20 : at + 24]),
        )
        for at in range(0, used, _ENTRY_BYTES)
    ]
    return ipv4 + _ipv6_interfaces()


def _ipv6_interfaces() -> list[tuple[str, str]]:
    try:
        lines = _IPV6_ADDRESSES.read_text(errors="replace").splitlines()[:INTERFACES_MAX]
    except OSError:  # this machine has no IPv6
        return []
    entries = [line.split() for line in lines]
    addresses = [(each[5], ipaddress.IPv6Address(bytes.fromhex(each[0]))) for each in entries]
    return [(name, str(address)) for name, address in addresses if not address.is_link_local]


def stream_address(cluster: ClusterConfig) -> str:
    """The current address of the interface that ``[stream] interface`` selects on this machine, in
    the group's address family. Raises :class:`AddressError`, which lists the interfaces, if there
    is no such address. For "auto" this blocks like :func:`addresses_of`."""
    wanted, group = cluster.stream.interface, cluster.stream.group
    if wanted in (ANY_INTERFACE, _ANY_IPV6):
        if not is_ipv6(group) and _has_route(group):
            return ANY_INTERFACE
        wanted = AUTO  # the kernel cannot choose without a default route, nor sensibly for IPv6
    if wanted == AUTO:
        wanted = way_to_voters(cluster)
    if is_address(wanted) and not is_ipv6(wanted) and not is_ipv6(group):
        return wanted
    here = interfaces()
    if is_address(wanted) or is_network(wanted):
        network = ipaddress.ip_network(wanted, strict=False)
        meant = [each for each in here if ipaddress.ip_address(each[1]) in network]
    else:
        meant = [each for each in here if each[0] == wanted]
    names = {name for name, _ in meant}
    for _, address in (*meant, *(each for each in here if each[0] in names)):
        if is_ipv6(address) == is_ipv6(group) and address != _NO_MULTICAST:
            return address
    raise _no_interface(cluster)


def missing_interface(cluster: ClusterConfig, error: OSError) -> AddressError | None:
    """Translate an error of the stream's sockets into an :class:`AddressError` if the error means
    that ``[stream] interface`` is missing on this machine now; otherwise return None."""
    if isinstance(error, AddressError):
        return error
    return _no_interface(cluster) if error.errno in _MISSING else None


def _no_interface(cluster: ClusterConfig) -> AddressError:
    here = ", ".join(f"{name} {address}" for name, address in interfaces()) or "none"
    address = "IPv4 address"
    if is_ipv6(cluster.stream.group):
        address = "IPv6 address for multicast, which the loopback interface does not have"
    return AddressError(
        f'This machine has no interface "{cluster.stream.interface}" with an {address}. It has: '
        f"{here}. Write one of these names or addresses as `interface` in [stream], or "
        f'"10.0.0.0/24" for the interface in that network, or "{AUTO}" for the one that leads to '
        "the voters"
    )


def source_towards(address: str) -> str:
    """The local address from which this machine sends to ``address``. Raises ``OSError`` if there
    is no route."""
    with socket_for(address) as probe:
        probe.connect((address, 9))  # sends nothing
        return str(probe.getsockname()[0])


def way_to_voters(cluster: ClusterConfig) -> str:
    """The local address of the route to the first voter on another machine; a loopback address only
    if all voters are on this machine. Raises :class:`AddressError` if a voter has no address or
    route, and no other voter is found on another machine. Blocks like :func:`addresses_of`."""
    local, trouble = "", ""
    for host in [voter.host for voter in cluster.voters]:
        try:
            address = source_towards(address_of(host))
        except OSError as error:
            trouble = trouble or f"{host}: {error.strerror or error}"
            continue
        if not _means_loopback(address):
            return address
        local = address
    if trouble or not local:
        raise AddressError(
            f'[stream] interface = "{AUTO}" finds no way from this machine to a voter. {trouble}'
        )
    return local


def send_on(sock: socket.socket, stream: StreamConfig, address: str) -> None:
    """Make ``sock`` multicast on the interface that has ``address``. Raises ``OSError``."""
    if is_ipv6(stream.group):
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, _index_of(address))
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, stream.ttl)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)
        return
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, stream.ttl)
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 1)


def join(sock: socket.socket, group: str, address: str) -> bool:
    """Join ``group`` on the interface that has ``address``. Returns False if ``sock`` was already a
    member. Raises ``OSError``."""
    member = _member(group, address)
    try:
        if is_ipv6(group):
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, member)
        else:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, member)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


def join_again(sock: socket.socket, group: str, before: str, address: str) -> bool:
    """Like :func:`join`, for a socket that joined when the address was ``before``. Joins on a
    recreated interface, and does nothing on an unchanged interface. Returns True if the socket has
    joined again."""
    if not join(sock, group, address):
        return False
    # The kernel keeps the membership of an interface that is gone, and allows a socket only 20.
    with suppress(OSError):
        while True:
            leave(sock, group, before)
    join(sock, group, address)
    return True


def leave(sock: socket.socket, group: str, address: str) -> None:
    """The inverse of :func:`join`. For IPv6 this leaves on any interface, because a removed address
    no longer identifies an interface. Raises ``OSError`` if ``sock`` is not a member."""
    if is_ipv6(group):
        member = _ipv6_member(group, 0)
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_LEAVE_GROUP, member)
    else:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_DROP_MEMBERSHIP, _member(group, address))


def _member(group: str, address: str) -> bytes:
    if is_ipv6(group):
        return _ipv6_member(group, _index_of(address))
    return socket.inet_aton(group) + socket.inet_aton(address)


def _ipv6_member(group: str, index: int) -> bytes:
    return socket.inet_pton(socket.AF_INET6, group) + struct.pack("@I", index)


def _index_of(address: str) -> int:
    """The index of the interface that has this IPv6 address. Raises ``OSError``."""
    names = [name for name, each in _ipv6_interfaces() if each == address]
    if not names:
        raise OSError(errno.EADDRNOTAVAIL, f"No interface has the address {address}")
    return socket.if_nametoindex(names[0])
