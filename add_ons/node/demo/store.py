"""The demo's data store: a ring of node processes, of which one is killed and started again."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import anyio
import anyio.to_thread

from trex_paxos.client import Client
from trex_paxos.client.plans.view import read_ring
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.rings.ring import Range
from trex_paxos.dashboard.local import Child, LocalCluster

RING: Final = "store"
"""The name of the nodes' ring. Nodes cannot share a ring with members that leave."""
PREFIX: Final = "node-"
NODES: Final = {f"{PREFIX}1": "a", f"{PREFIX}2": "b", f"{PREFIX}3": "c"}
"""The zone of each node."""
VICTIM: Final = f"{PREFIX}1"
TOKENS_EACH: Final = 16
"""Ring tokens per node: few enough for the dashboard to draw each range."""
CREDENTIALS: Final = "nodes"
"""Name of the credentials of all nodes."""
LOOK_S: Final = 0.1
"""Seconds between two reads of the ring."""


class DemoStore:
    """The node processes of the demo's data store in ``cluster``. Each wait raises ``TimeoutError``
    after ``deadline_s``, and ``ChildProcessError`` if a node that should be running has ended.
    """

    def __init__(self, cluster: LocalCluster, lease_ms: int, deadline_s: float) -> None:
        self._cluster = cluster
        self._lease_ms = lease_ms
        self._deadline_s = deadline_s
        self._running: dict[str, Child] = {}
        self._owners: set[tuple[Range, ...]] = set()
        """The different placements that were seen since all nodes joined."""

    @property
    def has_same_owners(self) -> bool:
        """True if every range had the same owners at each read since all nodes joined."""
        return len(self._owners) == 1

    async def start(self, client: Client) -> None:
        """Create the ring, start the nodes, and wait until all nodes are up to date."""
        cluster = self._cluster
        await client.rings.create(RING, prefix=PREFIX, tokens_per_weight=TOKENS_EACH)
        grant = Grant(CREDENTIALS, "writer", follows=True)
        cluster.authority.issue(grant, cluster.credentials(CREDENTIALS))
        for name in NODES:
            self._start(name, copy_s=0.0)
        self._owners = {await self._wait(client, NODES, "current")}

    def kill(self) -> None:
        """Kill the first node (VICTIM) with SIGKILL."""
        self._running.pop(VICTIM).kill()

    async def stop(self) -> None:
        """Stop the first node (VICTIM) as an operator does, with SIGTERM."""
        await anyio.to_thread.run_sync(self._running.pop(VICTIM).terminate)

    async def wait_down(self, client: Client) -> None:
        """Wait until the ring shows the first node (VICTIM) as down."""
        await self._wait(client, [VICTIM], "down")

    async def bring_back(self, client: Client, copy_s: float) -> None:
        """Start the first node (VICTIM) again, and wait until all nodes are up to date. That node's
        copying takes ``copy_s`` seconds in total.
        """
        self._start(VICTIM, copy_s / (len(NODES) - 1))  # copies from each other node in turn
        await self._wait(client, NODES, "current")

    def _start(self, name: str, copy_s: float) -> None:
        self._running[name] = self._cluster.start(
            name,
            "trex_paxos.node.demo.node",
            *("--name", name, "--zone", NODES[name]),
            *("--credentials", self._cluster.credentials(CREDENTIALS)),
            *("--lease-ms", str(self._lease_ms), "--copy-s", str(copy_s)),
        )

    async def _wait(
        self, client: Client, names: Collection[str], status: NodeStatus
    ) -> tuple[Range, ...]:
        """Wait until the nodes ``names`` have ``status``. Returns the ring's ranges then. Raises
        ``TimeoutError`` at the deadline, and ``ChildProcessError`` if a node's process ends."""
        late = set(names)
        with anyio.move_on_after(self._deadline_s):
            while True:
                ring, members = await read_ring(client, RING)
                ranges = tuple(ring.ranges())
                self._owners.add(ranges)
                late = set(names) - {each.id for each in members if status_of(each) == status}
                if not late:
                    return ranges
                for child in self._running.values():
                    if not child.running:
                        raise ChildProcessError(f"{child.name} has ended:\n{child.output}")
                await anyio.sleep(LOOK_S)
        raise TimeoutError(f"not {status} after {self._deadline_s:g} s: {', '.join(sorted(late))}")
