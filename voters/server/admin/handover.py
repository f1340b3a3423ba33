"""Hands leadership over to another voter: on request, at shutdown, or when the leader resigns.

A leader resigns when new clients cannot connect to it, or when its results or state differ from
those of a majority. For resignations caused by its disk or network links, see ``loop.sickness``.
This module does not run the algorithm. It returns the event that starts a hand-over, and the
voter's loop applies it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from trex_paxos.core.paxos.state import Config, Leader, StartHandOver, State, voters_now
from trex_paxos.core.wire.messages import NO_BALLOT
from trex_paxos.voters.logs import log
from trex_paxos.voters.server.leadership import Reply

RESIGN_ROUND_S: Final = 3600.0
"""A resigning leader offers leadership to each other voter at most once in this many seconds,
because the others may have the same problem."""
OUTVOTED_AGAIN_S: Final = 10.0
"""A leader that differs from a majority, and whose hand-over failed, tries again after this many
seconds. A leader proposes nothing during an attempt, and so must not try all the time.
"""


class HandOvers:
    """The hand-overs that one voter has started, and the callers that wait for the result.

    ``heard_ms(voter)`` is the time since that voter's last message (-1: there was none), and
    ``is_heard(voter)`` is true if that message is recent.
    """

    def __init__(
        self,
        config: Config,
        tick_ms: int,
        heard_ms: Callable[[int], int],
        is_heard: Callable[[int], bool],
    ) -> None:
        self.waiting: list[Reply] = []
        """The callbacks that wait for a result. Call :meth:`answer` while there are any."""
        self._config = config
        self._tick_ms = tick_ms
        self._heard_ms = heard_ms
        self._is_heard = is_heard
        self._successor = 0
        """The target of the latest hand-over; 0: any voter."""
        self._until_tick = 0
        """Until this tick, the result is held back if the new leader is not known yet."""
        self._untried: list[int] = []
        """The voters that have not been offered leadership in this round of resigning."""
        self._next_round_s = 0.0
        self._outvoted = (NO_BALLOT, 0.0, 0)
        """The last attempt of an outvoted leader: the ballot, the time, and the successor."""

    def why_invalid(self, state: State, to: int) -> str:
        """Why ``to`` cannot be the target of a hand-over; "" for a valid target. 0 means any
        voter.
        """
        me = self._config.voter
        if to and (to == me or to not in voters_now(self._config, state)):
            problem = "leads already" if to == me else "is not in this cluster"
            return f"voter {to} {problem}. Choose another voter"
        return ""

    def start(self, state: State, to: int, reply: Reply) -> StartHandOver:
        """Return the event that starts a hand-over to voter ``to`` (0: the most up to date voter).
        ``reply`` is called later, with True and the new leader's id, or False and the reason.
        """
        self._until_tick = state.tick + 2 * self._config.election_ticks_max
        self._successor = to
        self.waiting.append(reply)
        return StartHandOver(to)

    def resign(self, state: State, now_s: float, why: str) -> StartHandOver | None:
        """Offer leadership to the next voter that is reachable, so that new clients have a leader.

        A successor with the same problem resigns too, so leadership reaches any voter that can
        serve. If the successor does not take over, this voter keeps leading. Returns the event that
        starts the hand-over, and logs ``why``. Returns None if this voter does not lead, a
        hand-over is running, or no reachable voter is left to try in this round.
        """
        if not isinstance(state.role, Leader) or self.waiting:
            return None
        me = self._config.voter
        if now_s >= self._next_round_s:
            self._next_round_s = now_s + RESIGN_ROUND_S
            voters = voters_now(self._config, state)
            at = voters.index(me)
            self._untried = [*voters[at + 1 :], *voters[:at]]
        successor = next(filter(self._is_heard, self._untried), 0)
        if not successor:
            return None
        self._untried.remove(successor)  # unreachable voters stay in the list for later
        log(logging.WARNING, "voter.leader.resigns", voter=me, to=successor, why=why)
        return self.start(state, successor, self._resigned)

    def yield_to(
        self, state: State, now_s: float, majority: tuple[int, ...]
    ) -> StartHandOver | None:
        """Offer leadership to the next reachable voter of a ``majority`` whose results or state
        differ from this voter's. Those voters agree, so none of them hands leadership on for the
        same reason. Returns the event that starts the hand-over; None if this voter does not lead,
        a hand-over is running or was just tried, or none of those voters can take over.
        """
        role = state.role
        ballot, tried_s, tried = self._outvoted
        if not isinstance(role, Leader) or self.waiting:
            return None
        if role.ballot == ballot and now_s < tried_s + OUTVOTED_AGAIN_S:
            return None
        able = [
            ack.voter
            for ack in role.acks
            if ack.voter in majority and ack.has_room and self._is_heard(ack.voter)
        ]
        if not able:
            return None
        successor = min(able, key=lambda voter: (voter <= tried, voter))
        self._outvoted = role.ballot, now_s, successor
        why = "its results or state differ from those of a majority"
        log(
            logging.WARNING, "voter.leader.resigns", voter=self._config.voter, to=successor, why=why
        )
        return self.start(state, successor, lambda _done, _detail: None)

    def _resigned(self, done: bool, _detail: str) -> None:
        if done:
            self._untried.clear()

    def answer(self, state: State) -> None:
        """Call the waiting callbacks if the hand-over has succeeded or failed."""
        role = state.role
        if isinstance(role, Leader):
            if role.handover is not None:
                return
            done, detail = False, self.why_failed(state, role, self._successor)
        elif state.leader == NO_BALLOT and state.tick < self._until_tick:
            return  # an election is running: wait, so that the reply can name the winner
        else:
            done, detail = True, str(state.leader.voter)
        waiting, self.waiting = self.waiting, []
        for reply in waiting:
            reply(done, detail)

    def why_failed(self, state: State, role: Leader, to: int) -> str:
        """Why voter ``to`` (0: any voter) did not take over, as far as this leader knows."""
        acks = {ack.voter: ack for ack in role.acks}
        timeout_ms = self._config.election_ticks_max * self._tick_ms
        found = []
        for voter in voters_now(self._config, state):
            if voter == self._config.voter or to not in (0, voter):
                continue
            heard_ms, ack = self._heard_ms(voter), acks.get(voter)
            if heard_ms < 0:
                why = "has not been heard from since this voter started"
            elif heard_ms > timeout_ms:
                why = f"has not been heard from for {heard_ms / 1000:.1f} s"
            elif ack is not None and not ack.has_room:
                why = "has a full disk"
            elif ack is not None and ack.is_stalled:
                why = "has a stalled disk"
            elif ack is None and state.tick - role.since_tick < self._config.election_ticks_min:
                why = "has lost the election. Its disk may be too slow"  # this voter has just won
            elif ack is None or ack.fixed < state.fixed:
                why = "is behind and has to catch up first"
            else:
                why = "did not win the election in time. Try again"
            found.append(f"voter {voter} {why}")
        return f"no other voter took over: {'; '.join(found) or 'there is none'}"
