"""Schedules the changes to a data store's ring: decides which change is next, what it is waiting
for, and what its next step is.

A *plan* is one ring change, carried out in steps so that data is copied first. Only one plan of a
ring is *started* at a time. The others are *prepared*, and wait in the order of their slots. Nobody
has to create a plan for a joining node: the nodes that are waiting to join are added together, by
one plan.

A plan that is blocked lets later plans go first, because one of them may remove the obstacle. A
plan also gives way if its copying fails or makes no progress for some time. That time doubles
whenever the plan gives way, so a slow copy eventually finishes.

Every step is a transaction that takes effect only if the state on which it was based is unchanged.
It is therefore safe for any client to take any step.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    MEMBER_TOKENS_MAX,
    RENAMED_TOKENS_MAX,
    TOKENS_MAX,
    Compare,
    ConfigCompare,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigPut,
    ConfigRangeCompare,
    Member,
    MemberLeave,
    MemberUpdate,
    NodeRename,
    NodesCompare,
    NodeUpdate,
    Operation,
    SettingsApply,
    Txn,
    prefix_end,
    range_of,
)
from trex_paxos.core.metadata.nodes import asked_settings
from trex_paxos.core.metadata.nodes.copying import Obstacle, accepts_loss, has_fetched, no_source
from trex_paxos.core.metadata.nodes.faults import fault_key, fault_of, unchanged
from trex_paxos.core.metadata.nodes.layout import Owners
from trex_paxos.core.metadata.nodes.settings import min_current_of, remove_after_s_of
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, holder_key, named
from trex_paxos.core.metadata.plans import (
    FETCHED_PREFIX,
    PLAN_PREFIX,
    Plan,
    failure_key,
    fetched_prefix,
    member_after,
    plan_text,
    progress_key,
)
from trex_paxos.core.metadata.rings.places import RingPlace, places_unchanged
from trex_paxos.core.metadata.rings.ring import RingSettings, member_tokens
from trex_paxos.core.metadata.rings.specs import spans_of

JOINS_MAX: Final = 512
"""Maximum number of nodes that join by one plan. If one of them stops, all begin again."""
LEAVES_MAX: Final = 256
"""Maximum number of nodes that leave by one plan. The plan's last step must fit into a
transaction."""
FAILING_TURN_MS: Final = 10_000
SILENT_TURN_MS: Final = 60_000
"""How long the first turn of a plan lasts while others wait: FAILING_TURN_MS if one of the copies
has failed, and SILENT_TURN_MS if no copy has shown progress."""
_HELD: Final = "held"


class PlanStep(msgspec.Struct, frozen=True):
    """The next step of a ring's plans. Before ``txn`` is sent, the nodes ``awaited`` must have
    applied ``after_slot``."""

    txn: Txn
    after_slot: int = 0
    awaited: tuple[Member, ...] = ()


def next_step(view: NodeRing, now_ms: int) -> PlanStep | None:
    """The next transaction that advances the ring's plans (its changes in progress), or begins to
    remove a dead node. None if there is nothing to do but wait. ``now_ms`` is the caller's time
    since 1970."""
    for each in view.plans:
        if _is_void(view, each):
            return PlanStep(cancellation(each))
    plan = view.started
    step = _next_start(view, now_ms, ()) if plan is None else _step_of(view, plan, now_ms)
    after_s = remove_after_s_of(view.config, view.name)
    if step is None and after_s is not None:
        removals = (_removal_step(view, member, after_s, now_ms) for member in view.down)
        return next((PlanStep(txn) for txn in removals if txn is not None), None)
    return step


def _step_of(view: NodeRing, plan: Plan, now_ms: int) -> PlanStep | None:
    """The next step for the started ring change ``plan``: finish the plan, put the plan back into
    the queue, or let another plan pass. None if there is nothing to do but wait."""
    has_lost_a_node = not all(_is_node(view, place.id) for place in plan.places)
    if has_lost_a_node or _renamed_place(view, plan) is not None:
        return PlanStep(Txn(cancellation(plan).compare, _put_back(plan)))
    obstacle = obstacle_of(view, plan)
    if obstacle is not None and obstacle.needs_operator:
        return _next_start(view, now_ms, _put_back(plan))
    # Any other obstacle is a node that is returning, and that node's copy may fail or hang, too.
    names = fetching(view, plan) if obstacle is None else obstacle.members
    if not names:
        # A node that has not seen the plan would not know that it loses ranges (ST9).
        return PlanStep(_finish(view, plan), plan.slot, _awaited(view, plan))
    if not _is_turn_over(view, plan, names, now_ms):
        return None
    again = replace(plan, passes=plan.passes + 1)
    failing = tuple(each for each in plan.places if failure_key(each.id) in view.config)
    if plan.change == "join" and 0 < len(failing) < len(plan.places):  # the others go ahead
        ended = cancellation(plan)
        rest = _queued_again(replace(again, member=failing[0].id, places=failing))
        return PlanStep(Txn(ended.compare, (*ended.then, *rest)))
    return _next_start(view, now_ms, _queued_again(again))


def _is_turn_over(view: NodeRing, plan: Plan, names: tuple[str, ...], now_ms: int) -> bool:
    """True if ``plan``, which waits for the nodes ``names`` to copy, must let another plan pass.
    That is so when the copy has shown no progress for a time, which doubles each time the plan has
    let others pass."""
    has_failed = any(failure_key(name) in view.config for name in names)
    turn_ms = FAILING_TURN_MS if has_failed else SILENT_TURN_MS
    working = (name for name in names if failure_key(name) not in view.config)
    since_ms = max([plan.time_ms, *(_time_in(view, progress_key(name)) for name in working)])
    # Progress is reported seldom, so after progress the longer turn always applies.
    if since_ms > plan.time_ms:
        turn_ms = SILENT_TURN_MS
    return now_ms - since_ms >= turn_ms << min(max(plan.passes, 0), 20)


def _next_start(view: NodeRing, now_ms: int, first: tuple[Operation, ...]) -> PlanStep | None:
    """The step that starts the first waiting plan that can go on; None if no plan can. The
    operations ``first`` run before that, in the same transaction, and end the turn of the started
    plan."""
    for plan in waiting(view):
        if obstacle_of(view, plan) is None:
            if _renamed_place(view, plan) is not None:
                return PlanStep(_rename(view, plan, first))
            started = plan_text(replace(plan, step="started", time_ms=now_ms))
            return PlanStep(Txn(_its_turn(view, plan), (*first, ConfigPut(plan.key, started))))
    return None


def _awaited(view: NodeRing, plan: Plan) -> tuple[Member, ...]:
    """The nodes that must have seen ``plan`` before it finishes, because they rely on their lease
    for what the plan changes: the nodes that lose ranges, and the nodes that send no stamps
    (versions of their view of the ring)."""
    handovers = view.layout.outcome(plan).handovers
    names = {name for before, after in handovers for name in before - after}
    names.update(each.id for each in view.without_stamps)
    return tuple(view.members[name] for name in sorted(names))


def waiting(view: NodeRing) -> list[Plan]:
    """The ring changes (plans) that wait for their turn, in order, each with the ring positions
    that the plan would give to members now."""
    taken = {plan.successor for plan in view.plans}
    if view.started is not None:
        taken.update(place.id for place in view.started.places)
    joining = _with_own_disks(view, [each for each in view.joining if each.id not in taken])
    free = {each.id: each for each in sorted(joining, key=lambda each: each.joined_slot)}
    queue = []
    for plan in view.plans:
        if plan.step == "started":
            continue
        if plan.change != "join":
            queue.append(_with_places(view, plan))
        elif rows := [free.pop(place.id) for place in plan.places if place.id in free]:
            # The join has let others pass.
            queue.append(replace(plan, places=tuple(map(_place, rows))))
    if joining := list(free.values())[:JOINS_MAX]:
        first = joining[0]
        join = Plan("join", "prepared", (), member=first.id, slot=first.joined_slot, ring=view.name)
        places = tuple(map(_place, joining))
        time_ms = state_of_node(first).since_ms
        queue.append(replace(join, of_nodes=True, places=places, time_ms=time_ms))
    return sorted(queue, key=lambda plan: plan.slot)


def _with_own_disks(view: NodeRing, joining: list[Member]) -> list[Member]:
    """``joining`` without the nodes whose disk, according to the label stored on it, belongs to a
    node that already owns ranges. Such a node may only take the place of that owner, or it would
    delete the owner's keys (ST15: data that the ring does not know is never deleted)."""
    if not joining:
        return joining
    disks = {state_of_node(each).disk for each in view.nodes if each.state != "joining"}
    return [
        each
        for each in joining
        if not view.carries_stamps(each) or view.disk_of(each.id) not in disks
    ]


