"""Limits the rate at which an archive sends large responses to listeners.

An archive is a separate process, but it shares the network card, memory and caches with its voter.
Without a limit, a few listeners that request data nonstop would saturate these and slow down
commits.

Small responses are never delayed. A large response that includes the newest slot has priority, and
waits only for others that do too. So listeners that are starting up do not delay those that are
nearly up to date.

This module does no I/O: callers pass in the time, in seconds.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.wire.messages import CatchupEntries, CatchupMessage, SnapshotChunk

BYTES_PER_S_MAX: Final = 48 << 20
"""Maximum rate of one archive's large answers to all listeners: 40 % of a gigabit link."""
LARGE_BYTES: Final = 32 << 10
"""The size from which an answer counts as large."""
CHUNK_BYTES_MAX: Final = 256 << 10
"""Maximum bytes of the log in one answer, unless a single value is larger. Small answers keep waits
short."""
WAIT_S_MAX: Final = 3.0
"""Maximum delay of an answer: enough for the largest answer on every connection of an archive.
Listeners' own deadline is longer."""
REPEAT_S: Final = 0.4
"""Seconds between two repeated answers, over all connections. An answer is a *repeat* if it starts
at or before the position of the previous large answer on the same connection.
"""


class Bandwidth:
    """The bandwidth that all listeners of an archive share, in the order in which their answers are
    ready."""

    def __init__(self) -> None:
        self._free_s = {False: 0.0, True: 0.0}
        """The time at which all reserved bytes will have been sent (key False), and the time at
        which the urgent bytes will have been sent (key True).
        """
        self._repeat_s = 0.0

    def repeat_wait_s(self, now_s: float) -> float:
        """Reserve a send time for an answer that repeats data already sent on the same connection.
        Returns the seconds until then."""
        self._repeat_s = min(max(self._repeat_s, now_s) + REPEAT_S, now_s + WAIT_S_MAX)
        return self._repeat_s - now_s

    def wait_s(self, size_bytes: int, now_s: float, *, urgent: bool) -> float:
        """Reserve a send time for ``size_bytes`` bytes. Returns the seconds until then, at most
        WAIT_S_MAX. An ``urgent`` answer waits only for other urgent answers.
        """
        for lane in (False, True) if urgent else (False,):
            wait_s = min(max(0.0, self._free_s[lane] - now_s), WAIT_S_MAX)
            self._free_s[lane] = now_s + wait_s + size_bytes / BYTES_PER_S_MAX
        return wait_s


class Pace:
    """The rate limiter of one connection."""

    def __init__(self, bandwidth: Bandwidth) -> None:
        self._bandwidth = bandwidth
        self._places: dict[type, tuple[int, int]] = {}
        """The start position of the latest large answer of each type."""

    def wait_s(self, answer: CatchupMessage, size_bytes: int, now_s: float) -> float:
        """Reserve a send time for ``answer``, and return the seconds until then. Only large answers
        with slots or a part of a snapshot wait; for the others the result is 0.
        """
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
