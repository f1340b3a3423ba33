"""The steps that all requests of a *holder* share: a program that holds a lock, leads an election
or keeps a member registered over HTTP.

The listener remembers nothing. It finds a holder's lock or member by the lease in the request, so
each request can be repeated at any listener. Each request also renews that lease. A holder
therefore needs no separate timer, which could keep renewing after the holder has given up.
"""

from __future__ import annotations

from typing import Final

import anyio
import msgspec
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.client.leases import DRIFT, check_renewable
from trex_paxos.core.metadata.commands import Command
from trex_paxos.listeners.http.parameters import Level, json_of
from trex_paxos.listeners.http.queries import BODY_S
from trex_paxos.listeners.http.responses import encode
from trex_paxos.listeners.writes.orders import Order
from trex_paxos.listeners.writes.parameters import LeaseWrite, NoHeaders, headers_of
from trex_paxos.listeners.writes.rights import check_role
from trex_paxos.listeners.writes.sender import WriteSender, no_lease
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import JSON, PLAIN, Failure, RefusedError, slot_headers
from trex_paxos.runtime.http.read_access import ReadAccess

BODY_BYTES_MAX: Final = 128 << 10
"""Enough for the longest value or attributes, even if JSON escapes every character."""


class Holders:
    """Serves holders through ``sender``. ``drift_ms`` is the cluster's ``lease_drift_ms``. The
    methods raise :class:`RefusedError`."""

    def __init__(self, sender: WriteSender, drift_ms: int) -> None:
        self.sender: Final = sender
        self.listener: Final = sender.watch.listener
        self._drift_ms = drift_ms

    async def admit(self, request: Request, name: str, write: Command) -> bytes:
        """Check that the caller may read ``name`` and send ``write``, and return the request's
        body. The check cannot be left to the write, because a repeated request writes nothing."""
        caller = grant_in(request.scope)
        check_role(caller)
        headers_of(request, NoHeaders)
        self.sender.check(write, caller)
        ReadAccess(request.scope).need(name, repr(name))
        return await body_of(request, BODY_BYTES_MAX, BODY_S)

    async def catch_up(self, about: LeaseWrite) -> None:
        """Wait for every write that was acknowledged before the request. Call this before renewing.
        Otherwise a stalled listener would keep alive a waiter that never hears of its turn."""
        level = Level(read="linearizable", wait=about.wait.strip())
        await self.sender.watch.reach(level, anyio.current_time() + about.wait_s)

    def check_lease(self, lease_id: int) -> None:
        """Reject a lease that has ended, or that is too short for a holder to renew in time."""
        lease = self.listener.state.leases.get(lease_id)
        if lease is None:
            raise no_lease(lease_id)
        try:
            check_renewable(lease.ttl_ms, self._drift_ms)
        except ValueError as error:
            why = f"lease: {error}. Grant one with a larger ttl_ms"
            raise RefusedError(400, "invalid", why) from None

    def valid_ms(self, ttl_ms: int) -> int:
        """How long a holder can rely on a renewed lease, with the margin of the Python client."""
        return int(ttl_ms - max(self._drift_ms, ttl_ms * DRIFT))

    async def write(self, request: Request, about: LeaseWrite, order: Order) -> None:
        """Send ``order``, and wait until the listener's state includes it."""
        caller = grant_in(request.scope)
        receipt = await self.sender.send(order, caller, about.wait_s, has_key=False)
        if receipt.status == 412:  # a retry here could put an old report over a newer one
            raise busy(order.unmet)
        if receipt.status != 200:
            failure = msgspec.json.decode(receipt.body, type=Failure)
            raise RefusedError(receipt.status, failure.error, failure.message)
        await self.sender.watch.include(receipt.slot)
        if self.listener.applied < receipt.slot:
            why = f"The listener has not reached the write's slot, {receipt.slot}"
            raise RefusedError(504, "outcome_unknown", f"{why}. Repeat the request at any listener")

    def answer(self, content: msgspec.Struct) -> Response:
        """The response with ``content``, which reflects the listener's state."""
        return Response(encode(content), 200, PLAIN | slot_headers(self.listener.applied), JSON)


def fields_in[Q: msgspec.Struct](body: bytes, kind: type[Q]) -> Q:
    """As :func:`json_of`, but a field that is null counts as absent, because many languages encode
    a missing value in that way."""
    fields = json_of(body, dict[str, object])
    given = {name: value for name, value in fields.items() if value is not None}
    try:
        return msgspec.convert(given, kind)
    except msgspec.ValidationError as error:
        raise RefusedError(400, "invalid", f"the body: {error}") from error


def busy(why: str) -> RefusedError:
    """The error for a request that another write has overtaken."""
    return RefusedError(503, "busy", f"{why}. Repeat the request")


def lease_in_use(lease_id: int) -> RefusedError:
    """The error for a lease that a lock would share. Renewals for its other use would keep the lock
    alive, and releasing the lock would end that use."""
    why = (
        f"lease: {lease_id} is already used for something else. Each attempt at a lock or an "
        "election needs its own lease, so grant a new one"
    )
    return RefusedError(409, "lease_in_use", why)
