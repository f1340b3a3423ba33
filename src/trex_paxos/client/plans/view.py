"""Reads a ring together with its members and its *plans*, which are changes to the ring that are
carried out in steps. The code for plans and the operator's tools both use the result.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from trex_paxos.client import when
from trex_paxos.client.base import BaseClient, Rows, unknown_ring
from trex_paxos.client.driver.driver import grant_held_by, known_grant
from trex_paxos.client.rings import Rings
from trex_paxos.core.access import may_read, why_unreadable
from trex_paxos.core.metadata.commands import (
    Compare,
    ConfigEntry,
    Member,
    RingInfo,
)
from trex_paxos.core.metadata.nodes.health import plan_waits
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.steps import waiting
from trex_paxos.core.metadata.nodes.view import NodeRing, plans_of_nodes
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.plans import (
    FETCHED_PREFIX,
    PLAN_PREFIX,
    Plan,
    PlanError,
    lost_sources,
    member_after,
    plan_of,
    unreported,
)
from trex_paxos.core.metadata.rings.places import RingPlace, place_of
from trex_paxos.core.metadata.rings.ring import (
    Effect,
    Ring,
    RingSettings,
    built,
)
from trex_paxos.core.metadata.rings.specs import (
    NODE_SETTINGS,
    PREFIX,
    RingSpec,
    RingSpecs,
    key_of,
    ring_name_of,
    spans_of,
)
from trex_paxos.core.request_errors import Rejected, Unauthorized


class RingView(msgspec.Struct, frozen=True):
    """One ring and its plans, as read by a client. Writes after ``slot`` may be missing."""

    name: str
    specs: RingSpecs
    """The named rings that the client may read."""
    slot: int
    ring: Ring
    settings: Mapping[str, int]
    """The versions of the keys that decide which members the ring has, and how the ring is laid
    out."""
    members: Mapping[str, Member]
    members_slot: int
    """As ``slot``, for the members only. This slot is newer, since members are written often."""
    plans: Mapping[str, Plan]
    fetched: frozenset[str]
    """The keys that record which members have fetched their ranges."""
    nodes: NodeRing
    """The same ring in the form that the rules of nodes and the health checks take."""
    level: int = 0
    """The cluster's feature level, where a step needs the level; else 0."""

    @property
    def has_nodes(self) -> bool:
        """True if the ring has nodes of a data store, which carry out their plans themselves."""
        return bool(self.nodes.nodes)

    def unchanged(self, *parts: str) -> list[Compare]:
        """The comparisons, for a transaction, that the ring's settings ``parts`` have not been
        written since they were read."""
        keys = (key_of(self.name, part) for part in parts)
        return [when.config(key, slot=self.settings.get(key, 0)) for key in keys]

    def same_ids(self) -> list[Compare]:
        """The comparisons, for a transaction, that the id prefixes of rings are unchanged, so that
        no further member id has come to belong to this ring since the ring was read."""
        keys = [key_of(name, PREFIX) for name in ([self.name] if self.name else self.specs)]
        return [when.config(key, slot=self.settings[key]) for key in keys]

    def no_other_plan(self) -> list[Compare]:
        """The comparisons that no plan of this ring was written since the plans were read."""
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
        """The comparisons that no member of this ring was written since the members were read."""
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
        """``plan`` with the moves (the ranges that change owners) filled in. A plan for a data
        store's nodes does not record them, so they are computed here."""
        if not plan.of_nodes:
            return plan
        placed = next((each for each in waiting(self.nodes) if each.key == plan.key), plan)
        return msgspec.structs.replace(plan, moves=self.nodes.layout.outcome(placed).moves)

    def without_source(self, plan: Plan) -> tuple[str, ...]:
        """The owners of those ranges of ``plan`` that nobody could fetch, because all owners are
        down."""
        return lost_sources(plan, self.members)

    def effect(self, plan: Plan) -> Effect:
        """How the ring would change if ``plan`` were finished now. Raises Rejected with the reason
        invalid if the plan cannot be applied to the ring."""
        try:
            return plan.effect(self.ring, self.members)
        except PlanError as error:
            raise Rejected("invalid", f"{plan.member}: {error}") from error

    def is_done(self, plan: Plan) -> bool:
        """True if ``plan`` is gone because it was finished."""
        row = self.members.get(plan.member)
        if plan.member in self.plans:
            return False
        if row is None or plan.change == "leave":
            return row is None and plan.change == "leave"
        return without_slots(member_after(row, plan.last)) == without_slots(row)


