"""Changes of the voters, and hand-overs, that were asked for at this engine (P6).

The caller names voters by id. The engine probes them, and so learns which storage runs under each
id now, and whether the new voters could serve. Only then does it ask the leader. A repeated or late
request does no harm, because a change names the change before it (E2).
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.engine.messages import AskChange, AskHandOver, Outbox, Probe, Probed
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.status import named
from trex_paxos.core.eras import why_no_effect
from trex_paxos.core.paxos.state import State
from trex_paxos.core.request_errors import OutcomeUnknown, Rejected
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, EraChange, Eras, Seat

FRESH_TICKS: Final = 50
"""The reply to a probe counts for this long after the probe was sent."""
HAND_OVER_TICKS: Final = 150
"""A hand-over is tried for this long, because commits pause during each try."""


class _Heard(msgspec.Struct, frozen=True):
    """A voter's newest reply to a probe, from the storage ``incarnation``."""

    incarnation: int
    reply: Probed


class VoterChange:
    """One request to change the voters."""

    def __init__(
        self, request: int, add: tuple[int, ...], remove: tuple[int, ...], state: State
    ) -> None:
        self.waits_for = ""
        """Why the leader has not been asked yet."""
        self._request = request
        self._add = add
        self._remove = remove
        self._since_tick = state.tick
        self._goal = max(1, state.fixed)
        """A voter counts as up to date if it has this slot."""
        self._heard: dict[int, _Heard] = {}
        self._change: EraChange | None = None

    @property
    def was_sent(self) -> bool:
        """True if the request may take effect."""
        return self._change is not None

    def hear(self, voter: int, incarnation: int, reply: Probed) -> None:
        """Take the reply to a probe, unless it is older than this request or the last reply."""
        known = self._heard.get(voter)
        if reply.tick <= (known.reply.tick if known else self._since_tick):
            return
        if known is None:
            self._goal = max(self._goal, reply.fixed)
        self._heard[voter] = _Heard(incarnation, reply)

    def go_on(self, state: State, leader: Ballot, requests: Requests, outbox: Outbox) -> None:
        """Take the next step, which may be the answer."""
        eras = state.eras
        if eras is None:
            return
        for voter in sorted({*eras.now.voters, *self._add}):
            outbox.send(voter, Probe(state.tick))
        fresh = {
            voter: heard
            for voter, heard in self._heard.items()
            if state.tick - heard.reply.tick <= FRESH_TICKS
        }
        # A voter that is not added yet gets no heartbeats.
        leader = max([leader, *(heard.reply.leader for heard in fresh.values())])
        if self._change is None and leader != NO_BALLOT:
            self._change = self._prepared(state, eras, fresh, requests)
        if self._change is None:
            return
        newest = eras.coming or eras.now
        if newest.slot == self._change.after:
            if leader != NO_BALLOT:
                outbox.send(leader.voter, AskChange(leader, self._change))
        elif newest.seats != self._change.seats:
            why = f"Another request has changed the voters meanwhile, to {newest.voters}"
            requests.answer(self._request, error=OutcomeUnknown(why, None))
        elif state.fixed >= newest.first:  # the old voters are no longer needed
            requests.answer(self._request)

    def _prepared(
        self, state: State, eras: Eras, fresh: dict[int, _Heard], requests: Requests
    ) -> EraChange | None:
        """The change, if it can be made now."""
        if eras.coming is not None or state.fixed < self._goal:
            self.waits_for = "Another change of the voters is under way, or this voter is behind"
            return None
        disks = {seat.id: seat.incarnation for seat in eras.now.seats}
        for voter in self._remove:
            disks.pop(voter, None)  # it may be gone: a caller repeats after OutcomeUnknown
        for voter in self._add:
            disks[voter] = fresh[voter].incarnation if voter in fresh else 0
        change = EraChange(eras.now.slot, tuple(Seat(*disk) for disk in sorted(disks.items())))
        if why := why_no_effect(eras, change):
            requests.answer(self._request, error=Rejected("invalid", why))
            return None
        able = {
            voter
            for voter, heard in fresh.items()
            if heard.incarnation == disks.get(voter) and heard.reply.fixed >= self._goal
        }
        if able.issuperset(self._add) and 2 * len(able) > len(disks):
            return change
        self.waits_for = (
            "Each added voter, and a majority of the new voters, must run and have the log. "
            f"Start or wait for {named(disks.keys() - able)}"
        )
        return None


class LeaderChange:
    """One request that voter ``to`` shall lead, or with 0, another voter than ``me``."""

    def __init__(self, request: int, me: int, to: int) -> None:
        self.waits_for = ""
        self.was_sent = False
        self._request = request
        self._me = me
        self._to = to
        self._until_tick = 0

    def go_on(self, state: State, leader: Ballot, requests: Requests, outbox: Outbox) -> None:
        """Take the next step, which may be the answer."""
        voters = set(state.eras.now.voters) if state.eras else set()
        wanted = voters & {self._to} if self._to else voters - {self._me}
        if leader.voter in wanted:
            requests.answer(self._request)
        elif voters and not wanted and not self.was_sent:
            why = f"There is no such voter to hand over to. The cluster has {named(voters)}"
            requests.answer(self._request, error=Rejected("invalid", why))
        elif self.was_sent and state.tick >= self._until_tick:
            why = "No successor has taken over yet. It must run, and have the log"
            requests.answer(self._request, error=OutcomeUnknown(why, None))
        elif leader != NO_BALLOT:
            self.was_sent = True
            self._until_tick = self._until_tick or state.tick + HAND_OVER_TICKS
            outbox.send(leader.voter, AskHandOver(leader, self._to))
