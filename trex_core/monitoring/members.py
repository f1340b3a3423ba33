"""Detects problems (*troubles*) in rings of members, such as a ring in which no member is serving.
All tools and alerts report these troubles.

The rules below use these words:

- A member *serves* if requests may be routed to it. Its *holder* is the process that renews its
  lease.
- A member with a grace period is *silent* if it is down only because its holder's lease has ended.
  A member without one is deleted then, which also counts as falling silent. A member is *failing*
  if its health check has taken it down, but does not keep it stopped (see T7).
- A member is *well* if it is up or on standby, and *set aside* if an operator has drained it or set
  it down.
- After a restore from a backup, a member with a health check or a grace period is *missed* if it
  was serving at the time of the backup. That ends when it comes back or is set aside, or when any
  member of its ring comes up.
- A trouble that is *only worth knowing* is reported as information, not as a fault.

- T1. No member of a ring serves, although one should. A ring whose members were all stopped or
  drained is only *idle*.
- T2. A ring ignores the health of its members (``serving``, SV2).
- T3. Many members of a ring were *lost* within RECENT_MS: their leases have expired. A clean stop
  is no loss. Once most have returned, the loss is only worth knowing.
- T4. A member has failed or fallen silent OFTEN times within RECENT_MS. As many clean stops are
  only worth knowing: that may be a job, or a program that ends with an exception. The end of an
  overdue start is a failure too, so a loop of those also shows between two starts.
- T5. Rings of a store's nodes have their own rules (``nodes.health``), and are left out.
- T6. If a ring's last member was silent or failing, T1 outlasts that member by OUTAGE_MS, or until
  a member comes up or is drained. The default ring also holds unrelated programs, so there only
  members with a check or a grace time count.
- T7. Members are known not to serve (``marks.Cause``): they are out of order, have not come up in
  time, or are still starting. The last is only worth knowing.
- T8. A member is overdue once it has spent OVERDUE_MS starting, however often its holder restarts.
  The count begins again when it is well or set aside, or has not been starting for RECENT_MS.
- T9. T1 also holds while no member is up, and one is missed since a restore (``restoring``, RB2).

Every voter keeps a record of these events, so that a new leader, or a tool that starts later, also
knows the recent past.
"""

from __future__ import annotations

import enum
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from typing import Final

from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.conditions import cause_of, condition_of
from trex_paxos.core.metadata.members.marks import Cause, marks_of
from trex_paxos.core.metadata.members.restoring import is_missed
from trex_paxos.core.metadata.members.serving import ignores_health
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.vitals import AbsentMember, MemberVitals
from trex_paxos.core.wire.messages import MemberTrouble

RECENT_MS: Final = 600_000
OUTAGE_MS: Final = 24 * 3_600_000
OVERDUE_MS: Final = 180_000
OFTEN: Final = 5
ALWAYS_MANY: Final = 10
"""A rack is a small share of a large ring, and yet its loss must be reported."""
REMEMBERED_MAX: Final = 2_048
"""Of how many members each kind of event is kept."""
TROUBLES_MAX: Final = 16
NAMED_MAX: Final = 3
"""How many members a trouble names."""
ABSENT_MAX: Final = 32
"""How many members the metrics name."""
NAME_BYTES_MAX: Final = 64
ERROR_BYTES_MAX: Final = 200
RESTORED: Final = "no member is back since the restore"
"""The error of a trouble by T9. The tools choose their advice by this text."""

_NODE: Final = "node"
_BROKEN: Final = "broken"
_OVERDUE: Final = "overdue"
_BY_CAUSE: Final[dict[Cause | None, str]] = {Cause.BROKEN: _BROKEN, Cause.OVERDUE: _OVERDUE}
_SHOWN_AS: Final = {_BROKEN: "failing", _OVERDUE: "starting"}
"""The headings that are only a part of a condition."""
_WELL: Final = ("up", "standby")
_FAULTS: Final = ("silent", "failing", _BROKEN, _OVERDUE)
_SET_ASIDE: Final = ("drained", "set down")
_STARTS: Final = ("starting", _OVERDUE)
_ABSENCES: Final = (*_FAULTS, "starting", "stopped", *_SET_ASIDE, "standby")
"""The reasons why a member is not up, the most urgent first."""


