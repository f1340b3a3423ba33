"""Chooses which members to wait for, when a caller wants to know that members have applied a slot.

A voter learns how far a member has got from the reports of the listener that has the member's name.
But several processes may run a listener with that name. The caller's request therefore includes
each member's lease, and the voter prefers the reports of the process that holds that lease. If the
member is a node of a data store, no other reports count.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.wire.messages import LeaseHolder


class Awaited(NamedTuple):
    """The members that a voter is asked to wait for, until they have applied a slot (the fields of
    an ``AppliedWait``). ``holders[i]`` names the lease of the member ``names[i]``."""

    names: tuple[str, ...]
    holders: tuple[LeaseHolder, ...]


def is_awaited(member: Member) -> bool:
    """True if a wait for an applied slot includes ``member``."""
    if member.node is None:
        return member.state != "down"
    # A node that is down and on a lease is returning, and already reads and writes for its program.
    return member.lease != 0 and member.node.listens


def awaited(members: Iterable[Member]) -> Awaited:
    """The fields of a request to a voter to wait for ``members``. Members for which
    :func:`is_awaited` is false are left out."""
    live = [member for member in members if is_awaited(member)]
    return Awaited(
        tuple(member.id for member in live),
        tuple(LeaseHolder(member.lease, is_required=member.node is not None) for member in live),
    )
