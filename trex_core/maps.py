"""A persistent map: every edit makes a new one and shares what it did not touch.

This module alone knows how.  ``Map`` is that of ``immutables``, which is in C, where that package
is installed.  Else it is the class below, which does the same in Python, a few times slower.  Its
entries lie in dicts, the leaves of a tree that is walked by the bits of a key's hash; an edit
copies one leaf and the nodes above it.  A leaf that has become empty stays.

The order of entries depends on hashes and on what came first: whoever needs an order sorts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

K = TypeVar("K")
V = TypeVar("V")

LEAF_MAX: Final = 32
"""Most entries in a leaf; one more splits it."""
BITS: Final = 5
"""A node has a child for each value of so many bits: 200,000 entries lie three nodes deep."""
MASK: Final = (1 << BITS) - 1
HASH_BITS: Final = 60
"""So many bits of a hash are used: keys that have all of them in common share a leaf."""

Node: TypeAlias = "list[Any] | dict[Any, Any]"
"""A list of nodes, or a leaf."""
_GONE: Final = object()
"""The value of a key that is to go."""


class Map(Mapping[K, V]):
    """Values by keys. Never changed once made."""

    __slots__ = ("_root", "_size")

    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        leaf = dict(entries)
        self._root = _split(leaf, 0)
        self._size = len(leaf)

    def set(self, key: K, value: V) -> Map[K, V]:
        """With ``value`` at ``key``."""
        return self._edited(key, value)

    def delete(self, key: K) -> Map[K, V]:
        """Without ``key``, which must be there: ``KeyError``."""
        return self._edited(key, _GONE)

    def update(self, entries: Mapping[K, V]) -> Map[K, V]:
        """With all of ``entries``."""
        after = self
        for key, value in entries.items():
            after = after.set(key, value)
        return after

    def _edited(self, key: K, value: object) -> Map[K, V]:
        top = [self._root]  # so that the root is written like any other node
        nodes, at, depth, code = top, 0, 0, hash(key)
        while isinstance(node := nodes[at], list):
            nodes[at] = nodes = node.copy()
            at = code >> depth & MASK
            depth += BITS
        leaf = node.copy()
        if value is _GONE:
            del leaf[key]
        else:
            leaf[key] = value
        nodes[at] = _split(leaf, depth)
        after: Map[K, V] = object.__new__(type(self))
        after._root = top[0]
        after._size = self._size + len(leaf) - len(node)
        return after

    def __getitem__(self, key: K) -> V:
        node, code = self._root, hash(key)
        while isinstance(node, list):
            node = node[code & MASK]
            code >>= BITS
        value: V = node[key]
        return value

    def __iter__(self) -> Iterator[K]:
        nodes = [self._root]
        for node in nodes:
            if isinstance(node, list):
                nodes.extend(node)
            else:
                yield from node

    def __len__(self) -> int:
        return self._size

    def __repr__(self) -> str:
        return f"Map({dict(self)})"


def _split(leaf: dict[Any, Any], depth: int) -> Node:
    """A leaf, or a node with its entries if they are too many. ``depth``: bits used above it."""
    if len(leaf) <= LEAF_MAX or depth >= HASH_BITS:
        return leaf
    parts: list[dict[Any, Any]] = [{} for _ in range(MASK + 1)]
    for key, value in leaf.items():
        parts[hash(key) >> depth & MASK][key] = value
    return [_split(part, depth + BITS) for part in parts]


if not TYPE_CHECKING:  # pragma: no branch - a type checker allows what both classes can do
    try:
        from immutables import Map
    except ImportError:
        pass
