"""The pages of a serialised SQLite database, with their unused bytes set to zero.

SQLite leaves old data there. Which data depends on SQLite's build, on earlier rollbacks and on
whether the database was restored, so equal replicas would write different snapshots. The format is
that of https://sqlite.org/fileformat2.html.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

_INDEX_INTERIOR, _TABLE_INTERIOR, _INDEX_LEAF, _TABLE_LEAF = _TREE_PAGES = 2, 5, 10, 13
_FILE_HEADER_BYTES: Final = 100
_LOCK_BYTE: Final = 1 << 30
_PAUSE_BYTES: Final = 1 << 18


def scrubbing(image: bytes) -> Iterator[bytes | None]:
    """Yield the same database, with the same bytes at every replica that ran the same statements.

    Each None before the result only lets the reader pause.
    """
    return _Pages(image).scrubbing() if image else iter([image])


class _Pages:
    """Copies what is in use from ``image`` to an image of zeros."""

    def __init__(self, image: bytes) -> None:
        self._old, self._new = image, bytearray(len(image))
        size = self._number(16, 2)
        self._size = 1 << 16 if size == 1 else size
        self._usable = self._size - image[20]

    def scrubbing(self) -> Iterator[bytes | None]:
        others = self._copy_free_list() | self._copy_pointer_maps()
        for page in range(0, len(self._old), self._size):
            header = page or _FILE_HEADER_BYTES
            if page not in others and self._old[header] in _TREE_PAGES:  # overflow begins with 0
                self._copy_tree_page(page, header)
            if page % _PAUSE_BYTES == 0:
                yield None
        yield bytes(self._new)

    def _number(self, at: int, length: int = 4) -> int:
        return int.from_bytes(self._old[at : at + length])

    def _page_named(self, at: int) -> int:
        """The offset of the page whose number is stored at ``at``. Negative for no page."""
        return (self._number(at) - 1) * self._size

    def _copy(self, start: int, length: int) -> None:
        self._new[start : start + length] = self._old[start : start + length]

    def _copy_free_list(self) -> set[int]:
        pages: set[int] = set()
        trunk = self._page_named(32)
        while trunk >= 0 and trunk not in pages:
            length = 8 + 4 * self._number(trunk + 4)
            self._copy(trunk, length)
            pages |= {trunk, *map(self._page_named, range(trunk + 8, trunk + length, 4))}
            trunk = self._page_named(trunk)
        return pages

    def _copy_pointer_maps(self) -> set[int]:
        """Copy the pointer maps, which only a database with ``auto_vacuum`` has.

        Returns their pages.
        """
        if not self._number(52):
            return set()
        starts = range(self._size, len(self._old), (self._usable // 5 + 1) * self._size)
        pages = {start + self._size * (start == _LOCK_BYTE) for start in starts}
        for page in pages:
            self._copy(page, min(self._usable, 5 * ((len(self._old) - page) // self._size - 1)))
        return pages

    def _copy_tree_page(self, page: int, header: int) -> None:
        old, kind, count = self._old, self._old[header], self._number(header + 3, 2)
        is_leaf = kind in (_INDEX_LEAF, _TABLE_LEAF)
        pointers = header + (8 if is_leaf else 12)
        self._copy(page, pointers + 2 * count - page)
        before, free = 0, self._number(header + 1, 2)
        while free > before:
            self._copy(page + free, 4)
            before, free = free, self._number(page + free, 2)
        least = (self._usable - 12) * 32 // 255 - 23
        most = self._usable - 35 if kind == _TABLE_LEAF else (self._usable - 12) * 64 // 255 - 23
        for offset in struct.unpack_from(f">{count}H", old, pointers):
            start = page + offset
            end, length = start + (0 if is_leaf else 4), 0
            if kind != _TABLE_INTERIOR:
                length, end = _varint(old, end)
            if kind in (_TABLE_INTERIOR, _TABLE_LEAF):
                _, end = _varint(old, end)
            if length > most:
                local = least + (length - least) % (self._usable - 4)
                local = local if local <= most else least
                self._copy_overflow(end + local, length - local)
                length = local + 4
            self._copy(start, end + length - start)

    def _copy_overflow(self, at: int, length: int) -> None:
        for left in range(length, 0, 4 - self._usable):
            at = self._page_named(at)
            self._copy(at, min(self._usable, 4 + left))


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """The varint at ``at``, and the offset of its end."""
    if data[at] < 0x80:
        return data[at], at + 1
    value = 0
    for end in range(at, at + 8):
        value = value << 7 | data[end] & 0x7F
        if data[end] < 0x80:
            return value, end + 1
    return value << 8 | data[at + 8], at + 9
