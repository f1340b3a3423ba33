"""The routes by which a program in any language is a node of a store."""

from __future__ import annotations

from functools import partial
from typing import Final

import anyio
from anyio.to_thread import run_sync
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.core.metadata.commands import CONFIG_VALUE_BYTES_MAX, NodeUpdate, Txn
from trex_paxos.listeners.http.app import NODE_PATH, WORK_PATH, Answer
from trex_paxos.listeners.http.key_nodes import uncached
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import Level, asked
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import encode
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.writes.node_tickets import ticket_after
from trex_paxos.listeners.writes.node_work import WorkRequest, ring_of
from trex_paxos.listeners.writes.orders import hold_node
from trex_paxos.listeners.writes.parameters import (
    MemberWrite,
    NodeFields,
    NoHeaders,
    WorkAnswer,
    WorkReport,
    WriteAnswer,
    headers_of,
    json_of,
)
from trex_paxos.listeners.writes.rights import check_role
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import JSON, RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess

REPORT_BYTES_MAX: Final = 8 << 20
"""Maximum size of a request for work. Its ticket has about 26 bytes for each range to copy."""


class NodeRoutes:
    """Answers nodes through ``sender``. Each request may be repeated, so none needs an
    ``Idempotency-Key``."""

    def __init__(self, sender: WriteSender) -> None:
        self._sender = sender
        self._aside = partial(run_sync, limiter=anyio.CapacityLimiter(1))

    def served(self) -> list[tuple[Operation, Answer]]:
        """Both operations."""
        work = self._work.__doc__, MemberWrite, WorkAnswer, JSON, WorkReport
        hold = self._hold.__doc__, MemberWrite, WriteAnswer, JSON, NodeFields
        return [
            (Operation("POST", WORK_PATH, *work), self._work),
            (Operation("PUT", NODE_PATH, *hold), self._hold),
        ]

    def _admitted(self, request: Request) -> MemberWrite:
        """The parameters of a caller that may write the node. Raises :class:`RefusedError`."""
        caller = grant_in(request.scope)
        check_role(caller)
        about = asked(request, MemberWrite)
        headers_of(request, NoHeaders)
        self._sender.check(Txn((), (NodeUpdate(about.id, "current"),)), caller)
        return about

    async def _hold(self, watch: Watch, request: Request) -> Response:
        """Hold a node of a store on a lease. When that ends, the node is down and keeps its ranges.

        A new node begins to join, and one that is down begins to return. Its id decides its ring.
        """
        about = self._admitted(request)
        body = await body_of(request, CONFIG_VALUE_BYTES_MAX, BODY_S)
        new = await self._aside(json_of, body, NodeFields)
        order, until_s = hold_node(about.id, new), anyio.current_time() + about.wait_s
        await watch.reach(Level(read="linearizable", wait=about.wait), until_s)
        view = ring_of(watch.listener, about.id, ReadAccess(request.scope))
        if new.has_data and about.id not in view.members and not view.layout.ring.members:
            # It would count as having all keys, and the others would delete theirs.
            why = (
                f"{about.id!r} says that it still has its data, but its ring has no members. If "
                "this is the wrong cluster or one that was set up again, restore the right one. "
                "For a new store, send has_data false until the node has been current"
            )
            raise RefusedError(400, "invalid", why)
        left_s = until_s - anyio.current_time()
        receipt = await self._sender.send(order, grant_in(request.scope), left_s, has_key=False)
        await self._sender.watch.include(receipt.slot)
        return uncached(receipt.body, receipt.slot, receipt.status)

    async def _work(self, _watch: Watch, request: Request) -> Response:
        """Report what a node has copied, and get its next work. Call it in a loop, one at a time.

        It answers when there is something to copy or to delete, when the node has a new status, or
        when `wait` is over. Finish deleting before the next request for this node.
        """
        about = self._admitted(request)
        body = await body_of(request, REPORT_BYTES_MAX, BODY_S)
        report = await self._aside(json_of, body, WorkReport)
        ticket = await self._aside(ticket_after, about.id, report)
        caller, access = grant_in(request.scope), ReadAccess(request.scope)
        work = WorkRequest(self._sender, self._aside, caller, access, ticket, about.wait_s)
        answer = await work.answer()
        return uncached(encode(answer), answer.as_of)
