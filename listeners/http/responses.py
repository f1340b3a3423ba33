"""The JSON responses of the HTTP service, as types.

The OpenAPI document is generated from these types. Ring tokens are strings, because they have up to
64 bits and most languages read JSON numbers as floats.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Any, Final, TypeAlias, cast

import msgspec
from msgspec import UNSET, Meta, UnsetType

from trex_paxos.core.metadata.commands import (
    BytesEntry,
    Change,
    Claim,
    ConfigEntry,
    Lease,
    Member,
    NodeMember,
    Row,
)
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import own_attributes
from trex_paxos.core.metadata.members.routing import Pick
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.owners import Owner
from trex_paxos.core.metadata.rings.ring import Range, RingSettings

PIECE_BYTES: Final = 64 << 10
"""A long response is sent in pieces. A piece ends on reaching this many bytes."""
PIECE_ROWS: Final = 128
"""Maximum number of rows in a piece. Other requests are served between two pieces."""

AsOf = Annotated[int, Meta(description="The slot of this answer.")]
Token = Annotated[str, Meta(description="An unsigned 64-bit number.", pattern="^[0-9]{1,20}$")]


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A configuration key and the slot that wrote it. If the value is not UTF-8 text, `value` is
    null and `value_base64` holds it. `lease` is present if the key is attached to a lease."""

    key: str
    value: str | None
    slot: int
    value_base64: bytes | UnsetType = UNSET
    lease: int | UnsetType = UNSET


class EntryAnswer(Entry, frozen=True, kw_only=True):
    """A configuration key: `slot` wrote the value, `as_of` is the slot of the answer."""

    as_of: AsOf


class ConfigAnswer(msgspec.Struct, frozen=True):
    """The configuration keys that begin with the prefix, in order."""

    as_of: AsOf
    entries: tuple[Entry, ...]


class NodeFacts(msgspec.Struct, frozen=True, kw_only=True):
    """A node of a store has had its `status` since the slot `since_slot`, at the time `since_ms`
    (milliseconds since 1970). It last began to copy in the slot `epoch`, and last stopped being
    current in the slot `current_until`. `listens` is false if it is held over HTTP."""

    status: NodeStatus
    since_ms: int
    since_slot: int
    epoch: int
    current_until: int
    has_data: bool
    listens: bool
    accepts_loss: bool
    disk: str


class MemberRow(msgspec.Struct, frozen=True, kw_only=True):
    """A member. `tokens` is null if they are derived from its id and weight. `lease` is null if the
    member is not attached to a lease. `node` is present if it is a node of a store."""

    id: str
    address: str | None
    zone: str | None
    weight: int
    state: str
    attributes: dict[str, str]
    tokens: tuple[Token, ...] | None
    lease: int | None
    joined_slot: int
    updated_slot: int
    node: NodeFacts | UnsetType = UNSET


class MemberAnswer(MemberRow, frozen=True, kw_only=True):
    """A member, as of a slot."""

    as_of: AsOf


class MembersAnswer(msgspec.Struct, frozen=True):
    """All members, by id."""

    as_of: AsOf
    members: tuple[MemberRow, ...]


class RingRange(msgspec.Struct, frozen=True):
    """The tokens from `start` to `end`, both included, and their owners: the members that hold
    them, beginning with the first owner."""

    start: Token
    end: Token
    replicas: tuple[str, ...]


class RingAnswer(msgspec.Struct, frozen=True):
    """The whole ring: ascending ranges that cover all tokens."""

    as_of: AsOf
    ranges: tuple[RingRange, ...]


class RingRow(msgspec.Struct, frozen=True):
    """A ring and its settings. It has the members whose ids begin with `prefix`. The ring `default`
    has all members that are in no other."""

    name: str
    prefix: str
    replication_factor: int
    spread: str
    tokens_per_weight: int


class RingsAnswer(msgspec.Struct, frozen=True):
    """The default ring, then the named rings by name."""

    as_of: AsOf
    rings: tuple[RingRow, ...]