def fetching(view: NodeRing, plan: Plan) -> tuple[str, ...]:
    """The nodes that have yet to report having copied the ranges that they gain by ``plan``. No
    report is needed from a node that is down or returning: such a node copies all its ranges before
    becoming current again."""
    return tuple(
        name
        for name in view.layout.outcome(plan).gainers
        if _will_be_current(view, name) and not has_fetched(view, plan, name)
    )


def obstacle_of(view: NodeRing, plan: Plan) -> Obstacle | None:
    """What keeps ``plan`` from finishing, beside the nodes that are still fetching. None if nothing
    does."""
    if plan.successor and not plan.places:
        return Obstacle((plan.successor,), f"{plan.successor} is not running. Start it")
    if plan.settings is not None and (obstacle := _against_settings(view, plan.settings)):
        return obstacle
    if accepts_loss(view, plan) or _renamed_place(view, plan) is not None:
        return None
    ring = view.layout.ring
    copies = ring.settings.replication_factor
    if plan.change == "leave" and ring.members - len(plan.leavers) < copies:
        needed_nodes = f"all its {ring.members}" if ring.members <= copies else f"{copies} of its"
        return Obstacle((), f"The ring needs {needed_nodes} nodes. Start another first")
    if not view.down and not view.returning:
        return None
    handovers = view.layout.outcome(plan).handovers
    unfetched = set(fetching(view, plan))
    needed = {before for before, after in handovers if unfetched & (after - before)}
    return no_source(view, needed) or _too_few(view, plan)


