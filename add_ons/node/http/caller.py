"""What all requests of a node share: the view of the ring, the node's process, and the commands
sent to the voters.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeAlias

import anyio
import msgspec
from starlette.types import Scope

from trex_paxos.core.metadata.commands import Command, Txn
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.listeners.http.parameters import Level, OfRing
from trex_paxos.listeners.http.resources import ring_needs
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.writes.orders import Order
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.node.core.actions import Sent
from trex_paxos.node.core.labels import UnknownDataError, labelled_disk
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.errors import Failure, RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess

_NOT_HELD: Final = 412
"""The status of the receipt for a transaction whose comparisons have failed."""

Aside: TypeAlias = Callable[..., Awaitable[Any]]
"""Calls a function with the given arguments in a thread, so that the service still renews
leases.
"""


def now_ms() -> int:
    """The wall-clock time in milliseconds, for the state machines of a node."""
    return time.time_ns() // 1_000_000


class NodeCaller:
    """One HTTP request (the ASGI ``scope``), made for the node ``name`` of a data store. Each wait
    for the voters may take ``step_s`` seconds. The methods raise :class:`RefusedError`."""

    def __init__(
        self, sender: WriteSender, aside: Aside, scope: Scope, name: str, step_s: float
    ) -> None:
        self.sender: Final = sender
        self.aside: Final = aside
        self.name: Final = name
        self.listener: Final = sender.watch.listener
        self._grant = grant_in(scope)
        self._access = ReadAccess(scope)
        self._step_s = step_s

    def view(self) -> NodeRing:
        """The current view of the node's ring. Raises :class:`RefusedError` unless the HTTP caller
        may read the whole ring."""
        ring = ring_name_of(self.listener.state.rings, self.name)
        prefix, _ = ring_needs(self.listener, OfRing(ring=ring))
        self._access.need(prefix, f"the whole ring of {self.name!r}")
        return replica_of(self.listener).nodes.node_ring(ring)

    def new_process(self) -> NodeProcess:
        """A new ``NodeProcess`` (the state of the process that runs this node), without a lease
        yet."""
        return NodeProcess(self.name, replica_of(self.listener).cluster_id, secrets.token_hex(8))

    def process(self, view: NodeRing, lease: int, label: str = "") -> NodeProcess:
        """Rebuild the state of the process that runs this node on ``lease`` in ``view``. ``label``
        is the text that the node keeps with its data. The log has only the id of the node's disk,
        so the process expects ``label`` if that label names this disk."""
        me = self.new_process()
        me.lease = lease
        me.label = label if self.is_its_label(view, label) else view.disk_of(self.name)
        return me

    def is_its_label(self, view: NodeRing, label: str) -> bool:
        """True if ``label`` (the text that a node keeps with its data) names the disk on which this
        node last ran."""
        cluster = replica_of(self.listener).cluster_id
        with suppress(UnknownDataError):
            disk = labelled_disk(view, cluster, self.name, label) if label else None
            return disk == view.disk_of(self.name)
        return False

    def is_held(self, view: NodeRing, lease: int) -> bool:
        """True if, in ``view``, this node is attached to ``lease`` and is run by a program over
        HTTP."""
        row = view.members.get(self.name)
        if row is None or row.node is None:
            return False
        return not row.node.listens and row.lease == lease

    async def ask_voters(self) -> None:
        """Wait until the listener has all that the voters have committed. Raises
        :class:`RefusedError` (503) if that takes too long."""
        await self._reach(Level(read="linearizable"))

    async def send(self, command: Command) -> Sent:
        """Send ``command`` with the caller's rights, and wait until the listener has the command's
        slot. Returns that slot, and whether the command's conditions held. Any other failure raises
        :class:`RefusedError`."""
        order = Order(command, unmet="The ring has changed" if isinstance(command, Txn) else "")
        receipt = await self.sender.send(order, self._grant, self._step_s, has_key=False)
        if receipt.status not in (200, _NOT_HELD):
            failure = msgspec.json.decode(receipt.body, type=Failure)
            raise RefusedError(receipt.status, failure.error, failure.message)
        await self._reach(Level(at_least=receipt.slot))
        return Sent(receipt.slot, held=receipt.status == 200)

    async def _reach(self, level: Level) -> None:
        await self.sender.watch.reach(level, anyio.current_time() + self._step_s)
