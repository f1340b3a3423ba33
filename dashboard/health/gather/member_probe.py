"""Reading the members for ``trex doctor``, as far as the certificate allows."""

from __future__ import annotations

from typing import Final

import anyio

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.dashboard.health.evidence.evidence import MembersRead, holding_lease
from trex_paxos.voters.client import Client

MARKING_S: Final = 1.0
"""The time that the leader gets to mark a member whose lease has just ended."""


async def read_members(client: Client) -> MembersRead:
    """The ordinary members, and which of them are up without a living lease."""
    members = await _ordinary(client)
    unheld = await _unheld(client, members)
    if not unheld:
        return MembersRead(members)
    await anyio.sleep(MARKING_S)
    members = await _ordinary(client)
    return MembersRead(members, tuple(each.id for each in members if unheld.get(each.id) == each))


async def _ordinary(client: Client) -> tuple[Member, ...]:
    return tuple(each for each in await client.members() if each.node is None)


def _is_moved(member: Member) -> bool:
    """True if a transaction has put a kept member on a lease, or a checked member on none."""
    marks = marks_of(member)
    return marks is not None and bool(marks.grace_ms) == bool(member.lease)


async def _unheld(client: Client, members: tuple[Member, ...]) -> dict[str, Member]:
    kept = [each for each in members if each.state == "up" and holding_lease(each) is not None]
    living = {lease.id for lease in await client.leases()} if kept else set()
    unheld = {each.id: each for each in members if each.state == "up" and _is_moved(each)}
    for member in kept:
        lease = holding_lease(member)
        # A certificate with read prefixes does not get such leases in the list.
        if not lease or (lease not in living and await client.lease_info(lease) is None):
            unheld[member.id] = member
    return unheld
