"""The steps of a plan: what each one writes, computed from the current ring and plans.

A function that returns an :data:`Edit` refuses a step that is too early or wrong, and explains what
has to come first. ``plans`` carries the edits out.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from trex_paxos.core.access import may_read, why_unreadable
from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.commands import (
    TXN_COMPARES_MAX,
    TXN_ROWS_MAX,
    Change,
    Compare,
    ConfigEntry,
    Member,
    MemberJoin,
    MemberUpdate,
    Operation,
    RingInfo,
    Txn,
)
from trex_paxos.core.metadata.nodes.health import plan_waits
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.steps import waiting
from trex_paxos.core.metadata.nodes.view import NodeRing, named, plans_of_nodes
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.plans import (
    FETCHED_PREFIX,
    PLAN_BYTES_MAX,
    PLAN_PREFIX,
    Plan,
    PlanError,
    fetched_prefix,
    lost_sources,
    member_after,
    plan_of,
    plan_text,
    unreported,
)
from trex_paxos.core.metadata.rings.places import RingPlace, place_of, places_unchanged
from trex_paxos.core.metadata.rings.ring import (
    REPLICATION_FACTOR_KEY,
    REPLICATION_FACTOR_MAX,
    Effect,
    Ring,
    RingSettings,
    built,
)
from trex_paxos.core.metadata.rings.specs import (
    NODE_SETTINGS,
    PREFIX,
    SETTINGS,
    RingSpec,
    RingSpecs,
    key_of,
    ring_name_of,
    spans_of,
)
from trex_paxos.voters import do, when
from trex_paxos.voters.client.rings import unknown_ring
from trex_paxos.voters.driver.driver import grant_held_by
from trex_paxos.voters.driver.errors import Rejected, Unauthorized

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client, Rows

NEAR_MAX: Final = TXN_COMPARES_MAX - 8
"""Maximum number of members whose existence is checked when a plan is finished."""
ALL_MAX: Final = 256
"""In a ring of up to this many members, all of them are checked."""
NEAR: Final = 3
"""In a larger ring, the check covers the members that hold a range, this many next to them, and
the members of zones no larger than this. So it notices if up to this many leave at that very
moment."""
MEMBERS_MAX: Final = TXN_ROWS_MAX - 2500
"""Maximum number of members in a ring that uses plans. Finishing a plan compares them all."""

Edit: TypeAlias = tuple[Plan, list[Compare], list[Operation]]
"""The plan after a step, what the step depends on, and what it writes."""


class NotYetError(Rejected):
    """An earlier step of the plan has to be done, or done again, first."""

    def __init__(self, why: str) -> None:
        super().__init__("refused", why)


class InTheWayError(Rejected):
    """The conflicting plan ``other`` has to end first."""

    def __init__(self, member: str, other: Plan) -> None:
        super().__init__(
            "refused",
            f"{member} has to wait: the plan for {other.member} ({other.change}) changes the same "
            "part of the ring. Finish or cancel that one first",
        )
        self.other = other


# --- reading -----------------------------------------------------------------------------------


class RingView(msgspec.Struct, frozen=True):
    """One ring and its plans, as read by a client. Writes after ``slot`` may be missing."""

    name: str
    specs: RingSpecs
    """The named rings that the client may read."""
    slot: int
    ring: Ring
    settings: Mapping[str, int]
    """The versions of the keys that decide which members the ring has, and how it is laid out."""
    members: Mapping[str, Member]
    members_slot: int
    """As ``slot``, for the members only. It is newer, since members are written often."""
    plans: Mapping[str, Plan]
    fetched: frozenset[str]
    """The keys that record which members have fetched their ranges."""
    nodes: NodeRing
    """The same ring for the rules of nodes, and for its health."""
    level: int = 0
    """The cluster's feature level, where a step needs it; else 0."""

    @property
    def has_nodes(self) -> bool:
        """Whether its members are nodes of a store, which carry out their plans themselves."""
        return bool(self.nodes.nodes)

    def unchanged(self, *parts: str) -> list[Compare]:
        """The comparisons that these keys of the ring are as they were read."""
        keys = (key_of(self.name, part) for part in parts)
        return [when.config(key, slot=self.settings.get(key, 0)) for key in keys]

    def same_ids(self) -> list[Compare]:
        """The comparisons that no id has come to belong to this ring since it was read."""
        keys = [key_of(name, PREFIX) for name in ([self.name] if self.name else self.specs)]
        return [when.config(key, slot=self.settings[key]) for key in keys]

    def no_other_plan(self) -> list[Compare]:
        """The comparisons that no plan of this ring was written since they were read."""
        return [
            when.configs(
                PLAN_PREFIX,
                start=PLAN_PREFIX + start,
                end=end and PLAN_PREFIX + end,
                slot_max=self.slot,
            )
            for start, end in spans_of(self.specs, self.name)
        ]

    def no_other_member(self) -> list[Compare]:
        """The comparisons that no member of this ring was written since they were read."""
        return [
            when.members(start=start, end=end, slot_max=self.members_slot)
            for start, end in spans_of(self.specs, self.name)
        ]

    def plan(self, member: str) -> Plan:
        """The plan for ``member``. Raises Rejected if there is none."""
        if member not in self.plans:
            for plan in self.plans.values():
                if member in plan.others:
                    return plan
            why = f"There is no plan for {member}: it has ended, or none was prepared"
            raise Rejected("not_found", why)
        return self.plans[member]

    def waits_for(self, plan: Plan) -> tuple[str, ...]:
        """The members that still have to fetch ranges of ``plan``."""
        if plan.of_nodes:
            waits = (each for each in plan_waits(self.nodes) if each.plan.key == plan.key)
            return next((each.members for each in waits), ())
        return unreported(plan, self.fetched)

    def with_moves(self, plan: Plan) -> Plan:
        """``plan`` with its moves. Those of a plan of nodes are not recorded."""
        if not plan.of_nodes:
            return plan
        placed = next((each for each in waiting(self.nodes) if each.key == plan.key), plan)
        return msgspec.structs.replace(plan, moves=self.nodes.layout.outcome(placed).moves)

    def without_source(self, plan: Plan) -> tuple[str, ...]:
        """The owners of those ranges of ``plan`` that nobody could fetch, because all are down."""
        return lost_sources(plan, self.members)

    def effect(self, plan: Plan) -> Effect:
        """How the ring would change if ``plan`` were finished now. Raises Rejected."""
        try:
            return plan.effect(self.ring, self.members)
        except PlanError as error:
            raise Rejected("invalid", f"{plan.member}: {error}") from error

    def is_done(self, plan: Plan) -> bool:
        """Whether ``plan`` is gone because it was finished."""
        row = self.members.get(plan.member)
        if plan.member in self.plans:
            return False
        if row is None or plan.change == "leave":
            return row is None and plan.change == "leave"
        return _values(member_after(row, plan.last)) == _values(row)


