"""TCP keep-alive: detecting that the machine at the other end is gone."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final

KEEPALIVE_IDLE_S: Final = 15
KEEPALIVE_INTERVAL_S: Final = 5
KEEPALIVE_PROBES: Final = 3
GONE_S: Final = KEEPALIVE_IDLE_S + KEEPALIVE_PROBES * KEEPALIVE_INTERVAL_S
"""Seconds without a response after which a connection is closed."""


def keep_alive(transport: asyncio.BaseTransport, gone_s: float = GONE_S) -> None:
    """Make the kernel probe an idle connection, close the connection after ``gone_s`` seconds
    without an acknowledgement, and send small frames without delay."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        return
    with suppress(OSError, ValueError):  # the socket has just closed; uvloop raises ValueError
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for option, number in (
            ("TCP_KEEPIDLE", KEEPALIVE_IDLE_S),
            ("TCP_KEEPINTVL", KEEPALIVE_INTERVAL_S),
            ("TCP_KEEPCNT", KEEPALIVE_PROBES),
            # Keep-alive sends no probes while data is unacknowledged. Without this option the
            # kernel would retransmit that data for 15 minutes, at growing intervals.
            ("TCP_USER_TIMEOUT", int(gone_s * 1000)),
        ):
            if hasattr(socket, option):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), number)
