"""The members that a wait for an applied slot includes, and whose reports count for each."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.wire.messages import LeaseHolder


class Awaited(NamedTuple):
    """The fields of an ``AppliedWait``: ``holders[i]`` belongs to ``names[i]``."""

    names: tuple[str, ...]
    holders: tuple[LeaseHolder, ...]


def is_awaited(member: Member) -> bool:
    """Whether others wait until ``member`` has applied a slot."""
    if member.node is None:
        return member.state != "down"
    # A node that is down and on a lease is returning. It already reads and writes for its program.
    return member.lease != 0 and member.node.listens


def awaited(members: Iterable[Member]) -> Awaited:
    """What to ask a voter in order to wait for ``members``. It leaves out those that nobody waits
    for."""
    live = [member for member in members if is_awaited(member)]
    return Awaited(
        tuple(member.id for member in live),
        tuple(LeaseHolder(member.lease, is_required=member.node is not None) for member in live),
    )