def _ring(info: RingInfo, members: Iterable[Member]) -> Ring:
    settings = RingSettings(info.replication_factor, info.spread, info.tokens_per_weight)
    return built(settings, members)


def specs_of(infos: Iterable[RingInfo]) -> RingSpecs:
    """The names and prefixes of the named rings among ``infos``."""
    return RingSpecs(RingSpec(info.name, info.prefix) for info in infos if info.name)


def ring_among(client: Client, infos: Iterable[RingInfo], name: str) -> RingInfo:
    """The ring ``name`` in the list that ``client`` got. Raises Rejected if there is none, or
    Unauthorized if the list may have been cut."""
    for info in infos:
        if info.name == name:
            return info
    if (grant := grant_held_by(client.driver)).read_prefixes:
        what = f"a ring named {name!r}, if there is one" if name else "the default ring"
        raise Unauthorized(why_unreadable(grant, what))
    raise unknown_ring(name)


async def read_ring(client: Client, name: str = "") -> tuple[Ring, tuple[Member, ...]]:
    """Read a ring, and its members in any state. Raises Rejected if there is no such ring."""
    members = await client.members(ring=name)
    return _ring(ring_among(client, await client.rings.list(), name), members), members.rows


async def read_plans(
    client: Client, name: str | None = None, deadline_s: float | None = None
) -> list[tuple[Plan, tuple[str, ...]]]:
    """The plans of one ring (None: of all), each with the members that still have to fetch ranges.
    With a limit on reading, "all" are the readable rings. Raises Unauthorized if their plans are
    not readable, and Rejected if there is no such ring, or a plan is damaged."""
    infos: Iterable[RingInfo] = ()
    if name is not None or grant_held_by(client.driver).read_prefixes:
        infos = await client.rings.list(deadline_s=deadline_s)
        rings = infos if name is None else [ring_among(client, infos, name)]
        for prefix in [each.prefix for each in rings] or [""]:
            _need_plans(client, prefix)
    entries: Iterable[ConfigEntry] = await client.list(PLAN_PREFIX, deadline_s=deadline_s)
    fetched = {entry.key for entry in await client.list(FETCHED_PREFIX, deadline_s=deadline_s)}
    if name is not None:
        entries = _of_ring(entries, specs_of(infos), name)
    found = []
    view: RingView | None = None
    for plan in _plans(entries):
        if not plan.of_nodes:
            found.append((plan, unreported(plan, fetched)))
            continue
        if view is None or view.name != plan.ring:
            view = await look(client, plan.member, deadline_s)
        if now := view.plans.get(plan.member):  # else it has ended meanwhile
            found.append((view.with_moves(now), view.waits_for(now)))
    return found


