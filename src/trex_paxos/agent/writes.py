"""The writes, locks and registrations that the agent takes at the socket of ``http_write``.

Whoever can open the socket has the permissions of the agent's certificate. The routes are those of
a listener, so they keep nothing in memory that a reload could lose. They run in the listener's
thread with their own connection to the voters, so the agent's own renewals never queue behind them.

A fleet often shares one certificate, which allows changes to the members of all machines. So this
module adds the rule that a caller changes only the members that are registered at this socket.
It also stops those members when the whole machine is unlisted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, override

import anyio
import msgspec
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message

from trex_paxos.agent.registered import MachineMarker, Unlisting, registered_at
from trex_paxos.client.holding.decisions import holder_of, marks_to_keep
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.commands import (
    LeaseRevoke,
    Member,
    MemberCompare,
    MemberUpdate,
    Txn,
    what_changes,
)
from trex_paxos.core.metadata.members.marks import LEASE, with_marks
from trex_paxos.core.metadata.members.restoring import not_missed
from trex_paxos.core.pacing import Doubling
from trex_paxos.listeners.http.app import Writes
from trex_paxos.listeners.http.parameters import Level
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.writes import receipts
from trex_paxos.listeners.writes.holders import busy
from trex_paxos.listeners.writes.once import OnceOnly
from trex_paxos.listeners.writes.orders import Order, Receipt
from trex_paxos.listeners.writes.parameters import REQUEST_S, AnyWrite
from trex_paxos.listeners.writes.registrations import as_unlisted, is_of_agent
from trex_paxos.listeners.writes.routes import WriteRoute, WriteService, writing
from trex_paxos.listeners.writes.sender import WriteSender, encoded
from trex_paxos.runtime.http.errors import Failure, RefusedError

ROOM: Final = receipts.Room(kept_s_min=60.0, bytes_max=48 << 20, file_bytes_max=52 << 20)
"""The run directory is usually in memory. With SQLite's journal, the file stays below 64 MiB."""
IN_FLIGHT_BYTES: Final = 2 << 20
"""The size of all large writes in progress. The callers' renewals share their connection."""
SMALL_BYTES: Final = 8 << 10
"""Smaller writes never queue, because a large write keeps its bytes while its upload stalls. The
limit on concurrent requests allows them another 2 MiB."""
RETRY_S: Final = (0.05, 2.0)
"""The first and the longest pause between two attempts at an unlisting."""


class Budget:
    """Lets requests take turns, in order of arrival, so that they use at most ``size`` bytes."""

    def __init__(self, size: int) -> None:
        self._size = self._free = size
        self._first_in_line = anyio.Lock()
        self._freed = anyio.Event()

    @asynccontextmanager
    async def taking(self, size: int, wait_s: float) -> AsyncIterator[None]:
        """Use ``size`` bytes during the block, or all of them if ``size`` is larger. Raises
        :class:`RefusedError` (503) if they are not free within ``wait_s``."""
        size = min(size, self._size)
        if self._first_in_line.locked() or self._free < size:
            await self._wait_for(size, wait_s)
        self._free -= size
        try:
            yield
        finally:
            self._free += size
            self._freed.set()

    async def _wait_for(self, size: int, wait_s: float) -> None:
        with anyio.move_on_after(wait_s) as waiting:
            async with self._first_in_line:
                while self._free < size:
                    self._freed = anyio.Event()
                    await self._freed.wait()
        if waiting.cancelled_caught:
            raise busy("Nothing was done, because too many writes are waiting at this agent")


async def _peek(request: Request) -> tuple[Request, bool]:
    """A replacement for ``request``, and whether its body is small. Only reading can tell that of a
    chunked body. Raises :class:`RefusedError` (408) if the body is late."""
    read: deque[Message] = deque()
    size = 0

    async def receive() -> Message:
        return read.popleft() if read else await request.receive()

    with anyio.move_on_after(BODY_S):
        while size <= SMALL_BYTES and (not read or read[-1].get("more_body")):
            read.append(await request.receive())
            size += len(read[-1].get("body", b""))
        return Request(request.scope, receive), size <= SMALL_BYTES
    raise RefusedError(408, "too_slow", f"the body did not arrive within {BODY_S:g} s")


