"""Reads the members for ``trex doctor``, and finds any that are marked as up although they have no
live lease.

It sees only the members that the tool's own certificate is allowed to read.
"""

from __future__ import annotations

from typing import Final

import anyio

from trex_paxos.client import Client
from trex_paxos.client.plans.view import specs_of
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.health.evidence.evidence import MembersRead
from trex_paxos.health.evidence.ring_counts import count_rings
from trex_paxos.health.gather.holders import without_process

MARKING_S: Final = 1.0
"""The time that the leader gets to mark a member whose lease has just ended."""


async def read_members(client: Client) -> MembersRead:
    """The ordinary members, and which of them are up without a living lease."""
    members = await _ordinary(client)
    unheld = await _unheld(client, members)
    if unheld:
        await anyio.sleep(MARKING_S)
        members = await _ordinary(client)
    still_unheld = tuple(each.id for each in members if unheld.get(each.id) == each)
    counts = count_rings(specs_of(await client.rings.list()), members) if members else ()
    return MembersRead(members, still_unheld, counts=counts)


async def _ordinary(client: Client) -> tuple[Member, ...]:
    return tuple(each for each in await client.members() if each.node is None)


def _is_moved(member: Member) -> bool:
    """True if a transaction has put a kept member on a lease, or a checked member on none."""
    marks = marks_of(member)
    return marks is not None and bool(marks.grace_ms) == bool(member.lease)


async def _unheld(client: Client, members: tuple[Member, ...]) -> dict[str, Member]:
    gone = await without_process(client, (each for each in members if each.state == "up"))
    return {
        each.id: each
        for each in members
        if each.state == "up" and (each.id in gone or _is_moved(each))
    }
