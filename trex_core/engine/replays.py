"""Keeps replayed messages from making a dead leader look alive.

A network may repeat a message indefinitely (guarantee P4 in ``__init__``), and so may an attacker
who has recorded one. If each copy counted as a sign of life, followers would keep following a dead
leader.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.paxos.state import State
from trex_paxos.core.wire.messages import NO_BALLOT, Accept, Heartbeat

REPEAT_TICKS: Final = 25
"""Repeated Accepts count for this long after the leader's last new message. The first repeat
counts at any time, because a slow link may have delayed it."""


class ReplayFilter:
    """The newest heartbeat and Accept that this engine has received from one leader's storage."""

    def __init__(self) -> None:
        self._beat = NO_BALLOT, 0, 0
        self._slot = NO_BALLOT, 0
        self._news_tick = 0
        self._has_repeated = False

    def is_old(self, state: State, message: Accept | Heartbeat) -> bool:
        """Note ``message``. True if it has nothing new, and is to be treated as lost."""
        if message.ballot < state.promised:
            return False  # the algorithm refuses it, and so informs the deposed leader
        if isinstance(message, Heartbeat):
            beat = message.ballot, message.beat, message.tip.fixed  # S3: a newer tip may follow
            if beat <= self._beat:
                return True
            self._beat = beat
        else:
            slot = message.ballot, message.first + len(message.values)
            if slot <= self._slot:
                has_repeated, self._has_repeated = self._has_repeated, True
                return has_repeated and state.tick - self._news_tick > REPEAT_TICKS
            self._slot = slot
        self._news_tick, self._has_repeated = state.tick, False
        return False
