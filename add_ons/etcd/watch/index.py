"""An index of ranges, which finds the ranges that hold a key without testing each range."""

from __future__ import annotations

from collections import Counter
from typing import Final, Generic, TypeAlias, TypeVar

from trex_paxos.core.metadata.kv.commands import TO_LAST

Bounds: TypeAlias = tuple[bytes, bytes]
"""A key and the end of a range, as in etcd's requests. Without an end, the range is that one
key."""
T = TypeVar("T")


class RangeIndex(Generic[T]):
    """Items by their ranges. A range is filed under the longest prefix that all keys of the range
    have, so a search looks at one prefix of the key for each length that is in use."""

    def __init__(self) -> None:
        self.items: Final[dict[Bounds, dict[T, None]]] = {}
        self._by_prefix: dict[bytes, set[Bounds]] = {}
        self._lengths: Counter[int] = Counter()

    def add(self, bounds: Bounds, item: T) -> None:
        """File ``item`` under the range ``bounds``: the first key and the end, which is empty for a
        single key."""
        if bounds not in self.items:
            self.items[bounds] = {}
            if bounds[1]:
                prefix = _shared_prefix(*bounds)
                self._by_prefix.setdefault(prefix, set()).add(bounds)
                self._lengths[len(prefix)] += 1
        self.items[bounds][item] = None

    def remove(self, bounds: Bounds, item: T) -> None:
        """Undo :meth:`add`."""
        del self.items[bounds][item]
        if self.items[bounds]:
            return
        del self.items[bounds]
        if bounds[1]:
            prefix = _shared_prefix(*bounds)
            self._by_prefix[prefix].remove(bounds)
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def holding(self, key: bytes) -> tuple[list[Bounds], int]:
        """The ranges that hold ``key``, and the number of steps that the search took."""
        found = [(key, b"")] if (key, b"") in self.items else []
        steps = 1 + len(self._lengths)
        for length in self._lengths:
            if length <= len(key) and (some := self._by_prefix.get(key[:length])):
                steps += len(some)
                found += [b for b in some if b[0] <= key and (key < b[1] or b[1] == TO_LAST)]
        return found, steps


def _shared_prefix(key: bytes, end: bytes) -> bytes:
    """The longest prefix that all keys of a range have."""
    size = len(key)
    if end == TO_LAST:
        last = b"\xff" * size
    elif end[-1]:
        last = (end[:-1] + bytes([end[-1] - 1])).ljust(size, b"\xff")[:size]
    else:
        last = end[:-1].ljust(size, b"\0")[:size]
        size = min(size, len(end) - 1)
    differing = int.from_bytes(key) ^ int.from_bytes(last)
    return key[: min(size, len(key) - (differing.bit_length() + 7) // 8)]