class RingMember(msgspec.Struct, frozen=True, kw_only=True):
    """A member, for a client that routes by itself. The member gets requests if it `serves`.
    That field is true if the member is `up`. It is also true for `silent` and `failing` members
    while there are at least twice as many of them as members that are `up`.

    `tokens` is null if they are derived from the id and weight. `why` is `starting`, `standby`,
    `stopped`, `silent`, `failing`, `drained`, `set down` or null. `attributes` lacks the marks that
    TRex keeps there."""

    id: str
    address: str | None
    zone: str | None
    weight: int
    tokens: tuple[Token, ...] | None
    state: str
    why: str | None
    serves: bool
    attributes: dict[str, str]


class RingMembersAnswer(RingRow, frozen=True):
    """The settings of one ring, and its members in any state, by id."""

    as_of: AsOf
    members: tuple[RingMember, ...]


class OwnerAnswer(msgspec.Struct, frozen=True):
    """The members that hold a key. `owner` is the first owner, or null if the ring is empty.

    `owner` and `replicas` also name members that are down. `owners` has the same members in the
    same order, with their addresses, and says which are current."""

    as_of: AsOf
    key: str
    token: Token
    owner: str | None
    replicas: tuple[str, ...]
    owners: tuple[Owner, ...]


class PickAnswer(msgspec.Struct, frozen=True):
    """The member to send a request to. `picks` has that member, and then the choices for a retry.
    If no member serves, `id` is null, and `picks` is empty. The choices for a retry follow the ring
    clockwise: first the members that are `up`, and then the others that serve."""

    as_of: AsOf
    key: str
    id: str | None
    address: str | None
    zone: str | None
    surely_serves: bool
    stands_in: bool
    picks: tuple[Pick, ...]
    cache_stamp: Annotated[
        int | UnsetType | None,
        Meta(
            description="Only with `stamp=true`. Store `as_of` with each value that you cache at "
            "the member `id`, and use the value only if that slot is at least this stamp. Null if "
            "no member serves."
        ),
    ] = UNSET


def pick_answer(key: str, picks: tuple[Pick, ...], slot: int) -> PickAnswer:
    """The response for the ``picks`` of ``key``."""
    if picks:
        return PickAnswer(slot, key, **msgspec.structs.asdict(picks[0]), picks=picks)
    return PickAnswer(
        slot, key, id=None, address=None, zone=None, surely_serves=False, stands_in=False, picks=()
    )


class RouteAnswer(msgspec.Struct, frozen=True):
    """The partition of a key, and its owner. `token` is the owner's fencing token. Without an
    owner, `owner` and `address` are null, and `token` is 0."""

    as_of: AsOf
    group: str
    partition: str
    owner: str | None
    address: str | None
    token: int


class LeaseRow(msgspec.Struct, frozen=True):
    """A lease of `ttl_ms` milliseconds; `lease` is its number."""

    lease: int
    ttl_ms: int


class LeaseAnswer(LeaseRow, frozen=True):
    """A lease that had `remaining_ms` left by the leader's clock, unless it is renewed."""

    remaining_ms: int


class ClaimRow(msgspec.Struct, frozen=True):
    """A request for a lock or an election. `token` is the fencing token, or null while the request
    waits."""

    claim: int
    kind: str
    name: str
    value: str
    lease: int
    shared: bool
    permits: int
    token: int | None


class HoldersAnswer(msgspec.Struct, frozen=True):
    """The `holders` of a lock, or the one leader of an election. Empty if there is none."""

    as_of: AsOf
    holders: tuple[ClaimRow, ...]


class ClaimsAnswer(msgspec.Struct, frozen=True):
    """The holders and waiters of locks or elections, by name and then in the order of the queue."""

    as_of: AsOf
    claims: tuple[ClaimRow, ...]


class ConfigChange(msgspec.Struct, frozen=True, tag_field="kind", tag="config"):
    """A configuration key changed. `old` is null if it was created, `new` if it was deleted."""

    key: str
    old: Entry | None
    new: Entry | None


class MemberChange(msgspec.Struct, frozen=True, tag_field="kind", tag="member"):
    """A member changed; `key` is its id. `old` is null if it joined, `new` if it left."""

    key: str
    old: MemberRow | None
    new: MemberRow | None


class LeaseChange(msgspec.Struct, frozen=True, tag_field="kind", tag="lease"):
    """A lease changed; `key` is its number. `old` is null if it was granted, `new` if it ended."""

    key: str
    old: LeaseRow | None
    new: LeaseRow | None