def why_unfit(view: NodeRing, settings: RingSettings) -> str:
    """Why the ring's nodes cannot have ``settings``, whatever their status; "" if they can."""
    ring, copies = view.layout.ring, settings.replication_factor
    if copies > max(ring.members, ring.settings.replication_factor):
        return (
            f"The ring has {ring.members} nodes, too few for {copies} copies. Start another first"
        )
    if settings.tokens_per_weight != ring.settings.tokens_per_weight:
        tokens = settings.tokens_per_weight * sum(each.weight for each in view.nodes)
        if tokens > TOKENS_MAX:
            return f"The nodes would have {tokens} tokens, over {TOKENS_MAX}. Choose fewer"
    return ""


def _against_settings(view: NodeRing, settings: RingSettings) -> Obstacle | None:
    """What keeps the ring from getting ``settings``, even if an operator accepts a loss of data;
    None if nothing does. If a write needs more owners than before, more owners are trusted to have
    every write (ST5), also in the ranges that do not move. So no owner may have missed a
    write."""
    if why := why_unfit(view, settings):
        return Obstacle((), why)
    wanted = min_current_of(view.config, view.name, settings)
    names = tuple(sorted(each.id for each in (*view.down, *view.returning)))
    if wanted <= view.min_current or not names:
        return None
    why = f"Writes will need {wanted} owners, so all nodes must be current. Not current: "
    return Obstacle(names, why + named(names), bool(view.down))


