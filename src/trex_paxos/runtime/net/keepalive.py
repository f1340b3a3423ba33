"""TCP keep-alive: how a connection notices that the other machine is gone."""

from __future__ import annotations

import asyncio
import socket
from typing import Final

KEEPALIVE_IDLE_S: Final = 15
KEEPALIVE_INTERVAL_S: Final = 5
KEEPALIVE_PROBES: Final = 3
GONE_S: Final = KEEPALIVE_IDLE_S + KEEPALIVE_PROBES * KEEPALIVE_INTERVAL_S
"""A machine that does not answer for so many seconds is gone: its connections end."""


def keep_alive(transport: asyncio.BaseTransport, gone_s: float = GONE_S) -> None:
    """Have the kernel probe a silent connection, end it when the other machine acknowledges nothing
    for ``gone_s`` seconds, and send small frames at once."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for option, number in (
        ("TCP_KEEPIDLE", KEEPALIVE_IDLE_S),
        ("TCP_KEEPINTVL", KEEPALIVE_INTERVAL_S),
        ("TCP_KEEPCNT", KEEPALIVE_PROBES),
        # Keep-alive does not probe while data is unacknowledged, and the kernel would go on sending
        # that for a quarter of an hour, ever more rarely.
        ("TCP_USER_TIMEOUT", int(gone_s * 1000)),
    ):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), number)
