"""Presents the configuration keys as a tree of prefixes, and searches for keys that contain a
string.

The tree is never built. A row is a range of the state's sorted keys, and the rows next to a row are
found by bisection. So one screen costs the same whatever the number of keys, and nothing has to be
updated when keys change.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate
from typing import Final, NamedTuple

import msgspec

from trex_paxos.core.metadata.commands import prefix_end
from trex_paxos.core.metadata.ordered import NOTHING, Ordered

SEPARATOR: Final = "/"
STEP_KEYS: Final = 8_192
"""About this many keys are searched in one step."""


class Spot(NamedTuple):
    """The identity of a row: a key or a prefix. ``a/`` can be both, and then has two rows."""

    path: str
    is_prefix: bool


class TreeRow(msgspec.Struct, frozen=True, eq=False):
    """A row that stands for the keys from number ``start`` up to but excluding ``end``.

    A prefix is as long as the keys below it allow: if all of ``a/`` lies in ``a/b/``, the two share
    one row.
    """

    path: str
    is_prefix: bool
    start: int
    end: int
    parent: TreeRow | None = None
    depth: int = -1

    @property
    def name(self) -> str:
        """The part of the path that follows the parent's path."""
        return self.path[len(self.parent.path) :] if self.parent else self.path

    @property
    def spot(self) -> Spot:
        """The row's identity, which outlasts changes of the keys."""
        return Spot(self.path, self.is_prefix)


class _Numbered:
    """Sorted keys, addressed by their number."""

    def __init__(self, keys: Ordered[str]) -> None:
        self.keys: Final = keys
        self._starts = [0, *accumulate(map(len, keys.chunks))]

    def __getitem__(self, number: int) -> str:
        at = bisect_right(self._starts, number) - 1
        return self.keys.chunks[at][number - self._starts[at]]

    def below(self, text: str) -> int:
        """How many keys sort before ``text``."""
        at, index = self.keys.find(text)
        return self._starts[at] + index