class ClaimChange(msgspec.Struct, frozen=True, tag_field="kind", tag="claim"):
    """A request for a lock or an election changed; `key` is its number. `old` is null if it was
    created, `new` if it ended."""

    key: str
    old: ClaimRow | None
    new: ClaimRow | None


ChangeShown: TypeAlias = ConfigChange | MemberChange | LeaseChange | ClaimChange


class Event(msgspec.Struct, frozen=True):
    """The data of an event: the changes of `slot` that match the request. `writer` is the name in
    the certificate that wrote them, and `caller` the name for which a listener's port did so."""

    slot: int
    changes: tuple[ChangeShown, ...]
    writer: str | msgspec.UnsetType = msgspec.UNSET
    caller: str | msgspec.UnsetType = msgspec.UNSET


class SqlAnswer(msgspec.Struct, frozen=True):
    """The rows of a SELECT. The listener had stored slot `as_of` and was `lag` slots behind.
    Integers beyond 2^53 are strings; bytes are in base64."""

    columns: tuple[str, ...]
    types: tuple[str, ...]
    as_of: AsOf
    lag: int
    rows: tuple[tuple[Any, ...], ...]


class Targets(msgspec.Struct, frozen=True):
    """A member for Prometheus: its address, and labels.

    The labels include `__meta_trex_id`, `__meta_trex_zone` and `__meta_trex_state`.
    Attributes become labels: `disk-type` becomes `disk_type`, a reserved name such as `job` becomes
    `attribute_job`, and a duplicate name gets the suffix `_2`. `__meta_trex_ring` is set only if
    the caller may read the ring. A member that is drained or set down is left out once its process
    has exited."""

    targets: tuple[str]
    labels: dict[str, str]


# --- converting rows --------------------------------------------------------------------------


def entry(row: ConfigEntry) -> Entry:
    """The JSON form of a configuration key."""
    return Entry(**_entry_fields(row))


def entry_answer(row: ConfigEntry, as_of: int) -> EntryAnswer:
    """The response for one configuration key, read at the slot ``as_of``."""
    return EntryAnswer(**_entry_fields(row), as_of=as_of)


def _entry_fields(row: ConfigEntry) -> dict[str, Any]:
    return {
        "key": row.key,
        "value": row.value,
        "slot": row.slot,
        "value_base64": row.raw if isinstance(row, BytesEntry) else UNSET,
        "lease": row.lease or UNSET,
    }


def member(row: Member) -> MemberRow:
    """The JSON form of a member."""
    return MemberRow(**_member_fields(row))


def member_answer(row: Member, as_of: int) -> MemberAnswer:
    """The response for one member, read at the slot ``as_of``."""
    return MemberAnswer(**_member_fields(row), as_of=as_of)


def _member_fields(row: Member) -> dict[str, Any]:
    fields = msgspec.structs.asdict(row)
    fields["tokens"] = _explicit_tokens(row)
    fields["lease"] = row.lease or None
    fields["node"] = UNSET
    if row.node is not None:
        fields["node"] = NodeFacts(status=status_of(row), **msgspec.structs.asdict(row.node))
    return fields


def _explicit_tokens(row: Member) -> tuple[str, ...] | None:
    return None if row.tokens is None else tuple(map(str, row.tokens))


def ring_member(row: Member, *, serves: bool) -> RingMember:
    """The JSON form of a member for routing. The marks are left out, because the errors of many
    failing checks would make the list several times as long."""
    return RingMember(
        id=row.id,
        address=row.address,
        zone=row.zone,
        weight=row.weight,
        tokens=_explicit_tokens(row),
        state=row.state,
        why=condition_of(row).why,
        serves=serves,
        attributes=own_attributes(row.attributes),
    )


def ring(name: str, prefix: str, settings: RingSettings) -> RingRow:
    """The JSON form of a ring's settings."""
    return RingRow(name, prefix, **msgspec.structs.asdict(settings))


def ring_range(row: Range) -> RingRange:
    """The JSON form of a range of the ring."""
    return RingRange(str(row.start), str(row.end), row.replicas)


def _row(row: Row | None) -> Entry | MemberRow | LeaseRow | ClaimRow | None:
    match row:
        case None:
            return None
        case ConfigEntry():
            return entry(row)
        case Member():
            return member(row)
        case Lease():
            return LeaseRow(row.id, row.ttl_ms)
        case Claim():
            return claim(row)