def _need_plans(client: Client, prefix: str) -> None:
    """Raise Unauthorized unless all plans and reports of the ring with ``prefix`` are readable. A
    list that is cut would hide some."""
    grant = grant_held_by(client.driver)
    for start in (PLAN_PREFIX + prefix, FETCHED_PREFIX + prefix):
        if not may_read(grant, start):
            raise Unauthorized(why_unreadable(grant, f"all of {start!r}, which a plan needs"))


def _of_ring(plans: Iterable[ConfigEntry], specs: RingSpecs, name: str) -> list[ConfigEntry]:
    return [
        entry for entry in plans if ring_name_of(specs, entry.key.removeprefix(PLAN_PREFIX)) == name
    ]


def _plans(entries: Iterable[ConfigEntry]) -> list[Plan]:
    try:
        return [plan_of(entry) for entry in entries]
    except PlanError as error:
        raise Rejected("malformed", str(error)) from error


def _places(members: Iterable[Member]) -> list[RingPlace]:
    """All that the ring depends on."""
    return list(filter(None, map(place_of, members)))


async def look(
    client: Client, member: str, deadline_s: float | None = None, before: RingView | None = None
) -> RingView:
    """Read the ring that ``member`` belongs to, and its plans. The ring of ``before``, an earlier
    view, is reused if it is unchanged. Raises Rejected if a plan cannot be read."""
    infos = await client.rings.list(deadline_s=deadline_s)
    name = ring_name_of(specs_of(infos), member)
    return await _view(client, infos, name, deadline_s, before)


async def look_at_ring(
    client: Client, name: str, deadline_s: float | None = None, before: RingView | None = None
) -> RingView:
    """As :func:`look`, for the ring ``name``. Raises Rejected if there is none."""
    infos = await client.rings.list(deadline_s=deadline_s)
    ring_among(client, infos, name)
    return await _view(client, infos, name, deadline_s, before)


