"""Reading rings for ``trex ring`` and ``trex doctor``, as far as the certificate allows."""

from __future__ import annotations

from trex_paxos.core.metadata.nodes.health import reported_in
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, failure_key
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.dashboard.health.ring_report import RingReport
from trex_paxos.voters.client import Client
from trex_paxos.voters.client.plan_steps import look_at_ring, read_ring, specs_of
from trex_paxos.voters.driver.driver import grant_held_by
from trex_paxos.voters.driver.errors import Rejected, Unauthorized


async def read_report(client: Client, name: str) -> RingReport:
    """Read the ring ``name``, without its plans if they are damaged or may not be read. Raises
    Rejected if there is no such ring, and Unauthorized if its members may not be read."""
    try:
        whole = await look_at_ring(client, name)
    except (Rejected, Unauthorized) as error:
        unread, is_damaged = str(error), not isinstance(error, Unauthorized)
    else:
        return RingReport(whole.nodes, whole)
    ring, members = await read_ring(client, name)
    infos = await client.rings.list()
    by_id = {member.id: member for member in members}
    layout, ids = RingLayout(ring), Ordered.of(by_id)
    view = NodeRing(name, specs_of(infos), infos.slot, layout, by_id, ids, {}, ())
    return RingReport(view, None, unread, is_damaged)


async def active_rings(client: Client) -> list[str]:
    """The names of the rings that have nodes, plans or failing members. Reading the others would
    take long, and show nothing. A limited certificate cannot tell, and gets all that it may
    read."""
    infos = await client.rings.list()
    if grant_held_by(client.driver).read_prefixes:
        return [info.name for info in infos]
    ids = [entry.key.removeprefix(PLAN_PREFIX) for entry in await client.list(PLAN_PREFIX)]
    notes = {entry.key for entry in await client.list(FETCHED_PREFIX)}
    ids += (
        each.id for each in await client.members() if each.node or failure_key(each.id) in notes
    )
    ids += reported_in(notes)
    specs = specs_of(infos)
    return sorted({ring_name_of(specs, each) for each in ids})