def _ring(info: RingInfo, members: Iterable[Member]) -> Ring:
    settings = RingSettings(info.replication_factor, info.spread, info.tokens_per_weight)
    return built(settings, members)


def specs_of(infos: Iterable[RingInfo]) -> RingSpecs:
    """The names and prefixes of the named rings among ``infos``."""
    return RingSpecs(RingSpec(info.name, info.prefix) for info in infos if info.name)


def ring_among(client: BaseClient, infos: Iterable[RingInfo], name: str) -> RingInfo:
    """The ring ``name`` in the list that ``client`` got. Raises Rejected if there is none, or
    Unauthorized if the list may have been cut."""
    for info in infos:
        if info.name == name:
            return info
    if (grant := grant_held_by(client.driver)).read_prefixes:
        what = f"a ring named {name!r}, if there is one" if name else "the default ring"
        raise Unauthorized(why_unreadable(grant, what))
    raise unknown_ring(name)


async def read_ring(client: BaseClient, name: str = "") -> tuple[Ring, tuple[Member, ...]]:
    """Read a ring, and its members in any state. Raises Rejected if there is no such ring."""
    members = await client.members(ring=name)
    return _ring(ring_among(client, await Rings(client).list(), name), members), members.rows


async def read_plans(
    client: BaseClient, name: str | None = None, deadline_s: float | None = None
) -> list[tuple[Plan, tuple[str, ...]]]:
    """The plans of one ring (None: of all rings), each with the members that still have to fetch
    ranges. With a limit on reading, "all" are the readable rings. Raises Unauthorized if their
    plans are not readable, and Rejected if there is no such ring, or a plan is damaged."""
    infos: Iterable[RingInfo] = ()
    if name is not None or (await known_grant(client.driver, deadline_s)).read_prefixes:
        infos = await Rings(client).list(deadline_s=deadline_s)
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
        if now := view.plans.get(plan.member):  # else the plan has ended meanwhile
            found.append((view.with_moves(now), view.waits_for(now)))
    return found


def _need_plans(client: BaseClient, prefix: str) -> None:
    """Raise Unauthorized unless the client may read all plans of the ring with ``prefix``, and the
    members' reports of fetched ranges. A list that is cut by a limit on reading would hide some
    keys."""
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
    """The id, zone, weight and ring tokens of each of ``members`` that owns ranges. The ring
    depends on nothing else of a member."""
    return list(filter(None, map(place_of, members)))


async def look(
    client: BaseClient, member: str, deadline_s: float | None = None, before: RingView | None = None
) -> RingView:
    """Read the ring that ``member`` belongs to, and that ring's plans. The ring of ``before``, an
    earlier view, is reused if unchanged. Raises Rejected if a plan cannot be read."""
    infos = await Rings(client).list(deadline_s=deadline_s)
    name = ring_name_of(specs_of(infos), member)
    return await _view(client, infos, name, deadline_s, before)


async def look_at_ring(
    client: BaseClient, name: str, deadline_s: float | None = None, before: RingView | None = None
) -> RingView:
    """As :func:`look`, for the ring ``name``. Raises Rejected if there is none."""
    infos = await Rings(client).list(deadline_s=deadline_s)
    ring_among(client, infos, name)
    return await _view(client, infos, name, deadline_s, before)


async def _view(
    client: BaseClient,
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


def without_slots(member: Member | None) -> Member | None:
    """A copy of ``member`` with the slots and the lease set to 0."""
    if member is None:
        return None
    return msgspec.structs.replace(member, lease=0, joined_slot=0, updated_slot=0)


def refused(why: str) -> Rejected:
    """The error for a step that is not possible in the current state."""
    return Rejected("refused", why)
