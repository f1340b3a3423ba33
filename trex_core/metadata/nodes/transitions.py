"""Defines how commands change the member rows of a data store's nodes, and which commands the state
machine rejects, for example because they would lose data.

The rejection messages are part of feature levels 7 and 8, and must not change.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import (
    RENAMED_TOKENS_MAX,
    Change,
    Command,
    Member,
    MemberUpdate,
    NodeEvent,
    NodeHold,
    NodeState,
    PlacesCompare,
    Reason,
    Rejection,
    SettingsApply,
    Txn,
    with_node,
)
from trex_paxos.core.metadata.nodes.settings import min_current_of
from trex_paxos.core.metadata.nodes.status import gone_down, in_status, status_of
from trex_paxos.core.metadata.rings.places import place_of
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX, member_tokens
from trex_paxos.core.metadata.rings.specs import (
    ids_in,
    members_of,
    parts_of,
    ring_name_of,
    settings_in,
)
from trex_paxos.core.metadata.state import MetadataState, tokens_of

NODES_MAX: Final = 4096
"""Maximum number of nodes in all rings together, down or not; a part of level 8. The voters have
connections for that many."""


def nodes_of(state: MetadataState, ring: str) -> Iterator[Member]:
    """The nodes of a ring, by id."""
    return map(state.members.__getitem__, ids_in(state.nodes, state.rings, ring))


def has_nodes(state: MetadataState, ring: str) -> bool:
    """True if the ring has nodes of a data store."""
    return next(nodes_of(state, ring), None) is not None


# --- commands ----------------------------------------------------------------------------------


def joined(state: MetadataState, member: Member, hold: NodeHold) -> Member:
    """The new ``member`` as a node of a data store, with the disk that the command ``hold`` names.
    Raises :class:`Rejection` if ordinary members own the ring's ranges, or, from feature level 8
    on, if the cluster has no room for the node or its tokens."""
    ring = ring_name_of(state.rings, member.id)
    if not has_nodes(state, ring) and any(map(place_of, members_of(state, ring))):
        raise Rejection(
            Reason.INVALID,
            "this ring has members that are not nodes of a store, and would not copy for its "
            "plans; give the nodes a ring of their own (trex ring create)",
        )
    if state.level >= STAMPS_LEVEL:
        _check_capacity(state, member, ring)
    node = NodeState(state.slot, state.slot, listens=hold.listens, disk=_new_disk(hold))
    return with_node(member, node)


def _check_capacity(state: MetadataState, member: Member, ring: str) -> None:
    """Reject the new node ``member`` if the cluster has no capacity left."""
    if len(state.nodes) >= NODES_MAX:
        raise Rejection(
            Reason.QUOTA,
            f"the cluster has {NODES_MAX} nodes, which is its limit, and those that are down count "
            "too; remove one first (trex ring leave), or use another cluster",
        )
    needed = member.weight * settings_in(state, ring).tokens_per_weight
    left = max(0, limits.TOKENS_MAX - tokens_of(state))
    if needed > left and member.weight <= limits.WEIGHT_MAX:  # else the weight is at fault
        raise Rejection(
            Reason.QUOTA,
            f"this node needs {needed} ring tokens, and {left} of the cluster's "
            f"{limits.TOKENS_MAX} are left; give it less weight, or lower the ring's "
            "tokens_per_weight (trex ring set)",
        )


def returned(old: Member, hold: NodeHold, slot: int) -> Member:
    """The node ``old``, which was down, as it comes back on the lease of ``hold``. The node is now
    returning: it has to copy the writes that it has missed, in an epoch that begins at ``slot``
    (ST4). Raises :class:`Rejection` if ``old`` is no node or is still on a lease, or if the new
    lease is not newer than the node's last epoch."""
    node = old.node
    if node is None or old.lease:
        why = "the node is on another lease" if node else "a member with this id is not a node"
        raise Rejection(Reason.EXISTS, why, old.updated_slot)
    if hold.lease <= node.epoch:  # so one lease never stands for two lives of a node
        raise Rejection(Reason.INVALID, "lease: must be newer than the node's last; grant one")
    has_data = node.has_data and hold.has_data  # what a return has begun to copy is not all
    is_same_disk = hold.disk == node.disk or (hold.has_data and not hold.disk)
    if not is_same_disk:  # the other disk has got writes that this one lacks (ST5)
        has_data = False
        node = replace(node, disk=_new_disk(hold))
    node = replace(node, epoch=slot, has_data=has_data, listens=hold.listens)
    return in_status(old, slot, "down", hold.lease, node)


