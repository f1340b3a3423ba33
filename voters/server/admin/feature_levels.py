"""Lets the leader raise the cluster's feature level, but only when that is safe.

The *feature level* determines which commands the cluster accepts. A node stops if it meets a
command from a level that its version does not support. So the leader raises the level, with a
special command, in only two cases:

- An admin requests it, and every voter and every known listener supports the new level. Otherwise,
  the leader rejects the request, and says which nodes do not support the level and what to do.
- The cluster is new. Every voter takes part in the first election, so the first leader knows which
  level they all support, and records it in the first slot (``Config.level``). Every leader raises
  the cluster to the recorded level before doing anything else, so a crash between the two steps
  does no harm. An older cluster has no level in its first slot, so an admin has to raise its level.

In a new cluster's second slot, just before the raise, the leader also gives the default ring
NEW_TOKENS tokens per weight. The default for a missing key cannot change, because that would move
the keys of existing clusters.

A service (a user's replicated class) has a separate level. It is raised only on request, when all
voters and read replicas support it. If a request asks to raise both levels and one is rejected,
neither is raised.

This module returns its proposals as events, which the voter's loop passes to the Paxos algorithm.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from trex_paxos.core.metadata.calls import ServiceRaise, encode_request
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.rings.ring import TOKENS_PER_WEIGHT_KEY
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.state import Candidate, Config, Leader, Propose, State
from trex_paxos.core.stream.roster import LEFT_OUT_MS, LISTENERS_MAX, Roster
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
from trex_paxos.voters.server.callers import LOST_AFTER_PROPOSAL, Caller, Refuse
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.status import wall_ms

NEW_TOKENS: Final = 64
"""Gives three equal members about a third of the keys each. With 8, one may get over half."""
NAMES_MAX: Final = 5
"""A refusal lists this many listeners by name, and counts the rest."""
SILENT_MS: Final = 2000
"""How long a request waits for an unreachable voter. In an upgrade, that voter has just been
restarted.
"""
UPGRADE: Final = "Upgrade {} first"
UPGRADE_OR_STOP: Final = "Upgrade {} first, or stop {} and wait a minute"
LEFT_OUT: Final = (
    f"More listeners are running than the {LISTENERS_MAX:,} that a voter can track. Some of them "
    "may run an older version, which would stop at the new level. Reduce the number of listeners "
    f"to that limit, and wait {math.ceil(LEFT_OUT_MS / 60_000)} minutes"
)
VIEW_MS: Final = 1000
"""How long a view of the levels is reused, if there are too many listeners to list them all."""


class LevelRaiser:
    """Handles one voter's requests to raise the feature level. ``is_heard(voter)`` is true if that
    voter was heard from recently. ``now_ms`` is the clock that ``roster`` uses.
    """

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
        """Pending requests, each with the time until which the request waits for an unreachable
        voter.
        """
        self._proposed = (NO_BALLOT, 0, 0)
        """The ballot, level and slot of the newest proposal."""
        self._proposed_service = (NO_BALLOT, 0)
        """The ballot and level of the newest proposal for the service."""
        self._slot = 0
        """The slot of the newest proposal of either kind; 0 once no request waits."""
        self._view = (0, Levels(0, 0, ()))
        """The time until which the latest view may be reused, and that view."""
        seats.levels[config.voter] = replica.level_known
        seats.service_levels[config.voter] = replica.service_level_known
        seats.interface = replica.interface
        replica.lacking = lambda: {v: each for v, each in seats.lacking.items() if v in seats.peers}

    # --- known levels -----------------------------------------------------------------------

    def first(self) -> int:
        """The feature level to which the first slot raises the cluster; 0: no raise. A seed keeps
        its level, because its listeners may know no higher one."""
        has_seed = self._replica.applied > 0
        return 0 if has_seed else self.common()

    def common(self) -> int:
        """The highest feature level that all voters support, for the first slot; 0 if that is the
        base level.
        """
        known = min(self._seats.levels.get(voter, 0) for voter in self._config.voters)
        return known if known > 1 else 0

    def view(self) -> Levels:
        """The cluster's feature level, the number of known listeners, and the levels that up to
        LISTENER_LEVELS_MAX of them support, lowest first. With more listeners than that, the list
        may be VIEW_MS old.
        """
        until_ms, view = self._view
        if view.listeners_known > LISTENER_LEVELS_MAX and self._now_ms() < until_ms:
            return Levels(self._replica.level, view.listeners_known, view.listeners)
        rows = self._listeners()
        rows.sort(key=lambda row: (row.level_known, row.service_level_known or math.inf, row.name))
        view = Levels(self._replica.level, len(rows), tuple(rows[:LISTENER_LEVELS_MAX]))
        self._view = (self._now_ms() + VIEW_MS, view)
        return view

    def _listeners(self) -> list[ListenerLevel]:
        return [
            ListenerLevel(
                seen.report.name,
                seen.report.level_known,
                seen.report.version,
                seen.age_ms,
                seen.report.service_level_known,
            )
            for seen in self._roster.entries(self._now_ms())
        ]

    def _service_known(self) -> dict[int, int]:
        """The highest level of the service that each voter knows."""
        known = self._seats.service_levels
        return {voter: known.get(voter, 0) for voter in (self._config.voter, *self._seats.peers)}

    def _service_wanted(self, request: LevelRequest) -> int:
        """The level of the service that ``request`` asks for; 0: none."""
        asks = request.service and self._replica.service_level
        return max(self._service_known().values()) if asks else 0

    # --- requests ---------------------------------------------------------------------------

    def take(self, caller: Caller, request: LevelRequest) -> None:
        """Queue a request to raise the feature level. :meth:`go_on` replies later."""
        self._asked.append((caller, request, self._now_ms() + SILENT_MS))

    def go_on(self, state: State) -> Propose | None:
        """Answer the requests that can be answered now. Returns the proposal that raises the
        feature level or the service's level; None if no raise is to be proposed now.
        """
        role, replica = state.role, self._replica
        wanted, service = replica.level_first, 0
        if not self._asked:
            self._slot = 0
        else:
            waiting, self._asked = self._asked, []
            for caller, request, until_ms in waiting:
                if caller.open and self._is_due(state, caller, request, until_ms):
                    wanted = max(wanted, request.level)
                    service = max(service, self._service_wanted(request))
        is_reached = wanted <= replica.level and service <= replica.service_level
        if is_reached or not isinstance(role, Leader) or not window_left(state)[0]:
            return None
        commands = []
        if wanted > replica.level:
            ballot, reached, _ = self._proposed
            if ballot == role.ballot and wanted <= reached:
                return None
            # Only in slot 2: any later slot may follow members that are not applied here yet.
            if role.next_slot == 2 and replica.level_first and not replica.starts_empty:
                commands.append(encode_command(ConfigPut(TOKENS_PER_WEIGHT_KEY, str(NEW_TOKENS))))
            self._proposed = (role.ballot, wanted, role.next_slot + len(commands))
            commands.append(replica.level_command(wanted))
        elif self._proposed_service == (role.ballot, service):
            return None
        else:
            self._proposed_service = (role.ballot, service)
            commands.append(encode_request(ServiceRaise(service)))
        self._slot = role.next_slot + len(commands) - 1
        values = (Value(Kind.ENGINE, role.ballot, wall_ms(), command=each) for each in commands)
        return Propose(tuple(map(encode_value, values)))

    def _is_due(self, state: State, caller: Caller, request: LevelRequest, until_ms: int) -> bool:
        """Answer a request or queue the request again. Returns True if the level should be raised
        now. Until ``until_ms`` the request waits for voters that do not answer; after that, their
        silence is a reason to refuse.
        """
        role, replica = state.role, self._replica
        if not isinstance(role, Leader | Candidate):
            if self._slot:
                self._refuse(caller, request.id, RefusalReason.LEADERSHIP_LOST, LOST_AFTER_PROPOSAL)
            else:
                self._refuse(caller, request.id, RefusalReason.NOT_LEADER)
            return False
        service = self._service_wanted(request)
        if request.level <= replica.level and service <= replica.service_level:
            caller.reply(Answer(request.id, replica.applied, encode_body(replica.level)))
            return False
        may_wait = request.level <= replica.level_known and self._now_ms() < until_ms
        waits = may_wait and not all(map(self._is_heard, self._seats.peers))
        if isinstance(role, Leader) and replica.applied < self._slot < role.next_slot:
            waits = True  # it is too late to refuse: the raise is proposed
        if isinstance(role, Leader) and not waits:
            why = self._why_not(role, request.level) or self._why_not_service(service)
            if why:
                self._refuse(caller, request.id, RefusalReason.MALFORMED, why)
                return False
        self._asked.append((caller, request, until_ms))
        return isinstance(role, Leader) and not waits and self._knows_listeners()

    def _knows_listeners(self) -> bool:
        """True if this voter has run long enough to have had a report from every listener."""
        now_ms = self._now_ms()
        return now_ms - self._since_ms >= self._roster.heard_all_ms(now_ms)

    def _why_not(self, role: Leader, level: int) -> str:
        """Why the cluster cannot be raised to ``level``, and what to do; "" if the raise is
        possible.
        """
        replica, me = self._replica, self._config.voter
        if level <= replica.level:
            return ""
        if replica.level_known == 1:
            return "The state machine of this cluster has no feature levels"
        if level > replica.level_known:
            return (
                f"Voter {me}, the leader, supports feature levels only up to "
                f"{replica.level_known}. To raise the cluster to level {level}, upgrade all "
                "voters and listeners first"
            )
        proposed, reached, slot = self._proposed
        if proposed == role.ballot and reached >= level and replica.applied >= slot:
            return (
                f"The state machine stayed at level {replica.level}, although the command to "
                "raise it was applied"
            )
        if why := self._who_is_silent():
            return why
        voters, stop = sorted(self._seats.peers), f", which would stop at feature level {level}"
        if old := [str(voter) for voter in voters if self._seats.levels.get(voter, 0) < level]:
            return _too_old("Voter", old, stop, UPGRADE)
        if not isinstance(replica.machine, MetadataMachine):  # only this machine has listeners
            return ""
        return self._why_not_listeners("Listener", stop, lambda known, _: known < level)

    def _why_not_service(self, level: int) -> str:
        """Why the service cannot be raised to ``level``; "" if the raise is possible. A listener
        without the class does not count.
        """
        if level <= self._replica.service_level:
            return ""
        if why := self._who_is_silent():
            return why
        stop = f" of the service's class, which would stop at level {level}"
        voters = sorted(self._service_known().items())
        if old := [str(voter) for voter, known in voters if known < level]:
            return _too_old("Voter", old, stop, UPGRADE)
        return self._why_not_listeners("Read replica", stop, lambda _, known: 0 < known < level)

    def _why_not_listeners(self, kind: str, harm: str, is_old: Callable[[int, int], bool]) -> str:
        """Why listeners that are too old prevent raising a level; "" if none does. ``is_old``
        judges the feature level and the level of the service that a listener knows. ``kind`` is the
        message's word for a listener, and ``harm`` says what the raise would do to such a listener.
        A waiting request asks this in every turn of the loop, so only a refusal goes through the
        list of all listeners.
        """
        now_ms = self._now_ms()
        if any(is_old(*levels) for levels in self._roster.levels(now_ms)):
            reports = (seen.report for seen in self._roster.entries(now_ms))
            old = {
                each.name for each in reports if is_old(each.level_known, each.service_level_known)
            }
            return _too_old(kind, sorted(old), harm, UPGRADE_OR_STOP)
        return LEFT_OUT if self._roster.leaves_out(now_ms) else ""

    def _who_is_silent(self) -> str:
        """The refusal that names the voters that do not answer; "" if all answer."""
        silent = [str(voter) for voter in sorted(self._seats.peers) if not self._is_heard(voter)]
        if not silent:
            return ""
        who, them = _named("Voter", silent), "them" if silent[1:] else "it"
        return (
            f"{who} {'do' if silent[1:] else 'does'}n't answer. Only a running voter can report "
            f"its version. Start {them}, or replace {them} (`trex voters replace`), first"
        )


# --- messages -------------------------------------------------------------------------------


def _too_old(kind: str, names: list[str], harm: str, advice: str) -> str:
    """The message about nodes that are too old. ``kind`` is their noun, such as "Voter", and
    ``harm`` is the text that follows "an older version". Each {} in ``advice`` becomes "it" or
    "them".
    """
    run, them = ("run", "them") if names[1:] else ("runs", "it")
    return f"{_named(kind, names)} {run} an older version{harm}. {advice.replace('{}', them)}"


def _named(kind: str, names: list[str]) -> str:
    if len(names) > NAMES_MAX + 1:
        names = [*names[:NAMES_MAX], f"{len(names) - NAMES_MAX} more"]
    *most, last = names
    return f"{kind}s {', '.join(most)} and {last}" if most else f"{kind} {last}"
