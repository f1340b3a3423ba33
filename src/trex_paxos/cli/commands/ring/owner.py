"""``trex ring owner``: the members that hold a key, and which of them are up to date."""

from __future__ import annotations

from typing import Final

import typer
lazy import msgspec

from trex_paxos.cli.commands.members import RingName, no_members
from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    Call,
    Key,
    Local,
    Rows,
    end,
    on_cluster,
)
lazy from trex_paxos.client import Client
lazy from trex_paxos.core.metadata.commands import Member
lazy from trex_paxos.core.metadata.owners import as_owner
lazy from trex_paxos.core.metadata.rings.places import place_of

app = typer.Typer()

ATTEMPTS: Final = 5
"""The maximum number of reads of a key's owners. A read is repeated if an owner leaves the ring
meanwhile.
"""


@app.command("owner")
@on_cluster(only_reads=True)
async def ring_owner(
    client: Client, call: Call, key: Key, name: RingName = None, local: Local = False
) -> Rows:
    """Show the owners of KEY, which are the members that hold it, and their addresses.

    The `owner` column shows the first owner, and `replicas` shows all owners.

    A member that is down or returning keeps its ranges, so it is listed too, and named under "not
    up", or in a store "not current". Send no requests to such a member. In JSON, owners has each
    member's id, address, zone, status and is_current.
    """
    token, members = await _read_owners(client, key, name or "", linearizable=not local)
    owners = [as_owner(each) for each in members]
    if not owners:
        end(REFUSED, await no_members(client, name))
    row: dict[str, object] = {
        "key": key,
        "token": token,
        "owner": owners[0].id,
        "replicas": [each.id for each in owners],
    }
    if call.as_json:
        row["owners"] = msgspec.to_builtins(owners)
    else:  # more columns and not more lines, because scripts may read the last line
        row["addresses"] = [each.address or "-" for each in owners]
        row["not_current" if members[0].node else "not_up"] = [
            f"{each.id} ({each.status})" for each in owners if not each.is_current
        ]
    return [row]


async def _read_owners(
    client: Client, key: str, ring: str, *, linearizable: bool
) -> tuple[int, list[Member]]:
    """The ring token of ``key``, and the key's owners. A voter's answer has only the owners' ids,
    so each member takes a further read. Starts again if an owner has left meanwhile, and exits
    after ATTEMPTS tries.
    """
    for _ in range(ATTEMPTS):
        placed = await client.owner(key, ring=ring, linearizable=linearizable)
        members = [await client.member(each, linearizable=linearizable) for each in placed.replicas]
        owners = [each for each in members if each and place_of(each)]
        if len(owners) == len(members):
            break
    else:
        end(NO_QUORUM, f"The key's owners changed during each of {ATTEMPTS} reads. Try again")
    return placed.token, owners
