"""Whether a port can be reached at all, which tells a cut from a busy server.

The server's kernel completes a TCP connection, however busy the server is.
"""

from __future__ import annotations

import socket
from functools import partial
from typing import Final

import anyio

from trex_paxos.runtime.net.connecting import connect_to_any

KNOCK_S: Final = 0.5
"""An address counts as cut off if no TCP connection is established in this time."""
HOST_S: Final = 2.0
"""The time for looking up a host and trying all its addresses."""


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
