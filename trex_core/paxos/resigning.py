"""Decides when a leader hands over leadership because it cannot do its work, although it still
exchanges heartbeats.

Followers start no election while heartbeats arrive, so such a leader has to give up leadership
(*resign*) by itself. There are two reasons to do so: its disk has stalled, or the values that it
proposes do not reach the followers. In the rules below, a *sync* is a flush of the journal to disk,
and a voter is *quick* unless its recent votes have been slow. A link *stands still* if it has no
connection, or if bytes are waiting on it and none are being acknowledged.

- RS1. A leader resigns only while the others are a working majority without it: they answer, have
  disk space, and report no stalled sync. Otherwise the election would fail, or bring a leader that
  can commit nothing and so renews no lease.
- RS2. *Its disk has stalled:* one sync has not returned for a while, and a majority of quick
  voters still commits. Among slow ones, an election would pause reads and end leases, while staying
  stops nothing. A leader that has stopped proposing because too much waits for its disk needs no
  commit and no quick voters, and waits half as long.
- RS3. *Its values do not arrive:* for a while nothing commits, and its links to a majority stand
  still. Answers to heartbeats prove nothing here, because small messages take another path.
- RS4. Slowness is no reason. Each finished sync, and each byte that arrives, begins the time again.
- RS5. Each reason has its own back-off, because a successor may have the same problem. The voters
  are offered leadership in turn, beginning after this one, so two sick ones do not swap it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, Literal, TypeAlias

import msgspec

from trex_paxos.core.paxos.state import Ack, Config, Leader, StartHandOver, State, voters_now
from trex_paxos.core.quorum import Tally

PATIENCE_TIMEOUTS: Final = 4
"""A leader resigns after this many maximum election timeouts. By default that is 4 s, so a write
with a deadline of 5 s can still succeed."""
DOUBLINGS_MAX: Final = 3

Reason: TypeAlias = Literal["disk", "links"]


class Symptoms(msgspec.Struct, frozen=True):
    """What a voter's shell knows about its own disk and links."""

    sync_ticks: int = 0
    """The age of the unfinished sync; 0 if there is none."""
    has_backlog: bool = False
    """True if so much waits for the disk that a leader proposes nothing."""
    still_links: Collection[int] = ()
    """The voters to which there is no connection, or one on which bytes wait, and none was
    acknowledged in this tick."""
    slow_voters: Collection[int] = ()
    """The voters whose votes have lately been slow, from ``Sender.slow_voters``."""


class Resignation(msgspec.Struct, frozen=True):
    """A decision to resign, and the event that carries it out."""

    reason: Reason
    event: StartHandOver


def has_stalled(config: Config, sync_ticks: int) -> bool:
    """True if a sync has taken so long that its voter could not take part in an election."""
    return sync_ticks >= config.election_ticks_max


class _Attempts:
    """RS5: the resignations for one reason.

    ``_tried`` has one entry for each attempt during the present fault. So its length gives the
    back-off, and its counts say whose turn it is.
    """

    def __init__(self, patience_ticks: int) -> None:
        self._patience_ticks = patience_ticks
        self._next_tick = 0
        self._tried: list[int] = []

    def successor(self, able: list[Ack], tick: int) -> int:
        """The voter to offer leadership to now; 0 if the last attempt is too recent."""
        if tick < self._next_tick:
            return 0
        if tick > self._next_tick + (self._patience_ticks << DOUBLINGS_MAX):
            self._tried.clear()  # that was another fault
        tried = self._tried
        # Among equals, the order of `able` decides.
        best = min(able, key=lambda ack: (tried.count(ack.voter), -ack.fixed))
        self._next_tick = tick + (self._patience_ticks << min(len(tried), DOUBLINGS_MAX))
        tried.append(best.voter)
        return best.voter


