"""Raising the cluster's feature level: the side of the leader.

A command of a new feature level would stop every program that does not know that level.  So the
leader raises the level by a command of its own, in one of two cases:

- An admin asks for it, and every voter and every known listener can follow.  Otherwise the refusal
  names who cannot, and what to do.
- The cluster is new.  The first election needs every voter, so whoever proposes the first slot
  knows what all of them know, and writes it down there (``Config.level``).  Whoever leads then
  brings the cluster to that level before anything else: a crash in between changes nothing.  The
  first slot of an older cluster names no level, so an admin has to raise that cluster.

What is to be proposed is returned as an event, which the voter's loop folds in.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trex_paxos.core.metadata.state import MetadataMachine
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.state import Candidate, Config, Leader, Propose, State
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    LISTENER_LEVELS_MAX,
    NO_BALLOT,
    Answer,
    Kind,
    LevelRequest,
    Levels,
    ListenerLevel,
    RefusalReason,
    Value,
    encode_value,
)
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.server.leadership import Caller, Refuse
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.status import wall_ms

NAMES_MAX: Final = 5
"""A refusal names so many listeners, and counts the others."""
SILENT_MS: Final = 2000
"""A request waits so long for a silent voter: in an upgrade it has just been restarted."""


class LevelRaiser:
    """What one voter was asked to raise. ``is_heard`` says whether a voter was heard a moment ago,
    ``now_ms`` is the clock of ``roster``."""

    def __init__(
        self,
        config: Config,
        replica: Replica,
        seats: AddressBook,
        roster: Roster,
        is_heard: Callable[[int], bool],
        now_ms: Callable[[], int],
        refuse: Refuse,
    ) -> None:
        self._config = config
        self._replica = replica
        self._seats = seats
        self._roster = roster
        self._is_heard = is_heard
        self._now_ms = now_ms
        self._refuse = refuse
        self._since_ms = now_ms()
        self._asked: list[tuple[Caller, LevelRequest, int]] = []
        """With the time until which each waits for a silent voter."""
        self._proposed = (NO_BALLOT, 0, 0)
        """The ballot, level and slot of the newest proposal."""
        seats.levels[config.voter] = replica.level_known

    # --- what is known ----------------------------------------------------------------------

    def common(self) -> int:
        """The level that all voters know, for the first slot; 0 if that is no more than the one
        every cluster has."""
        known = min(self._seats.levels.get(voter, 0) for voter in self._config.voters)
        return known if known > 1 else 0

    def view(self) -> Levels:
        """The levels as this voter sees them."""
        entries = self._roster.entries(self._now_ms())
        rows = [
            ListenerLevel(
                seen.report.name, seen.report.level_known, seen.report.version, seen.age_ms
            )
            for seen in entries
        ]
        rows.sort(key=lambda row: (row.level_known, row.name))
        return Levels(self._replica.level, len(rows), tuple(rows[:LISTENER_LEVELS_MAX]))

    # --- what is to be done -----------------------------------------------------------------

    def take(self, caller: Caller, request: LevelRequest) -> None:
        """Have a request wait for :meth:`go_on`."""
        self._asked.append((caller, request, self._now_ms() + SILENT_MS))

    def go_on(self, state: State) -> Propose | None:
        """Answer who can be answered. Returns what is to be proposed, if anything."""
        role, replica = state.role, self._replica
        wanted = replica.level_first
        if self._asked:
            waiting, self._asked = self._asked, []
            for caller, request, until_ms in waiting:
                if caller.open and self._is_due(state, caller, request, until_ms):
                    wanted = max(wanted, request.level)
        if wanted <= replica.level or not isinstance(role, Leader) or not window_left(state)[0]:
            return None
        ballot, reached, _ = self._proposed
        if ballot == role.ballot and wanted <= reached:
            return None
        self._proposed = (role.ballot, wanted, role.next_slot)
        command = replica.level_command(wanted)
        return Propose((encode_value(Value(Kind.ENGINE, role.ballot, wall_ms(), command=command)),))

    def _is_due(self, state: State, caller: Caller, request: LevelRequest, until_ms: int) -> bool:
        """Whether the level is to be raised for this request now. It is answered, or waits on."""
        role, replica = state.role, self._replica
        if not isinstance(role, Leader | Candidate):
            self._refuse(caller, request.id, RefusalReason.NOT_LEADER)
            return False
        if request.level <= replica.level:
            caller.reply(Answer(request.id, replica.applied, encode_body(replica.level)))
            return False
        may_wait = request.level <= replica.level_known and self._now_ms() < until_ms
        waits = may_wait and not all(map(self._is_heard, self._seats.peers))
        why = self._why_not(role, request.level) if isinstance(role, Leader) and not waits else ""
        if why:
            self._refuse(caller, request.id, RefusalReason.MALFORMED, why)
            return False
        self._asked.append((caller, request, until_ms))
        return isinstance(role, Leader) and not waits and self._knows_listeners()

    def _knows_listeners(self) -> bool:
        """Whether this voter runs for so long that it has heard of every listener."""
        now_ms = self._now_ms()
        return now_ms - self._since_ms >= self._roster.heard_all_ms(now_ms)

    def _why_not(self, role: Leader, level: int) -> str:
        """What speaks against ``level``, and what to do; "" if nothing does."""
        replica, me = self._replica, self._config.voter
        if replica.level_known == 1:
            return "The state machine of this cluster has no feature levels"
        if level > replica.level_known:
            return (
                f"Voter {me}, which leads, knows feature levels up to {replica.level_known}. To "
                f"raise the cluster to level {level}, upgrade all voters and listeners first"
            )
        proposed, reached, slot = self._proposed
        if proposed == role.ballot and reached >= level and replica.applied >= slot:
            return f"The state machine stayed at level {replica.level}, though it was to be raised"
        voters = sorted(self._seats.peers)
        if silent := [str(voter) for voter in voters if not self._is_heard(voter)]:
            who, them = _named("Voter", silent), "them" if silent[1:] else "it"
            return (
                f"{who} {'do' if silent[1:] else 'does'}n't answer. Only who runs can say which "
                f"version that is. Start {them}, or replace {them} (`trex voters replace`), first"
            )
        if old := [str(voter) for voter in voters if self._seats.levels.get(voter, 0) < level]:
            return _too_old("Voter", old, level, "Upgrade {} first")
        if isinstance(replica.machine, MetadataMachine):  # listeners follow no other
            rows = self.view().listeners
            if old := sorted({row.name for row in rows if row.level_known < level}):
                return _too_old(
                    "Listener", old, level, "Upgrade {} first, or stop {} and wait a minute"
                )
        return ""


# --- sentences ------------------------------------------------------------------------------


def _too_old(kind: str, names: list[str], level: int, advice: str) -> str:
    """Who would stop. ``advice`` has {} where they are meant."""
    run, them = ("run", "them") if names[1:] else ("runs", "it")
    return (
        f"{_named(kind, names)} {run} an older version, which would stop at feature level {level}. "
        f"{advice.replace('{}', them)}"
    )


def _named(kind: str, names: list[str]) -> str:
    if len(names) > NAMES_MAX + 1:
        names = [*names[:NAMES_MAX], f"{len(names) - NAMES_MAX} more"]
    *most, last = names
    return f"{kind}s {', '.join(most)} and {last}" if most else f"{kind} {last}"