def _new_disk(hold: NodeHold) -> str:
    """The id of the disk of ``hold``. A disk that the program does not name is named after the
    first lease."""
    return hold.disk or f"lease-{hold.lease}"


def renamed(state: MetadataState, old: Member, new: Member) -> Member:
    """The joining node ``new`` with the zone, weight and tokens of ``old``, whose disk it has. The
    effect is as if ``old`` had come back, so others may copy exactly the same ranges from that disk
    as before (ST5). Raises :class:`Rejection` unless ``old`` is down, ``new`` is joining, and
    both have the same disk and ring; also if ``old`` has too many tokens."""
    was, node, ring = old.node, new.node, ring_name_of(state.rings, new.id)
    if was is None or node is None or (status_of(old), status_of(new)) != ("down", "joining"):
        raise Rejection(Reason.INVALID, "only a joining node can get the place of one that is down")
    if was.disk != node.disk or ring_name_of(state.rings, old.id) != ring:
        raise Rejection(Reason.INVALID, "the nodes have different disks, or are of different rings")
    tokens = tuple(sorted(member_tokens(old, settings_in(state, ring).tokens_per_weight)))
    if len(tokens) > RENAMED_TOKENS_MAX:
        raise Rejection(Reason.QUOTA, f"tokens: over {RENAMED_TOKENS_MAX}")
    placed = replace(new, zone=old.zone, weight=old.weight, tokens=tokens)
    node = replace(node, epoch=state.slot, current_until=was.current_until, has_data=was.has_data)
    return in_status(placed, state.slot, "down", new.lease, node)


def after_event(old: Member, event: NodeEvent, slot: int) -> Member | None:
    """The node ``old`` after ``event``; None if the node leaves. Raises :class:`Rejection` if
    ``old`` is no node, or has no lease and the event is not "no_source"."""
    node = old.node
    if node is None:
        raise Rejection(Reason.INVALID, "this member is not a node of a store")
    if event != "no_source" and not old.lease:
        raise Rejection(Reason.INVALID, "the node is down")
    match event:
        case "down":
            return gone_down(old, slot)
        case "current":
            return in_status(old, slot, "up", old.lease, replace(node, has_data=True))
        case "new_epoch":
            node = replace(node, epoch=slot)
        case "no_source":
            node = replace(node, has_data=False)
        case "accept_loss":  # pragma: no branch - there is no other
            node = replace(node, accepts_loss=True)
    return with_node(replace(old, updated_slot=slot), node)


def timed(
    state: MetadataState, changes: tuple[Change, ...], time_ms: int
) -> tuple[MetadataState, tuple[Change, ...]]:
    """The state and the changes of a slot, with ``time_ms`` recorded in each node whose status has
    changed."""
    members, stamped = state.members, []
    for change in changes:
        row = change.new
        if isinstance(row, Member) and row.node and row.node.since_slot == state.slot:
            row = with_node(row, replace(row.node, since_ms=time_ms))
            members = members.set(row.id, row)
            stamped.append(replace(change, new=row))
        else:
            stamped.append(change)
    return replace(state, members=members), tuple(stamped)


# --- what would lose data ----------------------------------------------------------------------


