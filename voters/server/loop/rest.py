"""Lets an idle voter sleep through timer ticks, to save CPU time.

For an idle voter, waking up costs more than processing a tick. So a voter that has had no work for
a while, which the code calls *calm*, sets no timer for ticks that would only advance a counter. It
processes those ticks at the start of its next loop iteration, before any input. The algorithm
therefore sees the same events in the same order, and never sees a tick early.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.paxos.state import Config, Follower, Leader, State
from trex_paxos.core.wire.messages import NO_BALLOT

CALM_S: Final = 1.0
"""A voter sleeps only after this time without work. That outlasts all that a commit leaves to later
ticks, and a steady writer never pays for moving the timer."""
SLEEP_S_MAX: Final = 0.15
"""The longest sleep, even with rare heartbeats, since the periodic checks need turns too."""
LATE_TICKS: Final = 2
"""A follower expects each heartbeat to wake it. Its timer waits this much longer."""


def counting_ticks(config: Config, state: State) -> int:
    """How many of the next ticks only count, if nothing is proposed and no message comes."""
    role = state.role
    if type(role) is Follower and state.leader != NO_BALLOT:
        # A paused process also counts the ticks that it meant to sleep through. Those must stay far
        # from an election, or a pause of all voters would depose their leader.
        # `heard_tick` is dated back to the round before the last heartbeat, hence two intervals.
        ticks = min(2 * config.heartbeat_ticks + LATE_TICKS, config.election_ticks_min // 2)
        return min(state.heard_tick + ticks, state.deadline) - state.tick - 1
    if type(role) is Leader and role.beat_ticks and role.handover is None:
        # `beat_ticks` has (round, tick at which it was sent) for the newest heartbeats. A leader
        # steps down when no quorum has answered for an election timeout. The tick that does so, or
        # that begins a round, must not be slept through, hence one less.
        next_round = role.beat_ticks[-1][1] + config.heartbeat_ticks - state.tick
        steps_down = config.election_ticks_min - role.quorum_age(state.tick)  # R9
        return min(next_round, steps_down) - 1
    # Elections and hand-overs are short and urgent, so they get every tick.
    return 0


class Rest:
    """Notices when one voter has become calm.

    Calm is only about the timer: any input still starts a turn at once. A part that counts ticks
    need not report work, since it is late by one sleep at most. A part that must act at each tick
    has to be in ``has_work``.
    """

    def __init__(self) -> None:
        self._fixed = 0
        self._worked_s = 0.0

    def is_calm(self, state: State, now_s: float, *, has_work: bool) -> bool:
        """Call this after each turn. ``has_work`` is about the parts outside the algorithm."""
        # The algorithm has work while values are uncommitted, a catch-up runs (`chase`), or the
        # disk is full.
        is_open = state.accepted or state.chase or not state.has_room
        if has_work or is_open or state.fixed != self._fixed:
            self._fixed, self._worked_s = state.fixed, now_s
        return now_s >= self._worked_s + CALM_S
