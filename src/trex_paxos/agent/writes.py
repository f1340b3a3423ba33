"""The writes, locks and registrations that the agent takes at the socket of ``http_write``.

Whoever can open the socket has the permissions of the agent's certificate. The routes are those of
a listener, so they keep nothing in memory that a reload could lose. They run in the listener's
thread with their own connection to the voters, so the agent's own renewals never queue behind them.

A fleet often shares one certificate, which allows changes to the members of all machines. So this
module adds the rule that a caller changes only the members that are registered at this socket.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Final, override

import anyio
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.commands import LeaseRevoke, what_changes
from trex_paxos.core.metadata.members.marks import LEASE
from trex_paxos.listeners.http.app import Writes
from trex_paxos.listeners.http.parameters import Level
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.writes import receipts
from trex_paxos.listeners.writes.holders import busy
from trex_paxos.listeners.writes.once import OnceOnly
from trex_paxos.listeners.writes.orders import Order, Receipt
from trex_paxos.listeners.writes.parameters import AnyWrite
from trex_paxos.listeners.writes.registrations import is_of_agent
from trex_paxos.listeners.writes.routes import WriteRoute, WriteService, writing
from trex_paxos.listeners.writes.sender import WriteSender, encoded
from trex_paxos.runtime.http.errors import RefusedError

ROOM: Final = receipts.Room(kept_s_min=60.0, bytes_max=48 << 20, file_bytes_max=52 << 20)
"""The run directory is usually in memory. With SQLite's journal, the file stays below 64 MiB."""
IN_FLIGHT_BYTES: Final = 2 << 20
"""The size of all writes of keys in progress. The callers' renewals share their connection."""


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


class AgentWrites(WriteService):
    """A listener's writes, limited by their bytes, and without changes to members."""

    def __init__(self, sender: WriteSender, once: OnceOnly, cluster_id: str) -> None:
        super().__init__(sender, once, cluster_id)
        self._budget = Budget(IN_FLIGHT_BYTES)

    @override
    async def _write(self, route: WriteRoute, request: Request, about: AnyWrite) -> Response:
        if route.path.startswith("/v1/leases"):  # holders must not queue behind values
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


def open_writes(
    listener: Listener, cluster: ClusterConfig, credentials: Path, folder: Path
) -> AbstractAsyncContextManager[Writes]:
    """The socket's routes, valid during the block. Idempotency-Keys are kept in the agent's run
    directory ``folder``, which lasts until a reboot, and so as long as any caller."""
    sender = WriteSender(listener, agent=listener.name)
    service = AgentWrites(sender, OnceOnly(folder / receipts.FILE, ROOM), cluster.cluster_id)
    return writing(sender, service, cluster, credentials)