def _will_be_current(view: NodeRing, name: str) -> bool:
    """True if the node ``name``, which gains ranges in a plan, is current once that plan has
    finished."""
    return _is_node(view, name) and view.members[name].state != "down"


def _short(view: NodeRing, plan: Plan) -> Iterator[tuple[Owners, Owners]]:
    """The owners, before and after ``plan``, of the ranges that would have too few current owners.
    ST8 forbids that, because others could then copy those ranges from an owner that has missed
    writes."""
    needed = min_current_of(view.config, view.name, plan.settings or view.layout.ring.settings)
    for before, after in view.layout.outcome(plan).handovers:
        current = sum(_will_be_current(view, name) for name in after)
        if current < min(needed, len(after)):
            yield before, after


def _too_few(view: NodeRing, plan: Plan) -> Obstacle | None:
    # A joining node of a started plan may be gone. The runner then puts that plan back.
    owners = {name for _, after in _short(view, plan) for name in after if name in view.members}
    awaited = tuple(sorted(name for name in owners if not _will_be_current(view, name)))
    if not awaited:
        return None
    why = f"Some ranges would have too few current owners. Not current: {named(awaited)}"
    return Obstacle(awaited, why, any(not view.members[name].lease for name in awaited))


# --- places ------------------------------------------------------------------------------------


def _place(member: Member) -> RingPlace:
    return RingPlace(member.id, member.zone, member.weight, member.tokens)


def _with_places(view: NodeRing, plan: Plan) -> Plan:
    """The waiting ``plan``, with ``places`` filled in: the zone, weight and tokens that each
    affected member would get now."""
    if plan.settings is not None:
        if plan.settings.tokens_per_weight == view.layout.ring.settings.tokens_per_weight:
            return plan
        # A node that has kept the tokens of another would otherwise keep the old number of tokens.
        given = (each for each in view.nodes if each.tokens and each.state != "joining")
        return replace(plan, places=tuple(replace(_place(each), tokens=None) for each in given))
    if (renamed := _renamed_place(view, plan)) is not None:
        return replace(plan, places=(renamed,))
    member, successor = view.members.get(plan.member), view.members.get(plan.successor)
    if member is not None and plan.change == "move":
        moved = member_after(member, plan.last)
        assert moved is not None, "an update keeps the member"
        return replace(plan, places=(_place(moved),))
    if member is None or successor is None or successor.node is None:
        return plan
    if successor.state != "joining":  # the successor has already joined, before the operator
        return replace(plan, change="leave", successor="")
    # With the same tokens, only the ranges of the replaced node move.
    tokens = member_tokens(member, view.layout.ring.settings.tokens_per_weight)
    place = _place(successor)
    if len(tokens) <= MEMBER_TOKENS_MAX and successor.weight == member.weight:
        place = replace(place, tokens=tuple(sorted(tokens)))
    return replace(plan, places=(place,))


def _renamed_place(view: NodeRing, plan: Plan) -> RingPlace | None:
    """The ring position of the node that replaces another by ``plan``, if the new node has the disk
    of the replaced node and gets exactly that node's ranges; else None. Such a plan needs no copy,
    and so takes a single step."""
    old, new = view.members.get(plan.member), view.members.get(plan.successor)
    if old is None or new is None or old.node is None or new.node is None:
        return None
    if (status_of(old), status_of(new)) != ("down", "joining") or old.node.disk != new.node.disk:
        return None
    # Without a label, the disk's id proves nothing. And if the old node has run since, the old
    # node's disk may be a twin of this disk.
    if not view.carries_stamps(new) or old.node.since_slot > new.joined_slot:
        return None
    tokens = tuple(sorted(member_tokens(old, view.layout.ring.settings.tokens_per_weight)))
    if len(tokens) > RENAMED_TOKENS_MAX:
        return None
    place = RingPlace(new.id, old.zone, old.weight, tokens)
    # Among members with an equal token, the names decide.
    handovers = view.layout.outcome(replace(plan, places=(place,))).handovers
    is_same = all(before ^ after == {old.id, new.id} for before, after in handovers)
    return place if is_same else None


