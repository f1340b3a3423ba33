"""Works out which ranges a data store's node must copy, which nodes to copy them from, how to
report the finished copy, and which ranges the node may delete.

A node copies data when it returns after being down, and when a ring change (a *plan*) gives it new
ranges. In both cases it records in the log that it is starting a new copy (an *epoch*), announces
the epoch, copies the data, and reports that it has finished. Each write therefore either reaches
the node directly during that epoch, or was stored at the node being copied from before the copy
began. These are rules ST4 and ST12 in ``__init__``. ``node.core.transfers`` carries out the steps.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import (
    Compare,
    ConfigCompare,
    KeyPut,
    Member,
    MemberCompare,
    NodesCompare,
    NodeUpdate,
    Txn,
)
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.restoring import why_not_deleting
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.metadata.plans import Plan, fetched_key
from trex_paxos.core.metadata.rings.ring import Range

NO_FAILURES: Final[Mapping[str, int]] = frozendict()


class Obstacle(msgspec.Struct, frozen=True):
    """Why a ring change (plan), or the catch-up of a returning node, cannot go on: ``why`` in
    words, and the awaited ``members``. If ``needs_operator`` is true, no running node will remove
    the obstacle."""

    members: tuple[str, ...]
    why: str
    needs_operator: bool = True


class CopyTask(msgspec.Struct, frozen=True):
    """The ``ranges`` that the node ``member`` must copy, each with the present owners. The copy is
    for ``plan``, or, if ``plan`` is None, for catching up after the node was down."""

    member: Member
    ranges: Sequence[Range]
    plan: Plan | None = None

    @property
    def ticket(self) -> tuple[int, int]:
        """What identifies this copy: the slot in which the node began to copy (its epoch), and the
        plan's slot or 0. A copy counts only while both are unchanged."""
        return state_of_node(self.member).epoch, 0 if self.plan is None else self.plan.slot


def task_of(view: NodeRing, name: str) -> CopyTask | None:
    """The ranges that the live node ``name`` has to copy now: all its ranges if the node is back
    after being down, else those that the node gains by the started ring change. None if there is
    nothing left to copy."""
    member, plan = view.members[name], view.started
    if status_of(member) == "returning":
        return CopyTask(member, view.layout.ranges_of(name))
    if plan is None or has_fetched(view, plan, name):
        return None
    gains = view.layout.outcome(plan).gains(name)
    return CopyTask(member, gains, plan) if gains else None


def has_fetched(view: NodeRing, plan: Plan, name: str) -> bool:
    """True if the node ``name`` has reported having copied its ranges for ``plan``, after the slot
    in which the node last began to copy (its epoch). An earlier report does not count: a node that
    has stopped, and so missed writes, may be back before the lease of that report ends."""
    report = view.config.get(fetched_key(plan, name))
    return report is not None and report.slot > state_of_node(view.members[name]).epoch


def accepts_loss(view: NodeRing, plan: Plan) -> bool:
    """True if an operator has allowed ``plan`` to go on although no running node has the newest
    writes of some ranges. The consent may be on the plan, or on one of the plan's joining nodes."""
    rows = (view.members.get(place.id) for place in plan.places)
    return plan.accepts_loss or any(
        row and row.node and row.node.accepts_loss and status_of(row) == "joining" for row in rows
    )


def copies_of(
    view: NodeRing, task: CopyTask, have: TokenRanges, failures: Mapping[str, int] = NO_FAILURES
) -> tuple[dict[str, TokenRanges], Obstacle | None]:
    """The ranges of ``task`` that the node does not ``have`` yet, by the member to copy them from,
    and the obstacle to copying the other ranges (None if there is no obstacle). The source with the
    fewest ``failures`` is chosen, so each source is tried again in turn."""
    name = task.member.id
    may_lose = state_of_node(task.member).accepts_loss
    if task.plan is not None:
        may_lose = accepts_loss(view, task.plan)
    chosen: dict[str, list[tuple[int, int]]] = {}
    lacking = []
    for each in task.ranges:
        if not each.replicas or have.covers(each.start, each.end):
            continue  # a ring without any owner has nothing to copy (ST6)
        sources = [row.id for row in view.sources(each.replicas) if row.lease]
        if name in sources:
            continue
        if sources:
            givers = [min(sources, key=lambda source: failures.get(source, 0))]
        elif may_lose:  # save what is left
            givers = [other for other in each.replicas if view.members[other].lease]
        else:
            givers = []
            lacking.append(each.replicas)
        for giver in givers:
            if giver != name:
                chosen.setdefault(giver, []).append((each.start, each.end))
    return {giver: TokenRanges(pairs) for giver, pairs in chosen.items()}, no_source(view, lacking)


def no_source(view: NodeRing, owners: Iterable[Collection[str]]) -> Obstacle | None:
    """What keeps a node from copying ranges with these ``owners``; None if each range has a source,
    a running owner with all acknowledged writes. Without a source, copying waits unless an operator
    accepts the loss (ST6)."""
    awaited: set[str] = set()
    is_lost = False
    for each in owners:
        sources = view.sources(each)
        if each and not any(row.lease for row in sources):
            awaited.update(row.id for row in sources)
            is_lost = is_lost or not sources
    if is_lost:
        why = (
            "All nodes that had the newest writes of some ranges have lost their data, or the "
            "cluster was restored from a backup"
        )
        return Obstacle(tuple(sorted(awaited)), why)
    if not awaited:
        return None
    names = tuple(sorted(awaited))
    return Obstacle(names, f"Some ranges have no source. Their newest writes are at {named(names)}")


def new_epoch(member: Member) -> Txn:
    """The transaction with which the live node ``member`` records that it begins to copy (a new
    epoch). Writers then send their unfinished writes to the node again."""
    return Txn(
        (MemberCompare(member.id, lease=member.lease),), (NodeUpdate(member.id, "new_epoch"),)
    )


def report_of(task: CopyTask) -> Txn:
    """The transaction with which a node reports having copied the ranges of ``task``. The
    transaction holds only if the node has not changed its status or begun a new copy since. A
    report for a plan is deleted when the node's lease ends."""
    member, plan = task.member, task.plan
    node = state_of_node(member)
    same: Compare = NodesCompare((member.id,), max(node.epoch, node.since_slot))
    if plan is None:
        return Txn((same,), (NodeUpdate(member.id, "current"),))
    return Txn(
        (same, ConfigCompare(plan.key, slot=plan.slot)),
        (KeyPut(fetched_key(plan, member.id), "", member.lease),),
    )


def deletable(view: NodeRing, name: str, since_slot: int) -> TokenRanges | None:
    """The ranges that the node ``name`` may delete; None if the node must wait. The node has owned
    the same ranges since ``since_slot``. Another node that began to catch up before that slot may
    be copying other ranges from this node."""
    if view.started is not None or not view.is_current(name):
        return None
    if why_not_deleting(view):
        return None
    if view.returning and state_of_node(view.returning[0]).since_slot <= since_slot:
        return None
    return TokenRanges((each.start, each.end) for each in view.layout.ranges_of(name)).rest()
