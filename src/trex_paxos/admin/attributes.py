"""Changes some of a member's attributes and keeps the others, for ``trex members update``."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from typing import Any

from trex_paxos.client import Client, do, when
from trex_paxos.client.marked import keeping_marks
from trex_paxos.core.metadata.commands import Done
from trex_paxos.core.metadata.members.marks import own_attributes
from trex_paxos.core.request_errors import Rejected


async def unnamed_attributes(client: Client, member: str, named: Collection[str]) -> list[str]:
    """The attributes of ``member`` that are not ``named``, apart from those that TRex maintains."""
    found = await client.member(member)
    return sorted(own_attributes(found.attributes).keys() - named) if found else []


async def update_merging(
    client: Client, member: str, attributes: Mapping[str, str], fields: Mapping[str, Any]
) -> Done:
    """As :meth:`Client.update` with ``fields``, but add ``attributes`` to those that ``member`` has
    when the update is applied."""
    ends_s = time.monotonic() + client.driver.deadline_s
    while True:  # until the deadline, at which the transaction raises
        found = await client.member(member)
        merged = {**(found.attributes if found else {}), **attributes}
        update = do.update(member, attributes=merged, **fields)
        try:
            done = await client.txn(
                compare=[when.member(member, slot=found.updated_slot if found else 0)],
                then=[(keeping_marks(found, update) if found else None) or update],
                deadline_s=ends_s - time.monotonic(),
            )
        except Rejected as error:  # the user has asked for no transaction
            raise Rejected(error.reason, error.detail.removeprefix("then[0]: ")) from None
        if done.held:
            return done
