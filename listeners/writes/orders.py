"""Translates each HTTP write into a command for the cluster, and its result into a response.

An *order* is such a command, together with the instructions for building the response.

The docstrings of the public functions go into the OpenAPI document.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from trex_paxos.client import do, when
from trex_paxos.client.marked import keeping_marks
from trex_paxos.client.txnfile import FileError, read_txn, rows_of
from trex_paxos.core.metadata.commands import (
    KEY_BYTES_MAX,
    NAME_BYTES_MAX,
    Command,
    ConfigRangeCompare,
    Done,
    Member,
    MemberJoin,
    MemberRangeCompare,
    MemberUpdate,
    Operation,
    Reason,
    RejectedResult,
    Txn,
    TxnDone,
    decode_result,
    text_bytes,
)
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.metadata.rings.specs import with_advice
from trex_paxos.core.request_errors import Rejected
from trex_paxos.listeners.http.parameters import json_of
from trex_paxos.listeners.http.responses import LeaseRow, encode
from trex_paxos.listeners.writes.parameters import (
    AnyWrite,
    FieldsWrite,
    IfHeaders,
    KeyWrite,
    LeaseWanted,
    LeaseWrite,
    MemberFields,
    MemberWrite,
    OnceHeaders,
    ValueWrite,
    WriteAnswer,
)
from trex_paxos.runtime.http.errors import Failure, RefusedError
from trex_paxos.runtime.system.files import text_of

_STATUS: Final = {
    Reason.INVALID: 400,
    Reason.MALFORMED: 400,
    Reason.NOT_FOUND: 404,
    Reason.LEASE_NOT_FOUND: 404,
}
"""The HTTP status for each reason of the state machine whose status is not 409."""
_BRANCH: Final = re.compile(r"^(then|else)\[0\]: ")
_OTHERS: Final = (
    "The lease holds something outside the prefixes of your certificate or the listener's, so it "
    "was not revoked. Let it expire. Below feature level 5, all members and locks count as outside"
)


class Receipt(NamedTuple):
    """The response to a command that was applied or rejected in ``slot``."""

    status: int
    body: bytes
    slot: int


class Order(NamedTuple):
    """A ``command`` to send, and how to answer. ``shown`` makes the answer from the command's
    result (default: the slot). If ``unmet`` is given, a transaction whose comparisons do not hold
    fails with that reason. ``otherwise`` has an error code, and the order to send after that error.
    """

    command: Command | bytes
    shown: Callable[[Done], object] | None = None
    unmet: str = ""
    otherwise: tuple[str, Order] | None = None

    def next_after(self, receipt: Receipt) -> Order | None:
        """The order to send next; None if ``receipt`` is the response."""
        if self.otherwise is None or receipt.status == 200:
            return None
        error, order = self.otherwise
        return order if msgspec.json.decode(receipt.body, type=Failure).error == error else None

    def receipt(self, data: bytes, slot: int) -> Receipt:
        """The response for ``data``, the encoded result of ``slot``. A rejected command gives an
        error status. So does a failed comparison (412), if this order has a text ``unmet`` for it.
        """
        result = decode_result(data)
        if isinstance(result, RejectedResult):
            if result.reason == Reason.DENIED:
                return Receipt(403, encode(Failure("forbidden", _OTHERS)), slot)
            why = with_advice(result.detail if self.shown else _BRANCH.sub("", result.detail))
            failure = Failure(result.reason, f"{why}. Nothing was changed")
            return Receipt(_STATUS.get(result.reason, 409), encode(failure), slot)
        if self.unmet and isinstance(result, TxnDone) and not result.held:
            failure = Failure("precondition_failed", f"{self.unmet}. Nothing was changed")
            return Receipt(412, encode(failure), slot)
        if self.shown and isinstance(result, Done):
            return Receipt(200, encode(self.shown(result)), slot)
        return Receipt(200, encode(WriteAnswer(slot)), slot)


def put_key(about: ValueWrite, headers: IfHeaders, body: bytes) -> Order:
    """Write a configuration key.

    The body is the value, whatever its `Content-Type`.
    """
    check_name("key", about.key, KEY_BYTES_MAX)
    write = do.put(about.key, body, lease=about.lease)
    return _if(headers, ConfigRangeCompare, about.key, write) or Order(write)


def delete_key(about: KeyWrite, headers: IfHeaders, _body: bytes) -> Order:
    """Delete a configuration key."""
    write = do.delete(about.key)
    return _if(headers, ConfigRangeCompare, about.key, write) or Order(write)


def put_member(
    about: FieldsWrite, headers: IfHeaders, body: bytes, found: Member | None = None
) -> Order:
    """Add a member, or replace all its fields.

    A member that exists stays in the ring, and keeps its `joined_slot`. It keeps its `state` unless
    you give one, or move the member to another lease. A member with a check or a grace time also
    keeps its attributes `trex.*` and its `lease`.
    """
    check_name("id", about.id, NAME_BYTES_MAX)
    new = json_of(body, MemberFields)
    if about.lease and new.lease and about.lease != new.lease:
        raise RefusedError(
            400,
            "invalid",
            "The `lease` parameter and the body specify different leases. Specify only one",
        )
    name, lease = about.id, about.lease or new.lease or 0
    tokens = None if new.tokens is None else tuple(map(int, new.tokens))
    same = new.weight, new.state, new.attributes
    join = MemberJoin(name, new.address, new.zone, *same, tokens, lease)
    update = MemberUpdate(name, new.address or "", new.zone or "", *same, tokens or (), lease)
    is_given = "state" in msgspec.json.decode(text_of(body) or "{}")
    if found and (marks := marks_of(found)) and not headers.none_match:
        # A state that was only copied from a GET, with the marks, is no operator's wish.
        copied = marks_of(replace(found, attributes=new.attributes))
        state = new.state if is_given and not (copied and copied.state == new.state) else None
        if is_given and state is None and new.state == "up" and marks.set_state:
            raise RefusedError(
                400,
                "invalid",
                f"The body was copied before {name!r} was set to {marks.set_state}, so it is "
                "unclear whether you want to undo that. Nothing was changed. Read the member again",
            )
        return _keep_marks(found, replace(update, state=state, lease=lease or None), headers)
    if not is_given:
        if lease and not headers.none_match:
            return _put_on_lease(join, update, headers)
        update = replace(update, state=None)  # a repeated request must not end a drain
    conditional = _if(headers, MemberRangeCompare, name, update if headers.match else join)
    return conditional or Order(Txn((when.member(name, exists=True),), (update,), (join,)))


def _put_on_lease(join: MemberJoin, move: MemberUpdate, headers: IfHeaders) -> Order:
    """Keep the state of a member that is on the lease already. Otherwise ``join`` or ``move`` it.
    A transaction has only two branches, and the listener's state may be too old to choose them, so
    the move is a second transaction."""
    is_on_lease, repeat = when.member(join.id, lease=join.lease), replace(move, state=None)
    if moving := _if(headers, MemberRangeCompare, join.id, move):
        assert isinstance(moving.command, Txn)
        staying = Txn((*moving.command.compare, is_on_lease), (repeat,))
        return Order(staying, unmet=moving.unmet, otherwise=("precondition_failed", moving))
    joining = Order(Txn((is_on_lease,), (repeat,), (join,)))
    # The old lease may expire between the two transactions.
    moving = Order(Txn((is_on_lease,), (repeat,), (move,)), otherwise=(Reason.NOT_FOUND, joining))
    return joining._replace(otherwise=(Reason.EXISTS, moving))


def _keep_marks(found: Member, update: MemberUpdate, headers: IfHeaders) -> Order:
    try:
        write = keeping_marks(found, update) or update
    except Rejected as error:
        raise RefusedError(400, error.reason, f"{error.detail}. Nothing was changed") from None
    slot_max = min(found.updated_slot, headers.slot_max) if headers.match else found.updated_slot
    unchanged = MemberRangeCompare(found.id, found.id + "\0", slot_max=slot_max, exists=True)
    return Order(Txn((unchanged,), (write,)), unmet=f"{found.id!r} was written meanwhile")


def delete_member(about: MemberWrite, headers: IfHeaders, _body: bytes) -> Order:
    """Remove a member."""
    write = do.leave(about.id)
    return _if(headers, MemberRangeCompare, about.id, write) or Order(write)


def txn(_about: AnyWrite, _headers: OnceHeaders, body: bytes) -> Order:
    """Compare, then change several keys and members at once: all or nothing.

    The body and the answer are those of `trex txn --json`. The status is 200 also if a comparison
    did not hold: then the first `result` is false, and `else` was done.
    """
    try:
        asked = read_txn(text_of(body), "the body")
    except FileError as error:
        raise RefusedError(400, "invalid", f"{error}. Nothing was sent") from error
    except ValueError as error:
        raise RefusedError(400, "invalid", f"the body: {error}. Nothing was sent") from error

    def shown(done: Done) -> object:
        assert isinstance(done, TxnDone)
        return list(rows_of(asked, done))

    return Order(asked.command, shown)


def grant(_about: AnyWrite, _headers: OnceHeaders, body: bytes) -> Order:
    """Grant a lease. Its keys and members are removed when it ends."""
    ttl_ms = json_of(body, LeaseWanted).ttl_ms
    return Order(do.grant(ttl_ms), lambda done: LeaseRow(done.slot, ttl_ms))


def revoke(about: LeaseWrite, _headers: OnceHeaders, _body: bytes) -> Order:
    """End a lease now, and remove all that it holds."""
    return Order(do.revoke(about.lease))


def check_name(what: str, name: str, bytes_max: int) -> None:
    """Raise :class:`RefusedError` if ``name`` has more than ``bytes_max`` bytes. ``what`` is the
    word for the name in the message, such as "key"."""
    if text_bytes(name) > bytes_max:
        raise RefusedError(400, "invalid", f"The {what} has over {bytes_max} bytes. Shorten it")


def _if(
    headers: IfHeaders,
    compare: type[ConfigRangeCompare | MemberRangeCompare],
    name: str,
    write: Operation,
) -> Order | None:
    """``write`` on the conditions of ``headers``, in one slot; None if there are none. ``compare``
    is the type of comparison for ``name``, a key or a member's id."""
    only = name, name + "\0"
    conditions, unmet = [], []
    if headers.match:
        conditions.append(compare(*only, exists=True, slot_max=headers.slot_max))
        later = "" if headers.match == "*" else ", or was written after the slot in If-Match"
        unmet.append(f"{name!r} does not exist{later}")
    if headers.none_match:
        conditions.append(compare(*only, exists=False))
        unmet.append(f"{name!r} exists")
    if not conditions:
        return None
    return Order(Txn(tuple(conditions), (write,)), unmet=", or ".join(unmet))
