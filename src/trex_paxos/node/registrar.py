"""A node's registration: it goes down instead of leaving, and each new lease begins a return."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio
from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    Member,
    MemberJoin,
    NodeHold,
    NodeUpdate,
    Operation,
    Reason,
)
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.node.position import NodePosition
from trex_paxos.node.work import LOG, NodeWork, StoreCalls
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters import when
from trex_paxos.voters.client.api import Client, keeper_of
from trex_paxos.voters.client.leases import HeldLease
from trex_paxos.voters.client.registration import Registrar, RemovedError
from trex_paxos.voters.driver.errors import Rejected, TrexError


class NodeRegistrar(Registrar):
    """Keeps the node of ``hold`` on a lease, and runs its work meanwhile. The lease in ``hold`` is
    not used. ``caught_up`` is as for :class:`NodeWork`."""

    def __init__(
        self,
        client: Client,
        position: NodePosition,
        hold: NodeHold,
        ttl_ms: int,
        deadline_s: float,
        calls: StoreCalls,
        caught_up: Callable[[int], Awaitable[None]],
    ) -> None:
        join, keeper = MemberJoin(hold.id), keeper_of(client)
        super().__init__(client, keeper, join, ttl_ms, deadline_s, None, lambda _: position.wake())
        self._position = position
        self._hold = hold
        self._calls = calls
        self._caught_up = caught_up
        self._has_owned = False
        """Whether the node was seen to own ranges. Then only a plan can have removed it."""

    def _may_take(self, found: Member) -> bool:
        return found.node is not None and (not found.lease or super()._may_take(found))

    def _remember(self, seen: Member) -> None:
        self._has_owned = self._has_owned or seen.state != "joining"

    def _writes(self, lease: int, own: Member | None) -> list[Operation]:
        if not self._hold.disk:
            self._hold = replace(self._hold, disk=self._unnamed_disk(own))
        hold = replace(self._hold, lease=lease)
        if self.has_joined.is_set():  # it has kept its data, and its attributes may be newer
            hold = replace(hold, has_data=True, attributes=None if own else hold.attributes)
        elif own is None:
            self._check_new()
        elif (own.zone, own.weight) != (hold.zone, hold.weight):
            why = "it keeps its zone and weight. To change them, use `trex ring move`"
            kept = {"zone": own.zone, "weight": own.weight}
            log_event(LOG, logging.WARNING, "node.place.kept", {"node": own.id, **kept, "why": why})
        if own is None and self._has_owned:
            raise RemovedError(self._id)
        if own is not None and hold.has_data and hold.disk != state_of_node(own).disk:
            why = "the node has run on another disk since, so it copies all its ranges again"
            log_event(LOG, logging.WARNING, "node.disk.outdated", {"node": own.id, "why": why})
        return [NodeUpdate(self._id, "down"), hold] if own and own.lease else [hold]

    def _unnamed_disk(self, own: Member | None) -> str:
        """An id for a disk that the program has not named. By it this process finds out, after a
        pause, that another one has been the node with other data."""
        if own is not None and self._hold.has_data:
            return state_of_node(own).disk
        return secrets.token_hex(8)

    def _check_new(self) -> None:
        """Refuse to found a ring with data. The first node would count as having all keys, and the
        others would delete theirs."""
        if self._hold.has_data and not self._position.view.layout.ring.members:
            raise Rejected(
                Reason.INVALID,
                f"{self._id} says that it still has its data, but its ring has no members. If this "
                "is the wrong cluster or one that was set up again, restore the right one. For a "
                "new store, pass has_data=False until the node has been current",
            )

    async def _after_join(self, held: HeldLease) -> None:
        position = self._position
        position.lease = held
        position.wake()
        try:
            await NodeWork(self._client, position, held.id, self._calls, self._caught_up).run()
        finally:
            position.lease = None
            position.wake()

    async def leave(self, deadline_s: float) -> None:
        """Go down at once, so that no write has to wait for the end of the lease."""
        ends_s = anyio.current_time() + deadline_s
        for lease in self._leases:
            with suppress(TrexError):  # what follows reports it
                await self._client.txn(
                    compare=[when.member(self._id, lease=lease)],
                    then=[NodeUpdate(self._id, "down")],
                    deadline_s=ends_s - anyio.current_time(),
                )
        await super().leave(max(0.0, ends_s - anyio.current_time()))
