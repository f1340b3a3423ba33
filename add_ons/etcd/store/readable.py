"""Limits on reading, in etcd's terms: keys are bytes, and two certificates may apply.

A key that a request names must be readable, whether it exists or not. A range is cut to the
readable parts, and must have one. A comparison is never cut, because the result would then be
wrong.
"""

from __future__ import annotations

from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.kv.commands import TO_LAST, KvTxn, layers_of
from trex_paxos.etcd.rpc import Proto, Readable
from trex_paxos.etcd.store.errors import denied
from trex_paxos.listeners.writes.rights import shared_prefixes


def readable_by(*grants: Grant | None) -> Readable:
    """The key prefixes that all of ``grants`` (the rights of certificates or users) may read; None
    if no grant limits reading."""
    limits = [each.readable or () for each in grants if each is not None and each.read_prefixes]
    if not limits:
        return None
    return tuple(prefix.encode() for prefix in shared_prefixes(*limits))


def is_readable(readable: Readable, key: bytes) -> bool:
    """True if ``key`` begins with a prefix in ``readable``, or ``readable`` is None (no limit).
    Then every key that begins with ``key`` is readable too."""
    return readable is None or key.startswith(readable)


def check_key(readable: Readable, key: bytes) -> None:
    """Raise "permission denied" unless ``key`` begins with a prefix in ``readable``, or
    ``readable`` is None (no limit)."""
    if not is_readable(readable, key):
        raise denied()


def parts_of(readable: Readable, key: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """The parts of the range from ``key`` up to ``end`` that have a prefix in ``readable`` (None:
    no limit), ascending, each as its key and end. An empty ``end`` stands for the single key."""
    if readable is None or not end:
        return [(key, end)] if is_readable(readable, key) else []
    parts = []
    for prefix in readable:
        low, high = max(key, prefix), _end_of(prefix)
        high = high if end == TO_LAST else min(end, high)
        if low < high:
            parts.append((low, high))
    return parts


def is_hidden(readable: Readable, key: bytes, end: bytes) -> bool:
    """True if the range from ``key`` up to ``end`` could have keys, but no readable ones. An empty
    ``end`` stands for the single key."""
    is_empty = end not in (b"", TO_LAST) and key >= end
    return not (is_empty or parts_of(readable, key, end))


def check_range(readable: Readable, read: Proto) -> None:
    """Raise "permission denied" if ``read`` asks only for keys that are not ``readable``."""
    if readable is not None and is_hidden(readable, read.key, read.range_end):
        raise denied()


def check_txn(readable: Readable, txn: KvTxn, reads: list[Proto]) -> None:
    """Raise "permission denied" if any branch of ``txn`` compares what is not readable, or if one
    of the ``reads`` has no readable part."""
    if readable is None:
        return
    for read in reads:
        check_range(readable, read)
    nested = [each for layer in layers_of(txn) for each in layer if isinstance(each, KvTxn)]
    for key, end in {(its.key, its.end) for each in (txn, *nested) for its in each.compare}:
        if parts_of(readable, key, end) != [(key, end)]:
            raise denied()


def _end_of(prefix: bytes) -> bytes:
    """The lowest key above all keys that begin with ``prefix``. UTF-8 has no byte 255."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