def claim(row: Claim) -> ClaimRow:
    """A request for a lock or an election, as it is shown."""
    fields = row.kind, row.name, row.value, row.lease, row.shared, row.permits
    return ClaimRow(row.id, *fields, row.token or None)


_CHANGES: Final[dict[str, Callable[[str, Any, Any], ChangeShown]]] = {
    "config": ConfigChange,
    "member": MemberChange,
    "lease": LeaseChange,
    "claim": ClaimChange,
}


def change(of: Change) -> ChangeShown:
    """The JSON form of a change."""
    return _CHANGES[of.kind](of.key, _row(of.old), _row(of.new))


def stored_change(
    kind: str, key: str, old: dict[str, Any] | None, new: dict[str, Any] | None
) -> ChangeShown:
    """The JSON form of a row of the table ``history``. Raises ``msgspec.ValidationError`` if
    ``old`` or ``new`` is no row of that ``kind``."""
    for row in (old, new):
        if row is not None and row.get("tokens") is not None:
            row["tokens"] = list(map(str, row["tokens"]))
        if row is not None and row.get("node") is not None:
            stored = NodeMember(*(row[name] for name in NodeMember.__struct_fields__))
            row["node"]["status"] = status_of(stored)
    fields = {"kind": kind, "key": key, "old": old, "new": new}
    return cast("ChangeShown", msgspec.convert(fields, _CHANGES.get(kind, ConfigChange)))


# --- Prometheus -------------------------------------------------------------------------------

_NO_LABEL: Final = re.compile(r"[^a-zA-Z0-9_]")
_OWN_LABELS: Final = frozenset({"job", "instance", "le", "quantile"})
"""The labels by which Prometheus tells targets, and the series of a histogram or summary, apart."""


def label_of(attribute: str) -> str:
    """The Prometheus label for an attribute, with only letters, digits and ``_``. The label is none
    of Prometheus' own labels, and never begins with ``__``, because such labels control Prometheus.
    """
    name = _NO_LABEL.sub("_", attribute)
    is_free = name and not name[0].isdigit() and name[:2] != "__" and name not in _OWN_LABELS
    return name if is_free else f"attribute_{name}"


def labels_of(attributes: Mapping[str, str]) -> dict[str, str]:
    """A label for each attribute. If several would get the same label, an attribute with exactly
    that name keeps the label, and the others are numbered."""
    labels = {name: value for name, value in attributes.items() if label_of(name) == name}
    for name in sorted(attributes.keys() - labels.keys()):
        label, number = label_of(name), 1
        while label in labels:
            number += 1
            label = label_of(f"{name}_{number}")
        labels[label] = attributes[name]
    return labels


def targets(members: Iterable[Member], ring_of: Callable[[Member], str]) -> Iterator[Targets]:
    """The members that have an address, with their attributes as labels."""
    for each in members:
        if each.address:
            # Marks change at each restart, and a changed label would begin new time series.
            labels = labels_of(own_attributes(each.attributes))
            meta = {"id": each.id, "zone": each.zone or "", "state": each.state}
            meta["ring"] = ring_of(each)
            labels |= {f"__meta_trex_{name}": value for name, value in meta.items()}
            yield Targets((each.address,), labels)


# --- as bytes ---------------------------------------------------------------------------------

_encoder: Final = msgspec.json.Encoder()
encode: Final = _encoder.encode


def pieces(head: bytes, rows: Iterable[object], tail: bytes) -> Iterator[bytes]:
    """``head``, the JSON of ``rows`` with commas between, and ``tail``, a piece at a time."""
    piece, count = bytearray(head), 0
    comma = b""
    for row in rows:
        piece += comma + encode(row)
        comma = b","
        count += 1
        if count == PIECE_ROWS or len(piece) >= PIECE_BYTES:
            yield bytes(piece)
            piece, count = bytearray(), 0
    yield bytes(piece + tail)


def listed(as_of: int, name: str, rows: Iterable[object], /, **fields: object) -> Iterator[bytes]:
    """``{"as_of": …, **fields, name: [rows]}``, a piece at a time."""
    without_rows = encode({"as_of": as_of, **fields, name: []})
    return pieces(without_rows.removesuffix(b"]}"), rows, b"]}")
