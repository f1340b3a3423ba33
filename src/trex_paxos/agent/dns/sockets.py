"""Opens the DNS server's listening sockets.

They stay open while the agent reloads, so queries wait in the kernel until the reloaded agent reads
them.
"""

from __future__ import annotations

import errno
import socket
from contextlib import ExitStack
from typing import Final

from trex_paxos.core.addresses import is_ipv6, split_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.system.portable import IS_LINUX

IP_FREEBIND: Final = 15
BACKLOG: Final = 1024
UDP_BUFFER_BYTES: Final = 2 << 20
"""Queries wait in this buffer during a reload. The kernel may grant less."""
TCP_BUFFER_BYTES: Final = 64 << 10
"""The kernel would keep megabytes of answers for each asker that does not read."""
_ADVICE: Final[dict[int | None, str]] = {
    errno.EADDRINUSE: "Stop the program that is using this port, or choose another port",
    errno.EACCES: "The agent is not allowed to use a port below 1024. Listen on port 8600, and "
    "let a forwarder such as dnsmasq or systemd-resolved serve port 53: see "
    "deploy/dns.md",
}


def bound(key: str, file: str) -> socket.socket:
    """The socket of one of ``Settings.dns_sockets``. An error names ``file``."""
    protocol, _, address = key.partition(":")
    family = socket.AF_INET6 if is_ipv6(address.rpartition(":")[0]) else socket.AF_INET
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    try:
        with ExitStack() as on_error:
            sock = on_error.enter_context(socket.socket(family, kind))
            if IS_LINUX:  # the address may appear later, as that of a bridge does
                sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
            if protocol == "tcp":
                # Not for UDP, where it would let two agents share the port.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                # Connections inherit these two.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, TCP_BUFFER_BYTES)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            else:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, UDP_BUFFER_BYTES)
            sock.bind(split_port(address) or ())
            if protocol == "tcp":
                sock.listen(BACKLOG)
            on_error.pop_all()
    except OSError as error:
        advice = _ADVICE.get(error.errno, "Choose another address")
        place = f"{file}: dns: listen: {address} ({protocol.upper()})"
        raise ConfigError(f"{place}: {error.strerror}. {advice}") from error
    return sock
