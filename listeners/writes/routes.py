"""The HTTP routes for writes, which ``--http-write`` adds to a listener's HTTP service."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import anyio
import msgspec
from anyio.abc import TaskGroup
from anyio.to_thread import run_sync
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.add_ons import AddOnModule, has_add_on
from trex_paxos.client.driver.driver import Driver
from trex_paxos.client.txnfile import TxnRow, txn_schema
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.metadata.commands import CONFIG_VALUE_BYTES_MAX
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http.app import Answer, Writes
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import asked
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import LeaseAnswer, LeaseRow, encode
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.writes import orders, receipts
from trex_paxos.listeners.writes.calls import CallRoute
from trex_paxos.listeners.writes.holders import Holders
from trex_paxos.listeners.writes.locks import LockRoutes
from trex_paxos.listeners.writes.once import OnceOnly, keyed_request
from trex_paxos.listeners.writes.orders import Order, Receipt
from trex_paxos.listeners.writes.parameters import (
    REQUEST_S,
    AnyWrite,
    FieldsWrite,
    IfHeaders,
    KeyWrite,
    LeaseWanted,
    LeaseWrite,
    MemberFields,
    MemberWrite,
    NoHeaders,
    OnceHeaders,
    ValueWrite,
    WriteAnswer,
    headers_of,
)
from trex_paxos.listeners.writes.registrations import RegistrationRoutes
from trex_paxos.listeners.writes.rights import check_role
from trex_paxos.listeners.writes.sender import WriteSender
from trex_paxos.listeners.writes.writer import FolderWriter
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError, slot_headers

if TYPE_CHECKING:
    from trex_paxos.node.http import routes as node_routes
else:
    node_routes = AddOnModule("node.http.routes")

TXN_BYTES_MAX: Final = 3 << 20
"""Maximum size of a transaction's text, as at the etcd endpoint. The encoded command may have 1
MiB.
"""
LONG_BYTES: Final = 64 << 10
"""A longer body is parsed by a thread, so that the renewals of others are not held up."""
_KEY: Final = "/v1/config/{key}"
_MEMBER: Final = "/v1/members/{id}"
_LEASE: Final = "/v1/leases/{lease}"


class WriteRoute(NamedTuple):
    """One kind of write: the types of the request's parts, as in :class:`Operation`, and the
    function that makes the ``order`` from these parts."""

    method: str
    path: str
    order: Callable[[Any, Any, bytes], Order]
    question: type[AnyWrite]
    headers: type[OnceHeaders] = OnceHeaders
    body: type[msgspec.Struct] | dict[str, object] | None = None
    answer: Any = WriteAnswer
    bytes_max: int = CONFIG_VALUE_BYTES_MAX

    def operation(self) -> Operation:
        """The description of this route for the OpenAPI document."""
        text, parts = self.order.__doc__, (self.question, self.answer, JSON, self.body)
        return Operation(self.method, self.path, text, *parts, self.headers)


def _body(media: str, schema: object, *, required: bool) -> dict[str, object]:
    return {"required": required, "content": {media: {"schema": schema}}}


_VALUE: Final = _body(
    "application/octet-stream", {"type": "string", "format": "binary"}, required=False
)
_FIELDS: Final = _body(
    JSON, msgspec.json.schema(MemberFields)["$defs"][MemberFields.__name__], required=False
)
_TXN: Final = _body(JSON, txn_schema(), required=True)
MEMBER_ATTEMPTS: Final = 5
"""How often a member's write is tried while the member's holder changes the marks."""
ROUTES: Final = (
    WriteRoute("PUT", _KEY, orders.put_key, ValueWrite, IfHeaders, _VALUE),
    WriteRoute("DELETE", _KEY, orders.delete_key, KeyWrite, IfHeaders),
    WriteRoute("PUT", _MEMBER, orders.put_member, FieldsWrite, IfHeaders, _FIELDS),
    WriteRoute("DELETE", _MEMBER, orders.delete_member, MemberWrite, IfHeaders),
    WriteRoute(
        "POST", "/v1/txn", orders.txn, AnyWrite, OnceHeaders, _TXN, list[TxnRow], TXN_BYTES_MAX
    ),
    WriteRoute("POST", "/v1/leases", orders.grant, AnyWrite, OnceHeaders, LeaseWanted, LeaseRow),
    WriteRoute("DELETE", _LEASE, orders.revoke, LeaseWrite),
)


class WriteService:
    """Answers writes through ``sender``, and writes with an ``Idempotency-Key`` through
    ``once``.
    """

    def __init__(self, sender: WriteSender, once: OnceOnly, cluster_id: str) -> None:
        self._sender = sender
        self._once = once
        self._parsing = anyio.CapacityLimiter(1)
        self._cluster_id = cluster_id

    async def aclose(self) -> None:
        """Stop waiting for the outcomes of writes."""
        await self._once.aclose()

    def served(self) -> list[tuple[Operation, Answer]]:
        """All operations. The renewal is first, because the pattern of a lease's path would match
        the renewal's path too.
        """
        renewal = Operation("POST", f"{_LEASE}/renew", self._renew.__doc__, LeaseWrite, LeaseRow)
        look_up = Operation("GET", _LEASE, self._look_up.__doc__, LeaseWrite, LeaseAnswer)
        writes = ((route.operation(), partial(self._answer, route)) for route in ROUTES)
        return [(renewal, self._renew), (look_up, self._look_up), *writes]

    async def _look_up(self, watch: Watch, request: Request) -> Response:
        """Ask the leader how long a lease has left, without renewing it.

        A holder must not rely on `remaining_ms`, because time passes until the answer arrives.
        """
        about = asked(request, LeaseWrite)
        lease = await self._sender.look_up(about.lease, about.wait_s)
        return Response(encode(lease), 200, PLAIN | slot_headers(watch.listener.applied), JSON)

    async def _renew(self, watch: Watch, request: Request) -> Response:
        """Renew a lease: it lasts for `ttl_ms` from the time at which this request was sent.

        After 404 `lease_not_found`, its keys and members are lost.
        """
        check_role(grant_in(request.scope))
        about = asked(request, LeaseWrite)
        headers_of(request, NoHeaders)
        lease = await self._sender.renew(about.lease, about.wait_s)
        headers = {**PLAIN, **slot_headers(watch.listener.applied)}
        return Response(encode(LeaseRow(lease.id, lease.ttl_ms)), 200, headers, JSON)

    async def _answer(self, route: WriteRoute, _watch: Watch, request: Request) -> Response:
        check_role(grant_in(request.scope))
        return await self._write(route, request, asked(request, route.question))

    async def _send(self, order: Order, request: Request, wait_s: float) -> Receipt:
        caller, has_key = grant_in(request.scope), "idempotency-key" in request.headers
        return await self._sender.send(order, caller, wait_s, has_key=has_key)

    async def _write(self, route: WriteRoute, request: Request, about: AnyWrite) -> Response:
        sender, headers = self._sender, headers_of(request, route.headers)
        if isinstance(headers, IfHeaders) and headers.match and not headers.slot_max:
            why = (
                'If-Match does not contain an ETag from this service, such as "32". Use the ETag '
                "from a GET or PUT response"
            )
            raise RefusedError(412, "precondition_failed", why)
        body = await body_of(request, route.bytes_max, BODY_S)

        async def send(order_of: Callable[..., orders.Order]) -> Receipt:
            make = partial(order_of, about, await self._without_future(headers, about), body)
            is_long = len(body) > LONG_BYTES
            order = await run_sync(make, limiter=self._parsing) if is_long else make()
            return await self._send(order, request, about.wait_s)

        async def attempt() -> Receipt:
            if not isinstance(about, FieldsWrite):
                return await send(route.order)
            for _ in range(MEMBER_ATTEMPTS):
                found = await sender.marked_member(about.id, about.wait_s)
                receipt = await send(partial(orders.put_member, found=found))
                if found is None or receipt.status != 412:
                    break
                await sender.watch.include(receipt.slot)
                if found == await sender.marked_member(about.id, about.wait_s):
                    break  # the caller's own condition has failed
            return receipt

        if headers.once:
            what = route.method, route.path, msgspec.structs.replace(about, wait=""), headers, body
            keyed = keyed_request(request, self._cluster_id, headers.once, *what)
            receipt = await self._once.do(keyed, attempt, about.wait_s)
        else:
            receipt = await attempt()
        await sender.watch.include(receipt.slot)
        told = slot_headers(receipt.slot)
        if receipt.status != 200:
            del told["etag"]  # the ETag would match a value that the caller has not seen
        return Response(receipt.body, receipt.status, {**PLAIN, **told}, JSON)

    async def _without_future(self, headers: OnceHeaders, about: AnyWrite) -> OnceHeaders:
        """``headers`` without the ETags of slots that the cluster has not reached, which would
        match every value. Raises :class:`RefusedError` (412) if no ETag is left."""
        if not isinstance(headers, IfHeaders) or not (slots := headers.slots):
            return headers
        reached = await self._sender.reached(max(slots), about.wait_s)
        if past := [slot for slot in slots if slot <= reached]:
            return msgspec.structs.replace(headers, match=f'"{max(past)}"')
        why = (
            f"The ETag in If-Match is after this cluster's newest slot, {reached}. Nothing was "
            "changed. Read the value again, and use the ETag of that response"
        )
        raise RefusedError(412, "precondition_failed", why)


class _OwnReader:
    """A client with the listener's own credentials, for the queries of a service. The client starts
    in ``tasks`` at the first use, so that a listener without such queries costs the voters no
    connection."""

    def __init__(self, listener: Listener, setup: HttpSetup, tasks: TaskGroup) -> None:
        self.driver: Driver | None = None
        self.request_s: float = REQUEST_S
        self.folder: Final = FolderWriter(
            self, listener, setup.cluster, setup.credentials, "http.query", "clients of HTTP"
        )
        self._tasks: TaskGroup | None = tasks
        self._starting = anyio.Lock()

    async def opened(self) -> Driver:
        """The client's driver, started if necessary. Raises :class:`RefusedError` (503) if the
        listener cannot read its credentials."""
        async with self._starting:
            if tasks := self._tasks:
                self._tasks = None
                with anyio.CancelScope(shield=True):  # the driver outlives this request
                    await tasks.start(self.folder.run)
        if self.driver is None:
            raise RefusedError(503, "unavailable", "The listener cannot read its credentials")
        return self.driver


@asynccontextmanager
async def writing(
    sender: WriteSender, service: WriteService, cluster: ClusterConfig, credentials: Path
) -> AsyncIterator[Writes]:
    """Yield the routes of ``service``, and those for locks and registrations. During the block,
    ``sender`` writes with the folder ``credentials``."""
    listener = sender.watch.listener
    writer = FolderWriter(sender, listener, cluster, credentials, "http.write", "clients of HTTP")
    holders = Holders(sender, cluster.timing.lease_drift_ms)
    served = service.served() + LockRoutes(holders).served() + RegistrationRoutes(holders).served()
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        await tasks.start(writer.run)
        stack.callback(writer.stop)
        stack.push_async_callback(service.aclose)
        yield Writes(sender.watch, served, writer.state)


@asynccontextmanager
async def open_writes(listener: Listener, setup: HttpSetup) -> AsyncIterator[Writes]:
    """Yield the HTTP routes that send to the voters as a client, valid while the block lasts: calls
    of the cluster's service if that add-on is installed, and writes if ``setup`` has a folder of
    credentials for them."""
    sender, once = WriteSender(listener), None
    writes = Writes(sender.watch)
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        reader = _OwnReader(listener, setup, tasks)
        stack.callback(reader.folder.stop)
        if setup.writer is not None:
            once = OnceOnly(setup.sql.with_name(receipts.FILE))
            service = WriteService(sender, once, setup.cluster.cluster_id)
            opening = writing(sender, service, setup.cluster, setup.writer)
            writes = await stack.enter_async_context(opening)
            reports = await stack.enter_async_context(anyio.create_task_group())
            stack.callback(reports.cancel_scope.cancel)
            if has_add_on("node"):
                of_nodes = node_routes.NodeRoutes(sender, reports).served()
                writes = writes._replace(served=[*writes.served, *of_nodes])
        if has_add_on("service"):
            route = CallRoute(sender, once, reader.opened)
            calls = [(route.operation(), route.answer)]
            writes = writes._replace(calls=calls, described=route.described)
        yield writes
