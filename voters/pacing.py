"""How fast an archive sends large answers to listeners.

An archive has a process of its own, but it shares the network card, memory and caches with its
voter. Without a limit, a few listeners that ask without end fill them, and commits take longer.
Small answers, such as those for a gap or a linearizable read, never wait.

No sockets and no clock: calls are given the time, in seconds.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.messages import CatchupEntries, CatchupMessage, SnapshotChunk

BYTES_PER_S_MAX: Final = 48 << 20
"""Of the large answers of one archive to all listeners: 40 % of a gigabit link."""
LARGE_BYTES: Final = 32 << 10
"""An answer of so many bytes is large."""
WAIT_S_MAX: Final = 3.0
"""Longest that an answer waits: enough for the largest answer on each connection of an archive.
Listeners wait longer than this."""
REPEAT_S: Final = 1.0
"""How long an answer waits that does not lead further than the one before on its connection."""


class Bandwidth:
    """Shared by all listeners of an archive, in the order in which their answers are ready."""

    def __init__(self) -> None:
        self._free_s = 0.0

    def wait_s(self, size_bytes: int, now_s: float) -> float:
        """Reserve the time to send so many bytes. Returns how long it is until that time."""
        wait_s = min(max(0.0, self._free_s - now_s), WAIT_S_MAX)
        self._free_s = now_s + wait_s + size_bytes / BYTES_PER_S_MAX
        return wait_s


class Pace:
    """Of one connection."""

    def __init__(self, bandwidth: Bandwidth) -> None:
        self._bandwidth = bandwidth
        self._places: dict[type, tuple[int, int]] = {}
        """Where the newest large answer of each kind began."""

    def wait_s(self, answer: CatchupMessage, size_bytes: int, now_s: float) -> float:
        """How long ``answer`` is to wait before it is sent."""
        if size_bytes < LARGE_BYTES or not isinstance(answer, CatchupEntries | SnapshotChunk):
            return 0.0
        if isinstance(answer, CatchupEntries):
            place = (answer.first, 0)
        else:
            place = (answer.slot, answer.offset)
        repeats = place <= self._places.get(type(answer), (0, 0))
        self._places[type(answer)] = place
        return max(self._bandwidth.wait_s(size_bytes, now_s), REPEAT_S if repeats else 0.0)
