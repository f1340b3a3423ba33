"""Limits the memory that a lagging engine uses for values that it has accepted but cannot apply
yet.

A lagging engine still votes, because a majority may need it. But it cannot apply what it accepts
until it has caught up, so the values pile up in memory. Beyond the limit it drops Accept messages,
which is always safe, because the network may lose messages anyway (guarantee P4 in ``__init__``).
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.engine.log import size_of
from trex_paxos.core.paxos.state import State
from trex_paxos.core.wire.messages import WINDOW_SLOTS_MAX, Accept

AHEAD_BYTES_MAX: Final = 32 << 20
ACCEPT_BYTES_MIN: Final = 8 << 10
"""An Accept counts as at least this much, because each one makes the invariants slower to check."""
UNFOUNDED_SLOTS_MAX: Final = 2 * WINDOW_SLOTS_MAX
"""P8: an engine without the first slot accepts only so far ahead. Its history is not settled."""


def _cost(values: tuple[bytes, ...]) -> int:
    return max(size_of(values), ACCEPT_BYTES_MIN)


class Ahead:
    """Counts the accepted values above the last committed slot."""

    def __init__(self) -> None:
        self._fixed = -1
        self._bytes = 0

    def admits(self, state: State, accept: Accept) -> bool:
        """True if ``accept`` may go to the algorithm. It then counts as held."""
        if state.genesis is None and accept.first > state.fixed + UNFOUNDED_SLOTS_MAX:
            return False
        if accept.tip.fixed <= state.fixed:
            return True  # the leader's window bounds these, and no catch-up would free any memory
        if self._fixed != state.fixed:  # a sum for each Accept would slow a download
            self._fixed = state.fixed
            self._bytes = sum(_cost(run.values) for run in state.accepted)
        if self._bytes >= AHEAD_BYTES_MAX:
            return False
        self._bytes += _cost(accept.values)
        return True