def _is_void(view: NodeRing, plan: Plan) -> bool:
    """True if ``plan`` no longer has a purpose."""
    if plan.settings is not None:
        proven = asked_settings.proven(view.config, view.specs, view.name)
        is_own = plan.member == asked_settings.settings_id(view.specs, view.name)
        return not is_own or proven != asked_settings.text_of(plan.settings)
    if not all(_is_node(view, name) for name in (plan.member, *plan.others)):
        return True
    if any(view.members[name].state == "joining" for name in plan.others):
        return True  # that node has left by another plan, and is back
    if plan.change == "join" and view.members[plan.member].state != "joining":
        return True
    return plan.is_automatic and not _may_remove(view, view.members[plan.member])


def _is_node(view: NodeRing, name: str) -> bool:
    member = view.members.get(name)
    return member is not None and member.node is not None


# --- removing dead nodes (ST7) -----------------------------------------------------------------


def why_not_removed(view: NodeRing, member: Member, now_ms: int) -> str:
    """Why the ring does not begin to remove ``member``, although the member has been down for
    ``remove_after_s``. Returns "" if nothing holds the removal back, or no removal is due."""
    after_s = remove_after_s_of(view.config, view.name)
    if after_s is None or status_of(member) != "down" or _is_planned(view, member.id):
        return ""
    if now_ms - state_of_node(member).since_ms < 1000 * after_s:
        return ""
    if why := _why_kept(view, member):
        return why
    for since_ms, event in (
        (_ring_return_ms(view, member), "the return of the other nodes"),
        (_let_in_ms(view, member.id, now_ms), "the end of its hold"),
    ):
        left_ms = since_ms + 1000 * after_s - now_ms
        if left_ms > 0:
            return f"Its time counts from {event}, so {math.ceil(left_ms / 1000)} s are left"
    return ""


def _why_kept(view: NodeRing, member: Member) -> str:
    """Why the ring may not remove ``member``, however long the member is down; "" if the ring may.
    If many nodes are down, the cause is rarely in the nodes, and moving their data would overload
    the others."""
    if _is_held(view, member.id):
        return "An operator holds it out"
    ring = view.layout.ring
    down = len(view.down) + len(view.returning)
    if 4 * down > ring.members:
        return f"More than a quarter of the nodes are not current: {down} of {ring.members}"
    if ring.members <= ring.settings.replication_factor:
        return f"The ring needs all its {ring.members} nodes. Start another first"
    return ""


def _may_remove(view: NodeRing, member: Member) -> bool:
    if status_of(member) != "down" or remove_after_s_of(view.config, view.name) is None:
        return False
    return not _why_kept(view, member)


def _removal_step(view: NodeRing, member: Member, after_s: int, now_ms: int) -> Txn | None:
    """The next transaction towards the automatic removal of ``member``, which is down; None if
    there is nothing to do now. The transaction queues the removal once that is due, after
    ``after_s`` seconds, or notes that an operator has begun or ceased to hold the node out."""
    key, is_held = _hold_key(member.id), _is_held(view, member.id)
    note = view.config.get(key)
    if is_held != (note is not None and note.value == _HELD):
        text = _HELD if is_held else str(now_ms)
        return Txn((unchanged(view, member.id),), (ConfigPut(key, text),))
    if now_ms - state_of_node(member).since_ms < 1000 * after_s or _is_planned(view, member.id):
        return None
    if why_not_removed(view, member, now_ms):
        return None
    return request(view, Plan("leave", "prepared", (), member=member.id, is_automatic=True), now_ms)


def _is_planned(view: NodeRing, name: str) -> bool:
    return PLAN_PREFIX + name in view.config or any(name in plan.leavers for plan in view.plans)


def _is_held(view: NodeRing, name: str) -> bool:
    fault = fault_of(view, name)
    return fault is not None and fault.is_held


