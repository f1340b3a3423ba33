"""The thread in which an archive reads its voter's files.

A read can hang for as long as the disk does. The stream, health and metrics need no disk, so they
must not share an event loop with the reads.
"""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import closing
from typing import Final

from trex_paxos.core.wire.messages import AcceptedRequest, AskOther, CatchupMessage
from trex_paxos.runtime.aio.loop_thread import new_loop
from trex_paxos.voters.archive.answers import Archive
from trex_paxos.voters.storage.reader import Cursor

LOOK_S: Final = 1.5
"""Seconds between two looks at the thread while a request waits. A stall is found at the second
look, which must come before a follower's own deadline."""
STALLED: Final = "the disk of this voter does not answer"


class Reading:
    """Runs ``archive`` on an event loop of its own. The thread starts with the first request, and
    so has the priority that the process has by then."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_closed = False
        self._closed = asyncio.Event()
        self._has_moved = threading.Event()
        """Cleared at each look, and set by the thread as soon as it is not in a read."""
        self._has_moved.set()
        self._looked_s = 0.0
        self._barrier_turn = asyncio.Lock()
        self._next_barrier: asyncio.Task[CatchupMessage] | None = None

    async def answer(
        self, message: CatchupMessage, cursor: Cursor | None
    ) -> tuple[CatchupMessage, Cursor | None]:
        """As :meth:`Archive.answer`. While the disk hangs, the answer is ``AskOther``: requests
        that waited would take all connections, and so keep followers of the stream out."""
        if self._is_closed:
            raise ConnectionResetError
        if not self._is_stalled():
            loop = self._loop or self._start()
            work = asyncio.run_coroutine_threadsafe(self._archive.answer(message, cursor), loop)
            answered = asyncio.wrap_future(work)
            try:
                while not self._is_stalled():
                    await asyncio.wait([answered], timeout=LOOK_S)
                    if answered.done():
                        return answered.result()
                    self._look(loop)
            finally:
                answered.cancel()
        self._archive.log_error(
            "archive.disk.stalled", f"{STALLED}. Catch-up requests are referred to other voters"
        )
        return AskOther(0, STALLED), None

    async def answer_barrier(self, request: AcceptedRequest) -> CatchupMessage:
        """Answer a read barrier. All that wait share one read, because the way to the thread and
        back costs more than the read."""
        if self._next_barrier is None:
            self._next_barrier = asyncio.create_task(self._read_for_barriers(request))
        return await asyncio.shield(self._next_barrier)

    async def _read_for_barriers(self, request: AcceptedRequest) -> CatchupMessage:
        async with self._barrier_turn:
            self._next_barrier = None  # a read that has begun could miss a later barrier's slot
            answer, _ = await self.answer(request, None)
            return answer

    def close(self) -> None:
        """Let the thread close the files and end. Does not wait for that."""
        if self._loop is not None and not self._is_closed:
            self._loop.call_soon_threadsafe(self._closed.set)
        self._is_closed = True

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._has_moved.is_set():
            self._has_moved.clear()
            self._looked_s = time.monotonic()
            loop.call_soon_threadsafe(self._has_moved.set)

    def _is_stalled(self) -> bool:
        # Half, because a timer may fire a little early.
        return not self._has_moved.is_set() and time.monotonic() - self._looked_s > LOOK_S / 2

    def _start(self) -> asyncio.AbstractEventLoop:
        loop = new_loop()

        async def serve() -> None:
            with closing(self._archive.downloads):
                await self._closed.wait()

        def work() -> None:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                runner.run(serve())

        threading.Thread(target=work, name="trex-archive", daemon=True).start()
        self._loop = loop
        return loop
