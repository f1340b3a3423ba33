"""What an operator asks of the plans of a ring whose members are nodes of a data store.

The nodes carry out such plans themselves, by ``core.metadata.nodes.steps``. A client only asks for
the plans, and may take their steps too, so that a plan can finish while no node runs.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

import anyio
from msgspec.structs import replace

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.plans.view import RingView, look, refused
from trex_paxos.client.wait_applied import ask_applied
from trex_paxos.core.metadata.commands import Member, NodesCompare, NodeUpdate, Txn
from trex_paxos.core.metadata.nodes import faults, health, steps
from trex_paxos.core.metadata.nodes.asked_settings import settings_id
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import Plan, PlanError, member_after, settings_fault
from trex_paxos.core.metadata.rings.ring import RingSettings
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.request_errors import Behind, NoQuorum, OutcomeUnknown, Rejected
from trex_paxos.node.core.actions import AskApplied, Failed, Outcome, Send, Sent
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.runner import Runner

LOOK_S: Final = 0.5
"""While a client waits for nodes, the client reads the nodes' ring at this interval."""


async def carry_out(client: BaseClient, action: Send | AskApplied) -> Outcome:
    """Carry out an action that the logic of a data store's node asks for: send a transaction, or
    ask which members have not applied a slot. Returns the result."""
    if isinstance(action, AskApplied):
        return await ask_applied(client, action.slot, action.members)
    done = await client.txn(compare=action.txn.compare, then=action.txn.then)
    return Sent(done.slot, done.held)


def by_themselves(member: str) -> Rejected:
    """The error for a client that tries a step of a plan that only the nodes of a data store may
    take."""
    return refused(
        f"{member} belongs to a ring of nodes, which join, copy and report by themselves. Start "
        "the node's program. `trex ring` shows what a plan waits for"
    )


def requested(view: NodeRing, asked: Plan) -> Plan | Txn:
    """The transaction that queues the plan ``asked`` for a data store's nodes, or the plan itself
    if that plan is queued already. Raises Rejected if the change is not possible, or if a member
    has another plan."""
    member = node_in(view, asked.member)
    for name in (member.id, *asked.others):
        if ring_name_of(view.specs, name) != view.name:
            raise Rejected("invalid", f"{name} is not of the ring of {member.id}. Use two plans")
        if status_of(node_in(view, name)) == "joining":
            raise refused(f"{name} is joining, and has no ranges yet. To undo that, stop it")
    known = plan_with(view, member.id)
    if known is not None and not known.is_automatic:
        if _wish(known) != _wish(asked):
            raise _another_plan(member.id, known)
        if known.accepts_loss or not asked.accepts_loss:
            return known
    _check_change(view, member, asked)
    # A plan that is written again waits for its turn again, and the plan's earlier reports are
    # deleted.
    txn = steps.request(view, replace(asked, slot=0 if known is None else known.slot), now_ms())
    for name in asked.others:
        other = plan_with(view, name)
        if other is not None and other is not known:
            if not other.is_automatic:
                raise _another_plan(name, other)
            undone = steps.cancellation(other)
            txn = Txn((*txn.compare, *undone.compare), (*txn.then, *undone.then))
    return txn


def requested_settings(view: NodeRing, settings: RingSettings) -> Plan | Txn:
    """The transaction that queues a plan to change the ring's ``settings``, or the plan itself if
    that plan is queued already. Raises Rejected if the settings are invalid or do not fit the ring,
    or if a plan with other settings is queued."""
    member = settings_id(view.specs, view.name)
    if fault := settings_fault(view.name, settings):
        raise Rejected("invalid", fault)
    if member in view.members or ring_name_of(view.specs, member) != view.name:
        raise refused(f"This plan needs the id {member}, which a member or another ring has taken")
    if (known := plan_with(view, member)) is not None:
        if known.settings != settings:
            raise _another_plan(member, known)
        return known
    if why := steps.why_unfit(view, settings):
        raise refused(why)
    return steps.request_settings(view, settings, now_ms())


def plan_with(view: NodeRing, name: str) -> Plan | None:
    """The plan of the member ``name``, or the plan by which that member leaves with others."""
    return next((plan for plan in view.plans if name in (plan.member, *plan.others)), None)


def _another_plan(name: str, known: Plan) -> Rejected:
    return refused(
        f"There is another plan for {name}: {known.change}. Wait for its end, or cancel it: "
        f"`trex ring cancel {name}`"
    )


def _wish(plan: Plan) -> tuple[object, ...]:
    return plan.change, plan.weight, plan.zone, plan.tokens, plan.successor, plan.leavers


def node_in(view: NodeRing, name: str) -> Member:
    """The node ``name``. Raises Rejected if there is none."""
    member = view.members.get(name)
    if member is None:
        raise Rejected("not_found", f"There is no member {name}. `trex members` lists them")
    if member.node is None:
        raise refused(f"{name} is not a node of a store, and has no ranges. Use `trex members`")
    return member


def _check_change(view: NodeRing, member: Member, asked: Plan) -> None:
    ring = view.layout.ring
    try:
        member_after(member, asked.last)
    except PlanError as error:
        raise Rejected("invalid", f"{member.id}: {error}") from error
    left = ring.members - len(asked.leavers)
    is_needed = left < ring.settings.replication_factor
    if asked.others and is_needed and not asked.accepts_loss:
        raise refused(
            f"The ring would have {left} nodes for {ring.settings.replication_factor} copies. "
            "Name fewer nodes, or first lower the copies with `trex ring set`"
        )
    if asked.change == "leave" and is_needed and not asked.accepts_loss:
        raise refused(
            f"{member.id} is needed: the ring has {ring.members} nodes for "
            f"{ring.settings.replication_factor} copies. Use `trex ring replace {member.id} NEW`. "
            "To go on with fewer copies, add --accept-loss"
        )
    if asked.successor in view.members:
        _check_successor(member, view.members[asked.successor])
    others = (plan for plan in view.plans if plan.member != member.id)
    if asked.successor and any(plan.successor == asked.successor for plan in others):
        raise refused(f"{asked.successor} is to replace another node already. Choose another id")


