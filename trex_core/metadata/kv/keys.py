"""Maps etcd's keys, which are arbitrary bytes, to TRex's configuration keys, which are text.

An etcd key that is valid UTF-8 is stored as the configuration key with that text. Any other etcd
key is stored as BYTES_PREFIX followed by its bytes in hexadecimal. Within each of these two forms,
the stored keys sort in the same order as the original bytes. A range of etcd keys is therefore read
by scanning each form in order, and merging the two results. The keys that TRex reserves for itself
(HIDDEN) are invisible to etcd's clients.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Final, Protocol

from trex_paxos.core.metadata.commands import BYTES_PREFIX, ConfigEntry, prefix_end
from trex_paxos.core.metadata.kv.commands import TO_LAST
from trex_paxos.core.metadata.ordered import Ordered

HIDDEN: Final = ("ring-fetched/", "ring-plans/", "ring/", "trex/")
"""The prefixes of the cluster's own keys, ascending. This list is a part of level 4."""
_HIDDEN_BYTES: Final = tuple(prefix.encode() for prefix in HIDDEN)
_CODE_POINTS: Final = range(0x110000)


class _Keys(Protocol):
    """The part of ``MetadataState`` that is read here."""

    @property
    def config(self) -> Mapping[str, ConfigEntry]: ...
    @property
    def keys(self) -> Ordered[str]: ...
    @property
    def strays(self) -> frozenset[str]: ...


def config_key(key: bytes) -> str | None:
    """The configuration key that holds etcd's ``key``; None if the key is hidden from etcd's
    clients."""
    if key.startswith(_HIDDEN_BYTES):
        return None
    try:
        return key.decode()
    except UnicodeDecodeError:
        return BYTES_PREFIX + key.hex()


def etcd_key(name: str) -> bytes | None:
    """The inverse of :func:`config_key`; None for a key that etcd's clients do not see."""
    if not name.startswith(HIDDEN):
        return name.encode()
    try:
        key = bytes.fromhex(name.removeprefix(BYTES_PREFIX))
    except ValueError:
        return None
    return key if config_key(key) == name else None


def strays_in(keys: Ordered[str]) -> frozenset[str]:
    """The keys below BYTES_PREFIX that stand for no key of etcd. An admin could write them before
    feature level 4. They are hidden."""
    below = takewhile(lambda name: name.startswith(BYTES_PREFIX), keys.since(BYTES_PREFIX))
    return frozenset(name for name in below if etcd_key(name) is None)


def entries_in(state: _Keys, key: bytes, end: bytes) -> Iterator[tuple[bytes, ConfigEntry]]:
    """The etcd keys from ``key`` up to but excluding ``end``, with their entries, ascending. An
    empty ``end`` means only ``key``, and TO_LAST means no upper bound."""
    if not end:
        name = config_key(key)
        entry = None if name is None else state.config.get(name)
        return iter(() if entry is None else ((key, entry),))
    binary, found = _binary_span(key, end), _entries(state, _text_spans(key, end))
    if not state.keys.count(*binary, 0):
        return found
    return heapq.merge(found, _entries(state, [binary]))


def count_in(state: _Keys, key: bytes, end: bytes, enough: int = 1 << 62) -> int:
    """The number of etcd keys from ``key`` up to but excluding ``end`` (empty: only ``key``;
    TO_LAST: no upper bound), without visiting each. Counting may stop above ``enough``."""
    if not end:
        return sum(1 for _ in entries_in(state, key, end))
    first, beyond = _binary_span(key, end)
    strays = sum(first <= name < beyond for name in state.strays)
    spans = [(first, beyond), *_text_spans(key, end)]
    return sum(state.keys.count(low, high, enough + strays) for low, high in spans) - strays


def _entries(
    state: _Keys, spans: list[tuple[str, str | None]]
) -> Iterator[tuple[bytes, ConfigEntry]]:
    config = state.config
    for low, high in spans:
        for name in state.keys.since(low):
            if high is not None and name >= high:
                break
            if (key := etcd_key(name)) is not None:
                yield key, config[name]


def _binary_span(key: bytes, end: bytes) -> tuple[str, str]:
    """The (start, exclusive end) of the configuration keys that store those etcd keys of a range
    that are not UTF-8."""
    return BYTES_PREFIX + key.hex(), BYTES_PREFIX + ("g" if end == TO_LAST else end.hex())


def _text_spans(key: bytes, end: bytes) -> list[tuple[str, str | None]]:
    """The intervals of configuration keys that hold the UTF-8 keys of a range, ascending. Each
    interval is (start, exclusive end); an end of None means no upper bound."""
    spans: list[tuple[str, str | None]] = []
    low, high = _text_from(key), None if end == TO_LAST else _text_from(end)
    if low is None:
        return spans
    for prefix in HIDDEN:
        if low < prefix:
            spans.append((low, prefix if high is None else min(prefix, high)))
        low = max(low, prefix_end(prefix))
    return [*spans, (low, high)]


def _text_from(bound: bytes) -> str | None:
    """The lowest text whose UTF-8 is not below ``bound``; None if all texts are below ``bound``."""
    try:
        return bound.decode()
    except UnicodeDecodeError as error:
        text, rest = bound[: error.start].decode(), bound[error.start :]
    code = bisect_left(
        _CODE_POINTS, rest, key=lambda each: chr(each).encode(errors="surrogatepass")
    )
    return text + chr(code) if code in _CODE_POINTS else prefix_end(text) or None