def check_update(old: Member, update: MemberUpdate) -> None:
    """Reject an update that would set a node's status by hand."""
    if old.node and (
        update.state not in (None, old.state) or update.lease not in (None, old.lease)
    ):
        raise Rejection(
            Reason.INVALID,
            "the state and the lease of a node of a store show whether it has its data, so they "
            "cannot be set; stop or start its program",
        )


def check_revocable(state: MetadataState, lease: int) -> None:
    """Reject the revocation of a lease on which a node relies. Nobody would wait for that node any
    more, while the node could still acknowledge writes by its own clock (ST2)."""
    for name in state.held.get(lease, ()):
        node = state.members[name].node
        if node and node.listens:
            raise Rejection(
                Reason.INVALID,
                "a node of a store relies on this lease; stop its program, or let the lease expire",
            )


def check_changes(
    before: MetadataState, after: MetadataState, command: Command, changes: tuple[Change, ...]
) -> None:
    """Reject a command that gives the keys of a data store to other members without a plan (ST1:
    the ring changes only by plans, which copy the data first). The last step of a plan is
    recognised by having a :class:`PlacesCompare`."""
    compares = command.compare if isinstance(command, Txn) else ()
    is_planned = any(isinstance(each, PlacesCompare) for each in compares)
    operations = command.then if isinstance(command, Txn) else ()
    applies = is_planned and any(isinstance(each, SettingsApply) for each in operations)
    for change in changes:
        if change.kind == "member":
            _check_member(after, change, is_planned=is_planned)
        elif change.kind == "config" and change.key.startswith(SETTING_PREFIX):
            parts = parts_of(change.key)
            _check_settings(before, after, parts[0] if parts else "", is_planned=applies)


def _check_member(after: MetadataState, change: Change, *, is_planned: bool) -> None:
    old, new = change.old, change.new
    if any(isinstance(row, Member) and row.node for row in (old, new)):
        if place_of(old) != place_of(new) and not is_planned:
            raise Rejection(
                Reason.INVALID,
                "this would give the keys of a store to members that do not have them; use a plan: "
                "trex ring leave, move or replace",
            )
    elif place_of(new) and has_nodes(after, ring_name_of(after.rings, change.key)):
        raise Rejection(
            Reason.INVALID,
            "this ring has nodes of a store, and only such nodes may own its ranges; start a node, "
            "or use another ring (trex ring create)",
        )


def check_leave(old: Member) -> None:
    """Reject the removal of a joining node, which may be writing with an old view (ST2)."""
    if old.node and status_of(old) == "joining":
        raise Rejection(Reason.INVALID, "a joining node leaves when you stop its program")


def _check_settings(
    before: MetadataState, after: MetadataState, ring: str, *, is_planned: bool
) -> None:
    if ring and (ring not in before.rings or ring not in after.rings):
        return  # the ring has no members
    owners = [each for each in nodes_of(before, ring) if place_of(each)]
    if not owners:
        return
    if settings_in(before, ring) != settings_in(after, ring) and not is_planned:
        advice = "copy the data to a new ring instead (trex ring create)"
        if before.level >= STAMPS_LEVEL:
            advice = "use a plan: trex ring set" + (f" --ring {ring}" if ring else "")
        raise Rejection(
            Reason.INVALID,
            "this setting would give the keys of a store to members that do not have them; "
            + advice,
        )
    was, now = (
        min_current_of(each.config, ring, settings_in(each, ring)) for each in (before, after)
    )
    if now > was and any(status_of(each) != "current" for each in owners):
        # More owners would count as sources, among them one that has missed writes (ST5).
        raise Rejection(Reason.INVALID, "min_current can rise only while all nodes are current")


def has_changed(member: Member | None, slot_max: int) -> bool:
    """True if ``member`` is not a node, or the node has changed its status or begun a new copy of
    data (a new epoch) after ``slot_max``."""
    if member is None or member.node is None:
        return True
    return max(member.node.epoch, member.node.since_slot) > slot_max