def _check_successor(member: Member, successor: Member) -> None:
    """Refuse a successor that has ranges, unless the successor was started after ``member`` went
    down. The replacement is then only a leave, so a mistyped name would cost the ring a node."""
    if successor.node is None or status_of(successor) == "joining":
        return
    if status_of(member) != "down" or successor.joined_slot < state_of_node(member).since_slot:
        raise refused(
            f"{successor.id} has ranges already, so it cannot take the place of {member.id}. Name "
            f"a new node. To go on with one node less, use `trex ring leave {member.id}`"
        )


def consent(view: NodeRing, names: Collection[str]) -> tuple[tuple[str, ...], Txn] | None:
    """The members whose plan or recovery is stuck because some ranges cannot be copied from
    anywhere, and one transaction that lets them go on without that data. These members are among
    ``names``, or among all members if ``names`` is empty. None if no such member is stuck."""
    returning = (each for each in view.nodes if status_of(each) == "returning")
    nodes = [each.id for each in returning if health.return_obstacle(view, each)]
    for wait in health.plan_waits(view):
        plan = wait.plan
        is_of_use = steps.obstacle_of(view, replace(plan, accepts_loss=True)) is None
        if not is_of_use or steps.obstacle_of(view, plan) is None:
            continue
        if plan.change == "join":
            nodes += (place.id for place in plan.places if place.id in view.members)
        elif not names or not {plan.member, *plan.others}.isdisjoint(names):
            again = replace(plan, step="prepared", places=(), accepts_loss=True, is_automatic=False)
            return (plan.member,), steps.request(view, again, now_ms())
    chosen = tuple(name for name in nodes if not names or name in names)
    if not chosen:
        return None
    then = tuple(NodeUpdate(name, "accept_loss") for name in chosen)
    return chosen, Txn((NodesCompare(chosen, view.slot),), then)


async def run(
    client: BaseClient, first: RingView, member: str, report: Callable[[str], None], ends: float
) -> Plan:
    """Wait until the plan of ``member`` has finished, or else until the member is current (has all
    its data), and take the steps that are due meanwhile. Returns the plan. ``first`` is the ring as
    last read, and ``report`` gets the reason for the wait. Raises Behind at the time ``ends``, and
    Rejected if there is no plan or the plan is cancelled."""
    view, plan = first, _plan_for(first.nodes, member)
    runner, me = Runner(is_operator=True), NodeProcess("", b"", secrets.token_hex(8))
    while True:
        nodes = view.nodes
        wait = _wait_for(nodes, plan)
        if wait is None:
            if plan.settings is not None:  # the settings were read before the plans
                nodes = (await look(client, member, before=view)).nodes
            return _ended(nodes, plan)
        left_s = ends - anyio.current_time()
        if left_s <= 0:
            raise Behind(f"{member} is not done. {wait.why}", wait.members)
        report(wait.why)
        action = runner.next(me, nodes, now_ms())
        if isinstance(action, Send | AskApplied):
            try:
                outcome = await carry_out(client, action)
            except (NoQuorum, OutcomeUnknown) as error:  # what was done is not done twice
                outcome = Failed(str(error))
            runner.done(me, action, outcome, now_ms())
        else:
            await anyio.sleep(min(LOOK_S, left_s))
        with suppress(NoQuorum):
            view = await look(client, member, before=view)


def _plan_for(view: NodeRing, name: str) -> Plan:
    """The plan of the member ``name``. A joining or returning node without a plan gets a stand-in
    plan of the kind "join". Raises Rejected for any other member without a plan."""
    if (plan := plan_with(view, name)) is not None:
        return plan
    if name not in view.members or status_of(node_in(view, name)) in ("current", "down"):
        raise Rejected("not_found", f"There is no plan for {name}: it has ended, or none was made")
    return Plan("join", "prepared", (), member=name, ring=view.name, of_nodes=True)


def _wait_for(view: NodeRing, plan: Plan) -> health.PlanWait | health.NodeWait | None:
    """What ``plan`` waits for; None if the plan has ended."""
    plans = health.plan_waits(view)
    if plan.change != "join":
        return next((each for each in plans if each.plan.member == plan.member), None)
    waits = (each for each in health.node_waits(view, plans) if each.id == plan.member)
    return next((each for each in waits if each.status in ("joining", "returning")), None)


def _ended(view: NodeRing, plan: Plan) -> Plan:
    """Return ``plan``, which no longer exists in ``view``. Raises Rejected unless the plan has
    finished."""
    row = view.members.get(plan.member)
    if plan.settings is not None:
        if plan.settings != view.layout.ring.settings:
            raise refused("The plan of the settings was cancelled. The ring is as it was")
    elif plan.change == "join":
        if row is None or status_of(row) != "current":
            report = health.report_of(view, plan.member)
            why = "Start it again" if report is None else faults.in_words(plan.member, report)
            raise refused(f"{plan.member} has stopped before it was current. {why}")
    # Else the member has left, and joins again.
    elif row is not None and status_of(row) != "joining":
        after = member_after(row, plan.last)
        if after is None or _placed(after) != _placed(row):
            raise refused(f"The plan for {plan.member} was cancelled. The ring is as it was")
    return replace(plan, slot=view.slot)


def _placed(member: Member) -> tuple[object, ...]:
    return member.zone, member.weight, member.tokens
