"""The troubles of rings of ordinary members, which all tools and the alerts report.

- T1. A ring has members, and none serves.
- T2. A ring ignores the health of its members (``serving``, S2).
- T3. Many members of a ring were *lost* within RECENT_MS: their leases have expired. A clean stop
  is no loss. Once most have returned, the loss is only worth knowing.
- T4. A member has stopped serving OFTEN times within RECENT_MS. Clean stops count, because a
  program that ends with an exception leaves cleanly. An operator's changes do not count.
- T5. Rings of a store's nodes have their own rules (``nodes.health``), and are left out.

Every voter keeps a record, so a new leader and a tool that starts later know the recent past.
"""

from __future__ import annotations

import enum
from collections import OrderedDict, defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from typing import Final

from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.serving import ignores_health
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.vitals import AbsentMember, MemberVitals
from trex_paxos.core.wire.messages import MemberTrouble

RECENT_MS: Final = 600_000
OFTEN: Final = 5
ALWAYS_MANY: Final = 10
"""A rack is a small share of a large ring, and yet its loss must be reported."""
REMEMBERED_MAX: Final = 2_048
"""Of how many members the losses are kept, and of how many the departures."""
TROUBLES_MAX: Final = 16
NAMED_MAX: Final = 3
"""How many members a trouble names."""
ABSENT_MAX: Final = 32
"""How many members the metrics name."""
NAME_BYTES_MAX: Final = 64
_ABSENCES: Final = ("silent", "failing", "stopped", "drained", "set down")
"""The reasons why a member is not up, the most urgent first."""
_NODE: Final = "node"


class Trouble(enum.StrEnum):
    """The kinds of trouble, the worst first."""

    NONE_SERVES = "none_serves"
    HEALTH_IGNORED = "health_ignored"
    MANY_LOST = "many_lost"
    UNSTEADY = "unsteady"
    MANY_RETURNED = "many_returned"


def are_many(lost: int, total: int) -> bool:
    """True if ``lost`` of ``total`` members are many: a quarter, which the loss of one of three
    zones exceeds, or ALWAYS_MANY. One member never is many."""
    return lost > 1 and (4 * lost >= total or lost >= ALWAYS_MANY)


def _heading(member: Member) -> str:
    """The heading under which ``member`` is counted."""
    return _NODE if member.node else condition_of(member).why or member.state