class KeyTree:
    """A cursor in the tree of some keys, and the prefixes that are open.

    While keys change, the cursor stays on the same row and on the same line of the screen. If the
    selected key is deleted, the row remains until the cursor moves away.
    """

    def __init__(self) -> None:
        self.cursor: TreeRow | None = None
        """The selected row; None if there is no row."""
        self.text = ""
        """The text that the keys were filtered by. With a filter, prefixes are open at first."""
        self._given: Ordered[str] = NOTHING
        self._keys = _Numbered(NOTHING)
        self._deleted = -1
        """The number of the selected key if that key is deleted and only in ``_keys``; else -1."""
        self._opened: set[str] = set()
        self._closed: set[str] = set()
        self._line = 0
        self._has_moved = False
        """False until the user moves the cursor. Until then, the first row is selected."""

    # --- what is shown

    def show(self, keys: Ordered[str], text: str = "") -> None:
        """Show ``keys``, which the caller has already filtered by ``text``."""
        if keys is self._given and text == self.text:
            return
        spot = self.cursor.spot if self.cursor and self._has_moved else None
        if text != self.text:
            self._closed.clear()
            if text and (spot is None or spot.is_prefix or not _has(keys, spot.path)):
                spot = Spot(keys.chunks[0][0], is_prefix=False) if keys else None
                self._line = spot.path.count(SEPARATOR) if spot else 0
            self._has_moved = spot is not None
        self._given, self.text = keys, text
        if spot is not None:
            self._open_above(spot.path[:-1] if spot.is_prefix else spot.path)
        self._go(spot)

    def window(self, lines: int) -> tuple[list[TreeRow], int]:
        """The rows for a screen of ``lines`` lines, and the index of the cursor among them."""
        if self.cursor is None:
            return [], 0
        above = self._walk(self.cursor, 1 - lines)
        below = self._walk(self.cursor, lines - 1)
        self._line = min(len(above), max(0, self._line, lines - 1 - len(below)))
        rows = [*reversed(above[: self._line]), self.cursor, *below]
        return rows[:lines], self._line

    def count(self, row: TreeRow) -> int:
        """The number of keys in ``row``."""
        return row.end - row.start - (row.start <= self._deleted < row.end)

    def is_open(self, row: TreeRow) -> bool:
        """True if the rows below the prefix ``row`` are shown."""
        if not row.is_prefix:
            return False
        return row.path not in self._closed if self.text else row.path in self._opened

    def __len__(self) -> int:
        return len(self._given)

    # --- moving

    def move(self, by: int) -> None:
        """Move the cursor by ``by`` rows, or as far as there are rows."""
        if self.cursor is not None and (rows := self._walk(self.cursor, by)):
            self._line += len(rows) if by > 0 else -len(rows)
            self._move_to(rows[-1].spot)

    def to_first(self) -> None:
        """Move the cursor to the first row."""
        self._move_to(None)

    def to_last(self) -> None:
        """Move the cursor to the last row."""
        if self.cursor is not None:
            root = self._root()
            self._move_to(self._last_in(self._child(root, root.end - 1)).spot)

    def open(self) -> None:
        """Open the prefix under the cursor, or move into a prefix that is already open."""
        row = self.cursor
        if row is not None and self.is_open(row):
            self.move(1)
        elif row is not None and row.is_prefix:
            self._open_above(row.path)
            self._has_moved = True

    def close(self) -> None:
        """Close the prefix under the cursor. From any other row, move to the parent row."""
        row = self.cursor
        if row is not None and self.is_open(row):
            self._opened.discard(row.path)
            self._closed.add(row.path)
        elif row is not None and row.parent is not None and row.depth:
            above = [each.spot for each in self._walk(row, -self._line)][::-1]
            self._line = above.index(row.parent.spot) if row.parent.spot in above else 0
            self._move_to(row.parent.spot)

    def _open_above(self, path: str) -> None:
        """Open all prefixes of ``path``, since a prefix without a row may get a row later."""
        end = 0
        while end := path.find(SEPARATOR, end) + 1:
            if self.text:
                self._closed.discard(path[:end])
            else:
                self._opened.add(path[:end])

    def _move_to(self, spot: Spot | None) -> None:
        self._has_moved = True
        self._go(spot)

    def _go(self, spot: Spot | None) -> None:
        """Put the cursor on ``spot``, or else on the nearest row. None is the first row."""
        keys = self._given
        path, is_prefix = spot or ("", True)
        if not is_prefix and not _has(keys, path):
            keys = keys.edited((), (path,))
        if keys is not self._keys.keys:
            self._keys = _Numbered(keys)
        number = min(self._keys.below(path), len(keys) - 1)
        self._deleted = -1 if keys is self._given else number
        if not keys:
            self.cursor = None
            return
        row = self._child(self._root(), number)
        while self.is_open(row) and not (is_prefix and row.path.startswith(path)):
            row = self._child(row, number)
        self.cursor = row

    # --- finding rows

    def _root(self) -> TreeRow:
        return TreeRow("", is_prefix=True, start=0, end=len(self._keys.keys))

    def _child(self, parent: TreeRow, number: int) -> TreeRow:
        """The row directly below ``parent`` that has key ``number``."""
        keys, depth = self._keys, parent.depth + 1
        key = keys[number]
        prefix = key[: key.find(SEPARATOR, len(parent.path)) + 1]
        if not prefix:
            return TreeRow(key, False, number, number + 1, parent, depth)
        start, end = keys.below(prefix), keys.below(prefix_end(prefix))
        first, last = keys[start], keys[end - 1]
        while longer := first[: first.find(SEPARATOR, len(prefix)) + 1]:
            if not last.startswith(longer):
                break
            prefix = longer
        return TreeRow(prefix, True, start, end, parent, depth)

    def _last_in(self, row: TreeRow) -> TreeRow:
        while self.is_open(row):
            row = self._child(row, row.end - 1)
        return row

    def _after(self, row: TreeRow) -> TreeRow | None:
        if self.is_open(row):
            return self._child(row, row.start)
        parent = row.parent
        while parent is not None and parent.end == row.end:
            parent = parent.parent
        return None if parent is None else self._child(parent, row.end)

    def _before(self, row: TreeRow) -> TreeRow | None:
        assert row.parent is not None, "the root is not a row"
        if row.start == row.parent.start:
            return row.parent if row.depth else None
        return self._last_in(self._child(row.parent, row.start - 1))

    def _walk(self, row: TreeRow, by: int) -> list[TreeRow]:
        """The next ``by`` rows after ``row`` (before, if ``by`` is negative), nearest first."""
        step = self._after if by > 0 else self._before
        rows: list[TreeRow] = []
        while len(rows) < abs(by) and (near := step(row)) is not None:
            rows.append(row := near)
        return rows


def _has(keys: Ordered[str], key: str) -> bool:
    return next(keys.since(key), None) == key


class KeySearch:
    """The search for the keys that contain a text, in short steps.

    The result is cached for each chunk of the keys, so after a change only the new chunks are
    searched.
    """

    def __init__(self) -> None:
        self._text = ""
        self._keys: Ordered[str] | None = None
        self._found: Ordered[str] = NOTHING
        self._chunks: dict[int, tuple[tuple[str, ...], tuple[str, ...]]] = {}
        """Each searched chunk with its matches, by ``id(chunk)``.

        The reference to the chunk keeps the id from being reused.
        """

    def step(self, keys: Ordered[str], text: str) -> Ordered[str] | None:
        """The keys that contain ``text``; None if the search needs more steps."""
        if text != self._text:
            self._text, self._keys, self._chunks = text, None, {}
        if not text:
            return keys
        if keys is self._keys:
            return self._found
        known, left = self._chunks, STEP_KEYS
        for chunk in [chunk for chunk in keys.chunks if id(chunk) not in known]:
            if left <= 0:
                return None
            known[id(chunk)] = chunk, tuple([key for key in chunk if text in key])
            left -= len(chunk)
        self._chunks = {id(chunk): known[id(chunk)] for chunk in keys.chunks}
        matches = [found for _, found in self._chunks.values() if found]
        self._keys, self._found = keys, Ordered(matches, sum(map(len, matches)))
        return self._found
