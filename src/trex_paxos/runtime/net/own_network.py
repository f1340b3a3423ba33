"""Finds the address and network interface through which this machine reaches the cluster, and
notices when they change."""

from __future__ import annotations

import errno
import ipaddress
from contextlib import suppress
from typing import Final, NamedTuple

from trex_paxos.core.addresses import is_address, is_ipv6, is_loopback, is_network
from trex_paxos.core.cluster import AUTO, ClusterConfig
from trex_paxos.runtime.net.resolver import address_of, addresses_of, known_addresses, prefetch
from trex_paxos.runtime.net.sockets import (
    ANY_INTERFACE,
    AddressError,
    has_route,
    index_of,
    interfaces,
    source_towards,
)

_ANY_IPV6: Final = "::"
"""As a listen address: all IPv4 and IPv6 addresses of this machine."""
_NO_MULTICAST: Final = "::1"
"""Linux sends no IPv6 multicast through the loopback interface."""
JOIN_AGAIN_S: Final = 5.0
"""Seconds between two checks whether the stream's sockets must be opened again."""
_MISSING: Final = (errno.ENODEV, errno.EADDRNOTAVAIL, errno.ENXIO)
START_WAIT_S: Final = 1.0
"""Seconds that a starting listener waits for the voters' names, if its interface depends on them.
After that, the listener starts without the interface, which a later check finds."""
EAGER_CHECKS: Final = 2
"""Sockets that do not work are opened again at this many checks in a row."""
PATIENT_CHECKS: Final = 12
"""After that, they are opened again once in this many checks: many networks have no multicast."""


def loopback_trouble(cluster: ClusterConfig, voter: int) -> str:
    """A warning if ``voter``'s ``host`` resolves to a loopback address on this machine, so that
    other machines cannot connect to the voter; "" for any other address, or if loopback is
    intended. Blocks like :func:`addresses_of`."""
    entry = cluster.voter(voter)
    try:
        address = address_of(entry.host)
    except AddressError:
        return ""
    all_local = all(means_loopback(each.host) for each in cluster.voters)
    if entry.listen_host or all_local or not means_loopback(address):
        return ""
    remedy = (
        "Correct `host` in the cluster file"
        if means_loopback(entry.host)
        else f"Map {entry.host} to this machine's network address in /etc/hosts on this machine"
    )
    return (
        f"Voter {voter} cannot be reached from other machines: its host {entry.host} is the "
        f"loopback address {address} on this machine. {remedy}, or set this voter's listen_host to "
        "the address to listen on (0.0.0.0 for all, or :: to include IPv6). Then restart the voter"
    )


def means_loopback(host: str) -> bool:
    """True if whoever has written ``host`` has meant this machine only."""
    return host == "localhost" or is_loopback(host)


def stream_address(cluster: ClusterConfig, wait_s: float | None = None) -> str:
    """The current address of the interface that ``[stream] interface`` selects on this machine, in
    the group's address family. Raises :class:`AddressError`, which lists the interfaces, if there
    is no such address. For "auto" this blocks like :func:`way_to_voters`."""
    wanted, group = cluster.stream.interface, cluster.stream.group
    if wanted in (ANY_INTERFACE, _ANY_IPV6):
        if not is_ipv6(group) and has_route(group):
            return ANY_INTERFACE
        wanted = AUTO  # the kernel cannot choose without a default route, nor sensibly for IPv6
    if wanted == AUTO:
        wanted = way_to_voters(cluster, wait_s)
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
        f"{here}. Set `interface` in [stream] to one of these names or addresses, to a network "
        f'such as "10.0.0.0/24", or to "{AUTO}" for the interface that leads to the voters'
    )


def way_to_voters(cluster: ClusterConfig, wait_s: float | None = None) -> str:
    """The local address of the route to the first voter on another machine; a loopback address only
    if all voters are on this machine. Raises :class:`AddressError` if a voter has no address or
    route, and no other voter is found on another machine. Waits for the name service for at most
    ``wait_s``; with None, like :func:`addresses_of`."""
    local, trouble = "", ""
    hosts = [voter.host for voter in cluster.voters]
    prefetch(hosts)
    for host in hosts:
        try:
            found = addresses_of(host) if wait_s is None else known_addresses(host, wait_s)
            address = source_towards(max(found, key=has_route))
        except OSError as error:
            trouble = trouble or f"{host}: {error.strerror or error}"
            continue
        if not means_loopback(address):
            return address
        local = address
    if trouble or not local:
        raise AddressError(
            f'[stream] interface = "{AUTO}" found no route from this machine to a voter. {trouble}'
        )
    return local


def own_address(cluster: ClusterConfig, wait_s: float) -> str:
    """The address at which others reach this machine: the address of the stream's interface or, if
    there is none, of the route to the voters. Raises ``OSError`` if there is no such route either.
    Blocks for at most ``wait_s``."""
    try:
        return find_interface(cluster, wait_s).source
    except AddressError:
        return way_to_voters(cluster, wait_s)


class Interface(NamedTuple):
    """The stream's interface at one moment."""

    address: str
    """The result of :func:`stream_address`."""
    source: str
    """The same, with the kernel's choice in place of ANY_INTERFACE."""
    number: int
    """The kernel's index, which changes when the interface is made again; 0 if unknown."""


def find_interface(cluster: ClusterConfig, wait_s: float | None = None) -> Interface:
    """The stream's interface now. Raises ``OSError``. Blocks like :func:`stream_address`."""
    address = stream_address(cluster, wait_s)
    source = source_towards(cluster.stream.group) if address == ANY_INTERFACE else address
    number = 0
    with suppress(OSError):
        number = index_of(source)
    return Interface(address, source, number)


class InterfaceWatch:
    """Decides when the multicast sockets of a voter or listener are opened again.

    Sockets are replaced, because the kernel keeps a socket's memberships on interfaces that are
    gone, and allows only 20. Close the old sockets first: if the new interface has the old index,
    closing them later would end the new membership.
    """

    def __init__(self) -> None:
        self.joined: Interface | None = None
        """Where the sockets have joined the group; None after a failure. The owner sets this."""
        self._bad_checks = 0

    def must_reopen(self, interface: Interface, *, is_working: bool) -> bool:
        """Call this every JOIN_AGAIN_S with the present ``interface``. ``is_working`` says that
        datagrams have arrived since the last call, and that no send has failed. That alone proves
        little: on a wrong interface, the processes of one machine still hear each other."""
        if interface != self.joined:
            self._bad_checks = 0
            return True
        if is_working:
            self._bad_checks = 0
            return False
        self._bad_checks += 1
        return self._bad_checks <= EAGER_CHECKS or self._bad_checks % PATIENT_CHECKS == 0
