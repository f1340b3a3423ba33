"""``Node`` and ``open_node``: a program as one node of a data store, for asyncio."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, Literal

import anyio

from trex_paxos.client.api import Client, connect
from trex_paxos.client.locks import RELEASE_S, TTL_MS
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import NodeHold, Reason
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import NodeStatus
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.request_errors import Behind, Fenced, Rejected
from trex_paxos.listeners.listener import DeadlineError, Listener, open_listener, replica_of
from trex_paxos.node.core.labels import NEEDS_STAMPS
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.process import BegunRead, NodeProcess
from trex_paxos.node.gateway import START_S, Gateway
from trex_paxos.node.lease import NodeLease
from trex_paxos.node.peers import Peer, PeerRequest, awaited, finish, text_of
from trex_paxos.node.position import BARRIER_S, NodePosition, NotCurrent
from trex_paxos.node.work import NodeWork, StoreCalls
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ClusterSource


class Node(Gateway):
    """One node of a store. Created by :func:`open_node`. Use a node only on the event loop that
    opened it. ``client`` and ``listener`` belong to the node, and the program may use them too.

    :meth:`write` and :meth:`read` do all that the rules ask of a request from outside. A node that
    is called by these methods, or by a copy, answers in :meth:`answering`. :meth:`reading` is for
    a read that carries no stamp."""

    _position: NodePosition

    def __init__(self, client: Client, position: NodePosition, calls: StoreCalls) -> None:
        super().__init__(position)
        self.client: Final = client
        self._calls = calls

    @property
    def status(self) -> NodeStatus | Literal["removed"]:
        """One of "joining", "current", "returning", "down" and "removed", as far as this process
        knows. A node is also "down" while it cannot catch up with a peer's newer view of the ring,
        and while its listener has diverged from the voters.
        """
        position = self._position
        return "down" if position.divergence else position.me.status_in(position.view)

    @asynccontextmanager
    async def answering(self, stamp: str | bytes | None) -> AsyncIterator[PeerRequest]:
        """A block in which this node stores or reads for the request that has come with ``stamp``,
        the sender's ``Peer.stamp``. Answer only after the block, with the request's
        ``answer_stamp``. Entering and leaving the block raise :class:`NotCurrent` if the request is
        not meant for this process, or if the node's data is gone. In that case, refuse the request.
        """
        begun = self._position.begin(text_of(stamp, "A stamp"))
        request = PeerRequest(begun.request.version)
        yield request
        finish(request, self._position.end(begun, await self._calls.label()))

    def step_down(self, why: str) -> None:
        """Take this node out of the writes, for example because its disk fails. ``trex ring`` shows
        ``why``. The node tries to return after a pause, which grows each time."""
        with self._position.changing() as me:
            me.give_up(str(why) or "its program has stepped down")

    async def lose_data(self) -> None:
        """Report that this node's data is gone or damaged. The node stops answering, goes down, and
        copies all its ranges again. The label stored with the data is erased, so that a restart
        does not undo the report.
        """
        with self._position.changing() as me:
            me.lose_data()
        await self._calls.save_label("")

    async def wait_current(self, *, deadline_s: float | None = None) -> None:
        """Wait until this node has all its ranges. Raises Behind at the deadline (None: no limit),
        and Fenced if the node was removed."""
        with anyio.move_on_after(deadline_s):
            await self._position.until(lambda: self.status in ("current", "removed"))
        if (status := self.status) == "removed":
            raise Fenced(f"{self.name} was removed from its ring, so it does not become current")
        if status != "current":
            why = f"{self.name} is still {status}. `trex ring` shows what it waits for"
            raise self._position.failure(Behind(why, (self.name,)))

    async def wait_removed(self) -> None:
        """Wait until a plan has removed this node from the ring. The program may then end, and
        delete the node's data."""
        await self._position.until(lambda: self.status == "removed")

    @asynccontextmanager
    async def reading(self, key: str | bytes) -> AsyncIterator[None]:
        """A block in which this node reads ``key`` for a request that carries no ``Peer.stamp``.
        Answer only after the block. Entering and leaving the block raise :class:`NotCurrent` if the
        value could be out of date.
        """
        begun = self._position.begin_reading(key)
        if begun.asks_voters:
            begun = await self._begin_after_voters(key)
        yield
        self._position.end_reading(begun, await self._calls.label())

    async def _begin_after_voters(self, key: str | bytes) -> BegunRead:
        try:
            await self.listener.barrier(BARRIER_S)
        except DeadlineError as error:
            why = f"{self.name} must ask the voters whether it still has this key: {error}"
            raise NotCurrent(why) from error
        return self._position.begin_reading(key)


