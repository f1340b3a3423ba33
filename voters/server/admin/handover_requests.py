"""Holds an admin's request to hand over leadership until the voters' disks have been tested.

In a hand-over, the old leader steps down before the new one is elected, and the election needs
working disks on the successor and on a majority. If those disks had stalled, a hand-over would stop
reads and lease renewals as well as writes. ``disk_trial`` performs the test.
"""

from __future__ import annotations

from collections import deque

from trex_paxos.core.paxos.state import Config, Leader, Propose, StartHandOver, State, voters_now
from trex_paxos.core.quorum import Tally
from trex_paxos.core.wire.messages import HandOverRequest, RefusalReason
from trex_paxos.voters.server.admin.disk_trial import DiskTrial, why_unproven
from trex_paxos.voters.server.admin.handover import HandOvers
from trex_paxos.voters.server.admin.successors import Successors
from trex_paxos.voters.server.callers import Caller, Refuse
from trex_paxos.voters.server.leadership import Reply
from trex_paxos.voters.server.stalls import StallWatch


class HandOverRequests:
    """Passes each request on to ``handovers`` or refuses it, in the order of their arrival."""

    def __init__(
        self,
        config: Config,
        handovers: HandOvers,
        stalls: StallWatch,
        refuse: Refuse,
        successors: Successors,
    ) -> None:
        self._config = config
        self._handovers = handovers
        self._stalls = stalls
        self._refuse = refuse
        self._successors = successors
        self.waiting: deque[tuple[Caller, HandOverRequest, Reply, DiskTrial]] = deque()

    def take(self, state: State, caller: Caller, request: HandOverRequest, reply: Reply) -> None:
        """Queue ``request``. ``reply`` is as for :meth:`HandOvers.start`."""
        self.waiting.append((caller, request, reply, DiskTrial(self._stalls, state)))

    def go_on(self, state: State) -> Propose | StartHandOver | None:
        """The next event, if there is one. After applying it, call this method again."""
        while self.waiting:
            role, (caller, request, reply, trial) = state.role, self.waiting[0]
            if not isinstance(role, Leader) or not caller.open:
                self._refuse(caller, request.id, RefusalReason.NOT_LEADER)
            elif why := self._handovers.why_invalid(state, request.to):
                reply(False, why)
            else:
                successor, why = self._choose(state, role, request.to, trial)
                if successor:
                    self.waiting.popleft()
                    return self._handovers.start(state, successor, reply)
                if not why:
                    return trial.proposal(state, role)
                reply(False, why)
            self.waiting.popleft()
        return None

    def _choose(self, state: State, role: Leader, to: int, trial: DiskTrial) -> tuple[int, str]:
        """The successor, or else the refusal. Neither while the trial goes on."""
        voters = voters_now(self._config, state)
        unproven = trial.unproven(voters)
        proven = [voter for voter in voters if voter not in unproven]
        fitting = [ack for ack in role.acks if to in (0, ack.voter)]
        if not to and self._successors.is_worth_waiting(state, fitting, trial):
            return 0, ""
        able = [ack for ack in fitting if ack.voter in proven]
        if able and self._config.quorums(voters).promise(proven) is Tally.WIN:
            return self._successors.choose(able), ""
        # A voter that is down or has a full disk is not worth the whole time.
        heard_tick = state.tick - self._config.election_ticks_max
        may_pass = any(ack.has_room and ack.tick > heard_tick for ack in fitting)
        if (may_pass or trial.began_tick > heard_tick) and not trial.is_over(state):
            return 0, ""
        return 0, why_unproven(unproven) if able else self._handovers.why_failed(state, role, to)
