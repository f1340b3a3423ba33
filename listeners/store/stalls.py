"""Distinguishes a stalled disk from a slow one while the store is working.

A transaction can take any amount of time, so its duration proves nothing. While a long one is
running, this module writes a small probe file next to the store. A slow disk completes that write,
but a stalled disk does not.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

import anyio

from trex_paxos.runtime.aio.disk_calls import STALL_S, DiskCall
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.system.portable import sync_file

LOOK_S: Final = 1.0
"""Seconds of work before the first probe, and between two looks at a probe."""

left_open: Final[set[Path]] = set()
"""The folders of the stores that a stall has kept from being closed in time."""

_R = TypeVar("_R")


class StallWatch:
    """Watches the work on the store in ``folder``. Short work costs no probe."""

    def __init__(self, folder: Path) -> None:
        self._folder: Final = folder
        self._probe: DiskCall[None] | None = None

    @property
    def is_stalled(self) -> bool:
        """True if the disk has not answered a probe for STALL_S. Any thread may read this."""
        probe = self._probe
        return probe is not None and not probe.is_done and probe.age_s >= STALL_S

    async def run(
        self, thread: Workers, work: Callable[[], _R], on_stall: Callable[[], None] = lambda: None
    ) -> _R:
        """Do ``work`` in ``thread``, and call ``on_stall`` if the disk stalls meanwhile. A
        cancellation waits for the work, unless the disk has stalled."""
        job = asyncio.ensure_future(thread.run(work, abandon_on_cancel=True))
        try:
            await anyio.lowlevel.cancel_shielded_checkpoint()  # so the thread surely gets the work
            await self._wait(job)
            if not job.done():
                on_stall()
            return await asyncio.shield(job)
        finally:
            try:
                with anyio.CancelScope(shield=True):
                    await self._wait(job)
            finally:
                if not job.cancel() and not job.cancelled():
                    job.exception()  # a cancelled caller has no use for it

    async def finish(self, thread: Workers, work: Callable[[], None]) -> None:
        """As :meth:`run`, but leave ``work`` to the thread if the disk stalls."""
        with anyio.CancelScope() as scope:
            await self.run(thread, work, scope.cancel)
        if scope.cancelled_caught:
            left_open.add(self._folder)

    async def _wait(self, job: asyncio.Future[_R]) -> None:
        """Wait until ``job`` is done, or the disk has stalled."""
        while not job.done() and not self.is_stalled:
            await asyncio.wait([job], timeout=LOOK_S)
            if not job.done() and (self._probe is None or self._probe.is_done):
                self._probe = DiskCall(self.write_probe)

    def write_probe(self) -> None:
        """Return when the disk has answered. An error is an answer too."""
        with suppress(OSError), tempfile.TemporaryFile(dir=self._folder, buffering=0) as file:
            file.write(b"\0")
            sync_file(file.fileno())
            os.pread(file.fileno(), 1, 0)
