"""Nodes that are only rows at the voters, on long leases. So a ring of any size costs no CPU
time while nothing changes. One client sends what the voters would get from these nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from benchmarks.nodes.fleet import RING, SOON_S, zone_of
from trex_paxos.core.metadata.commands import ConfigPut, NodeHold, NodeUpdate, Operation, Txn
from trex_paxos.core.metadata.nodes import copying, steps
from trex_paxos.core.metadata.nodes.view import NodeRing, holder_key, holder_text
from trex_paxos.core.metadata.rings.places import places_unchanged
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.voters import Client

LONG_TTL_MS = 3_600_000
BATCH = 250
"""So many nodes are added by one transaction."""


class Rows:
    """The nodes without a process, in the ring that ``listener`` follows."""

    def __init__(self, client: Client, listener: Listener) -> None:
        self._client = client
        self._listener = listener

    async def view(self) -> NodeRing:
        """The ring with all that the client has written."""
        await self._listener.wait_applied(self._client.slot, SOON_S)
        return replica_of(self._listener).nodes.node_ring(RING)

    async def add(self, names: Sequence[str]) -> None:
        """Put ``names`` into the ring as current nodes."""
        for first in range(0, len(names), BATCH):
            holds = await asyncio.gather(*map(self._hold, names[first : first + BATCH]))
            await self._client.txn(then=[each for hold in holds for each in hold])
        view = await self.view()
        same = places_unchanged(view.own_members, view.specs, RING)
        await self._client.txn(compare=same, then=[NodeUpdate(name, "current") for name in names])

    async def revive(self, name: str, ttl_ms: int) -> None:
        """Make the node ``name`` current on a new lease, which nobody renews."""
        down = [NodeUpdate(name, "down")] if (await self.view()).members[name].lease else []
        hold = await self._hold(name, ttl_ms)
        await self._client.txn(then=[*down, *hold, NodeUpdate(name, "current")])

    async def _hold(self, name: str, ttl_ms: int = LONG_TTL_MS) -> list[Operation]:
        lease = (await self._client.grant(ttl_ms)).slot
        # Without a listener, no plan waits for the slot of this node.
        hold = NodeHold(name, lease, has_data=True, listens=False, zone=zone_of([name]), disk=name)
        return [hold, ConfigPut(holder_key(name), holder_text(lease, name))]

    async def fetch(self) -> None:
        """Report for all that gain ranges by the started plan. They begin at once, and end one
        after the other, as copies do."""
        view = await self.view()
        assert view.started is not None
        rows = [view.members[name] for name in steps.fetching(view, view.started)]
        await asyncio.gather(*(self._send(copying.new_epoch(row)) for row in rows))
        view = await self.view()
        tasks = [copying.task_of(view, row.id) for row in rows]
        for task in tasks:
            assert task is not None
            await self._send(copying.report_of(task))

    async def _send(self, txn: Txn) -> None:
        done = await self._client.txn(compare=txn.compare, then=txn.then)
        assert done.held, txn
