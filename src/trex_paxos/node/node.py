"""``Node`` and ``open_node``: a program as one node of a store, for asyncio."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from inspect import isawaitable
from pathlib import Path
from typing import Final, Literal, TypeVar

import anyio

from trex_paxos.core.levels import NODES_LEVEL
from trex_paxos.core.metadata.commands import Member, NodeHold, Reason
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.listeners.listener import DeadlineError, Listener, open_listener, replica_of
from trex_paxos.node.position import NodePosition, NotAcknowledged, NotCurrent
from trex_paxos.node.registrar import NodeRegistrar
from trex_paxos.node.work import StoreCalls
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.cluster_file import ClusterSource
from trex_paxos.voters.client.api import Client, connect
from trex_paxos.voters.client.locks import TTL_MS
from trex_paxos.voters.client.registration import Registration, keeping
from trex_paxos.voters.driver.errors import Behind, Fenced, Rejected

T = TypeVar("T")

START_S: Final = 60.0
"""Default seconds that a node waits at its start for a majority of the voters."""
CALL_S: Final = 30.0
"""Default deadline of a write or a read, in seconds. A write outlasts the lease of a dead owner."""
AGAIN_S: Final = 0.1
"""Seconds before a write or a read is tried again, unless the ring changes earlier."""
BARRIER_S: Final = 5.0
"""Deadline of one question to the voters, in seconds."""


class Node:
    """One node of a store. :func:`open_node` creates it. Use it only on the event loop that opened
    it. ``client`` and ``listener`` are its own, and the program may use them too.

    :meth:`write` and :meth:`read` do all that the rules ask of a request from outside. The owner
    that answers a read does so in :meth:`reading`. A program with loops of its own uses
    :meth:`writers`, :meth:`may_acknowledge` and :meth:`readers`."""

    def __init__(
        self, client: Client, listener: Listener, position: NodePosition, registration: Registration
    ) -> None:
        self.name: Final = position.name
        self.client: Final = client
        self.listener: Final = listener
        self._position = position
        self._registration = registration

    @property
    def status(self) -> NodeStatus | Literal["removed"]:
        """One of "joining", "current", "returning", "down" (it does not surely hold its lease) and
        "removed"."""
        position = self._position
        if (row := position.row_in(position.view)) is not None:
            return status_of(row)
        return "removed" if self._registration.is_removed else "down"

    def writers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that must get a write of ``key`` now. This one may be among them."""
        return self._position.view.writers(key)

    def readers(self, key: str | bytes) -> tuple[Member, ...]:
        """The nodes that have every acknowledged write of ``key``, as far as this one knows."""
        return self._position.view.readers(key)

    async def may_acknowledge(self, key: str | bytes, written: Iterable[Member]) -> bool:
        """Whether a write of ``key`` may be acknowledged. ``written`` are those that have stored
        it, as :meth:`writers` returned them before it was sent. After False, send it to the
        :meth:`writers` again, or let it fail."""
        return not await self._why_no_acknowledgment(key, written)

    async def _why_no_acknowledgment(self, key: str | bytes, written: Iterable[Member]) -> str:
        position = self._position
        view = position.view
        if view.is_leaving(self.name):
            try:
                await self.listener.barrier(BARRIER_S)
            except DeadlineError as error:
                return str(error)
            view = position.view
        return position.why_no_acknowledgment(view, key, written)

    async def write(
        self,
        key: str | bytes,
        send: Callable[[Member], Awaitable[object]],
        *,
        deadline_s: float = CALL_S,
    ) -> tuple[Member, ...]:
        """Call ``send`` for each node that must get a write of ``key``, until the write may be
        acknowledged. Returns the nodes that have it. ``send`` must return only once its node has
        stored the write. If it raises, it is called again, or no longer once that node is down.
        Raises :class:`NotAcknowledged` at the deadline."""
        position = self._position
        written: dict[str, Member] = {}
        failures: list[Exception] = []

        async def send_to(member: Member) -> None:
            try:
                await position.while_live(member, partial(send, member))
            except Exception as error:  # noqa: BLE001 - whatever the program's transport raises
                failures.append(error)
            else:
                written[member.id] = member

        with anyio.move_on_after(deadline_s):
            while True:
                view, changed = position.view, position.changed
                if not position.why_no_write(view, key):
                    async with anyio.create_task_group() as tasks:
                        for member in view.missing(key, written.values()):
                            tasks.start_soon(send_to, member)
                if not await self._why_no_acknowledgment(key, written.values()):
                    return tuple(written.values())
                with anyio.move_on_after(AGAIN_S):
                    await changed.wait()
        why = position.why_no_acknowledgment(position.view, key, written.values())
        raise not_acknowledged(why, deadline_s, failures)

    async def read(
        self,
        key: str | bytes,
        ask: Callable[[Member], Awaitable[T]],
        *,
        deadline_s: float = CALL_S,
    ) -> T:
        """Call ``ask`` for one current owner of ``key`` after the other, and return the first
        result. That owner must answer in :meth:`reading`, and ``ask`` must raise if it refuses.
        Raises :class:`NotCurrent` at the deadline."""
        position = self._position
        failures: list[Exception] = []
        with anyio.move_on_after(deadline_s):
            while True:
                changed = position.changed
                for member in own_first(self.readers(key), self.name):
                    try:
                        return await position.while_live(member, partial(ask, member))
                    except Exception as error:  # noqa: BLE001 - as in write
                        failures.append(error)
                with anyio.move_on_after(AGAIN_S):
                    await changed.wait()
        raise not_answered(deadline_s, failures)

    @asynccontextmanager
    async def reading(self, key: str | bytes) -> AsyncIterator[None]:
        """A block in which this node reads ``key`` from its own data. Answer only after the block.
        Its start and its end raise :class:`NotCurrent` if the value could be out of date."""
        position = self._position
        deletions, view = position.deletions, position.view
        position.check_readable(view, key)
        if view.is_losing(self.name, key):
            await self._check_still_owner(key)
        yield
        position.check_undeleted(deletions)

    async def _check_still_owner(self, key: str | bytes) -> None:
        try:
            await self.listener.barrier(BARRIER_S)
        except DeadlineError as error:
            raise NotCurrent(f"{self.name} may have lost this key by a plan: {error}") from error
        self._position.check_readable(self._position.view, key)

    async def wait_current(self, *, deadline_s: float | None = None) -> None:
        """Wait until this node has all its ranges. Raises Behind at the deadline (None: no limit),
        and Fenced if it was removed."""
        with anyio.move_on_after(deadline_s):
            await self._until("current", "removed")
        if (status := self.status) == "removed":
            raise Fenced(f"{self.name} was removed from its ring, so it does not become current")
        if status != "current":
            why = f"{self.name} is still {status}. `trex ring` shows what it waits for"
            raise Behind(why, (self.name,))

    async def wait_removed(self) -> None:
        """Wait until a plan has removed this node from its ring. Its program may then end, and
        delete its data."""
        await self._until("removed")

    async def _until(self, *statuses: str) -> None:
        while self.status not in statuses:
            await self._position.changed.wait()


