"""Keeps leadership at a voter to which the clients are connected.

A voter that has just restarted needs a TLS handshake with each client. With thousands of clients,
that can take longer than their leases last. So each follower reports its number of clients in its
answers to heartbeats. A *fleet* is FLEET clients or more; with fewer, the numbers decide nothing.

- FL10. A leader that chooses its successor prefers the follower with the largest fleet.
- FL11. A voter that wins an election with less than 90 % of that follower's clients hands over to
  it, at most once a minute. A successor that was chosen stays.

No election waits for these numbers, and a hand-over is safe at any time. So a wrong number can cost
time, but never safety. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from trex_paxos.core.paxos.state import Ack, Config, Leader, State, voters_now
from trex_paxos.core.quorum import Tally
from trex_paxos.core.wire.messages import FLEET, WINDOW_SLOTS_MAX, HandOver, HeartbeatAck
from trex_paxos.voters.server.admin.disk_trial import DiskTrial

ENOUGH: Final = 0.9
"""The winner of an election stays if it has this share of the best follower's clients."""
BEHIND_SLOTS_MAX: Final = 4 * WINDOW_SLOTS_MAX
"""A follower that lacks more committed slots reports no clients. A hand-over pauses proposals until
the successor has caught up."""
STAY_TIMEOUTS: Final = 60
"""After offering or being offered leadership, a voter does not pass it on for this many maximum
election timeouts. Otherwise, a follower that cannot win would cause one election after another."""


class Successors:
    """One voter's view of where the clients are.

    ``clients()`` is the number of clients that have finished their handshake with this voter.
    ``is_running(voter)`` is true if that other voter was heard from lately. ``would_resign()``
    is true if this voter's state differs from the majority's, or new clients cannot connect to it.
    """

    def __init__(
        self,
        config: Config,
        clients: Callable[[], int],
        is_running: Callable[[int], bool],
        would_resign: Callable[[], bool],
    ) -> None:
        self._config = config
        self._clients = clients
        self._is_running = is_running
        self._would_resign = would_resign
        self._reported: dict[int, int] = {}
        self._stays_until_tick = 0

    def to_report(self, state: State) -> int:
        """The number of clients for this follower's answer to a heartbeat. It is 0 unless they are
        a fleet, and this voter could win an election and keep leading."""
        clients = self._clients()
        if clients < FLEET or state.tick < state.resigned_until or self._would_resign():
            return 0
        # A follower accepts new values while it catches up, so `last_accepted` does not show this.
        if state.chase is not None and state.chase.goal - state.fixed > BEHIND_SLOTS_MAX:
            return 0
        me, voters = self._config.voter, voters_now(self._config, state)
        running = [voter for voter in voters if voter == me or self._is_running(voter)]
        return clients if self._config.quorums(voters).promise(running) is Tally.WIN else 0

    def hear(self, state: State, sender: int, message: HeartbeatAck | HandOver) -> None:
        """Take a follower's report, or the leader's offer to this voter."""
        if isinstance(message, HeartbeatAck):
            self._reported[sender] = message.clients
        else:
            self._stay(state)

    def choose(self, able: Sequence[Ack]) -> int:
        """The best successor among the senders of ``able``; 0 if there is none. Without a fleet,
        that is the most up to date one."""
        ranked = sorted(
            able, key=lambda ack: (-self._fleet_of(ack.voter), -ack.last_accepted, -ack.fixed)
        )
        return ranked[0].voter if ranked else 0

    def is_worth_waiting(self, state: State, acks: Sequence[Ack], trial: DiskTrial) -> bool:
        """True if the best of ``acks`` has a fleet, and may yet pass the ``trial`` of its disk. Its
        clients keep it busy, so it often passes after the others."""
        best = self.choose([ack for ack in acks if ack.may_lead])
        is_early = state.tick - trial.began_tick < self._config.election_ticks_max
        return is_early and self._fleet_of(best) > 0 and bool(trial.unproven([best]))

    def best(self, state: State) -> int:
        """The best successor of this leader among the followers that answer now; 0 if there is
        none."""
        acks = state.role.acks if isinstance(state.role, Leader) else ()
        oldest_tick = state.tick - 2 * self._config.heartbeat_ticks
        return self.choose([ack for ack in acks if ack.may_lead and ack.tick >= oldest_tick])

    def pass_on(self, state: State) -> int:
        """The follower to which this voter should hand over now, because it has just won an
        election without the fleet; otherwise 0. Call this at each tick."""
        role, config = state.role, self._config
        if not isinstance(role, Leader) or state.tick < self._stays_until_tick:
            return 0
        led_ticks = state.tick - role.since_tick
        if led_ticks > config.election_ticks_max or role.handover is not None:
            return 0
        # The followers with the most clients are the busiest, so they may answer last. One voter
        # usually never answers: the previous leader.
        is_heard_enough = len(role.acks) >= len(voters_now(config, state)) - 2
        if not is_heard_enough and led_ticks < 2 * config.heartbeat_ticks:
            return 0
        successor = self.best(state)
        if self._clients() >= ENOUGH * self._fleet_of(successor):
            return 0
        self._stay(state)
        return successor

    def _fleet_of(self, voter: int) -> int:
        return self._reported.get(voter, 0)

    def _stay(self, state: State) -> None:
        self._stays_until_tick = state.tick + STAY_TIMEOUTS * self._config.election_ticks_max
