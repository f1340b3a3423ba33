"""Carries out the caller's requests to change the set of voters or to hand over leadership.

The caller identifies voters only by id. Before it asks the leader for a change of voters, the
engine probes them, to learn which storage is currently running under each id and whether the new
voters would be able to work (guarantee P6 in ``__init__``). A repeated or late request is harmless,
because each change identifies the change before it (rule E2 in ``eras``).
"""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.core.engine.messages import AskChange, AskHandOver, Outbox, Probe, Probed
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.status import name_voters
from trex_paxos.core.eras import why_no_effect
from trex_paxos.core.paxos.state import State
from trex_paxos.core.request_errors import OutcomeUnknown, Rejected
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, EraChange, Eras, Seat

PROBE_VALID_TICKS: Final = 50
"""The reply to a probe is valid for this long after the probe was sent."""
HAND_OVER_TICKS: Final = 150
"""A hand-over is retried for only this long, because commits pause during each attempt."""


class _ProbeReply(msgspec.Struct, frozen=True):
    """A voter's newest reply to a probe, from the storage ``incarnation``."""

    incarnation: int
    reply: Probed
    has_stored: bool
    """True if that storage has finished a write since the request. A voter whose storage has
    stalled still follows the log in its memory, but cannot vote."""


class VoterChange:
    """One request to change the voters."""

    def __init__(
        self, request: int, add: tuple[int, ...], remove: tuple[int, ...], state: State
    ) -> None:
        self.waits_for = ""
        """Why the leader has not been asked yet."""
        self._request = request
        self.add: Final = add
        self._remove = remove
        self._since_tick = state.tick
        self._goal_slot = max(1, state.fixed)
        """A voter counts as up to date if it has this slot."""
        self._replies: dict[int, _ProbeReply] = {}
        self._change: EraChange | None = None

    @property
    def was_sent(self) -> bool:
        """True if the request may take effect."""
        return self._change is not None

    def on_probed(self, voter: int, incarnation: int, reply: Probed) -> None:
        """Take the reply to a probe, unless it is older than this request or the last reply."""
        known = self._replies.get(voter)
        if reply.tick <= (known.reply.tick if known else self._since_tick):
            return
        if known is None:
            self._goal_slot = max(self._goal_slot, reply.fixed)
        has_stored = False
        if known is not None and known.incarnation == incarnation:
            has_stored = known.has_stored or reply.writes != known.reply.writes
        self._replies[voter] = _ProbeReply(incarnation, reply, has_stored)

    def advance(self, state: State, leader: Ballot, requests: Requests, outbox: Outbox) -> None:
        """Take the next step, and answer the request if it is finished."""
        eras = state.eras
        if eras is None:
            return
        for voter in sorted({*eras.now.voters, *self.add}):
            is_proven = voter in self._replies and self._replies[voter].has_stored
            outbox.send(voter, Probe(state.tick, tests_storage=not is_proven))
        fresh = {
            voter: probed
            for voter, probed in self._replies.items()
            if state.tick - probed.reply.tick <= PROBE_VALID_TICKS
        }
        # A voter that is not added yet gets no heartbeats.
        leader = max([leader, *(probed.reply.leader for probed in fresh.values())])
        if self._change is None and leader != NO_BALLOT:
            self._change = self._prepared(state, eras, fresh, requests)
        if self._change is None:
            return
        newest = eras.coming or eras.now
        if newest.slot == self._change.after:
            if leader != NO_BALLOT:
                outbox.send(leader.voter, AskChange(leader, self._change))
        elif newest.seats != self._change.seats:
            reason = f"Another request has meanwhile changed the voters to {newest.voters}"
            requests.answer(self._request, error=OutcomeUnknown(reason, None))
        elif state.fixed >= newest.first:  # the old voters are no longer needed
            requests.answer(self._request)

    def _prepared(
        self, state: State, eras: Eras, fresh: dict[int, _ProbeReply], requests: Requests
    ) -> EraChange | None:
        """The change, if it can be made now."""
        if eras.coming is not None or state.fixed < self._goal_slot:
            self.waits_for = "Another change of the voters is under way, or this voter is behind"
            return None
        disks = {seat.id: seat.incarnation for seat in eras.now.seats}
        for voter in self._remove:
            disks.pop(voter, None)  # perhaps gone: a caller retries after OutcomeUnknown
        for voter in self.add:
            disks[voter] = fresh[voter].incarnation if voter in fresh else 0
        change = EraChange(eras.now.slot, tuple(Seat(*disk) for disk in sorted(disks.items())))
        if reason := why_no_effect(eras, change):
            requests.answer(self._request, error=Rejected("invalid", reason))
            return None
        ready = {
            voter
            for voter, probed in fresh.items()
            if probed.incarnation == disks.get(voter) and probed.reply.fixed >= self._goal_slot
            if probed.has_stored
        }
        if ready.issuperset(self.add) and 2 * len(ready) > len(disks):
            return change
        self.waits_for = (
            "Each added voter, and a majority of the new voters, must be running, have the log, "
            "and finish a write to its storage. Start or wait for "
            f"{name_voters(disks.keys() - ready)}"
        )
        return None


class LeaderChange:
    """One request to make voter ``to`` the leader. With 0, any voter but ``me`` will do."""

    def __init__(self, request: int, me: int, to: int) -> None:
        self.waits_for = ""
        self.was_sent = False
        self._request = request
        self._me = me
        self._to = to
        self._until_tick = 0

    def advance(self, state: State, leader: Ballot, requests: Requests, outbox: Outbox) -> None:
        """Take the next step, and answer the request if it is finished."""
        voters = set(state.eras.now.voters) if state.eras else set()
        wanted = voters & {self._to} if self._to else voters - {self._me}
        if leader.voter in wanted:
            requests.answer(self._request)
        elif voters and not wanted and not self.was_sent:
            reason = (
                f"There is no such voter to hand over to. The cluster has {name_voters(voters)}"
            )
            requests.answer(self._request, error=Rejected("invalid", reason))
        elif self.was_sent and state.tick >= self._until_tick:
            reason = (
                "No successor has taken over yet. The successor must be running, and be up to date "
                "with the log"
            )
            requests.answer(self._request, error=OutcomeUnknown(reason, None))
        elif leader != NO_BALLOT:
            self.was_sent = True
            self._until_tick = self._until_tick or state.tick + HAND_OVER_TICKS
            outbox.send(leader.voter, AskHandOver(leader, self._to))