def own_first(members: Iterable[Member], name: str) -> list[Member]:
    """``members`` in the order in which the node ``name`` asks them."""
    return sorted(members, key=lambda member: member.id != name)


def not_acknowledged(why: str, deadline_s: float, failures: list[Exception]) -> NotAcknowledged:
    """The error of a write at its deadline."""
    why = why or "the voters have not answered"
    error = NotAcknowledged(
        f"The write was not safe within {deadline_s:g} s: {why}{_last(failures)}"
    )
    error.__cause__ = failures[-1] if failures else None
    return error


def not_answered(deadline_s: float, failures: list[Exception]) -> NotCurrent:
    """The error of a read at its deadline."""
    why = _last(failures) or ". `trex ring` shows who is down"
    error = NotCurrent(f"No current owner of the key has answered within {deadline_s:g} s{why}")
    error.__cause__ = failures[-1] if failures else None
    return error


def _last(failures: list[Exception]) -> str:
    return f". The last error: {failures[-1]!r}" if failures else ""


class _ViewKeeper:
    """Gives a node the view after each turn of its listener, before the listener reports it.
    Implements ``ReplicaCallbacks``."""

    def __init__(self, listener: Listener) -> None:
        self._replica = replica_of(listener)
        self._name = listener.name
        self.position: Final = NodePosition(listener.name, self._view())

    def _view(self) -> NodeRing:
        return self._replica.node_ring(ring_name_of(self._replica.state.rings, self._name))

    def moved(self, *, plans_changed: bool) -> None:
        """Publish the new view."""
        self.position.view = self._view()
        if plans_changed:
            self.position.wake()

    def ended(self, failure: Exception | None) -> None:
        """Nothing is left to do: the end of the listener cancels the node."""


