"""Derives the status of a data store's node from its member row, and builds the new row when that
status changes."""

from __future__ import annotations

from typing import Literal, TypeAlias

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import Change, Member, NodeState, with_node
from trex_paxos.core.metadata.rings.places import place_of

NodeStatus: TypeAlias = Literal["joining", "current", "down", "returning"]
"""The status of a node of a data store. A current node has every acknowledged write of its
ranges."""


def status_of(member: Member) -> NodeStatus:
    """The status of a member. A returning node keeps the state ``down``, so that a program that
    knows only states never reads from that node."""
    if member.state == "up":
        return "current"
    if member.state != "down":
        return "joining"
    return "returning" if member.node and member.lease else "down"


def state_of_node(member: Member) -> NodeState:
    """The node's part of the row ``member``, such as when its status began and whether it has its
    data. ``member`` must be a node of a data store."""
    assert member.node is not None, f"{member.id} is no node"
    return member.node


def changes_node(change: Change) -> bool:
    """True if ``change`` adds or removes a node, or changes more than a node's address and
    attributes."""
    old, new = (row.node if isinstance(row, Member) else None for row in (change.old, change.new))
    return old != new or (old is not None and place_of(change.old) != place_of(change.new))


def in_status(member: Member, slot: int, state: str, lease: int, node: NodeState) -> Member:
    """The node ``member`` in a status that begins in ``slot``. An operator's consent to a loss of
    data applies to one status only, and is cleared."""
    node = replace(node, since_slot=slot, since_ms=0, accepts_loss=False)
    return with_node(replace(member, state=state, lease=lease, updated_slot=slot), node)


def gone_down(member: Member, slot: int) -> Member | None:
    """``member`` after its lease has ended in ``slot``; None if the member leaves, as an ordinary
    member or a joining node does. A node that owns ranges keeps them (ST1)."""
    node = member.node
    if node is None or member.state == "joining":
        return None
    if member.state == "up":  # a return that is cut short does not count (ST5)
        node = replace(node, current_until=slot)
    return in_status(member, slot, "down", 0, node)


def why_taken(found: Member) -> str:
    """Why no other process can be the member ``found`` now."""
    name = f"member {found.id!r}" + (f" at {found.address}" if found.address else "")
    if found.lease:
        return (
            f"{name} is on lease {found.lease} of another process. The id is free when that "
            "process has stopped and its lease has ended. Give each process an id of its own"
        )
    return f"{name} exists without a lease. Remove it (`trex members leave`), or use another id"
