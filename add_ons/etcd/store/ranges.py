"""Reading a range of an immutable state, with all options of etcd, in slices and within limits."""

from __future__ import annotations

import heapq
import io
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeAlias

from trex_paxos.core.metadata.commands import STATE_BYTES_MAX, ConfigEntry
from trex_paxos.core.metadata.kv.keys import count_in, entries_in
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.rpc import Code, Proto, Readable, RpcError, etcd_error
from trex_paxos.etcd.store.events import key_value
from trex_paxos.etcd.store.readable import parts_of
from trex_paxos.etcd.store.slices import SLICE_ROWS, Sliced
from trex_paxos.etcd.wire import messages

RESPONSE_BYTES_MAX: Final = STATE_BYTES_MAX
"""Maximum size of the keys and values in one response. The largest state fits."""
READ_ROWS_MAX: Final = 2_000_000
"""Maximum number of keys that one request visits: ten times the largest state."""
SORT_ORDERS: Final = range(3)
SORT_TARGETS: Final = ("key", "version", "created", "slot", "raw")
"""The fields to sort by, in the order of etcd's numbers."""

_DESCEND: Final = 2
_ROW_BYTES: Final = 2048
"""Copying this many bytes counts as much as visiting a key."""
_ROW_COUNTED: Final = 1024
"""Counting this many keys costs as much as visiting one key, because counting goes by chunks."""
_SMALL_BYTES: Final = [bytes([number]) for number in range(128)]

_Found: TypeAlias = tuple[bytes, ConfigEntry]
Parts: TypeAlias = list[bytes]
"""An encoded message in pieces, which are joined only once."""


class Allowance:
    """What one request has used of its limits on keys and bytes, and how much it has worked since
    it last yielded to other calls. ``note`` ends the text of the errors."""

    def __init__(self, note: str = "") -> None:
        self._note = note
        self._rows = self._bytes = self._sliced = 0

    def spend(self, rows: int, size_bytes: int = 0) -> bool:
        """Count ``rows`` visited keys, and ``size_bytes`` of the response. Returns True if it is
        time to yield to other calls. Raises :class:`RpcError` if the request exceeds a limit."""
        self._rows += rows
        self._bytes += size_bytes
        if self._bytes > RESPONSE_BYTES_MAX:
            raise self._too_much(f"a response has at most {RESPONSE_BYTES_MAX} bytes")
        if self._rows > READ_ROWS_MAX:
            raise self._too_much(f"one request reads at most {READ_ROWS_MAX} keys")
        self._sliced += rows + size_bytes // _ROW_BYTES
        if self._sliced < SLICE_ROWS:
            return False
        self._sliced = 0
        return True

    def _too_much(self, limit: str) -> RpcError:
        text = f"{limit}. Read smaller ranges, in several requests{self._note}"
        return etcd_error(Code.INTERNAL if self._note else Code.RESOURCE_EXHAUSTED, text)


def field_start(number: int, size_bytes: int) -> bytes:
    """The tag and length that precede a message of this size as the field ``number`` (below 16) of
    another message."""
    start = _SMALL_BYTES[number << 3 | 2]
    while size_bytes > 127:
        start += (size_bytes & 127 | 128).to_bytes()
        size_bytes >>= 7
    return start + _SMALL_BYTES[size_bytes]


