"""Describes the members that own a key, in the form that a request router needs."""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of


class Owner(msgspec.Struct, frozen=True):
    """A member that holds a copy of a key. Send requests to it only if ``is_current`` is true.

    ``status`` is "current", "down" or "returning". A returning node of a data store is running, but
    is still copying the writes that it missed. A member that is not a node of a data store is
    current while its state is "up".
    """

    id: str
    address: str | None
    zone: str | None
    status: NodeStatus
    is_current: bool


def as_owner(member: Member) -> Owner:
    """The description of ``member``, which owns ranges."""
    status = status_of(member)
    return Owner(member.id, member.address, member.zone, status, status == "current")