class Resigning:
    """Decides when one voter resigns.

    The times of both problems are 0 unless this voter leads and RS1 holds. The attempts outlast a
    leadership, so a sick voter that is elected again keeps its back-off.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._patience_ticks = PATIENCE_TIMEOUTS * config.election_ticks_max
        self._attempts = {
            "disk": _Attempts(self._patience_ticks),
            "links": _Attempts(self._patience_ticks),
        }
        self._fixed = 0
        self._disk_ticks = self._links_ticks = 0
        """For how long each problem has lasted while RS1 held."""

    def tick(self, state: State, symptoms: Symptoms) -> Resignation | None:
        """Count a tick. Returns the resignation, if one is due now."""
        has_committed, self._fixed = state.fixed > self._fixed, state.fixed
        role = state.role
        able = self._able(state, role) if isinstance(role, Leader) else []
        if not isinstance(role, Leader) or not self._is_quorum(state, (a.voter for a in able)):
            self._disk_ticks = self._links_ticks = 0  # RS1
            return None
        # Not the sync's whole age: after a stall of all disks, the leader's may merely be the last
        # to come back. The minimum also begins the time again with each new sync (RS4).
        self._disk_ticks = min(self._disk_ticks + 1, symptoms.sync_ticks)
        is_stuck = not has_committed and self._is_cut_off(state, role, able, symptoms)
        self._links_ticks = self._links_ticks + 1 if is_stuck else 0
        quick = [ack for ack in able if ack.voter not in symptoms.slow_voters]
        are_quick = self._is_quorum(state, (ack.voter for ack in quick))
        reason = self._reason(has_committed and are_quick, symptoms.has_backlog)
        # The algorithm ignores a second hand-over, which would only use up an attempt.
        if reason is None or role.handover is not None:
            return None
        if are_quick:
            able = quick  # RS2: an election waits for the successor's disk, whoever else is quick
        # The ids above this voter's come first. If each leader began at the lowest id, two sick
        # voters would pass the leadership back and forth.
        able.sort(key=lambda ack: ack.voter < self._config.voter)  # RS5
        successor = self._attempts[reason].successor(able, state.tick)
        if not successor:
            return None
        # Without this voter's disk, open proposals still commit, and are worth the wait.
        return Resignation(reason, StartHandOver(successor, at_once=reason == "links"))

    def _reason(self, commits_quickly: bool, has_backlog: bool) -> Reason | None:
        # The links come first. A hand-over for the disk waits for the open proposals, and these
        # cannot commit.
        if self._links_ticks >= self._patience_ticks:
            return "links"
        if commits_quickly and self._disk_ticks >= self._patience_ticks:
            return "disk"
        # This leader proposes nothing (BL3). So no commit will come as evidence, and all writes
        # wait.
        if has_backlog and self._disk_ticks >= self._patience_ticks // 2:
            return "disk"
        return None

    def _able(self, state: State, role: Leader) -> list[Ack]:
        """RS1: the newest answers of the followers that could elect a leader and commit."""
        heard_tick = state.tick - self._config.election_ticks_min
        return [ack for ack in role.acks if ack.tick >= heard_tick and ack.may_lead]

    def _is_cut_off(self, state: State, role: Leader, able: list[Ack], symptoms: Symptoms) -> bool:
        """RS3: true if the oldest open proposal cannot get the votes of a majority."""
        # Without a proposal, it is no symptom that nothing commits.
        if not role.flights:
            return False
        may_vote = {ack.voter for ack in able if ack.voter not in symptoms.still_links}
        # A vote that has arrived counts, whatever has become of its link since.
        may_vote.update(role.flights[0].votes)
        # The leader's own vote needs no link, only its disk.
        if not has_stalled(self._config, symptoms.sync_ticks):
            may_vote.add(self._config.voter)
        return not self._is_quorum(state, may_vote)

    def _is_quorum(self, state: State, voters: Iterable[int]) -> bool:
        quorums = self._config.quorums(voters_now(self._config, state))
        return quorums.accept(list(voters)) is Tally.WIN