@in_own_task
async def open_node(
    name: str,
    *,
    copy: Callable[[Peer, TokenRanges], Awaitable[object]],
    has_data: bool | None = None,
    disk: str = "",
    delete: Callable[[TokenRanges], Awaitable[object]] | None = None,
    address: str | None = None,
    zone: str | None = None,
    weight: int = 1,
    attributes: Mapping[str, str] | None = None,
    ttl_ms: int = TTL_MS,
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    deadline_s: float = START_S,
    load_label: Callable[[], Awaitable[str | bytes | None]] | None = None,
    save_label: Callable[[str], Awaitable[object]] | None = None,
    restored: bool = False,
    confirm_reads: bool = False,
) -> AsyncIterator[Node]:
    """Run this process as the node ``name`` of a store during the block. The name decides the
    node's ring. In the background the node joins, or returns if it is down: see
    :meth:`Node.wait_current`. At the end of the block the node goes down, and keeps its ranges. The
    node also goes down ``ttl_ms`` after the process has died or was cut off.

    ``copy(peer, ranges)`` must get all keys in ``ranges`` from the :class:`Peer` and store them
    durably, without overwriting newer versions. A ``copy`` that raises is called again, with
    another source if there is one. A ``copy`` that is no longer needed is cancelled, unless you
    give a ``delete``: then it runs beside the next call until its next ``peer.answered`` raises.
    ``delete(ranges)`` is called when the keys in ``ranges`` belong to other nodes, and never
    beside a ``copy``. The end of the block cancels a ``copy``, and waits for a ``delete``.
    An idle node that is cut off from the voters also calls ``copy`` for a single token, to learn
    a peer's stamp.

    ``save_label(text)`` must store a text durably with the data, and ``load_label()`` must read the
    text from there each time, or return None. ``load_label`` is called after each answer, so the
    node notices when the data is gone. Pass ``restored`` if the data was put back from a copy. With
    ``confirm_reads``, no read relies on a clock. ``zone`` and ``weight`` count only for a new node.

    ``has_data`` and ``disk`` raise ``TypeError``: see "Moving to stamps" in the manual.

    ``cluster`` is as for :func:`connect`. ``credentials`` must be those of a writer that may also
    read the stream. The defaults are those of ``connect`` and ``open_listener``. The start waits
    ``deadline_s`` for the voters, and for the lease of a predecessor to end. Raises
    ``DeadlineError``, and Rejected: exists (another process is this node), level (below feature
    level 8), invalid (such as data that the ring does not know).
    """
    if has_data is not None or disk:
        raise TypeError(f"has_data and disk are not supported. {NEEDS_STAMPS}")
    if load_label is None or save_label is None:
        raise TypeError("A node needs both load_label and save_label, to know what data it has")
    calls = StoreCalls(
        copy=awaited("copy", copy),
        delete=None if delete is None else awaited("delete", delete),
        load_label=awaited("load_label", load_label),
        save_label=awaited("save_label", save_label),
    )
    given = None if attributes is None else dict(attributes)
    hold = NodeHold(name, 0, not restored, True, address, zone, weight, given)
    async with (
        open_listener(cluster, credentials, name=name) as listener,
        connect(cluster, credentials) as client,
    ):
        await listener.wait_ready(deadline_s)
        await _reach_level(client, listener, deadline_s)
        me = NodeProcess(
            name=name,
            cluster=replica_of(listener).cluster_id,
            salt=secrets.token_hex(8),
            confirms_reads=confirm_reads,
        )
        await replica_of(listener).nodes.used_rings.build(ring_name_of(listener.state.rings, name))
        position = NodePosition(listener, me)
        machine = NodeMachine(me, hold, ttl_ms, deletes=delete is not None)
        lease = NodeLease(client, position, machine.holding, ttl_ms)
        leave_s = RELEASE_S
        with position.following():
            try:
                async with anyio.create_task_group() as tasks:
                    NodeWork(client, position, machine, lease, calls, tasks).start()
                    failure = await lease.started(deadline_s + ttl_ms / 1000)
                    if failure is None:
                        yield Node(client, position, calls)
                        leave_s = client.driver.deadline_s
                        # Until the deletion ends, the node must still step down if it is reported,
                        # or writes would wait for the deletion too.
                        await position.until(lambda: not me.is_deleting)
                    tasks.cancel_scope.cancel()
            finally:
                with anyio.CancelScope(shield=True):
                    await lease.leave(leave_s)
        if failure is not None:
            raise failure


async def _reach_level(client: Client, listener: Listener, deadline_s: float) -> None:
    if listener.state.level >= STAMPS_LEVEL:
        return
    # A new cluster may be about to reach the level.
    leader = await client.driver.find_leader(deadline_s)
    if leader.level < STAMPS_LEVEL:
        raise Rejected(
            Reason.LEVEL,
            f"Nodes need feature level {STAMPS_LEVEL}, and the cluster is at {leader.level}. "
            "Upgrade all voters and listeners (`trex upgrade` lists them), then run "
            "`trex upgrade raise`",
        )
    await listener.wait_applied(leader.applied, deadline_s)
