"""The routes by which a program in any language is a node of a data store."""

from __future__ import annotations

from functools import partial
from typing import Final, TypeVar

import anyio
from anyio.abc import TaskGroup
from anyio.to_thread import run_sync
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.core.metadata.commands import CONFIG_VALUE_BYTES_MAX, NodeUpdate, Txn
from trex_paxos.listeners.http.app import BEGIN_PATH, END_PATH, NODE_PATH, WORK_PATH, Answer
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import asked, json_of
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import encode
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.writes.parameters import (
    REQUEST_S,
    BeginAnswer,
    BeginReport,
    EndAnswer,
    EndReport,
    HoldAnswer,
    MemberWrite,
    NodeFields,
    NoHeaders,
    WorkAnswer,
    WorkReport,
    headers_of,
)
from trex_paxos.listeners.writes.rights import check_role
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.node.core.labels import NEEDS_STAMPS
from trex_paxos.node.http.answers import NodeAnswers
from trex_paxos.node.http.caller import NodeCaller
from trex_paxos.node.http.hold import hold
from trex_paxos.node.http.node_tickets import copies_in, ticket_of
from trex_paxos.node.http.views import uncached
from trex_paxos.node.http.work import WorkRequest
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import JSON, RefusedError

T = TypeVar("T", NodeFields, WorkReport)

REPORT_BYTES_MAX: Final = 8 << 20
"""Maximum size of a request for work. The ticket in the request has about 26 bytes for each range
to copy.
"""
ANSWER_BYTES_MAX: Final = 128 << 10
"""Maximum size of a request that begins or ends an answer. These requests are decoded without
waiting for a thread.
"""


def _decoded(body: bytes, kind: type[T], old_field: str) -> T:
    """As ``json_of``. The error for ``old_field``, which only a node without stamps sends, says how
    to convert that node."""
    try:
        return json_of(body, kind)
    except RefusedError:
        if f'"{old_field}"'.encode() in body:
            why = f"`{old_field}` is not supported. {NEEDS_STAMPS}"
            raise RefusedError(400, "invalid", why) from None
        raise


class NodeRoutes:
    """Answers nodes through ``sender``, and reports the nodes that fail in ``tasks``. Each request
    may be repeated, so none needs an ``Idempotency-Key``."""

    def __init__(self, sender: WriteSender, tasks: TaskGroup) -> None:
        self._sender = sender
        self._aside = partial(run_sync, limiter=anyio.CapacityLimiter(1))
        self._answers = NodeAnswers(tasks)

    def served(self) -> list[tuple[Operation, Answer]]:
        """All operations. The route for work is first, because the pattern of a node's path would
        match the path for work too.
        """
        routes = (
            ("POST", WORK_PATH, self._work, WorkReport, WorkAnswer),
            ("PUT", NODE_PATH, self._hold, NodeFields, HoldAnswer),
            ("POST", BEGIN_PATH, self._begin, BeginReport, BeginAnswer),
            ("POST", END_PATH, self._end, EndReport, EndAnswer),
        )
        return [
            (Operation(method, path, serve.__doc__, MemberWrite, answer, JSON, body), serve)
            for method, path, serve, body, answer in routes
        ]

    def _admitted(self, request: Request) -> MemberWrite:
        """The parameters of ``request``. Raises :class:`RefusedError` if they or the headers are
        invalid, the caller may not write the node, or the service has no credentials to write with.
        """
        caller = grant_in(request.scope)
        check_role(caller)
        about = asked(request, MemberWrite)
        headers_of(request, NoHeaders)
        self._sender.check(Txn((), (NodeUpdate(about.id, "current"),)), caller)
        return about

    def _node(self, request: Request, name: str, step_s: float) -> NodeCaller:
        return NodeCaller(self._sender, self._aside, request.scope, name, step_s)

    async def _hold(self, _watch: Watch, request: Request) -> Response:
        """Hold a node of a store on a lease. When that ends, the node is down and keeps its ranges.

        A new node begins to join, and one that is down begins to return. Its id decides its ring.
        After 409 `exists`, wait for `Retry-After` seconds, and try again with a new lease.
        """
        about = self._admitted(request)
        body = await body_of(request, CONFIG_VALUE_BYTES_MAX, BODY_S)
        new = await self._aside(_decoded, body, NodeFields, "has_data")
        answer = await hold(self._node(request, about.id, about.wait_s), new)
        return uncached(encode(answer), answer.slot)

    async def _work(self, _watch: Watch, request: Request) -> Response:
        """Report what a node has copied, and get its next work. Call it in a loop, one at a time.

        It answers when there is something to copy or to delete, when the node has a new status,
        when `trex ring may-stop` asks whether it works, or when `wait` is over. Finish deleting
        before the next request for this node.
        """
        about = self._admitted(request)
        body = await body_of(request, REPORT_BYTES_MAX, BODY_S)
        report = await self._aside(_decoded, body, WorkReport, "copied")
        ticket = await self._aside(ticket_of, about.id, report)
        copied = await self._aside(copies_in, report, ticket)
        # A short wait for work must not make a step fail.
        node = self._node(request, about.id, max(about.wait_s, REQUEST_S))
        answer = await WorkRequest(node, report, ticket, about.wait_s).answer(copied)
        return uncached(encode(answer), answer.as_of)

    async def _begin(self, watch: Watch, request: Request) -> Response:
        """Begin to answer a request of another node or of a gateway, before touching the data.

        Refuse that request unless the status is 200. With a stamp, this needs no voter.
        """
        about = self._admitted(request)
        report = json_of(await body_of(request, ANSWER_BYTES_MAX, BODY_S), BeginReport)
        answer = await self._answers.begin(self._node(request, about.id, about.wait_s), report)
        return uncached(encode(answer), watch.listener.applied)

    async def _end(self, watch: Watch, request: Request) -> Response:
        """Get the stamp for an answer, after storing or reading.

        Refuse the request unless the status is 200. If it had a stamp, this needs no voter.
        """
        about = self._admitted(request)
        report = json_of(await body_of(request, ANSWER_BYTES_MAX, BODY_S), EndReport)
        answer = await self._answers.end(self._node(request, about.id, about.wait_s), report)
        return uncached(encode(answer), watch.listener.applied)