class Trouble(enum.StrEnum):
    """The kinds of trouble, the worst first."""

    NONE_SERVES = "none_serves"
    HEALTH_IGNORED = "health_ignored"
    MANY_LOST = "many_lost"
    OUT_OF_ORDER = "out_of_order"
    NEVER_UP = "never_up"
    UNSTEADY = "unsteady"
    STARTING = "starting"
    MANY_RETURNED = "many_returned"
    RESTARTING = "restarting"
    IDLE = "idle"


_NOT_SERVING: Final = {
    _BROKEN: Trouble.OUT_OF_ORDER,
    _OVERDUE: Trouble.NEVER_UP,
    "starting": Trouble.STARTING,
}


def are_many(lost: int, total: int) -> bool:
    """True if ``lost`` of ``total`` members are many: a quarter, which the loss of one of three
    zones exceeds, or ALWAYS_MANY. One member never is many."""
    return lost > 1 and (4 * lost >= total or lost >= ALWAYS_MANY)


def _heading(member: Member) -> str:
    """The heading under which ``member`` is counted."""
    if member.node:
        return _NODE
    return _BY_CAUSE.get(cause_of(member)) or condition_of(member).why or member.state


def _fate(old: Member | None, new: Member | None, *, by_leader: bool) -> str:
    """The heading of ``new``, or how ``old`` has gone."""
    if new is not None:
        return _heading(new)
    if old is not None and old.lease:
        return "silent" if by_leader else "stopped"
    return "removed"  # by an operator, or because its grace time is over