async def _view(
    client: Client,
    infos: Rows[RingInfo],
    name: str,
    deadline_s: float | None,
    before: RingView | None,
) -> RingView:
    specs = specs_of(infos)
    prefix = specs[name].prefix if name else ""
    _need_plans(client, prefix)
    plans = await client.list(PLAN_PREFIX + prefix, deadline_s=deadline_s)
    fetched = await client.list(FETCHED_PREFIX + prefix, deadline_s=deadline_s)
    members = await client.members(ring=name, deadline_s=deadline_s)
    info = ring_among(client, infos, name)
    found = _plans(_of_ring(plans, specs, name))
    versions = dict(info.versions)
    if not name:
        keys = {key_of(each, PREFIX) for each in specs}
        versions |= {key: at for each in infos for key, at in each.versions.items() if key in keys}
    if (
        before is not None
        and before.settings == versions
        and _places(before.members.values()) == _places(members)
    ):
        layout = before.nodes.layout
    else:
        layout = RingLayout(_ring(info, members))
    by_id = {member.id: member for member in members}
    config = {entry.key: entry for entry in (*plans, *fetched)}
    if any(member.node for member in members):
        is_setting = any(plan.settings for plan in found)  # the factor's slot proves such a plan
        for part in (*NODE_SETTINGS, *(["replication_factor"] if is_setting else ())):
            if entry := await client.get(key_of(name, part), deadline_s=deadline_s):
                config[entry.key] = entry
    own = plans_of_nodes(found, specs, name)
    return RingView(
        name,
        specs,
        infos.slot,
        layout.ring,
        versions,
        by_id,
        fetched.slot,
        {plan.member: plan for plan in found},
        frozenset(entry.key for entry in fetched),
        NodeRing(name, specs, infos.slot, layout, by_id, Ordered.of(by_id), config, own),
    )


# --- the steps ---------------------------------------------------------------------------------


