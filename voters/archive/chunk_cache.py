"""A cache of the log chunks that an archive has read recently.

Listeners that start together load the same snapshot, and then request the same chunks. If the
journal were read for each listener, all would miss their deadline and retry. Committed slots never
change, so one read serves them all.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Final, TypeAlias

KEPT_S: Final = 30.0
"""Seconds that a chunk stays in the cache."""
KEPT_BYTES_MAX: Final = 16 << 20
"""Maximum bytes of values in the cache."""
KEPT_SLOTS_MIN: Final = 32
"""A chunk with fewer slots is not cached: it is cheap to read, and the next read may return
more.
"""

Chunk: TypeAlias = tuple[bytes, tuple[bytes, ...], bytes]
"""A part of the log: the log's running hash before the first slot, the values, and the hash at the
last slot.
"""


class Chunks:
    """The cache of chunks. A chunk is read once for all requests within KEPT_S."""

    def __init__(self) -> None:
        self._kept: dict[Hashable, Chunk] = {}
        self._bytes = 0
        self._reading: dict[Hashable, asyncio.Event] = {}

    async def get(self, key: Hashable, read: Callable[[], Awaitable[Chunk | None]]) -> Chunk | None:
        """Return the cached chunk for ``key``, or else the result of ``read``, whose exceptions
        propagate. Waits first for any other read of the same key. A result is cached for KEPT_S
        seconds, if the result has enough slots and the cache has room.
        """
        while key in self._reading:
            await self._reading[key].wait()
        if key in self._kept:
            return self._kept[key]
        self._reading[key] = asyncio.Event()
        try:
            chunk = await read()
        finally:
            self._reading.pop(key).set()
        if chunk is not None and len(chunk[1]) >= KEPT_SLOTS_MIN:
            size = sum(map(len, chunk[1]))
            if self._bytes + size <= KEPT_BYTES_MAX:
                self._kept[key] = chunk
                self._bytes += size
                asyncio.get_running_loop().call_later(KEPT_S, self._forget, key, size)
        return chunk

    def _forget(self, key: Hashable, size: int) -> None:
        del self._kept[key]
        self._bytes -= size
