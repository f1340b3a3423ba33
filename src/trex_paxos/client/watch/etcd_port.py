"""Watches for changes through the JSON gateway of a listener's etcd port.

What etcd calls a revision is the slot of a write.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Iterable
from itertools import groupby
from typing import Final

import msgspec

from trex_paxos.client.deliveries import Progress, SlotChanges
from trex_paxos.client.watch.exchange import PortExchange, PortFailure, error_of
from trex_paxos.client.watch.position import (
    ANOTHER_CLUSTER,
    Freshness,
    News,
    RowCopy,
    WatchPosition,
    WholeState,
)
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import Change, ConfigEntry, entry_of, text_or_bytes
from trex_paxos.core.metadata.kv.keys import HIDDEN, config_key

SILENCE_S: Final = 20.0
"""After this many seconds without a byte the port counts as dead. A live port reports progress
within 10 s."""
QUIET_S: Final = 20.0
"""An etcd port does not report the age of its data. After this many seconds without a new
revision, it may be cut off from the voters."""
PAGE_KEYS: Final = 1000
"""Number of keys that one request reads."""


class _SentKey(msgspec.Struct, gc=False):
    key: bytes
    mod_revision: int
    value: bytes = b""
    lease: int = 0
    create_revision: int = 0
    version: int = 1

    def entry(self) -> ConfigEntry:
        name, value = config_key(self.key) or "", text_or_bytes(self.value)
        counts = self.create_revision, self.version
        return entry_of(name, value, self.mod_revision, self.lease, *counts)


class _SentKeyEvent(msgspec.Struct, gc=False):
    kv: _SentKey
    type: str = "PUT"
    prev_kv: _SentKey | None = None

    def change(self) -> Change:
        old, new = self.prev_kv.entry() if self.prev_kv else None, self.kv.entry()
        return Change("config", new.key, old, None if self.type == "DELETE" else new)


class _SentHeader(msgspec.Struct):
    cluster_id: int = 0
    revision: int = 0


class _SentResponse(msgspec.Struct):
    """The fields of the responses to Range and Watch."""

    header: _SentHeader
    kvs: list[_SentKey] = []
    more: bool = False
    events: list[_SentKeyEvent] = []
    created: bool = False
    canceled: bool = False
    cancel_reason: str = ""
    compact_revision: int = 0


class _SentFailure(PortFailure):
    http_code: int = 500


class _SentLine(msgspec.Struct):
    result: _SentResponse | None = None
    error: _SentFailure = msgspec.field(default_factory=_SentFailure)


def line_in(data: bytes) -> _SentLine:
    """Decode one JSON line of an etcd port's watch stream. Raises ``ValueError`` if the line is
    malformed."""
    # The gateway sends numbers as texts.
    return msgspec.json.decode(data, type=_SentLine, strict=False)


def why_not_shown(prefix: str, kind: str | None) -> str:
    """Why an etcd port has nothing of ``prefix`` and ``kind``; "" if the port may have
    something."""
    if kind not in (None, "config"):
        return f"an etcd port shows only keys, and no changes of kind {kind}. Use the HTTP port"
    if prefix.startswith(HIDDEN):
        return f"an etcd port hides the cluster's own keys, such as {prefix!r}. Use the HTTP port"
    return ""


def shows_all(prefix: str, kind: str | None) -> bool:
    """True if an etcd port shows all that an HTTP port does of ``prefix`` and ``kind``."""
    return kind == "config" and not any(each.startswith(prefix) for each in HIDDEN)


def _keys_with(prefix: str) -> dict[str, object]:
    start = prefix.encode()  # UTF-8 never has the byte 255
    return {
        "key": start or b"\0",
        "range_end": start[:-1] + bytes([start[-1] + 1]) if start else b"\0",
    }


async def etcd_header(port: PortExchange, position: WatchPosition, prefix: str) -> _SentHeader:
    """The cluster and the newest revision of an etcd port. Raises :class:`ConfigError` if
    ``position`` is in another cluster."""
    header = (await _range(port, {**_keys_with(prefix), "limit": 1, "keys_only": True})).header
    if position.etcd_cluster not in (None, header.cluster_id):
        raise ConfigError(ANOTHER_CLUSTER)
    return header


async def etcd_news(
    port: PortExchange, position: WatchPosition, prefix: str, first_slot: int
) -> AsyncGenerator[News | Freshness | int | None]:
    """Yield what a listener's etcd port sends after ``position``: changes, progress, or the whole
    state. None is yielded once, when the port has begun to follow. If the port no longer has the
    next changes, the last item is the first slot that the port has. Pass that slot as
    ``first_slot`` on the next connection, which then begins with the whole state. A
    :class:`Freshness` means that the port's data may be old."""
    keys, header = _keys_with(prefix), await etcd_header(port, position, prefix)
    since, position.etcd_cluster = header.revision, header.cluster_id
    position.heard = max(position.heard, since, 1)
    port.silence_s = SILENCE_S
    if first_slot or not position.slot:
        yield WholeState(since, await _rows(port, keys, since, prefix), first_slot)
    # A watch from beyond the newest revision would report no progress, and seem dead.
    wanted = {"start_revision": min(since, position.slot) + 1, "prev_kv": True}
    await port.begin("/v3/watch", {"create_request": {**keys, **wanted, "progress_notify": True}})
    revision, quiet_from_s = since, time.monotonic()
    while True:
        line = line_in(await port.line())
        if (response := line.result) is None:
            raise error_of(line.error.http_code, line.error, port.address)
        if response.compact_revision:
            yield response.compact_revision
            return
        if response.canceled:
            status = 403 if response.cancel_reason.endswith("permission denied") else 503
            raise error_of(status, PortFailure(message=response.cancel_reason), port.address)
        if response.created:
            yield None
        elif not response.events:
            yield Progress(response.header.revision)
        for slot, events in groupby(response.events, lambda each: each.kv.mod_revision):
            yield SlotChanges(slot, _changes(events, prefix))
        if response.header.revision > revision:
            revision, quiet_from_s = response.header.revision, time.monotonic()
        elif time.monotonic() - quiet_from_s >= QUIET_S:
            yield Freshness(position.slot, is_confirmed=True)  # the cluster may just be idle
            quiet_from_s = time.monotonic()


def _changes(events: Iterable[_SentKeyEvent], prefix: str) -> tuple[Change, ...]:
    """Convert ``events`` to the changes under ``prefix``. A key that is not text has another name
    here, which may lack the prefix."""
    changes = (each.change() for each in events)
    return tuple(each for each in changes if each.key.startswith(prefix))


async def _range(port: PortExchange, request: dict[str, object]) -> _SentResponse:
    await port.begin("/v3/kv/range", {**request, "serializable": True})
    return msgspec.json.decode(await port.body(), type=_SentResponse, strict=False)


async def _rows(port: PortExchange, keys: dict[str, object], revision: int, prefix: str) -> RowCopy:
    """Read the keys in the etcd range ``keys`` that begin with ``prefix``, as of ``revision``, page
    by page. Empty for revision 0."""
    rows: RowCopy = {}
    while revision:  # revision 0 would mean the newest
        page = await _range(port, {**keys, "revision": revision, "limit": PAGE_KEYS})
        entries = (each.entry() for each in page.kvs)
        rows |= {("config", each.key): each for each in entries if each.key.startswith(prefix)}
        if not (page.more and page.kvs):
            break
        keys = {**keys, "key": page.kvs[-1].key + b"\0"}
    return rows
