"""The parameters, headers, bodies and answers of writes over HTTP, as types.

The OpenAPI document is generated from these types.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta
from starlette.requests import Request

from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import MemberState
from trex_paxos.core.metadata.nodes.status import NodeStatus
from trex_paxos.listeners.http.parameters import SLOT_IN_TAG, SLOT_MAX, Level, Slot, converted
from trex_paxos.listeners.http.responses import AsOf, Token
from trex_paxos.runtime.http.errors import Failure, RefusedError

REQUEST_S: Final = 7
"""How long a write waits for the voters by default, in seconds, as at the etcd endpoint."""
_TAG: Final = r'((W/)?"[!#-+.-~-]*"|[0-9]+)'
_SLOT: Final = re.compile(f'(?:W/)?"?{SLOT_IN_TAG}"?')

LeaseId = Annotated[int, Meta(ge=1, le=SLOT_MAX, description="The id of the lease.")]
OnLease = Annotated[Slot, Meta(description="Remove the entry when this lease ends; 0: never.")]
Heard = Annotated[
    Slot, Meta(description="The process keeps the greatest such number in memory, from 0 on.")
]
StoredLabel = Annotated[str, Meta(max_length=8192)]


class AnyWrite(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The parameters of every write."""

    wait: Annotated[
        str,
        Meta(
            description="Wait for the voters for at most this time, such as `500ms` or `30s`.",
            pattern="^[1-9][0-9]{0,5}(ms|s|m)?$",
        ),
    ] = f"{REQUEST_S}s"

    @property
    def wait_s(self) -> float:
        """``wait`` in seconds, at most WAIT_S_MAX."""
        return Level(wait=self.wait.strip()).wait_s


class KeyWrite(AnyWrite, frozen=True, kw_only=True):
    """The parameters for deleting a key."""

    key: Annotated[str, Meta(min_length=1, description="The key, percent-encoded.")]


class ValueWrite(KeyWrite, frozen=True, kw_only=True):
    """The parameters for writing a key."""

    lease: OnLease = 0


class MemberWrite(AnyWrite, frozen=True, kw_only=True):
    """The parameters for a request about one member."""

    id: Annotated[str, Meta(min_length=1, description="The id of the member, percent-encoded.")]


class FieldsWrite(MemberWrite, frozen=True, kw_only=True):
    """The parameters for writing a member."""

    lease: OnLease = 0


class LeaseWrite(AnyWrite, frozen=True, kw_only=True):
    """The parameters for a request about one lease."""

    lease: LeaseId


class MethodCall(AnyWrite, frozen=True, kw_only=True):
    """The parameters for calling a method of the service."""

    method: Annotated[str, Meta(description="The name of the method.")]