def _awaited(name: str, function: Callable[..., object]) -> Callable[..., Awaitable[None]]:
    """``function``, which must be asynchronous. Else its work would hold up the lease."""
    if not callable(function):
        raise TypeError(f"{name} must be a function, not {function!r:.100}")

    async def call(*arguments: object) -> None:
        result = function(*arguments)
        if not isawaitable(result):
            raise TypeError(f"{name} must be `async def`. For threads, use open_node_blocking")
        await result

    return call


@in_own_task
async def open_node(
    name: str,
    *,
    copy: Callable[[Member, TokenRanges], Awaitable[object]],
    has_data: bool,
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
) -> AsyncIterator[Node]:
    """Be the node ``name`` of a store for the block. Its name decides its ring. It joins, or
    returns if it is down, in the background: see :meth:`Node.wait_current`. At the end it goes
    down, and keeps its ranges. It also does ``ttl_ms`` after it has died or was cut off.

    ``copy(member, ranges)`` must get all keys in ``ranges`` from ``member`` and store them durably,
    without overwriting newer versions. If it raises, it is called again, with another source if
    there is one. ``delete(ranges)`` is called when the keys in ``ranges`` belong to others.

    ``has_data`` says whether the program still has every write that it stored as this node. False
    is always safe while another copy survives. ``disk`` is a random id that the program keeps with
    its data. With it, ``has_data`` does not count if the node has run on another disk since.
    ``zone`` and ``weight`` count only for a new node.

    ``cluster`` is as for :func:`connect`. ``credentials`` must be a writer's with the stream; by
    default it uses those of ``connect`` and ``open_listener``. The start waits ``deadline_s`` for
    the voters, and for the lease of a predecessor to end. Raises ``DeadlineError``, and Rejected:
    exists (another process is this node), level (below feature level 7), invalid.
    """
    if not isinstance(has_data, bool):
        raise TypeError(f"has_data must be True or False, not {has_data!r:.100}")
    if not isinstance(disk, str):
        raise TypeError(f"disk must be a text, not {disk!r:.100}")
    calls = StoreCalls(_awaited("copy", copy), delete and _awaited("delete", delete))
    given = None if attributes is None else dict(attributes)
    hold = NodeHold(name, 0, has_data, True, address, zone, weight, given, disk)
    async with (
        open_listener(cluster, credentials, name=name) as listener,
        connect(cluster, credentials) as client,
    ):
        await listener.wait_ready(deadline_s)
        if listener.state.level < NODES_LEVEL:  # a new cluster may be about to reach it
            leader = await client.driver.find_leader(deadline_s)
            _check_level(leader.level)
            await listener.wait_applied(leader.applied, deadline_s)
        keeper, replica = _ViewKeeper(listener), replica_of(listener)
        position = keeper.position
        caught_up = partial(listener.wait_applied, deadline_s=math.inf)
        first_s = deadline_s + ttl_ms / 1000
        registrar = NodeRegistrar(client, position, hold, ttl_ms, first_s, calls, caught_up)
        replica.join(keeper, counts=False)
        try:
            async with keeping(client, registrar) as registration:
                with suppress(DeadlineError):  # it is then "down" until it has caught up
                    await listener.wait_applied(registration.slot, deadline_s)
                yield Node(client, listener, position, registration)
        finally:
            replica.leave(keeper)


def _check_level(level: int) -> None:
    if level < NODES_LEVEL:
        raise Rejected(
            Reason.LEVEL,
            f"Nodes need feature level {NODES_LEVEL}, and the cluster is at {level}. Upgrade all "
            "voters and listeners (`trex upgrade` lists them), then run `trex upgrade raise`",
        )
