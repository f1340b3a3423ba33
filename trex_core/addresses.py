"""Host names and IP addresses: validation, normalisation and formatting.

An IPv6 address is stored in the shortest form and without brackets, so that each address has one
spelling. Brackets are added when a port follows: ``[fd00::7]:7401``.
"""

from __future__ import annotations

import ipaddress
import re
from typing import Final

HOST_CHARS_MAX: Final = 253
PORT_MAX: Final = 65_535
_LABEL: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")
_SCOPES: Final = "3456789abcde"
"""The usable scopes of IPv6 multicast groups. Interface-local and link-local scopes are excluded,
because there the same address is a different group on each interface."""

Address = ipaddress.IPv4Address | ipaddress.IPv6Address


def _address(text: str) -> Address | None:
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        return None


def is_address(text: str) -> bool:
    """True if ``text`` is an IPv4 or IPv6 address rather than a name."""
    return _address(text) is not None


def is_ipv6(text: str) -> bool:
    """True if an address or network is IPv6."""
    return ":" in text


def is_loopback(text: str) -> bool:
    """True if ``text`` is a loopback address. False for any host name."""
    address = _address(text)
    return address is not None and address.is_loopback


def is_group(text: str) -> bool:
    """True if ``text`` is a multicast address that the stream can use: any of IPv4, or one of IPv6
    whose scope is in ``_SCOPES``.
    """
    address = _address(text)
    if address is None or not address.is_multicast:
        return False
    return address.version == 4 or address.exploded[3] in _SCOPES


def is_network(text: str) -> bool:
    """True if ``text`` is an address with a prefix length, such as ``10.0.0.0/24``."""
    address, _, bits = text.partition("/")
    most = 128 if is_ipv6(address) else 32
    return is_address(address) and bits in map(str, range(most + 1))


def kept(host: str) -> str:
    """The normalised form of a host: an IPv6 address shortened and without brackets. Any other text
    is returned unchanged."""
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    address = _address(bare)
    return str(address) if address is not None and address.version == 6 else host


def with_port(host: str, port: int) -> str:
    """``HOST:PORT``, for people and for :func:`split_port`. An IPv6 address gets brackets."""
    return f"[{host}]:{port}" if is_ipv6(host) else f"{host}:{port}"


def split_port(text: str) -> tuple[str, int] | None:
    """Split ``HOST:PORT`` into host and port; None if ``text`` does not have that form."""
    host, _, port = text.rpartition(":")
    digits = port.isascii() and port.isdigit() and len(port) <= len(str(PORT_MAX))
    if not host or not digits or not 0 < int(port) <= PORT_MAX:
        return None
    bare = kept(host)
    if is_ipv6(host) and (host == bare or not host.startswith("[")):
        return None
    return bare, int(port)


def host_and_port(address: str | None) -> tuple[str, int]:
    """The parts of a member's address, which is HOST:PORT or HOST. The host is "" if other machines
    cannot use it, and no port is 0."""
    host, port = split_port(address or "") or (kept(address or ""), 0)
    # With a wildcard, a client would call its own machine. nginx reads unix:80 as a socket's path.
    if why_no_host(host) or host.lower() in ("0.0.0.0", "::", "unix"):
        return "", 0
    return host, port


def why_no_host(host: str) -> str:
    """What is wrong with ``host``, as the rest of a sentence whose subject is the host.

    "" if ``host`` is a valid host name, or a normalised address that other machines can use.
    """
    labels = host.removesuffix(".").split(".")
    if is_ipv6(host):
        return _why_no_ipv6(host)
    if not host.isascii():
        return "is not in ASCII. Write the name as DNS stores it (xn--...)"
    if len(host) > HOST_CHARS_MAX or any(len(label) > 63 for label in labels):
        return (
            f"is too long: a name may have at most {HOST_CHARS_MAX} characters, and at most 63 "
            "between two dots"
        )
    if not all(_LABEL.fullmatch(label) for label in labels):
        return (
            "is neither a host name nor an address. A name consists of letters, digits and "
            "hyphens, with single dots between its parts"
        )
    if len(labels) >= 4 and host.replace(".", "").isdigit() and not is_address(host):
        return "is not an IPv4 address, which consists of four numbers from 0 to 255"
    return ""


def _why_no_ipv6(host: str) -> str:
    """Like :func:`why_no_host`, for a host that contains a colon."""
    address = _address(host)
    if host.count(":") == 1 or split_port(host) is not None:
        return "contains a colon. Write only the name or address, because ports are set separately"
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return f"is an IPv4 address. Write {address.ipv4_mapped}"
    if not isinstance(address, ipaddress.IPv6Address) or kept(host) != host:
        return "is not an IPv6 address"
    if address.is_link_local or address.scope_id is not None:
        return (
            "is a link-local or scoped address, which other machines cannot use. Use another of "
            "the machine's addresses, or its host name"
        )
    if address.is_multicast:
        return "is a multicast address. Use the address of a machine"
    return ""
