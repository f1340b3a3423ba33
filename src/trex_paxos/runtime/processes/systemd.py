"""Notifications to systemd for a service of ``Type=notify``: see sd_notify(3). Outside such a
service these functions do nothing."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress


def notify(*fields: str) -> None:
    """Send ``fields``, such as "READY=1", to systemd. Never blocks."""
    where = os.environ.get("NOTIFY_SOCKET", "")
    if not where:
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock, suppress(OSError):
        sock.setblocking(False)
        sock.sendto("\n".join(fields).encode(), address)


def watchdog_s() -> float:
    """Seconds between two watchdog notifications, or 0 if this process has no watchdog."""
    wanted = os.environ.get("WATCHDOG_USEC", "")
    is_ours = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    return int(wanted) / 2e6 if wanted.isdecimal() and is_ours else 0.0


async def feed_watchdog() -> None:
    """Send watchdog notifications from the caller's event loop until cancelled."""
    every_s = watchdog_s()
    while every_s:
        notify("WATCHDOG=1")
        await asyncio.sleep(every_s)