def _ring_return_ms(view: NodeRing, member: Member) -> int:
    """The time since which three quarters of the nodes have been current. So many must be current
    now. Nodes that have joined after ``member`` went down are no sign of an outage."""
    down_slot, count = state_of_node(member).since_slot, view.layout.ring.members
    times = sorted(
        0 if each.joined_slot > down_slot else state_of_node(each).since_ms
        for each in view.nodes
        if each.state == "up"
    )
    return max(times[: count - count // 4], default=0)


def _hold_key(name: str) -> str:
    """The configuration key that notes that an operator holds the node ``name`` out of service, or
    else when the last hold ended. The node that runs the plans writes this note, because the hold
    itself leaves no trace."""
    return f"{FETCHED_PREFIX}{name}@held"


def _let_in_ms(view: NodeRing, name: str, now_ms: int) -> int:
    note = view.config.get(_hold_key(name))
    return now_ms if note is not None and note.value == _HELD else _time_in(view, _hold_key(name))


def _time_in(view: NodeRing, key: str) -> int:
    """The time that ``key`` holds; 0 if the value is not a time. Any writer can put any text
    there."""
    text = view.config[key].raw if key in view.config else b""
    return int(text) if text.isdigit() and len(text) < 20 else 0


# --- transactions ------------------------------------------------------------------------------


def request(view: NodeRing, asked: Plan, now_ms: int) -> Txn:
    """The transaction that queues the ring change ``asked``, or writes that plan again. Earlier
    reports of having copied ranges for the plan then no longer count."""
    entry = view.config.get(asked.key)
    plan = replace(asked, of_nodes=True, ring=view.name, time_ms=asked.time_ms or now_ms)
    same = ConfigCompare(plan.key, slot=0 if entry is None else entry.slot)
    then = ConfigPut(plan.key, plan_text(plan)), _without_reports(plan)
    names = () if plan.settings is not None else (plan.member, *plan.others)
    return Txn((same, NodesCompare(names, view.slot)), then)


def request_settings(view: NodeRing, settings: RingSettings, now_ms: int) -> Txn:
    """The transaction that queues a plan to give the ring ``settings``. The sender needs the right
    to write the settings."""
    member = asked_settings.settings_id(view.specs, view.name)
    txn = request(view, Plan("settings", "prepared", (), member=member, settings=settings), now_ms)
    asking = asked_settings.asking(view.specs, view.name, view.layout.ring.settings, settings)
    same = asked_settings.settings_unchanged(view.name, view.slot)
    return Txn((*txn.compare, *same), (*txn.then, *asking))


def cancellation(plan: Plan) -> Txn:
    """The step that deletes ``plan``. The ring stays unchanged."""
    then: tuple[Operation, ...] = ConfigDelete(plan.key), _without_reports(plan)
    if plan.settings is not None:
        then += (_without_key(asked_settings.asked_key(plan.member)),)
    return Txn((ConfigCompare(plan.key, slot=plan.slot),), then)


def _without_key(key: str) -> ConfigDeleteRange:
    return ConfigDeleteRange(key, key + "\0")


def _without_reports(plan: Plan) -> ConfigDeleteRange:
    return ConfigDeleteRange(*range_of(fetched_prefix(plan)))


def _put_back(plan: Plan) -> tuple[Operation, ...]:
    """The writes that make a started plan wait again."""
    if plan.change == "join":  # the joining nodes get a new plan anyway
        return cancellation(plan).then
    return _queued_again(plan)


def _queued_again(plan: Plan) -> tuple[Operation, ...]:
    """The writes that put a started plan last in the queue. A join keeps the same nodes, so that
    nodes that come later do not wait for them."""
    places = plan.places if plan.change == "join" else ()
    text = plan_text(replace(plan, step="prepared", places=places))
    return ConfigPut(plan.key, text), _without_reports(plan)


def _same_ring(view: NodeRing) -> tuple[Compare, ...]:
    """The comparisons that the ring places data as in ``view``."""
    return (
        *places_unchanged(view.own_members, view.specs, view.name),
        *asked_settings.settings_unchanged(view.name, view.slot),
    )


def _its_turn(view: NodeRing, plan: Plan) -> tuple[Compare, ...]:
    """The comparisons that the waiting ``plan`` may go ahead, and that no other plan has gone ahead
    meanwhile."""
    compare = list(_same_ring(view))
    for start, end in spans_of(view.specs, view.name):
        last = PLAN_PREFIX + end if end else prefix_end(PLAN_PREFIX)
        compare.append(ConfigRangeCompare(PLAN_PREFIX + start, last, slot_max=view.slot))
    if plan.change != "join":  # the plan may have been cancelled
        compare.append(ConfigCompare(plan.key, slot=plan.slot))
    if view.started is not None:
        compare.append(ConfigCompare(view.started.key, slot=view.started.slot))
    return tuple(compare)


def _rename(view: NodeRing, plan: Plan, first: tuple[Operation, ...]) -> Txn:
    """The transaction that gives a replaced node's ranges to the successor that has the same disk.
    No node needs to see the plan beforehand: the old node is down, and the new node catches up as
    the old one would. The operations ``first`` run first, and end the turn of the started plan."""
    same = NodesCompare((plan.member, plan.successor), view.slot)
    then = NodeRename(plan.successor, plan.member), *_leaving(plan.member)
    return Txn((*_its_turn(view, plan), same), (*first, *then, *cancellation(plan).then))


def _leaving(name: str) -> tuple[Operation, ...]:
    keys = holder_key(name), fault_key(name), _hold_key(name)
    return MemberLeave(name), *map(_without_key, keys)


def _finish(view: NodeRing, plan: Plan) -> Txn:
    """The transaction that finishes ``plan``: it changes the ring and deletes the plan."""
    outcome = view.layout.outcome(plan)
    involved = {name for _, after in outcome.handovers for name in after}
    involved.update(place.id for place in plan.places)
    if plan.is_automatic:
        involved.update(each.id for each in view.nodes)
    if plan.settings is not None:  # m may rise
        involved.update(each.id for each in view.nodes if each.state != "joining")
    compare: tuple[Compare, ...] = (
        ConfigCompare(plan.key, slot=plan.slot),
        NodesCompare(tuple(sorted(involved)), view.slot),
        *_same_ring(view),
    )
    if plan.is_automatic:  # an operator may have held the plan's node out meanwhile
        compare += (unchanged(view, plan.member),)
    then: list[Operation] = [each for name in plan.leavers for each in _leaving(name)]
    for place in plan.places:
        # A renamed node may have more tokens than an update can give.
        keeps_tokens = len(place.tokens or ()) > MEMBER_TOKENS_MAX
        zone, tokens = place.zone or "", None if keeps_tokens else place.tokens or ()
        then.append(MemberUpdate(place.id, zone=zone, weight=place.weight, tokens=tokens))
        if status_of(view.members[place.id]) == "joining":
            then.append(NodeUpdate(place.id, "current"))
    if plan.settings is not None:
        then.append(SettingsApply(asked_settings.asked_key(plan.member)))
    returning = [name for name in outcome.gainers if status_of(view.members[name]) == "returning"]
    then += (NodeUpdate(name, "new_epoch") for name in returning)  # they have more to copy now
    then += (NodeUpdate(name, "no_source") for name in sorted(_stale(view, plan)))
    return Txn(compare, (*then, *cancellation(plan).then))


def _stale(view: NodeRing, plan: Plan) -> set[str]:
    """The nodes that have missed writes, and must be marked so that nobody copies from them after
    ``plan``. There are such nodes only if an operator lets the plan finish although some ranges get
    too few current owners (against ST8)."""
    stale: set[str] = set()
    for before, after in _short(view, plan):
        sources = {row.id for row in view.sources(before)}
        stale.update(name for name in after - sources if not _will_be_current(view, name))
    return stale
