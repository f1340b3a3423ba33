"""A persistent map: each edit returns a new map that shares the unchanged parts.

The entries are in dicts, the leaves of a tree indexed by the bits of a key's hash. An edit copies
one leaf and the nodes on the path to that leaf. Empty leaves are not removed.

Iteration order depends on hashes and insertion order. Callers that need an order must sort.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

LEAF_MAX: Final = 32
"""Maximum number of entries in a leaf. One more entry splits the leaf."""
BITS: Final = 5
"""Hash bits used per tree level. With 5, a map of 200,000 entries is three levels deep."""
MASK: Final = (1 << BITS) - 1
HASH_BITS: Final = 60
"""Total hash bits used. Keys that agree in all of them share a leaf."""

type Node = list[Any] | dict[Any, Any]
"""A list of nodes, or a leaf."""
_GONE: Final = sentinel("_GONE")
"""The value that deletes a key."""


class Map[K, V](Mapping[K, V]):
    """An immutable mapping."""

    __slots__ = ("_root", "_size")

    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = ()) -> None:
        leaf = dict(entries)
        self._root = _split(leaf, 0)
        self._size = len(leaf)

    def set(self, key: K, value: V) -> Map[K, V]:
        """A copy with ``key`` set to ``value``."""
        return self._edited(key, value)

    def delete(self, key: K) -> Map[K, V]:
        """A copy without ``key``. Raises ``KeyError`` if the key is absent."""
        return self._edited(key, _GONE)

    def update(self, entries: Mapping[K, V]) -> Map[K, V]:
        """A copy with all of ``entries`` set."""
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

    # Mapping's own versions of the next methods would raise for each missing key, and walk down
    # the tree again for each value.

    def _leaf_of(self, key: object) -> dict[K, V]:
        node, code = self._root, hash(key)
        while isinstance(node, list):
            node = node[code & MASK]
            code >>= BITS
        return node

    def __getitem__(self, key: K) -> V:
        return self._leaf_of(key)[key]

    def __contains__(self, key: object) -> bool:
        return key in self._leaf_of(key)

    if not TYPE_CHECKING:  # pragma: no branch - the overloads of Mapping.get apply

        def get(self, key: K, default: object = None) -> object:
            """The value of ``key``, or else ``default``."""
            return self._leaf_of(key).get(key, default)

    def leaves(self) -> Iterator[dict[K, V]]:
        """The dicts that hold the entries. Only the views below use this."""
        nodes = [self._root]
        for node in nodes:
            if isinstance(node, list):
                nodes.extend(node)
            else:
                yield node

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self.leaves())

    def values(self) -> ValuesView[V]:
        """A view of the values."""
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        """A view of the (key, value) pairs."""
        return _Items(self)

    def __len__(self) -> int:
        return self._size

    def __repr__(self) -> str:
        return f"Map({dict(self)})"


class _Values[V](ValuesView[V]):
    _mapping: Map[Any, V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(map(dict.values, self._mapping.leaves()))


class _Items[K, V](ItemsView[K, V]):
    _mapping: Map[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(map(dict.items, self._mapping.leaves()))


def _split(leaf: dict[Any, Any], depth: int) -> Node:
    """``leaf`` split into a node if the leaf is too large and hash bits are left; otherwise
    ``leaf`` itself.

    ``depth`` is the number of hash bits that the levels above have used.
    """
    if len(leaf) <= LEAF_MAX or depth >= HASH_BITS:
        return leaf
    parts: list[dict[Any, Any]] = [{} for _ in range(MASK + 1)]
    for key, value in leaf.items():
        parts[hash(key) >> depth & MASK][key] = value
    return [_split(part, depth + BITS) for part in parts]