def _note_missed(missed: set[str], name: str, old: Member | None, new: Member | None) -> None:
    """Follow a change of the member ``name`` in the ``missed`` members of its ring (T9)."""
    if new is not None and new.state == "up":
        missed.clear()
    elif new is not None and is_missed(new, old if name in missed else None):
        missed.add(name)
    else:
        missed.discard(name)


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
        self._failures: OrderedDict[str, tuple[int, ...]] = OrderedDict()
        self._departures: OrderedDict[str, tuple[int, ...]] = OrderedDict()
        """For each member, the last times of such an event. The newest member is last."""
        self._outages: dict[str, tuple[str, int]] = {}
        """For each ring of T6, its last member, and when that went."""
        self._starts: OrderedDict[str, tuple[int, int]] = OrderedDict()
        """For each member of T8, the time that it has spent starting, and when that was counted."""
        self._missed: defaultdict[str, set[str]] = defaultdict(set)
        """By ring, the members of T9."""

    def start_from(self, state: MetadataState) -> None:
        """Count all members of ``state``, such as a snapshot's. The past is kept, except for the
        starts and the missed members: a member may have been up in between."""
        self._starts.clear()
        self._missed.clear()
        self._members, self._specs, self._rings = state.members, state.rings, {}
        for member in state.members.values():
            self._alike(member)[member.id] = member
            if is_missed(member):
                self._missed[ring_name_of(self._specs, member.id)].add(member.id)

    def _ring_of(self, member: Member) -> defaultdict[str, dict[str, Member]]:
        ring = ring_name_of(self._specs, member.id)
        if ring not in self._rings:
            self._rings[ring] = defaultdict(dict)
        return self._rings[ring]

    def _alike(self, member: Member) -> dict[str, Member]:
        return self._ring_of(member)[_heading(member)]

    def note(
        self, state: MetadataState, changes: Iterable[Change], at_ms: int, *, by_leader: bool
    ) -> None:
        """Record the ``changes`` of one slot, which have led to ``state``. ``by_leader`` says that
        no client has asked for them, as at a lease's expiry."""
        before, self._members = self._members, state.members
        # A transaction may change a member twice, and only the result counts.
        for name in dict.fromkeys(each.key for each in changes if each.kind == "member"):
            old, new = before.get(name), state.members.get(name)
            ring, now = ring_name_of(state.rings, name), _fate(old, new, by_leader=by_leader)
            was = _heading(old) if old else "removed"
            spent_ms = self._count_start(name, was, now, at_ms)
            _note_missed(self._missed[ring], name, old, new)
            if old is not None:
                for heading in (was, _OVERDUE):  # a report may have moved it
                    self._ring_of(old)[heading].pop(name, None)
                if was == "starting" and spent_ms >= OVERDUE_MS:  # T8
                    was = _OVERDUE
                self._note_event(name, was, now, at_ms)
                is_last = not self._ring_of(old)["up"]
                if is_last and (was in _FAULTS or now == "silent") and (ring or marks_of(old)):
                    self._outages[ring] = name, at_ms  # T6
            if new is not None:
                self._ring_of(new)[now][name] = new
                if now in ("up", *_SET_ASIDE) and (old is None or old.state != new.state):
                    self._outages.pop(ring, None)

    def _count_start(self, name: str, was: str, now: str, at_ms: int) -> int:
        """The time that a member has spent starting until a change at ``at_ms`` (T8)."""
        spent_ms, counted_ms = self._starts.pop(name, (0, at_ms))
        if was in _STARTS:
            spent_ms, counted_ms = spent_ms + max(0, at_ms - counted_ms), at_ms
        elif counted_ms < at_ms - RECENT_MS:
            spent_ms = 0
        if now in _STARTS:
            self._starts[name] = spent_ms, at_ms
        elif spent_ms and now not in (*_WELL, *_SET_ASIDE):
            self._starts[name] = spent_ms, counted_ms
        if len(self._starts) > REMEMBERED_MAX:
            self._starts.popitem(last=False)
        return spent_ms

    def _move_overdue(self, now_ms: int) -> None:
        """T8. No change tells of this, since only time has passed."""
        for members in self._rings.values():
            for name in list(members["starting"]):
                spent_ms, counted_ms = self._starts.setdefault(name, (0, now_ms))
                if spent_ms + max(0, now_ms - counted_ms) >= OVERDUE_MS:
                    members[_OVERDUE][name] = members["starting"].pop(name)

    def _note_event(self, name: str, was: str, now: str, at_ms: int) -> None:
        if was in (*_WELL, "failing", _BROKEN) and now == "silent":  # T3
            _remember(self._losses, name, at_ms)
        elif was in _WELL and now == "stopped":  # T3: an earlier loss is not why it is missing now
            self._losses.pop(name, None)
        is_given_up = was == _OVERDUE and now in ("stopped", "silent")
        # The agent may learn only after the unlisting that a server has ended by itself.
        is_found_dead = (was, now) == ("stopped", _BROKEN)
        if (was in _WELL and now in _FAULTS) or is_given_up or is_found_dead:  # T4
            _remember(self._failures, name, at_ms)
        if was in _WELL and now in (*_FAULTS, "stopped"):
            _remember(self._departures, name, at_ms)

    def report(self, state: MetadataState, now_ms: int) -> MemberVitals:
        """The figures and troubles of all rings. ``state`` is the newest state."""
        if _prefixes(state.rings) != _prefixes(self._specs):
            self.start_from(state)
        lost = self._recent(self._losses, now_ms, times=1)
        unsteady = self._recent(self._failures, now_ms, times=OFTEN)
        restarting = self._recent(self._departures, now_ms, times=OFTEN)
        self._end_outages(now_ms)
        self._move_overdue(now_ms)
        rings = {name: each for name, each in sorted(self._rings.items()) if not each[_NODE]}  # T5
        troubles: list[MemberTrouble] = []
        for ring in rings:
            troubles += self._present(ring)
            troubles += self._past(ring, lost[ring], unsteady[ring], restarting[ring])
        troubles.sort(key=lambda each: list(Trouble).index(Trouble(each.kind)))
        absent = (
            AbsentMember(
                ring, member.id, _SHOWN_AS.get(why, why), condition_of(member).since_ms or 0
            )
            for why in _ABSENCES
            for ring, members in rings.items()
            for member in members[why].values()
        )
        counts = {ring: _counts(members) for ring, members in rings.items()}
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

    def _end_outages(self, now_ms: int) -> None:
        for ring, (_, at_ms) in list(self._outages.items()):
            is_deleted = ring and ring not in self._specs
            is_old = at_ms < now_ms - OUTAGE_MS
            # A snapshot can bring a member up without a change.
            if is_deleted or is_old or self._rings.setdefault(ring, defaultdict(dict))["up"]:
                del self._outages[ring]

    def _present(self, ring: str) -> Iterator[MemberTrouble]:
        members = self._rings[ring]
        total = sum(map(len, members.values()))
        up, suspects = len(members["up"]), [*members["silent"], *members["failing"]]
        if ignores_health(up=up, suspect=len(suspects)):  # T2
            yield self._trouble(Trouble.HEALTH_IGNORED, ring, suspects, up + len(suspects))
        elif total and not up:  # T1
            everybody = list(chain(*members.values()))
            if self._missed[ring]:  # T9
                yield self._trouble(Trouble.NONE_SERVES, ring, everybody, total, RESTORED)
            elif ring in self._outages or any(members[each] for each in (*_FAULTS, "standby")):
                yield self._trouble(Trouble.NONE_SERVES, ring, everybody, total)
            elif not members["starting"]:
                yield self._trouble(Trouble.IDLE, ring, everybody, total)
        elif ring in self._outages:  # T6
            last, _ = self._outages[ring]
            yield self._trouble(Trouble.NONE_SERVES, ring, [last], 0)
        for heading, kind in _NOT_SERVING.items():  # T7
            if alike := members[heading]:
                error = condition_of(next(iter(alike.values()))).error or ""
                yield self._trouble(kind, ring, alike, total, error)

    def _past(
        self, ring: str, lost: list[str], unsteady: list[str], restarting: list[str]
    ) -> Iterator[MemberTrouble]:
        members = self._rings[ring]
        missing = [n for n in lost if n not in members["up"] and n not in members["standby"]]
        counted = [members[each] for each in (*_WELL, *_FAULTS)]
        still_there = sum(len(alike.keys() & missing) for alike in counted)
        expected = sum(map(len, counted)) + len(missing) - still_there
        if are_many(len(missing), expected):  # T3
            yield self._trouble(Trouble.MANY_LOST, ring, missing, expected)
        elif are_many(len(lost), expected):
            yield self._trouble(Trouble.MANY_RETURNED, ring, lost, expected)
        total = sum(map(len, members.values()))
        if unsteady:  # T4
            yield self._trouble(Trouble.UNSTEADY, ring, unsteady, total)
        elif restarting:
            yield self._trouble(Trouble.RESTARTING, ring, restarting, total)

    def _trouble(
        self, kind: Trouble, ring: str, ids: Collection[str], total: int, error: str = ""
    ) -> MemberTrouble:
        prefix = self._specs[ring].prefix if ring else ""
        names = sorted(one_line(each, NAME_BYTES_MAX) for each in islice(ids, NAMED_MAX))
        error = one_line(error, ERROR_BYTES_MAX)
        return MemberTrouble(kind.value, ring, len(ids), total, prefix, tuple(names), error)


def _counts(members: dict[str, dict[str, Member]]) -> dict[str, int]:
    """The number of ``members`` in each condition. "up" is there even if it is 0."""
    counts = Counter(up=0)
    for heading, alike in members.items():
        if alike:
            counts[_SHOWN_AS.get(heading, heading)] += len(alike)
    return dict(counts)


def _prefixes(specs: RingSpecs) -> list[tuple[str, str]]:
    return [(spec.name, spec.prefix) for spec in specs.by_prefix]


def _remember(events: OrderedDict[str, tuple[int, ...]], name: str, at_ms: int) -> None:
    events[name] = (*events.pop(name, ()), at_ms)[-OFTEN:]
    if len(events) > REMEMBERED_MAX:
        events.popitem(last=False)
