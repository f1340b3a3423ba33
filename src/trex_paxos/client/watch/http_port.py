"""Watches for changes through a listener's HTTP port, by reading the server-sent events of
``/v1/changes``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Final
from urllib.parse import urlencode

import msgspec

from trex_paxos.client.deliveries import Progress, SlotChanges
from trex_paxos.client.watch.exchange import PortExchange
from trex_paxos.client.watch.position import (
    ANOTHER_CLUSTER,
    Freshness,
    News,
    WatchPosition,
    WholeState,
)
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import (
    Change,
    Claim,
    Lease,
    Member,
    NodeState,
    Row,
    RowKind,
    entry_of,
    with_node,
)
from trex_paxos.core.stream.freshness import OLD_MS

SILENCE_S: Final = 35.0
"""After this many seconds without a byte the port counts as dead. A live port sends a heartbeat
every 15 s, and a query of the history may take another 15."""


class _SentNode(msgspec.Struct, gc=False):
    """The fields of a ``NodeState``, which is itself encoded as an array."""

    epoch: int
    since_slot: int
    since_ms: int
    current_until: int
    has_data: bool
    listens: bool
    accepts_loss: bool
    disk: str


class _SentRow(msgspec.Struct, gc=False):
    """The fields of all kinds of row."""

    slot: int = 0
    value: str | None = None
    value_base64: bytes = b""
    lease: int | None = None
    ttl_ms: int = 0
    address: str | None = None
    zone: str | None = None
    weight: int = 0
    state: str = ""
    attributes: dict[str, str] | None = None
    tokens: tuple[str, ...] | None = None
    joined_slot: int = 0
    updated_slot: int = 0
    node: _SentNode | None = None
    claim: int = 0
    kind: str = ""
    name: str = ""
    shared: bool = False
    permits: int = 0
    token: int | None = None

    def row(self, kind: RowKind, key: str) -> Row:
        lease, value = self.lease or 0, self.value
        match kind:
            case "config":
                return entry_of(
                    key, self.value_base64 if value is None else value, self.slot, lease
                )
            case "member":
                tokens = None if self.tokens is None else tuple(map(int, self.tokens))
                place = self.address, self.zone, self.weight, self.state, self.attributes or {}
                member = Member(key, *place, tokens, lease, self.joined_slot, self.updated_slot)
                if self.node is None:
                    return member
                return with_node(member, NodeState(**msgspec.structs.asdict(self.node)))
            case "lease":
                return Lease(self.ttl_ms, lease)
            case "claim":
                request = self.kind, self.name, self.claim, lease, self.shared, self.permits
                return Claim(*request, value or "", self.token or 0)


class _SentChange(msgspec.Struct, gc=False):
    kind: RowKind
    key: str
    old: _SentRow | None
    new: _SentRow | None

    def change(self) -> Change:
        old, new = (
            each.row(self.kind, self.key) if each else None for each in (self.old, self.new)
        )
        return Change(self.kind, self.key, old, new)


class _SentEvent(msgspec.Struct):
    slot: int
    changes: list[_SentChange]
    writer: str | None = None
    caller: str | None = None


def changes_in(data: bytes) -> SlotChanges:
    """Decode the changes of one slot from the JSON data of a server-sent event. Raises
    ``ValueError`` if the data is malformed."""
    event = msgspec.json.decode(data, type=_SentEvent)
    changes = tuple(each.change() for each in event.changes)
    return SlotChanges(event.slot, changes, event.writer, event.caller)


def _whole(data: bytes) -> WholeState:
    event = changes_in(data)
    rows = {(each.kind, each.key): each.new for each in event.changes if each.new is not None}
    return WholeState(event.slot, rows, event.slot + 1)


def _is_recent(age: bytes) -> bool:
    return age != b"unconfirmed" and float(age) * 1000 <= OLD_MS


async def http_freshness(port: PortExchange, prefix: str) -> Freshness:
    """Wait until the listener of an HTTP port is ready, by requesting an empty list under
    ``prefix``, and return how new its data is."""
    await port.begin("/v1/config?" + urlencode({"prefix": f"{prefix}\U0010ffff\U0010ffff"}))
    await port.body()
    headers = port.answer_headers
    is_recent = _is_recent(headers.get(b"x-trex-age", b"unconfirmed"))
    return Freshness(int(headers.get(b"x-trex-slot", 0)), is_recent)


async def http_news(
    port: PortExchange, position: WatchPosition, prefix: str, kind: str | None
) -> AsyncGenerator[News | Freshness | None]:
    """Yield what a listener's HTTP port sends after ``position``: changes, progress, or the whole
    state. None is yielded once, when the port has begun to follow. A :class:`Freshness` means that
    the port's data is old."""
    await http_freshness(port, prefix)  # an event stream would begin before the listener is ready
    since = position.slot
    query = {"since": since, "prefix": prefix} | ({"kind": kind} if kind else {})
    await port.begin("/v1/changes?" + urlencode(query))
    port.silence_s = SILENCE_S
    if is_following := since > 0:
        yield None
    while True:
        fields = await _event(port)
        name, data = fields.get(b"event"), fields.get(b"data", b"")
        if name == b"change":
            yield changes_in(data)
        elif name == b"reset":
            whole = await asyncio.to_thread(_whole, data)  # meanwhile leases are renewed
            if whole.slot < min(since, position.heard):
                raise ConfigError(ANOTHER_CLUSTER)
            yield whole
            if not is_following:
                is_following = True
                yield None
        elif fields.get(b"") == b"heartbeat":
            yield Progress(int(fields.get(b"id", b"")))
            if not _is_recent(fields.get(b"age", b"0")):
                yield Freshness(position.slot, is_confirmed=False)
        elif b"" in fields:  # any other comment says that the listener is waiting for the voters
            yield Freshness(position.slot, is_confirmed=False)


async def _event(port: PortExchange) -> dict[bytes, bytes]:
    """Read the next whole server-sent event, and return the fields by name. A comment has the empty
    name."""
    fields = {}
    while line := await port.line():
        name, _, value = line.partition(b": ")
        fields[name] = value
    return fields
