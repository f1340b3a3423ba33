"""Timeouts for TCP transfers that distinguish a slow link from an unresponsive peer.

A fixed timeout for a whole message would always expire on a link that is too slow for that message,
which would then be resent indefinitely. Instead, the timeout restarts whenever another
PROGRESS_BYTES have been transferred. Messages have a maximum size, so every transfer still finishes
or times out.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from trex_paxos.runtime.system.portable import send_queue

PROGRESS_BYTES: Final = 16 << 10
"""The fewest bytes that count as progress: one full TLS record. A peer that sends or reads only a
byte now and then makes none."""


class Outflow:
    """Watches the data that the kernel sends on one connection."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        self._socket = transport.get_extra_info("socket")
        self.waiting_bytes = 0
        """The bytes that the other machine had not acknowledged at the last look."""
        self._acknowledged_bytes = 0
        self.look()

    @property
    def is_reported(self) -> bool:
        """True if this kernel reports acknowledgements. Otherwise no bytes ever seem to wait."""
        return self._acknowledged_bytes > 0

    def look(self) -> int:
        """Look again. Returns how many of the bytes that waited at the last look have arrived."""
        waiting, before = self.waiting_bytes, self._acknowledged_bytes
        self.waiting_bytes = 0
        if self._socket is not None:
            with suppress(OSError, ValueError):  # the socket has closed; uvloop raises ValueError
                self.waiting_bytes, self._acknowledged_bytes = send_queue(self._socket)
        return min(waiting, self._acknowledged_bytes - before)


@asynccontextmanager
async def timeout_unless_sending(
    transport: asyncio.BaseTransport, timeout_s: float
) -> AsyncIterator[None]:
    """Like ``asyncio.timeout``, but the time starts again as long as data that was written to
    ``transport`` is still on its way, and makes progress."""
    loop, outflow = asyncio.get_running_loop(), Outflow(transport)
    timer: asyncio.TimerHandle

    def look() -> None:
        nonlocal timer
        if outflow.look() >= PROGRESS_BYTES and outflow.waiting_bytes:
            timer = loop.call_later(timeout_s, look)
        else:
            deadline.reschedule(loop.time())

    async with asyncio.timeout(None) as deadline:
        timer = loop.call_later(timeout_s, look)
        try:
            yield
        finally:
            timer.cancel()