class MemberRecord:
    """The members of each ring by condition, and their recent past.

    The record follows the changes, because a voter has no time to look at all members again.
    """

    def __init__(self) -> None:
        self._members = EMPTY.members
        self._specs = EMPTY.rings
        self._rings: dict[str, defaultdict[str, dict[str, Member]]] = {}
        """The members by ring, heading and id."""
        self._losses: OrderedDict[str, tuple[int, ...]] = OrderedDict()
        self._departures: OrderedDict[str, tuple[int, ...]] = OrderedDict()
        """For each member, the last times of such an event. The newest member is last."""

    def start_from(self, state: MetadataState) -> None:
        """Count all members of ``state``, such as a snapshot's. The past is kept."""
        self._members, self._specs, self._rings = state.members, state.rings, {}
        for member in state.members.values():
            self._alike(member)[member.id] = member

    def _alike(self, member: Member) -> dict[str, Member]:
        ring = ring_name_of(self._specs, member.id)
        if ring not in self._rings:
            self._rings[ring] = defaultdict(dict)
        return self._rings[ring][_heading(member)]

    def note(
        self, state: MetadataState, changes: Iterable[Change], at_ms: int, *, by_leader: bool
    ) -> None:
        """Record the ``changes`` of one slot, which have led to ``state``. ``by_leader`` says that
        no client has asked for them, as at a lease's expiry."""
        before, self._members = self._members, state.members
        # A transaction may change a member twice, and only the result counts.
        for name in dict.fromkeys(each.key for each in changes if each.kind == "member"):
            old, new = before.get(name), state.members.get(name)
            if old is not None:
                self._alike(old).pop(name, None)
                self._note_event(old, new, at_ms, by_leader=by_leader)
            if new is not None:
                self._alike(new)[name] = new

    def _note_event(self, old: Member, new: Member | None, at_ms: int, *, by_leader: bool) -> None:
        was = _heading(old)
        if new is not None:
            now = _heading(new)
        elif old.lease:
            now = "silent" if by_leader else "stopped"
        else:
            return  # an operator has removed the member, or its grace time is over
        if was in ("up", "failing") and now == "silent":  # T3
            _remember(self._losses, old.id, at_ms)
        elif was == "up" and now == "stopped":  # T3: an earlier loss is not why it is missing now
            self._losses.pop(old.id, None)
        if was == "up" and now in ("silent", "failing", "stopped"):  # T4
            _remember(self._departures, old.id, at_ms)

    def report(self, state: MetadataState, now_ms: int) -> MemberVitals:
        """The figures and troubles of all rings. ``state`` is the newest state."""
        if _prefixes(state.rings) != _prefixes(self._specs):
            self.start_from(state)
        lost = self._recent(self._losses, now_ms, times=1)
        unsteady = self._recent(self._departures, now_ms, times=OFTEN)
        rings = {name: each for name, each in sorted(self._rings.items()) if not each[_NODE]}  # T5
        troubles = [
            trouble
            for ring in rings
            for trouble in self._troubles(ring, lost[ring], unsteady[ring])
        ]
        troubles.sort(key=lambda each: list(Trouble).index(Trouble(each.kind)))
        absent = (
            AbsentMember(ring, member.id, why, condition_of(member).since_ms or 0)
            for why in _ABSENCES
            for ring, members in rings.items()
            for member in members[why].values()
        )
        counts = {
            ring: {why: len(alike) for why, alike in members.items() if alike or why == "up"}
            for ring, members in rings.items()
        }
        return MemberVitals(
            counts, tuple(islice(absent, ABSENT_MAX)), tuple(troubles[:TROUBLES_MAX])
        )

    def _recent(
        self, events: OrderedDict[str, tuple[int, ...]], now_ms: int, *, times: int
    ) -> defaultdict[str, list[str]]:
        """By ring, the members with at least ``times`` recent events. Forgets old members."""
        found = defaultdict(list)
        since_ms = now_ms - RECENT_MS
        for name, times_ms in list(events.items()):
            if times_ms[-1] < since_ms:
                del events[name]
            elif len(times_ms) >= times and times_ms[-times] >= since_ms:
                ring = ring_name_of(self._specs, name)
                found[ring].append(name)
                self._rings.setdefault(ring, defaultdict(dict))  # the ring may be empty by now
        return found

    def _troubles(
        self, ring: str, lost: Collection[str], unsteady: Collection[str]
    ) -> Iterator[MemberTrouble]:
        members = self._rings[ring]
        prefix = self._specs[ring].prefix if ring else ""

        def trouble(kind: Trouble, count: int, total: int, ids: Iterable[str]) -> MemberTrouble:
            names = sorted(one_line(each, NAME_BYTES_MAX) for each in islice(ids, NAMED_MAX))
            return MemberTrouble(kind.value, ring, count, total, prefix, tuple(names))

        total = sum(map(len, members.values()))
        up, suspect = len(members["up"]), len(members["silent"]) + len(members["failing"])
        if ignores_health(up=up, suspect=suspect):  # T2
            suspects = chain(members["silent"], members["failing"])
            yield trouble(Trouble.HEALTH_IGNORED, suspect, up + suspect, suspects)
        elif total and not up:  # T1
            yield trouble(Trouble.NONE_SERVES, total, total, chain(*members.values()))
        missing = [name for name in lost if name not in members["up"]]
        expected = up + suspect
        expected += sum(n not in members["silent"] and n not in members["failing"] for n in missing)
        if are_many(len(missing), expected):  # T3
            yield trouble(Trouble.MANY_LOST, len(missing), expected, missing)
        elif are_many(len(lost), expected):
            yield trouble(Trouble.MANY_RETURNED, len(lost), expected, lost)
        if unsteady:  # T4
            yield trouble(Trouble.UNSTEADY, len(unsteady), total, unsteady)


def _prefixes(specs: RingSpecs) -> list[tuple[str, str]]:
    return [(spec.name, spec.prefix) for spec in specs.by_prefix]


def _remember(events: OrderedDict[str, tuple[int, ...]], name: str, at_ms: int) -> None:
    events[name] = (*events.pop(name, ()), at_ms)[-OFTEN:]
    if len(events) > REMEMBERED_MAX:
        events.popitem(last=False)