def joined(start: bytes, work: Sliced[Parts]) -> Sliced[bytes]:
    """``start`` and the parts that ``work`` makes, in one piece. Even copying the parts takes long,
    so this generator yields between portions."""
    parts = yield from work
    if sum(map(len, parts)) < SLICE_ROWS * _ROW_BYTES:
        return b"".join([start, *parts])
    whole, allowance = io.BytesIO(), Allowance()
    whole.write(start)
    parts.reverse()
    while parts:
        if allowance.spend(whole.write(parts.pop()) // _ROW_BYTES):
            yield
    return whole.getvalue()  # no copy


def read_range(
    state: MetadataState, request: Proto, allowance: Allowance, readable: Readable
) -> Sliced[Parts]:
    """The ``RangeResponse`` to ``request``, without the header, as if ``state`` had only the keys
    that are ``readable``. The response is encoded, in parts. ``allowance`` counts the work, and
    raises :class:`RpcError` above the limits of one request."""
    spans, limit = parts_of(readable, request.key, request.range_end), max(0, request.limit)
    count = sum([count_in(state, *span) for span in spans])
    if allowance.spend(len(spans) + count // _ROW_COUNTED):
        yield
    if request.count_only:
        return [messages.RangeResponse(count=count).SerializeToString()]
    if min(limit or count, count) > SLICE_ROWS:
        yield  # at once, because a read that must wait for a place loses its first slice
    found: Iterator[_Found] = chain.from_iterable(entries_in(state, *span) for span in spans)
    matches = count
    bounds = (
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
    if any(bounds) or request.sort_target or request.sort_order == _DESCEND:
        if limit and not request.sort_order and not any(bounds):
            found = islice(found, min(limit, count) + 1)  # etcd then sorts only these
        found, matches = yield from _chosen(found, request, bounds, allowance)
    page = islice(found, min(limit or count, count))
    parts = yield from key_values(state, page, 2, allowance, request.keys_only)
    parts.append(messages.RangeResponse(more=0 < limit < matches, count=count).SerializeToString())
    return parts


def key_values(
    state: MetadataState,
    found: Iterable[_Found],
    field: int,
    allowance: Allowance,
    keys_only: bool = False,
) -> Sliced[Parts]:
    """The keys and entries ``found`` in ``state``, encoded in parts as the repeated field number
    ``field`` of a response. With ``keys_only``, the values are left empty. ``allowance`` counts the
    work, and raises :class:`RpcError` above the limits of one request."""
    parts: Parts = []
    some: Parts = []
    for key, entry in found:
        data = key_value(state, key, entry, keys_only).SerializeToString()
        some += field_start(field, len(data)), data
        if allowance.spend(1, len(data)):
            parts.append(b"".join(some))
            some = []
            yield
    parts.append(b"".join(some))
    return parts


def _chosen(
    found: Iterator[_Found], request: Proto, bounds: tuple[int, ...], allowance: Allowance
) -> Sliced[tuple[Iterator[_Found], int]]:
    """Filter and sort the entries of ``found`` for a range request. ``bounds`` are the lowest and
    highest revisions of modification and of creation. Returns the matches in the order that
    ``request`` wants, as far as the request's limit needs them. Also returns their number, or a
    number above that limit.

    Ties are in the order of keys. The entries are sorted in portions, with a yield after each, and
    the portions are merged as the caller iterates.
    """
    mod_min, mod_max, create_min, create_max = bounds
    target, descends = request.sort_target, request.sort_order == _DESCEND
    rank_of = attrgetter(SORT_TARGETS[target])
    limit = request.limit if request.limit > 0 else None
    runs: list[list[tuple[Any, _Found]]] = []
    run: list[tuple[Any, _Found]] = []
    matches = 0
    for each in found:
        entry, rows = each[1], 1
        slot, created = entry.slot, entry.created
        if mod_min <= slot <= (mod_max or slot) and create_min <= created <= (
            create_max or created
        ):
            rank = rank_of(entry) if target else each[0]
            run.append((rank, each))
            matches += 1
            if type(rank) is bytes:
                rows += len(rank) // _ROW_BYTES
            if limit and matches > limit and not target and not descends:
                break
        if allowance.spend(rows):
            runs.append(sorted(run, key=itemgetter(0), reverse=descends)[:limit])
            run = []
            yield
    runs.append(sorted(run, key=itemgetter(0), reverse=descends))
    return map(itemgetter(1), heapq.merge(*runs, key=itemgetter(0), reverse=descends)), matches