def now_ms() -> int:
    """The time by this machine's clock, in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def prepared(view: RingView, asked: Plan, given: MemberUpdate | None = None) -> Plan | Edit:
    """The step that records which ranges ``asked`` moves. An existing plan is rewritten only if a
    change of the ring has outdated it. ``given`` has the fields of a joining member."""
    member = asked.member
    known = view.plan(member) if asked.slot else view.plans.get(member)
    if known is not None and _requested(known) != _requested(asked):
        raise refused(
            f"There is another plan for {member}: {known.change}. Finish it, or cancel it: `trex "
            f"ring cancel {member}`"
        )
    row = view.members.get(member)
    edits: list[Operation] = []
    if row is None and given is not None:
        join = _join_of(given, asked.lease)
        edits.append(join)
        lease = join.lease
        view = msgspec.structs.replace(view, members={**view.members, member: _made(join)})
    else:
        lease = _checked(row, asked, given, known).lease
    effect = view.effect(asked)
    may_lose = asked.accepts_loss or (known is not None and known.accepts_loss)
    wanted = view.name, effect.moves, may_lose
    if known is not None and (known.ring, known.moves, known.accepts_loss) == wanted and not edits:
        return known
    _check_others(view, member, effect)
    if asked.change == "leave":
        _check_enough(view, member)
    made_member = known.made_member if known is not None else row is None
    plan = msgspec.structs.replace(
        asked,
        step="prepared",
        moves=effect.moves,
        made_member=made_member,
        lease=lease,
        ring=view.name,
        time_ms=now_ms(),
        accepts_loss=may_lose,
    )
    text = plan_text(plan)
    _check_size(view, plan, text)
    if known is not None:
        edits.append(do.delete_all(fetched_prefix(known)))
    edits.append(do.put(plan.key, text, lease=lease))
    compare: list[Compare] = [
        *view.same_ids(),
        *view.no_other_plan(),
        when.config(plan.key, slot=known.slot if known is not None else 0),
        _same(member, row),
    ]
    return plan, compare, edits


def started(view: RingView, given: Plan | str) -> Plan | Edit:
    """The step that lets the members that gain ranges fetch them. ``given`` is the plan, or the id
    of a member for its current plan."""
    plan = _current(view, given if isinstance(given, str) else given.member)
    if plan.step == "started":
        return plan
    if isinstance(given, Plan) and given.slot != plan.slot:
        raise NotYetError(f"The plan for {plan.member} has changed meanwhile. Look at it again")
    begun = msgspec.structs.replace(plan, step="started", time_ms=now_ms())
    put = do.put(plan.key, plan_text(begun), lease=plan.lease)
    return begun, [when.config(plan.key, slot=plan.slot)], [put]


def finished(view: RingView, member: str) -> Edit:
    """The step that changes the ring, if the plan still moves the same ranges."""
    plan = _current(view, member)
    if plan.step != "started":
        raise NotYetError(f"Start the plan for {member} first: `trex ring start {member}`")
    if not plan.accepts_loss and (down := view.without_source(plan)):
        raise NotYetError(no_source_text(member, down))
    if missing := view.waits_for(plan):
        raise NotYetError(
            f"By the plan for {member}, these still have to fetch ranges: {named(missing)}. If "
            f"they have, say so: `trex ring fetched {member}`"
        )
    compare: list[Compare] = [
        when.config(plan.key, slot=plan.slot),
        _same(member, view.members[member]),
        *view.unchanged(*SETTINGS),
        *view.same_ids(),
    ]
    if view.level >= NODES_LEVEL:
        compare += places_unchanged(view.nodes.own_members, view.specs, view.name)
    else:  # any write of a member counts as a change here, and one that has left does not
        compare += view.no_other_member()
        compare += (when.member(each, exists=True) for each in _near(view, plan))
    return plan, compare, [plan.last, *_deletions(plan)]


def no_source_text(member: str, down: Iterable[str]) -> str:
    """Why the plan for ``member`` waits for the members that are ``down``."""
    return (
        f"The plan for {member} has no source for some ranges: all their owners are down "
        f"({named(down)}). Bring one back. To go on without that data: `trex ring run {member} "
        "--accept-loss`"
    )


def accepting_loss(plan: Plan) -> Txn:
    """The step that lets ``plan`` finish without a source. Its gainers are asked again."""
    text = plan_text(msgspec.structs.replace(plan, accepts_loss=True))
    then = do.put(plan.key, text, lease=plan.lease), do.delete_all(fetched_prefix(plan))
    return Txn((when.config(plan.key, slot=plan.slot),), then)


def cancelled(view: RingView, member: str) -> Edit:
    """The step that cancels the plan. If the plan added the member, it is removed."""
    plan, row = view.plan(member), view.members.get(member)
    edits = _deletions(plan)
    if plan.made_member and row is not None and row.state == "joining":
        edits.append(do.leave(member))
    return plan, [when.config(plan.key, slot=plan.slot), _same(member, row)], edits


def _same(member: str, row: Member | None) -> Compare:
    """The comparison that a member has the place, the state and the lease of ``row``."""
    if row is None:
        return when.member(member, exists=False)
    zone, tokens = row.zone or "", row.tokens or ()
    return when.member(
        member, zone=zone, weight=row.weight, state=row.state, tokens=tokens, lease=row.lease
    )


def _near(view: RingView, plan: Plan) -> list[str]:
    """The members without which ``plan`` would move other ranges."""
    if len(view.members) <= ALL_MAX:
        return sorted(view.members)
    factor = min(view.ring.settings.replication_factor + NEAR, REPLICATION_FACTOR_MAX)
    more = ConfigEntry(REPLICATION_FACTOR_KEY, str(factor), 0)
    wider = view.ring.with_changes([Change("config", more.key, None, more)])
    near = {*plan.effect(wider, view.members).holders}
    zones: dict[str | None, list[str]] = {}
    for row in view.members.values():
        zones.setdefault(row.zone, []).append(row.id)
    if len(zones) <= REPLICATION_FACTOR_MAX + NEAR:  # with more, a lost zone changes nothing
        near.update(each for zone in zones.values() if len(zone) <= NEAR for each in zone)
    return sorted(near)


def _deletions(plan: Plan) -> list[Operation]:
    return [do.delete(plan.key), do.delete_all(fetched_prefix(plan))]


# --- members -----------------------------------------------------------------------------------


def _requested(plan: Plan) -> tuple[object, ...]:
    return plan.change, plan.weight, plan.zone, plan.tokens


def _join_of(given: MemberUpdate, lease: int) -> MemberJoin:
    return do.join(
        given.id,
        address=given.address,
        zone=given.zone,
        weight=1 if given.weight is None else given.weight,
        state="joining",
        attributes=given.attributes,
        tokens=given.tokens,
        lease=lease,
    )


def _made(join: MemberJoin) -> Member:
    try:
        made = member_after(None, msgspec.structs.replace(join, lease=0))
    except PlanError as error:
        raise Rejected("invalid", f"{join.id}: {error}") from error
    assert made is not None, "a join makes a member"
    return made


def _values(member: Member | None) -> Member | None:
    """A member without its slots and its lease."""
    if member is None:
        return None
    return msgspec.structs.replace(member, lease=0, joined_slot=0, updated_slot=0)


# --- refusals ----------------------------------------------------------------------------------


def refused(why: str) -> Rejected:
    """The error for a step that is not possible in the current state."""
    return Rejected("refused", why)


def _current(view: RingView, member: str) -> Plan:
    """The plan for ``member``. Raises Rejected if a change of the ring has outdated it."""
    plan = view.plan(member)
    if member not in view.members:
        raise Rejected("not_found", f"There is no member {member}. Cancel its plan")
    if view.effect(plan).moves != plan.moves:
        raise NotYetError(
            f"The ring has changed since the plan for {member} was prepared, so other ranges would "
            f"move. Prepare it again: repeat its `trex ring {plan.change}`"
        )
    return plan


def _checked(
    row: Member | None, asked: Plan, given: MemberUpdate | None, known: Plan | None
) -> Member:
    """The member that the plan is for. Raises Rejected if it cannot have such a plan."""
    member = asked.member
    if row is None:
        what = "Cancel its plan" if known is not None else "`trex members` lists them"
        raise Rejected("not_found", f"There is no member {member}. {what}")
    owns = row.state in ("up", "down")
    if given is None:
        if known is None and not owns:
            raise refused(
                f"{member} is {row.state} and has no ranges, so no data has to move. Use `trex "
                "members`"
            )
        return row
    if owns and known is None:
        raise Rejected("exists", f"{member} has ranges of the ring already", row.updated_slot)
    if asked.lease not in (0, row.lease) or _values(member_after(row, given)) != _values(row):
        raise Rejected(
            "exists",
            f"{member} is a member already, with other values. Change them first: `trex members "
            f"update {member}`",
            row.updated_slot,
        )
    return row


def _check_others(view: RingView, member: str, effect: Effect) -> None:
    """Refuse a plan that depends on the same tokens as another. An outdated plan is no conflict,
    since it has to be prepared again."""
    for other in view.plans.values():
        its = view.effect(other)
        if other.member != member and its.moves == other.moves and effect.meets(its):
            raise InTheWayError(member, other)


def _check_enough(view: RingView, member: str) -> None:
    have, wanted = view.ring.members, view.ring.settings.replication_factor
    if have <= wanted:
        key = key_of(view.name, "replication_factor")
        raise refused(
            f"{member} is needed: {have} members have ranges, and {key} is "
            f"{wanted}. Have another member join first"
        )


def _check_size(view: RingView, plan: Plan, text: str) -> None:
    if len(view.members) > MEMBERS_MAX:
        raise Rejected("quota", f"Plans work in a ring of at most {MEMBERS_MAX} members")
    near_max = NEAR_MAX - (0 if view.name else 2 * len(view.specs))  # two comparisons for each
    if len(text.encode()) > PLAN_BYTES_MAX or len(_near(view, plan)) > near_max:
        raise Rejected(
            "quota",
            f"The plan for {plan.member} would move {len(plan.moves)} ranges, too many at once. "
            "Begin with a lower weight, and raise it in steps",
        )
