"""Computes what each step of a plan writes, from the current ring and its plans.

A *plan* changes a ring in steps, so that data can be copied before its owners change. This module
is for the plans that a client runs itself.

A step's function returns an :data:`Edit`, which describes the transaction, and ``api`` carries it
out. If the step is too early or wrong, the function rejects it and explains what has to happen
first.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from trex_paxos.client import do, when
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.plans.view import RingView, refused, without_slots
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
    Txn,
)
from trex_paxos.core.metadata.nodes.view import named
from trex_paxos.core.metadata.plans import (
    PLAN_BYTES_MAX,
    Plan,
    PlanError,
    fetched_prefix,
    member_after,
    plan_text,
)
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.core.metadata.rings.ring import (
    REPLICATION_FACTOR_KEY,
    REPLICATION_FACTOR_MAX,
    Effect,
)
from trex_paxos.core.metadata.rings.specs import (
    SETTINGS,
    key_of,
)
from trex_paxos.core.request_errors import Rejected

NEAR_MAX: Final = TXN_COMPARES_MAX - 8
"""Maximum number of members whose existence is checked when a plan is finished."""
ALL_MAX: Final = 256
"""In a ring of up to this many members, all members are checked."""
NEAR: Final = 3
"""In a larger ring, the check covers the members that hold a range, this many next to them, and the
members of zones no larger than this. So the check notices if up to this many members leave at that
very moment."""
MEMBERS_MAX: Final = TXN_ROWS_MAX - 2500
"""Maximum number of members in a ring that uses plans. Finishing a plan compares all members."""

Edit: TypeAlias = tuple[Plan, list[Compare], list[Operation]]
"""The plan after a step, the comparisons that the step depends on, and the step's writes."""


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


def prepared(view: RingView, asked: Plan, given: MemberUpdate | None = None) -> Plan | Edit:
    """The transaction that records the plan ``asked``, and which ranges of the ring it moves. An
    existing plan is rewritten only if a change of the ring has outdated that plan, or if ``asked``
    newly accepts loss. Otherwise that plan is returned. ``given`` has the fields of a joining
    member. Raises Rejected if the member cannot have this plan, or another plan conflicts."""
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
    of a member, which stands for that member's current plan. Returns the plan itself if it is
    started already. Raises NotYetError if the plan or the ring has changed meanwhile."""
    plan = _current(view, given if isinstance(given, str) else given.member)
    if plan.step == "started":
        return plan
    if isinstance(given, Plan) and given.slot != plan.slot:
        raise NotYetError(f"The plan for {plan.member} has changed meanwhile. Look at it again")
    begun = msgspec.structs.replace(plan, step="started", time_ms=now_ms())
    put = do.put(plan.key, plan_text(begun), lease=plan.lease)
    return begun, [when.config(plan.key, slot=plan.slot)], [put]


def finished(view: RingView, member: str) -> Edit:
    """The step that finishes the plan for ``member``, and so changes the ring. Raises NotYetError
    if the plan is not started, would now move other ranges, or still waits for ranges to be
    fetched."""
    plan = _current(view, member)
    if plan.step != "started":
        raise NotYetError(f"Start the plan for {member} first: `trex ring start {member}`")
    if not plan.accepts_loss and (down := view.without_source(plan)):
        raise NotYetError(no_source_text(member, down))
    if missing := view.waits_for(plan):
        raise NotYetError(
            f"In the plan for {member}, these members still have to fetch ranges: "
            f"{named(missing)}. If they have already done so, run `trex ring fetched {member}`"
        )
    compare: list[Compare] = [
        when.config(plan.key, slot=plan.slot),
        _same(member, view.members[member]),
        *view.unchanged(*SETTINGS),
        *view.same_ids(),
    ]
    if view.level >= NODES_LEVEL:
        compare += places_unchanged(view.nodes.own_members, view.specs, view.name)
    else:  # any write of a member counts as a change here, but a member's leaving does not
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
    """The transaction that lets ``plan`` finish although some ranges have no owner to copy from.
    The members that gain ranges must report again that they have fetched them."""
    text = plan_text(msgspec.structs.replace(plan, accepts_loss=True))
    then = do.put(plan.key, text, lease=plan.lease), do.delete_all(fetched_prefix(plan))
    return Txn((when.config(plan.key, slot=plan.slot),), then)


def cancelled(view: RingView, member: str) -> Edit:
    """The step that cancels the plan for ``member``. If the plan added the member, the member is
    removed. Raises Rejected if there is no plan."""
    plan, row = view.plan(member), view.members.get(member)
    edits = _deletions(plan)
    if plan.made_member and row is not None and row.state == "joining":
        edits.append(do.leave(member))
    return plan, [when.config(plan.key, slot=plan.slot), _same(member, row)], edits


def _same(member: str, row: Member | None) -> Compare:
    """The comparison, for a transaction, that ``member`` still has the zone, weight, ring tokens,
    state and lease of ``row``. With None, the member must not exist."""
    if row is None:
        return when.member(member, exists=False)
    zone, tokens = row.zone or "", row.tokens or ()
    return when.member(
        member, zone=zone, weight=row.weight, state=row.state, tokens=tokens, lease=row.lease
    )


def _near(view: RingView, plan: Plan) -> list[str]:
    """The members whose leaving could change which ranges ``plan`` moves. In a small ring, all
    members."""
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


# --- refusals ----------------------------------------------------------------------------------


def _current(view: RingView, member: str) -> Plan:
    """The plan for ``member``. Raises Rejected if a change of the ring has outdated the plan."""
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
    """Return ``row``, the member that the plan ``asked`` is for. Raises Rejected if the member is
    missing or cannot have such a plan. ``given`` has the fields of a joining member (None for other
    plans), and ``known`` is the member's existing plan, if any."""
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
        raise Rejected("exists", f"{member} already has ranges of the ring", row.updated_slot)
    if asked.lease not in (0, row.lease) or without_slots(
        member_after(row, given)
    ) != without_slots(row):
        raise Rejected(
            "exists",
            f"{member} is a member already, with other values. Change them first: `trex members "
            f"update {member}`",
            row.updated_slot,
        )
    return row


def _check_others(view: RingView, member: str, effect: Effect) -> None:
    """Raise InTheWayError if ``effect``, the effect of the plan for ``member``, depends on the same
    ring tokens as another plan. An outdated plan is no conflict, since that plan has to be prepared
    again."""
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
    # Two comparisons for each named ring.
    near_max = NEAR_MAX - (0 if view.name else 2 * len(view.specs))
    if len(text.encode()) > PLAN_BYTES_MAX or len(_near(view, plan)) > near_max:
        raise Rejected(
            "quota",
            f"The plan for {plan.member} would move {len(plan.moves)} ranges, too many at once. "
            "Begin with a lower weight, and raise it in steps",
        )
