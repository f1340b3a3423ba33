"""Logs elections and changes of role for a voter's operator."""

from __future__ import annotations

import logging
import time

from trex_paxos.core.paxos.state import Event, Receive, State
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, Prepare
from trex_paxos.voters.logs import log
from trex_paxos.voters.server.status import RoleChange, StatusReporter, difference


class RoleLog:
    """The changes of role and leader. They are collected during a turn and logged near the turn's
    end, so that logging delays no vote.
    """

    def __init__(self, voter: int, state: State, report: StatusReporter) -> None:
        self._me = voter
        self._report = report
        self.changes: list[RoleChange] = []
        """The changes that are not logged yet."""
        self._leaderless_tick: int | None = state.tick
        self._logged_other_data = False
        self._ended: tuple[Ballot, int] | None = None
        """The leader whose process seemed to have ended, and the tick at which it was last heard.
        If that was wrong, its next heartbeat changes the tick."""

    def note_ended(self, voter: int, state: State) -> None:
        """Note that the process of ``voter`` seems to have ended, which has led to ``state``."""
        if voter == state.leader.voter:
            self._ended = state.leader, state.heard_tick

    def add(self, before: State, after: State, event: Event) -> None:
        """Collect the change that ``event`` has caused, if there is a change worth logging."""
        has_ended = self._ended == (before.leader, before.heard_tick)
        changed = difference(before, after, event, has_leader_ended=has_ended)
        if changed is not None:
            self.changes.append(changed)

    def flush(self, state: State) -> None:
        """Log the collected changes, which have led to ``state``."""
        at_s = time.monotonic()
        for change in self.changes:
            self._report.changed(change, at_s)
            log(
                logging.INFO,
                "voter.role.changed",
                voter=self._me,
                role=change.role,
                was=change.was,
                ballot=str(change.ballot),
                leader=change.leader,
                fixed=change.fixed,
                why=change.why,
            )
        self.changes.clear()
        if state.leader != NO_BALLOT:
            self._leaderless_tick = None
        elif self._leaderless_tick is None:
            self._leaderless_tick = state.tick

    def leaderless_ticks(self, state: State) -> int:
        """The number of ticks for which no leader has been known; 0 if a leader is known."""
        return 0 if self._leaderless_tick is None else state.tick - self._leaderless_tick

    def compare_data(self, state: State, event: Receive) -> None:
        """Log once that the first election fails because another voter has different initial
        data."""
        message = event.message
        if (
            not self._logged_other_data
            and isinstance(message, Prepare)
            and message.first == state.fixed + 1
            and message.chain not in (b"", state.chain)
        ):
            self._logged_other_data = True
            why = (
                f"Voter {event.sender} and voter {self._me} were formatted with different data, "
                "so they cannot form a cluster. Stop both, delete their directories, and format "
                "them with the same seed and --new-cluster"
            )
            log(logging.ERROR, "voter.data.differs", voter=self._me, peer=event.sender, why=why)
