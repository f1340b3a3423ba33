"""The HTTP routes that acquire and keep a lock, or the lead in an election.

A request makes the same *claim* as the Python client, so both share one queue and one sequence of
fencing tokens. Making a claim is not idempotent: two attempts that cross can leave two claims on
one lease. The older one counts, and the next request ends the other. That duplicate never gets a
turn, because the only way to release a lock is to end its lease. So do not add an unlock route.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, Final

import anyio
import msgspec
from msgspec import Meta
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.client.leases import RENEW_AT
from trex_paxos.core.metadata.commands import (
    CLAIM_KINDS,
    CLAIM_NAME_BYTES_MAX,
    CLAIM_VALUE_BYTES_MAX,
    Change,
    Claim,
    ClaimEnd,
    ClaimPut,
)
from trex_paxos.listeners.http.app import Answer
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import asked
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.writes.holders import Holders, busy, fields_in, lease_in_use
from trex_paxos.listeners.writes.orders import Order, check_name
from trex_paxos.listeners.writes.parameters import LeaseWrite
from trex_paxos.runtime.http.auth import NO_PLACE, grant_in
from trex_paxos.runtime.http.errors import JSON, RefusedError

BLOCK_S_MAX: Final = 30.0
"""The longest wait of one request for its turn, in seconds. Proxies end longer requests."""


class LockWrite(LeaseWrite, frozen=True, kw_only=True):
    """The parameters of a request for a lock or an election."""

    name: Annotated[str, Meta(min_length=1, description="The name, percent-encoded.")]
    block: Annotated[
        bool,
        Meta(description="Wait for your turn, for a third of the lease's time and at most 30 s."),
    ] = False


class LockFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Others can read `value`, such as a leader's address. The first request of a lease sets it."""

    value: str = ""


class HeldAnswer(msgspec.Struct, frozen=True):
    """You hold the lock with the fencing `token`, for `valid_ms` from when you sent the request."""

    token: int
    valid_ms: int


class LockRoutes:
    """Answers the requests for locks and elections."""

    def __init__(self, holders: Holders) -> None:
        self._holders = holders
        self._listener = holders.listener

    def served(self) -> list[tuple[Operation, Answer]]:
        """All operations."""
        parts = self._hold.__doc__, LockWrite, HeldAnswer, JSON, LockFields
        return [
            (Operation("PUT", f"/v1/{kind}s/{{name}}", *parts), partial(self._hold, kind))
            for kind in CLAIM_KINDS
        ]

    async def _hold(self, kind: str, watch: Watch, request: Request) -> Response:
        """Acquire or keep a lock, or the lead in an election.

        Each request renews the lease. The status is 200 only while you hold the lock, 423 while you
        are in its queue, and 404 after the lease has ended. Use a new lease for each attempt, and
        delete the lease to release the lock. If too many requests are waiting, one with `block`
        gets 429 or 503 instead of waiting, but keeps its place in the queue.
        """
        holders, about = self._holders, asked(request, LockWrite)
        name, lease = about.name, about.lease
        check_name("name", name, CLAIM_NAME_BYTES_MAX)
        body = await holders.admit(request, name, ClaimPut(kind, name, lease))
        value = fields_in(body, LockFields).value
        check_name("value", value, CLAIM_VALUE_BYTES_MAX)
        claims = partial(self._claims, kind, name, lease)

        await watch.ready(about.wait_s)
        if not any(each.token for each in claims()):  # for a holder, the renewal is proof enough
            await holders.catch_up(about)
        holders.check_lease(lease)
        self._check_request(kind, about, value)
        ttl_ms = (await holders.sender.renew(lease, about.wait_s)).ttl_ms
        block_s = min(ttl_ms / 1000 * RENEW_AT, BLOCK_S_MAX) if about.block else 0.0
        until_s = anyio.current_time() + block_s

        if not claims():
            put = ClaimPut(kind, name, lease, value=value or self._default_value(kind, request))
            await holders.write(request, about, Order(put))
        for duplicate in claims()[1:]:  # not found is fine: another request has ended it
            end = Order(ClaimEnd(duplicate.id, name))
            await holders.sender.send(end, grant_in(request.scope), about.wait_s, has_key=False)

        while (own := claims()) and not own[0].token:
            if full := request.scope["state"].get(NO_PLACE):
                # Not 423, which clients repeat without a pause.
                why = f"You are in the queue for {name!r}, but this request cannot wait: {full}"
                raise RefusedError(full.status, full.reason, f"{why}. Repeat it after a pause")
            if not await watch.touched(self._listener.applied, partial(_is_of, lease), until_s):
                why = f"You are in the queue for {name!r}. Repeat the request, or delete the lease"
                raise RefusedError(423, "waiting", why)
        if not own:
            holders.check_lease(lease)
            raise busy(f"Another client has removed you from the queue for {name!r}")
        return holders.answer(HeldAnswer(own[0].token, holders.valid_ms(ttl_ms)))

    def _claims(self, kind: str, name: str, lease: int) -> list[Claim]:
        """The claims of ``lease`` for one lock or election, the oldest first."""
        claims = self._listener.state.claims
        rows = (claims.rows[each] for each in claims.on_lease.get(lease, ()))
        return [each for each in rows if (each.kind, each.name) == (kind, name)]

    def _check_request(self, kind: str, about: LockWrite, value: str) -> None:
        """Reject a lease that has another use, and a value that could not take effect."""
        state, lease = self._listener.state, about.lease
        own = self._claims(kind, about.name, lease)
        has_other_claims = len(state.claims.on_lease.get(lease, ())) > len(own)
        if has_other_claims or (not own and (lease in state.held or lease in state.leased)):
            raise lease_in_use(lease)
        if own and value not in ("", own[0].value):
            why = "value: it cannot be changed. Send the same value, or begin with a new lease"
            raise RefusedError(400, "invalid", why)

    def _default_value(self, kind: str, request: Request) -> str:
        """The text by which an operator finds the holder of a lock."""
        if kind != "lock":
            return ""
        caller = grant_in(request.scope)
        address = f"@{request.client.host}" if request.client else ""
        return f"{caller.name if caller else 'http'}{address} through {self._listener.name}"


def _is_of(lease: int, change: Change) -> bool:
    row = change.new or change.old
    return isinstance(row, Claim) and row.lease == lease