class NoHeaders(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to which none of the headers of writes apply."""


class OnceHeaders(NoHeaders, frozen=True):
    """The headers of every write."""

    once: Annotated[
        str,
        Meta(
            description="A unique name for this request, such as a UUID. If it is sent to this "
            "listener again, it is applied once, and gets the original response. Each certificate "
            "and token has its own keys, and local callers without a token share theirs.",
            pattern="^[!-~]([ -~]{0,253}[!-~])?$",
        ),
    ] = msgspec.field(default="", name="Idempotency-Key")


class IfHeaders(OnceHeaders, frozen=True):
    """The headers of a write of one key or member."""

    match: Annotated[
        str,
        Meta(
            description="Only if it exists, and was not written after the slot of this `ETag`. "
            "Any listener's tag is accepted, even a weak one or one with a proxy's suffix. Of "
            "several tags, the highest is used. `*`: only if it exists.",
            pattern=rf"^(\*|{_TAG}( *, *{_TAG})*)$",
        ),
    ] = msgspec.field(default="", name="If-Match")
    none_match: Annotated[
        str, Meta(description="`*`: only if it does not exist.", pattern=r"^\*$")
    ] = msgspec.field(default="", name="If-None-Match")

    @property
    def slots(self) -> list[int]:
        """The slots of the ETags in ``If-Match``."""
        tags = (_SLOT.fullmatch(tag.strip()) for tag in self.match.split(","))
        return [int(tag[1]) for tag in tags if tag]

    @property
    def slot_max(self) -> int:
        """The newest slot that ``If-Match`` allows; 0 if the header names no slot."""
        return SLOT_MAX if self.match == "*" else max(self.slots, default=0)


class MemberFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All fields of a member. Those left out get their defaults, except that `state` stays unless
    the member moves to another lease. `id`, `node` and the slots are ignored, so that the answer of
    a GET can be sent back."""

    address: Annotated[str, Meta(min_length=1)] | None = None
    zone: Annotated[str, Meta(min_length=1)] | None = None
    weight: Annotated[int, Meta(ge=1, le=limits.WEIGHT_MAX)] = 1
    state: MemberState = "up"
    attributes: dict[str, str] = {}
    tokens: Annotated[tuple[Token | Annotated[int, Meta(ge=0)], ...], Meta(min_length=1)] | None = (
        None
    )
    lease: OnLease | None = None
    id: str = ""
    joined_slot: int = 0
    updated_slot: int = 0
    node: dict[str, Any] = {}
    as_of: int = 0


class NodeFields(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A node on a `lease` that this process has just granted. `label` is the text that is stored
    with its data; "" if there is none. Send `restored` if the data was put back from a copy. `zone`
    and `weight` count only for a new node. Without `attributes`, one that returns keeps its own."""

    lease: LeaseId
    label: StoredLabel
    restored: bool = False
    address: Annotated[str, Meta(min_length=1)] | None = None
    zone: Annotated[str, Meta(min_length=1)] | None = None
    weight: Annotated[int, Meta(ge=1, le=limits.WEIGHT_MAX)] = 1
    attributes: dict[str, str] | None = None


class HoldAnswer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The node is held since `slot` at the latest. Store the `label` durably with the data."""

    slot: int
    label: str = ""


class CopyResult(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The copy from the node `id` has failed with `error`, or all its ranges are stored durably,
    and its answer had this `stamp`."""

    id: str
    stamp: str = ""
    error: str = ""


class WorkReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The node's `lease`, the `label` that is with its data now, the `ticket` of the last answer,
    and the `answers` to its copies. With a reason in `step_down`, the node goes down."""

    lease: LeaseId
    label: StoredLabel = ""
    ticket: str = ""
    answers: Annotated[tuple[CopyResult, ...], Meta(max_length=limits.MEMBERS_MAX)] = ()
    step_down: str = ""


class CopyWanted(msgspec.Struct, frozen=True):
    """Copy the `ranges` from the node `id`, and send it the `stamp`. If that is empty, name its
    `lease` in the request. Each range is a first and a last token."""

    id: str
    address: str | None
    lease: int
    ranges: tuple[tuple[Token, Token], ...]
    stamp: str


class WorkAnswer(msgspec.Struct, frozen=True):
    """What a node does next: it takes note of `heard`, makes the `copies` or deletes the ranges in
    `delete`, and then sends the `ticket` back. `waits_for` tells people why nothing goes on."""

    as_of: AsOf
    status: NodeStatus
    copies: tuple[CopyWanted, ...]
    delete: tuple[tuple[Token, Token], ...]
    waits_for: str
    ticket: str
    heard: Heard


class BeginReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `lease` of this process, and the `stamp` of the request that it has got. For a request
    without a stamp: the `named_lease` in it, and for a read also its `read_key`."""

    lease: LeaseId
    stamp: str = ""
    named_lease: Slot = 0
    read_key: str | None = None


class BeginAnswer(msgspec.Struct, frozen=True):
    """Take note of `heard`, and then read, or store a write with `version`."""

    heard: Heard
    version: str
    ticket: str


class EndReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `ticket` of the begin. `label` and `heard` are taken after storing or reading."""

    ticket: str
    label: StoredLabel
    heard: Heard


class EndAnswer(msgspec.Struct, frozen=True):
    """Answer the request, with this `stamp`."""

    stamp: str


class LeaseWanted(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A lease that ends if it is not renewed for `ttl_ms` milliseconds."""

    ttl_ms: Annotated[int, Meta(ge=limits.LEASE_TTL_MS_MIN, le=limits.LEASE_TTL_MS_MAX)]


class WriteAnswer(msgspec.Struct, frozen=True):
    """The write was done in `slot`."""

    slot: int


class CallFailure(Failure, frozen=True, omit_defaults=True):
    """Why a call has no result. `exception` is the class of what the method raised, and `group` the
    id of the group to ask instead, as `trex shards --json` shows it."""

    exception: str = ""
    group: str = ""


def headers_of[T: msgspec.Struct](request: Request, kind: type[T]) -> T:
    """The conditions and the Idempotency-Key in the headers of ``request``, as a ``kind``. Raises
    :class:`RefusedError` for a malformed header. So does a condition that ``kind`` lacks, because
    ignoring the condition would write what the caller wanted to prevent."""
    given = {
        name: ",".join(values)
        for name in IfHeaders.__struct_encode_fields__
        if (values := request.headers.getlist(name))
    }
    if kind is NoHeaders:
        given.pop("Idempotency-Key", None)  # a renewal is made each time
    try:
        return converted(given, kind)
    except RefusedError as error:
        why = (
            f"{' or '.join(given)} cannot be used like this. If-Match takes an ETag or *, and "
            "If-None-Match only *, both for one key or member. An Idempotency-Key must have 1 to "
            "255 ASCII characters"
        )
        raise RefusedError(400, "invalid", why) from error
