"""What a service of ``Type=notify`` tells systemd: see sd_notify(3). Elsewhere all of it does
nothing."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress


def notify(*fields: str) -> None:
    """Tell systemd ``fields``, such as "READY=1". Never waits."""
    where = os.environ.get("NOTIFY_SOCKET", "")
    if not where:
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock, suppress(OSError):
        sock.setblocking(False)
        sock.sendto("\n".join(fields).encode(), address)


def watchdog_s() -> float:
    """How often it wants to hear from this process, in seconds; 0: it does not."""
    wanted = os.environ.get("WATCHDOG_USEC", "")
    is_ours = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    return int(wanted) / 2e6 if wanted.isdecimal() and is_ours else 0.0


async def feed_watchdog() -> None:
    """Say that the event loop of the caller goes on, as often as systemd wants, until cancelled."""
    every_s = watchdog_s()
    while every_s:
        notify("WATCHDOG=1")
        await asyncio.sleep(every_s)
