"""The address that an endpoint reports to the other endpoints, and which of those can stand in for
the endpoint."""

from __future__ import annotations

import hashlib
import socket
from contextlib import suppress
from pathlib import Path

from trex_paxos.core.access import Grant
from trex_paxos.core.addresses import is_address, is_loopback, with_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import CERTIFICATE_FILE
from trex_paxos.core.stream.roster import ETCD_ADDRESS_BYTES_MAX
from trex_paxos.etcd.api.members import ANY_HOSTS, EndpointPlace
from trex_paxos.listeners.children.etcd_launcher import EtcdSetup
from trex_paxos.runtime.identity.credentials import etcd_hosts
from trex_paxos.runtime.net.own_network import way_to_voters
from trex_paxos.runtime.net.resolver import addresses_of
from trex_paxos.runtime.net.sockets import interfaces
from trex_paxos.runtime.system.paths import is_dir


def place_of(setup: EtcdSetup, ip: str, port: int, *, is_tls: bool) -> EndpointPlace:
    """The address at which clients reach the endpoint that is bound to ``ip`` and ``port``, and
    which kind of clients can. The address is "" if none is found. The call may wait for DNS."""
    host = ip
    if ip in ANY_HOSTS:
        host = ""
        with suppress(OSError, ConfigError):
            way = way_to_voters(setup.cluster)
            if is_loopback(way):  # the whole cluster is on this machine
                host = ip
            elif (":" in way) == (":" in ip):
                host = ip = way
    if is_tls and host and host not in ANY_HOSTS:
        host = _certified(setup.certificate or setup.writer, ip)
    address = with_port(host, port) if host else ""
    callers, machine = setup.callers, _machine() if is_loopback(ip) or host in ANY_HOSTS else ""
    kind = repr((is_tls, is_loopback(ip), machine, bool(callers.users), bool(callers.client_ca)))
    if callers.needs_certificate:  # the other endpoints keep the kind that older endpoints have too
        kind += " --client-cert-auth"
    return EndpointPlace(ip, address if len(address) <= ETCD_ADDRESS_BYTES_MAX else "", kind)


def group_of(place: EndpointPlace, grant: Grant | None) -> int:
    """A number that endpoints share if a client can use one for another: the client reaches them in
    the same way, shows them the same credentials, and has the same rights. ``grant`` is what the
    endpoint writes with."""
    rights = grant and (grant.role, grant.prefixes, grant.read_prefixes)
    return int.from_bytes(hashlib.sha256(repr((place.kind, rights)).encode()).digest()[:7]) + 1


def _certified(certificate: Path, ip: str) -> str:
    """The host of ``certificate`` that leads to ``ip``, and to no other machine; "" if none."""
    file = certificate / CERTIFICATE_FILE if is_dir(certificate) else certificate
    hosts = etcd_hosts(file.parent, file.name, any_key=True) or ()
    if ip in hosts:
        return ip
    own = {ip, "::1", *(address for _, address in interfaces())}
    for name in hosts:
        with suppress(OSError, ConfigError):
            if not is_address(name) and "*" not in name and {ip} <= set(addresses_of(name)) <= own:
                return name
    return ""


def _machine() -> str:
    """A text that is equal for processes that share their loopback addresses."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
        return f"{boot} {Path('/proc/self/ns/net').readlink()}"
    except OSError:  # not Linux
        return socket.gethostname()
