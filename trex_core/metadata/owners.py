"""Describes the members that own a key, in the form that a request router needs."""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of


class Owner(msgspec.Struct, frozen=True):
    """A member that holds a key. Send requests only to one that ``is_current``.

    ``status`` is "current", "down" or "returning". A returning node runs, but still copies the
    writes that it has missed. A member that is no node is current while its state is "up"."""

    id: str
    address: str | None
    zone: str | None
    status: NodeStatus
    is_current: bool


def as_owner(member: Member) -> Owner:
    """The description of ``member``, which owns ranges."""
    status = status_of(member)
    return Owner(member.id, member.address, member.zone, status, status == "current")
