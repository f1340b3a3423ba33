"""How fast an archive sends large answers to listeners.

An archive has a process of its own, but it shares the network card, memory and caches with its
voter. Without a limit, a few listeners that ask without end fill them, and commits take longer.
Small answers never wait. A large one that reaches the newest slot waits only for others of its
kind, so listeners that start do not hold up those that follow.

No sockets and no clock: calls are given the time, in seconds.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.wire.messages import CatchupEntries, CatchupMessage, SnapshotChunk

BYTES_PER_S_MAX: Final = 48 << 20
"""Of the large answers of one archive to all listeners: 40 % of a gigabit link."""
LARGE_BYTES: Final = 32 << 10
"""An answer of so many bytes is large."""
CHUNK_BYTES_MAX: Final = 256 << 10
"""Most bytes of the log in one answer, unless one value is larger: short turns keep waits short."""
WAIT_S_MAX: Final = 3.0
"""Longest that an answer waits: enough for the largest answer on each connection of an archive.
Listeners wait longer than this."""
REPEAT_S: Final = 0.4
"""An answer *repeats* if it does not lead further than the one before on its connection. Such
answers leave so many seconds apart, for all connections together."""


class Bandwidth:
    """Shared by all listeners of an archive, in the order in which their answers are ready."""

    def __init__(self) -> None:
        self._free_s = {False: 0.0, True: 0.0}
        """When all reserved bytes are sent, and when the urgent ones are."""
        self._repeat_s = 0.0

    def repeat_wait_s(self, now_s: float) -> float:
        """Reserve a time for an answer that repeats. Returns how long it is until that time."""
        self._repeat_s = min(max(self._repeat_s, now_s) + REPEAT_S, now_s + WAIT_S_MAX)
        return self._repeat_s - now_s

    def wait_s(self, size_bytes: int, now_s: float, *, urgent: bool) -> float:
        """Reserve the time to send so many bytes. Returns how long it is until that time."""
        for lane in (False, True) if urgent else (False,):
            wait_s = min(max(0.0, self._free_s[lane] - now_s), WAIT_S_MAX)
            self._free_s[lane] = now_s + wait_s + size_bytes / BYTES_PER_S_MAX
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
            place, urgent = (answer.first, 0), answer.end.slot >= answer.tip.slot
        else:
            place, urgent = (answer.slot, answer.offset), False
        repeats = place <= self._places.get(type(answer), (0, 0))
        self._places[type(answer)] = place
        wait_s = self._bandwidth.wait_s(size_bytes, now_s, urgent=urgent)
        return max(wait_s, self._bandwidth.repeat_wait_s(now_s) if repeats else 0.0)
