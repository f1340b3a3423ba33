"""Probes a TCP port, to distinguish an unreachable server from one that is merely busy.

The server's kernel completes a TCP handshake however busy the server is. But a proxy that cannot
reach the server completes the handshake too, and closes the connection afterwards.
:func:`has_hung_up` recognizes that case.
"""

from __future__ import annotations

import socket
import ssl
from functools import partial
from typing import Final

import anyio

from trex_paxos.runtime.net.connecting import connect_to_any

KNOCK_S: Final = 0.5
"""An address counts as cut off if no TCP connection is established in this time."""
HOST_S: Final = 2.0
"""The time for looking up a host and trying all its addresses."""


def has_hung_up(error: BaseException | None) -> bool:
    """True if a TLS handshake has failed with ``error`` because the other end closed it. That is a
    cut too: a busy server lets a handshake wait.

    :func:`is_cut_off` cannot see this. A proxy may hang up only after the first bytes, or after
    seconds, and a probe that stayed so long would take a client's place at a busy server."""
    return isinstance(error, ConnectionResetError | BrokenPipeError | ssl.SSLEOFError)


async def is_cut_off(host: str, port: int) -> bool:
    """True if a TCP connection is refused, or not established in time. Nothing is sent on it."""
    try:
        with anyio.fail_after(HOST_S):
            await connect_to_any(host, partial(_knock, port=port), lambda _: None)
    except OSError:
        return True
    return False


async def _knock(address: str, port: int) -> None:
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        sock.connect_ex((address, port))
        with anyio.move_on_after(KNOCK_S):
            await anyio.wait_writable(sock)
        sock.getpeername()  # asks the kernel, since the wait also ends if this process is slow
