"""Whether members of a ring may be stopped now: ``trex ring may-stop``."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.view import named
from trex_paxos.core.metadata.plans import probe_key
from trex_paxos.voters import do
from trex_paxos.voters.client.plan_steps import look
from trex_paxos.voters.client.wait_applied import wait_applied
from trex_paxos.voters.driver.errors import Behind, Rejected

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client

RUNNING_S: Final = 5.0
"""How long a node may take to show that it is running."""


async def why_not_stop(client: Client, names: Collection[str], deadline_s: float | None) -> str:
    """See :meth:`Plans.why_not_stop`."""
    first = min(names)
    view = await look(client, first, deadline_s)
    if unknown := sorted(set(names) - view.members.keys()):
        why = f"The ring of {first} has no member {named(unknown)}. `trex members` lists them"
        raise Rejected("not_found", why)
    if why := health.why_not_stop(view.nodes, names):
        return why
    # A node that has just died still counts as current, until its lease ends.
    silent: tuple[str, ...] = ()
    others = view.nodes.relied_on(names)
    if view.has_nodes:
        slot = (await client.put(probe_key(first), "", deadline_s=deadline_s)).slot
        await client.txn(then=[do.delete_all(probe_key(first))], deadline_s=deadline_s)
        try:
            await wait_applied(client, slot, deadline_s=RUNNING_S, ring=view.name, only=others)
        except Behind as error:
            silent = error.members
    nodes = (await look(client, first, deadline_s, view)).nodes
    unasked = nodes.relied_on(names) - others
    return health.why_not_stop(nodes, names, {*silent, *unasked})
