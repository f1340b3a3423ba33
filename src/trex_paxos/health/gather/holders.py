"""Finds members that are still registered although the process that registered them is gone.

A member with a grace period (a *kept* member) stays registered after its lease has expired or been
released. The member's ``trex.*`` attributes (its *marks*) may still name the old lease, even after
a clean stop, so they do not show whether the process is alive. This module therefore asks the
cluster whether that lease still exists.
"""

from __future__ import annotations

from collections.abc import Iterable

from trex_paxos.client import Client
from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import marks_of


async def without_process(client: Client, members: Iterable[Member]) -> set[str]:
    """The ids of the kept ``members`` that no living lease holds."""
    leases = {
        each.id: marks.lease for each in members if (marks := marks_of(each)) and marks.grace_ms
    }
    if not leases:
        return set()
    living = {lease.id for lease in await client.leases()}
    if grant_held_by(client.driver).read_prefixes:  # the list then lacks such leases
        for lease in set(leases.values()) - living:
            if lease and await client.lease_info(lease):
                living.add(lease)
    return {name for name, lease in leases.items() if lease not in living}