class AgentWrites(WriteService):
    """A listener's writes, limited by their bytes, and without changes to members."""

    def __init__(self, sender: WriteSender, once: OnceOnly, cluster_id: str) -> None:
        super().__init__(sender, once, cluster_id)
        self._budget = Budget(IN_FLIGHT_BYTES)

    @override
    async def _write(self, route: WriteRoute, request: Request, about: AnyWrite) -> Response:
        request, is_small = await _peek(request)
        if is_small:
            return await super()._write(route, request, about)
        is_chunked = "transfer-encoding" in request.headers
        size = route.bytes_max if is_chunked else int(request.headers.get("content-length", 0))
        until_s = anyio.current_time() + about.wait_s
        # A write that is sent with little time left would end with an unknown outcome.
        async with self._budget.taking(size, about.wait_s / 2):
            left_ms = max(1, round((until_s - anyio.current_time()) * 1000))
            return await super()._write(route, request, replace(about, wait=f"{left_ms}ms"))

    @override
    async def _send(self, order: Order, request: Request, wait_s: float) -> Receipt:
        if isinstance(order.command, LeaseRevoke):
            await self._check_revocation(order.command.lease, wait_s)
        elif any(
            kind == "member" or (kind == "lease" and name)
            for kind, name, _ in what_changes(encoded(order.command))
        ):
            why = (
                "The agent's socket changes members only through /v1/registrations, and revokes "
                "leases only through DELETE /v1/leases/ID. For other changes, use `trex members`, "
                "or a listener with --http-write"
            )
            raise RefusedError(403, "forbidden", why)
        return await super()._send(order, request, wait_s)

    async def _check_revocation(self, lease: int, wait_s: float) -> None:
        """Refuse to end a lease that holds a member which is not registered at this socket."""
        watch, number = self._sender.watch, str(lease)
        await watch.reach(Level(read="linearizable"), anyio.current_time() + wait_s)
        # A member with a grace period only names its lease in a mark, so no index finds it.
        for member in watch.listener.state.members.values():
            names_it = member.lease == lease or member.attributes.get(LEASE) == number
            if names_it and not is_of_agent(member, self._sender.agent):
                why = (
                    f"Lease {lease} holds the member {member.id!r}, which is not registered at "
                    "this agent's socket. Stop that member's process, or use `trex members`"
                )
                raise RefusedError(403, "forbidden", why)


async def _keep_unlisting(sender: WriteSender, marker: MachineMarker) -> None:
    """Stop the socket's members whenever the machine is unlisted. The routes keep them stopped, but
    a server's next report may be a third of its lease away."""
    pause = Doubling(*RETRY_S)
    while True:
        marker.changed.clear()
        unlisting = marker.unlisting
        if unlisting is None or unlisting.done.done():
            await marker.changed.wait()
            pause.reset()
            continue
        with suppress(RefusedError):  # the listener has not caught up
            await sender.watch.reach(Level(), anyio.current_time() + REQUEST_S)
            if unlisting is marker.unlisting:
                await _stop_members(sender, unlisting)
        await anyio.sleep(pause.take() if unlisting.left else 0)


async def _stop_members(sender: WriteSender, unlisting: Unlisting) -> None:
    """Make one attempt. The listener's state is enough to find the members, because a member serves
    only after a report, which needs it in that state."""
    members = registered_at(sender.watch.listener.state, sender.agent)
    unlisting.left = {
        each.id: unlisting.left.get(each.id, "")
        for each in members
        if each.id not in unlisting.stopped
    }

    async def stop(member: Member) -> None:
        if (why := await _why_not_stopped(sender, member)) is None:
            unlisting.stopped.add(member.id)
            del unlisting.left[member.id]
        else:
            unlisting.left[member.id] = why

    async with anyio.create_task_group() as tasks:
        for member in members:
            if member.id in unlisting.left:
                tasks.start_soon(stop, member)
    if not unlisting.left:
        unlisting.done.set_result(None)


async def _why_not_stopped(sender: WriteSender, member: Member) -> str | None:
    """Stop ``member``. Returns None if the voters have confirmed that, and otherwise the reason for
    their rejection, or "" if there was none."""
    old = marks_to_keep(member, None, holder_of(member), serves=False)
    marks = as_unlisted(old, old)
    if not marks.unlisted:  # its server has stopped it
        return None
    # Even a write that changes no mark defeats a passing report that is still on its way.
    attributes = with_marks(member.attributes, not_missed(marks))
    write = MemberUpdate(member.id, state=marks.state, attributes=attributes)
    txn = Txn((MemberCompare(member.id, slot=member.updated_slot),), (write,))
    try:
        receipt = await sender.send(Order(txn, unmet="changed"), None, REQUEST_S, has_key=False)
    except RefusedError as error:
        return str(error) if error.status == 403 else ""
    await sender.watch.include(receipt.slot)
    if receipt.status == 200:
        return None
    return "" if receipt.status == 412 else msgspec.json.decode(receipt.body, type=Failure).message


@asynccontextmanager
async def open_writes(
    listener: Listener,
    cluster: ClusterConfig,
    credentials: Path,
    folder: Path,
    marker: MachineMarker,
) -> AsyncIterator[Writes]:
    """The socket's routes, valid during the block. Idempotency-Keys are kept in the agent's run
    directory ``folder``, which lasts until a reboot, and so as long as any caller."""
    sender = WriteSender(listener, listener.name, lambda: marker.unlisting is not None)
    service = AgentWrites(sender, OnceOnly(folder / receipts.FILE, ROOM), cluster.cluster_id)
    async with (
        writing(sender, service, cluster, credentials) as writes,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(_keep_unlisting, sender, marker)
        yield writes
        tasks.cancel_scope.cancel()
